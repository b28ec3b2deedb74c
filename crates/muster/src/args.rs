//! Groups of options that several commands share, with one file per group.

mod after;
mod catalog;
mod daemon;
mod event_source;
pub mod failure_limit;
mod journal_dir;
mod keys;
mod late_option;
mod manager;
mod master;
mod other_people;
mod place;
mod planning;
mod receive;
mod recorded_command;
mod recorded_run;
mod site_grace;
mod submit;
mod task_selector;
mod tasks;
mod unread_input;
pub mod values;

pub use after::AfterArgs;
pub use catalog::{CatalogAddressArgs, CatalogClientArgs, CatalogReadArgs, NoCatalog};
pub use daemon::{DaemonArgs, DiscoveryArgs, LinkArgs, NoParent, exit_with_parent};
pub use event_source::{EventSource, LAST_RUN, LogLocation, NoEvents, read_history};
pub use journal_dir::{default_state_dir, journal_dir};
pub use keys::KeysArgs;
pub use late_option::refuse_late_option;
pub use manager::ManagerListenArgs;
pub use master::MasterAddressArgs;
pub use muster_deploy::options::counted::counted_resources;
pub use muster_deploy::options::overlay::OverlayName;
pub use muster_deploy::options::people::PersonArgs;
pub use muster_deploy::options::pool::PoolOptions;
pub use muster_plan::task_options::TaskHosts;
pub use muster_proto::task_set::format_ranges;
pub use muster_session::connect::find_master::RECONNECT_TIMEOUT;
pub use other_people::confirm_others;
pub use place::{DebugArgs, PlaceArgs};
pub use planning::PlanningArgs;
pub use receive::ReceiveArgs;
pub use recorded_command::{ParseRecorded, RecordedCommand, parse_recorded};
pub use recorded_run::{RecordedRunArgs, RunName};
pub use site_grace::SiteGraceArgs;
pub use submit::SubmitArgs;
pub use task_selector::{
    BadSelector, TaskSelector, check_last_submit, check_not_reissued, current_directory,
    describe_tasks, existing_tasks, has_steps, is_local_study, read_study,
};
pub use tasks::{NoMarker, TaskArgs};
pub use unread_input::refuse_unread_input;
