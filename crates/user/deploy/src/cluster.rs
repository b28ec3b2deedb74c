//! Brings this host's services and worker pool to the desired state. `muster up` calls this module
//! directly, and `muster site add` calls it over ssh.
//!
//! `SitePlan::new` first inspects the current state and rejects plans that cannot
//! work. Then each [`daemon::Daemon`] and the pool are changed only where they differ from the
//! plan. It is therefore safe to repeat a command, even after an interruption.

pub mod account;
pub mod batch_system;
pub mod catalog_addresses;
pub mod daemon;
pub mod kept_options;
mod pool_change;
pub mod primary;
pub mod project_rule;
pub mod reserves;
pub mod site_plan;

use muster_proto::diagnostic::{Diagnostic, ExitCode};

/// An error that prevents a project or site from starting.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error(
        "the options after `--` are for a batch system, but the workers would run on this host: \
         leave them out, or name the batch system with --pool"
    )]
    NoBatchSystem,
    #[error(
        "{system} is set up on this host, but does not answer: {answer}. Try again later, or give \
         --pool local to run the tasks on this host"
    )]
    SilentBatchSystem { system: &'static str, answer: String },
    #[error(
        "this host has {0}, which `muster up` does not support, and tasks should not run on a login \
         node. Use --pool none and then `muster pool add command`, or --pool local to compute here"
    )]
    UnsupportedBatchSystem(&'static str),
    #[error(
        "the {role} of {name} was started by hand ({holder}): stop it first, or choose another name"
    )]
    StartedByHand { role: &'static str, name: String, holder: String },
    #[error(
        "the service {0} has options of your own, which `muster up` does not change: pass the data options to `muster service install`, or remove the service first"
    )]
    OwnService(String),
    #[error(
        "this account has joined as a {0}, and may not run a master; ask the federation's owner for `muster key invite --role master`"
    )]
    MayNotRunMaster(muster_proto::Role),
    #[error(
        "the master of {0} on this host is only a standby, and no primary answers. The newer state is \
         on the other host, or the catalog has no majority: start their services (`muster site add` \
         does), and check with `muster net check --all`. If the other host is gone for good, \
         `muster service install master --project {0} --take-over` continues from the state here"
    )]
    NoPrimary(String),
    #[error(
        "the foreman of {0} runs, but has not connected to the master; `muster net check --all` names the step that fails"
    )]
    NotLinked(String),
    #[error(
        "a site in this account runs the standby of {0}: choose another name for your own project"
    )]
    StandbyOfSite(String),
}

impl Diagnostic for ClusterError {
    fn code(&self) -> &'static str {
        "MU0204"
    }

    fn exit_code(&self) -> ExitCode {
        match self {
            ClusterError::NoBatchSystem
            | ClusterError::MayNotRunMaster(_)
            | ClusterError::StartedByHand { .. }
            | ClusterError::OwnService(_)
            | ClusterError::StandbyOfSite(_) => ExitCode::Usage,
            ClusterError::NoPrimary(_)
            | ClusterError::NotLinked(_)
            | ClusterError::SilentBatchSystem { .. } => ExitCode::Unreachable,
            ClusterError::UnsupportedBatchSystem(_) => ExitCode::Usage,
        }
    }
}
