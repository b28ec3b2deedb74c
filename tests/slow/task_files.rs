//! Tests of the files of tasks: inputs, outputs, stores and disks.

pub mod direct_files;
pub mod disk_full;
pub mod files;
pub mod lost_files;
pub mod made_inputs;
pub mod many_files;
pub mod result_files;
pub mod seen_files;
pub mod site_storage;
pub mod storage;
