//! `muster up`: starts a project on this cluster.
//!
//! It installs a master and a foreman as services, and defines one pool. Project, site and pool have
//! the same name, so no further record is needed. Each step first looks at what there is, so the
//! command can be repeated, also after it was interrupted.

mod batch_system;
mod daemons;
mod pool_change;

use std::fs::{self, File};

use clap::Args;
use muster_frontend::records::dirs;
use muster_node::host::is_in_batch_job;
use muster_node::pools::PoolDir;
use muster_pool::{BatchSystem, Definition};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_store::FileSystem;

use self::batch_system::SystemName;
use self::daemons::Daemons;
use self::pool_change::PoolChange;
use crate::args::offered_data::OfferedDataArgs;
use crate::args::values::parse_name;
use crate::args::{OverlayName, PoolOptions};
use crate::output::print;
use crate::pool_site::{PoolError, Site, check_with_batch_system, note_loopback};
use crate::services::Manager;

/// Start a project on this cluster: a master, a foreman, and a pool of workers
///
/// Master and foreman run as services, and outlive your logout. The pool submits workers to this host's batch system while tasks
/// wait; without a batch system, a worker runs on this host. Repeat the command with other options to change the pool.
/// `muster down` stops everything.
#[derive(Args, Debug)]
pub struct UpArgs {
    /// Name of the project, its site and its pool
    #[arg(value_parser = parse_name)]
    name: String,
    /// Where workers run [default: the batch system that answers on this host, or else local]
    #[arg(long = "pool", value_name = "SYSTEM", value_enum)]
    system: Option<SystemName>,
    #[command(flatten)]
    data: OfferedDataArgs,
    #[command(flatten)]
    pool: PoolOptions,
}

/// Starts what is missing, and changes what differs.
pub fn up(args: &UpArgs) -> Result<ExitCode, CommandError> {
    let name = &args.name;
    let site = Site::named(name)?;
    args.data.offers()?;
    let daemons = Daemons::find(&site, args.data.words())?;
    let dir = PoolDir::new(&site.pools(), name);
    let earlier = dir.exists().then(|| dir.definition()).transpose()?;
    let system = args.system(earlier.as_ref())?;
    let mut wanted = args.pool.definition(name, system, &dirs::keys()?)?;
    if !args.pool.has_overlay() {
        wanted.overlay = OverlayName::Always.worker_option();
    }
    args.pool.check(&wanted).map_err(PoolError::BadOption)?;
    let change = PoolChange::new(earlier, wanted);
    if change.has_other_jobs() {
        check_with_batch_system(&site, &dir, change.definition()).inspect_err(|_| {
            // An empty directory would count as a site. Others are not removed.
            fs::remove_dir(site.pools()).ok();
            fs::remove_dir(&site.state_dir).ok();
        })?;
    }
    let manager = find_manager();
    print(&daemons.start(manager)?)?;
    print(&change.apply(&site, &dir)?)?;
    note_loopback(&site, change.definition())?;
    if manager == Manager::None {
        note_missing_manager();
    }
    print(&describe_use(change.definition()))
}

impl UpArgs {
    /// Returns the given system, or that of the earlier pool, or that of this host.
    fn system(&self, earlier: Option<&Definition>) -> Result<BatchSystem, UpError> {
        let earlier = earlier.map(|definition| definition.system.clone());
        // Options for a batch system ask for one.
        let earlier =
            earlier.filter(|it| *it != BatchSystem::Local || !self.pool.has_batch_options());
        let known = self.system.map(SystemName::system).or(earlier);
        let system = known.map_or_else(batch_system::detect, Ok)?;
        if system == BatchSystem::Local && self.pool.has_batch_options() {
            return Err(UpError::NoBatchSystem);
        }
        Ok(system)
    }
}

/// Returns what is to keep the services running. Units that end at logout do not serve, and the
/// node of a batch job must not start daemons after the job.
fn find_manager() -> Manager {
    if is_in_batch_job() {
        return Manager::None;
    }
    match Manager::find() {
        Manager::SystemdUntilLogout | Manager::None => Manager::None,
        manager @ (Manager::Systemd | Manager::Cron) => manager,
    }
}

fn note_missing_manager() {
    if is_in_batch_job() {
        eprintln!(
            "muster: master and foreman end with this batch job; run `muster down` before it ends"
        );
    } else {
        eprintln!(
            "muster: neither systemd nor cron restarts master and foreman on this host; repeat \
             this command after a reboot"
        );
    }
}

/// Returns the commands to try next.
fn describe_use(pool: &Definition) -> String {
    let name = &pool.name;
    let mut text = format!(
        "\n{name} is ready.\n  try it:   muster run --on {name} echo hello {{}} ::: world\n  \
         stop it:  muster down {name}\n"
    );
    let file_system = File::open(".").and_then(FileSystem::of);
    let reason = if pool.system == BatchSystem::Local {
        Some("Tasks run on this host")
    } else if file_system.is_ok_and(FileSystem::is_remote) {
        Some("This directory is on a shared file system")
    } else {
        None
    };
    if let Some(reason) = reason {
        text += &format!(
            "{reason}: with --in-place, tasks run in this directory and no file is copied.\n"
        );
    }
    text
}

/// A project cannot be started.
#[derive(Debug, thiserror::Error)]
enum UpError {
    #[error(
        "the options after `--` are for a batch system, and the workers would run on this host: \
         leave them out, or name the batch system with --pool"
    )]
    NoBatchSystem,
    #[error(
        "{system} is set up on this host, but does not answer: {answer}. Try again later, or give \
         --pool local to run the tasks on this host"
    )]
    SilentBatchSystem {
        system: &'static str,
        answer: String,
    },
    #[error(
        "the {role} of {name} was started by hand ({holder}): stop it first, or choose another name"
    )]
    StartedByHand {
        role: &'static str,
        name: String,
        holder: String,
    },
    #[error(
        "the service {0} has options of your own, which `muster up` does not change: give the \
         data to `muster service install`, or remove the service first"
    )]
    OwnService(String),
}

impl Diagnostic for UpError {
    fn code(&self) -> &'static str {
        "MU0204"
    }

    fn exit_code(&self) -> ExitCode {
        match self {
            UpError::NoBatchSystem | UpError::StartedByHand { .. } | UpError::OwnService(_) => {
                ExitCode::Usage
            }
            UpError::SilentBatchSystem { .. } => ExitCode::Unreachable,
        }
    }
}
