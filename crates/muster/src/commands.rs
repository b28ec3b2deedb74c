//! The commands, one file each. A command with several parts has a folder beside its file.
//!
//! Commands do not import each other; `cargo xtask tidy` checks it.

pub mod allpairs;
pub mod bench;
pub mod cancel;
pub mod catalog;
pub mod completions;
pub mod data;
pub mod demo;
pub mod disk;
pub mod drain;
pub mod events;
pub mod exec;
pub mod explain;
pub mod foreman;
pub mod join;
pub mod journal;
pub mod key;
pub mod links;
pub mod local_cluster;
pub mod logs;
pub mod makeflow;
pub mod master;
pub mod net;
pub mod pool;
pub mod projects;
pub mod report;
pub mod retry;
pub mod run;
pub mod runs;
pub mod sand;
pub mod service;
pub mod shell;
pub mod sim;
pub mod site;
pub mod sites;
pub mod status;
pub mod submit;
pub mod top;
pub mod usage;
pub mod wait;
pub mod wavefront;
pub mod web;
pub mod work_queue;
pub mod worker;
pub mod workers;
