//! The phases of an upgrade, as one host carries them out.

use muster_node::daemon::{is_mirror, load_project_settings};
use muster_node::pools::{PoolDir, end_jobs, pools_of};
use muster_proto::diagnostic::CommandError;
use muster_proto::served_people::OWNER;
use muster_session::FileError;
use muster_study::dirs;
use muster_transport::identity::Authority;
use serde::{Deserialize, Serialize};

use super::build::Build;
use crate::notice::{Notice, notify};
use crate::services::definition::{self, ServiceDefinition, ServiceLocation};
use crate::services::{self, Manager};
use crate::waiting::Waiting;

/// A phase acts only on outdated services, and can be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    Stop(Tier),
    /// Ends the pools' jobs. Their workers hand their checkpoints to the foremen, which still run.
    EndJobs,
    /// A site's agent moves the uploaded executable into place. Each host records whom its workers
    /// trust, before any task can run.
    Install,
    /// Starts daemons, which migrate their state.
    Start(Tier),
}

/// Services that stop and start together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tier {
    /// Masters that follow another master at present, whichever option they were started with.
    Standbys,
    /// Workers that are services of their own, and belong to no pool.
    Workers,
    /// Foremen and web servers.
    Foremen,
    Masters,
    Replicas,
}

impl Phase {
    /// The order of the phases. No standby runs without its primary, because it would take over.
    pub const ALL: [Phase; 12] = [
        Phase::Stop(Tier::Standbys),
        Phase::EndJobs,
        Phase::Stop(Tier::Workers),
        Phase::Stop(Tier::Foremen),
        Phase::Stop(Tier::Masters),
        Phase::Stop(Tier::Replicas),
        Phase::Install,
        Phase::Start(Tier::Replicas),
        Phase::Start(Tier::Masters),
        Phase::Start(Tier::Standbys),
        Phase::Start(Tier::Foremen),
        Phase::Start(Tier::Workers),
    ];

    pub fn is_start(self) -> bool {
        matches!(self, Phase::Start(_))
    }

    /// Carries out the phase on this host.
    pub(crate) fn run(self) -> Result<(), CommandError> {
        let mut outdated = outdated_services()?;
        let tier = match self {
            Phase::EndJobs => return empty_pools(&outdated),
            Phase::Install => return publish_standbys(&outdated),
            Phase::Stop(tier) | Phase::Start(tier) => tier,
        };
        outdated.retain(|service| Tier::of(service) == Some(tier));
        if self.is_start() {
            // Try all services, and return the first error.
            return outdated.iter().map(start).fold(Ok(()), Result::and);
        }
        outdated.iter().try_for_each(services::halt)?;
        // A foreman may have submitted a last job before it noticed the pause.
        empty_pools(&outdated)?;
        Ok(pools(&outdated)?.iter().try_for_each(PoolDir::resume_after_upgrade)?)
    }
}

impl Tier {
    /// Returns `None` for a tunnel, which the old daemons need until they have stopped.
    pub(super) fn of(service: &ServiceDefinition) -> Option<Tier> {
        match service.words().first()?.as_str() {
            "master" if service.state_dir().is_ok_and(|dir| is_mirror(&dir)) => {
                Some(Tier::Standbys)
            }
            "master" => Some(Tier::Masters),
            "foreman" | "web" => Some(Tier::Foremen),
            "worker" => Some(Tier::Workers),
            "catalog" => Some(Tier::Replicas),
            _ => None,
        }
    }
}

/// Returns the daemons on this host that were set up by another build, running or not.
pub(crate) fn outdated_services() -> Result<Vec<ServiceDefinition>, CommandError> {
    let mut outdated = Vec::new();
    for service in outdated_on_any_host()? {
        if !matches!(service.location()?, ServiceLocation::Elsewhere(_)) {
            outdated.push(service);
        }
    }
    Ok(outdated)
}

/// Like [`outdated_services`], but includes the other hosts that share this home directory.
pub(crate) fn outdated_on_any_host() -> Result<Vec<ServiceDefinition>, CommandError> {
    let build = Build::current()?;
    let mut services = definition::of_current_keys()?;
    services.retain(|service| service.build.as_ref() != Some(build) && Tier::of(service).is_some());
    Ok(services)
}

fn start(service: &ServiceDefinition) -> Result<(), CommandError> {
    let mut upgraded = service.with_command(service.words())?;
    services::ensure_running(Manager::find_persistent(), &upgraded)?;
    upgraded.build = Some(Build::current()?.clone());
    Ok(upgraded.save()?)
}

/// Publishes the standbys that the masters among `services` allow, if this host has the federation's
/// key. Workers would otherwise confine the tasks of a standby that has taken over.
fn publish_standbys(services: &[ServiceDefinition]) -> Result<(), CommandError> {
    let Some(authority) = Authority::open(&dirs::keys()?)? else { return Ok(()) };
    for master in services.iter().filter(|service| service.words()[0] == "master") {
        let dir = master.state_dir()?;
        let settings =
            load_project_settings(&dir, OWNER).map_err(|source| FileError::new(&dir, source))?;
        for key in settings.standby_hosts {
            authority.set_standby(key, master.option("--project").unwrap_or_default(), true)?;
        }
    }
    Ok(())
}

/// Pauses the pools of the foremen among `services`, and ends their jobs.
fn empty_pools(services: &[ServiceDefinition]) -> Result<(), CommandError> {
    let pools = pools(services)?;
    pools.iter().try_for_each(PoolDir::pause_for_upgrade)?;
    let _waiting = Waiting::for_event("the pools' jobs to save their checkpoints and end");
    for error in end_jobs(pools) {
        notify(&Notice::JobsNotEnded { error });
    }
    Ok(())
}

fn pools(services: &[ServiceDefinition]) -> Result<Vec<PoolDir>, CommandError> {
    let mut pools = Vec::new();
    for foreman in services.iter().filter(|service| service.words()[0] == "foreman") {
        pools.extend(PoolDir::all(&pools_of(&foreman.state_dir()?)));
    }
    Ok(pools)
}
