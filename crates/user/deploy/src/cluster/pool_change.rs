//! Updates a site's pool when `muster up` is repeated with different options.

use std::thread;

use muster_host::clock::Clock;
use muster_node::pools::{PoolDir, TestRun};
use muster_pool::{BatchSystem, Definition, Desired};
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_proto::text::quantity::counted;
use muster_proto::text::shell::quote_line;
use muster_transport::keys::account_people;

use crate::notice::{Notice, notify};
use crate::pool_site::{
    POLL_INTERVAL, PoolError, Site, confirm_new_pool, try_pool, wait_for_removal,
};
use crate::step::{PoolChangeKind, Step};
use crate::waiting::Waiting;

/// The difference between the existing pool and the target pool that the options describe.
pub struct PoolChange {
    kind: PoolChangeKind,
    existing: Option<Definition>,
    target: Definition,
}

impl PoolChange {
    pub fn new(existing: Option<Definition>, mut target: Definition) -> PoolChange {
        let is_reusable = |pool: &&Definition| {
            pool.system == target.system
                && matches!(pool.desired, Desired::Running | Desired::Paused)
        };
        let kind = existing.as_ref().filter(is_reusable).map_or(PoolChangeKind::New, |existing| {
            target.id.clone_from(&existing.id);
            // A foreman stops submitting jobs if the batch system rejects them. Incrementing
            // `resumed` tells it to try again, because the user may have fixed the cause.
            target.resumed = existing.resumed + 1;
            classify_change(existing, &target)
        });
        PoolChange { kind, existing, target }
    }

    /// Returns the target pool.
    pub fn definition(&self) -> &Definition {
        &self.target
    }

    /// Returns whether the target pool submits different batch jobs than the existing pool.
    pub fn changes_batch_jobs(&self) -> bool {
        matches!(self.kind, PoolChangeKind::New | PoolChangeKind::Jobs)
    }

    /// Saves the target pool, which the foreman then maintains.
    pub fn apply(&self, site: &Site, dir: &PoolDir) -> Result<Vec<Step>, CommandError> {
        let set_state_of_existing = |desired| {
            self.existing
                .clone()
                .map_or(Ok(()), |existing| dir.save_definition(&Definition { desired, ..existing }))
        };
        match self.kind {
            PoolChangeKind::New => {
                self.remove_existing(site, dir)?;
            }
            // Pausing the pool cancels its queued jobs, which still have the old options.
            PoolChangeKind::Jobs => {
                set_state_of_existing(Desired::Paused)?;
                wait_for_empty_queue(dir)?;
            }
            PoolChangeKind::Same | PoolChangeKind::Limits => {}
        }
        dir.save_definition(&self.target)?;
        // No further trial submission is needed: if the jobs changed, the caller has already
        // checked that the batch system accepts them.
        dir.mark_trial_passed();
        let account_people = account_people(&site.parent()?.keys);
        wait_for_retirement(dir, &Definition { account_people, ..self.target.clone() })?;
        if self.kind == PoolChangeKind::New {
            confirm_new_pool(site, dir, &self.target).or_else(|error| {
                // Without its earlier pool, the next `muster up` might choose a local pool.
                let earlier = self.existing.iter().find(|pool| pool.desired != Desired::Removed);
                earlier
                    .filter(|_| !dir.exists())
                    .map(|pool| dir.save_definition(pool))
                    .transpose()?;
                Err(error)
            })?;
        }
        let description = describe(&self.target);
        let before = self.existing.as_ref().map(describe);
        let before = before.filter(|before| *before != description);
        Ok(vec![Step::Pool { change: self.kind, description, before }])
    }

    /// Removes the existing pool, unless a test run shows that its replacement would not work.
    fn remove_existing(&self, site: &Site, dir: &PoolDir) -> Result<(), CommandError> {
        let Some(mut existing) = self.existing.clone() else {
            return wait_for_removal(site, dir);
        };
        let is_program_available =
            existing.system.fetches_from_foreman() || !self.target.system.fetches_from_foreman();
        if is_program_available
            && existing.desired != Desired::Removed
            && let TestRun::Failed(reason) = try_pool(site, dir, &self.target)?
        {
            return Err(PoolError::CannotStart(reason).into());
        }
        // The old login may have expired, whereas the new one has just been checked.
        if let [BatchSystem::Kubernetes(old), BatchSystem::Kubernetes(new)] =
            [&existing.system, &self.target.system]
            && existing.desired == Desired::Removed
            && old.context == new.context
        {
            existing.environment.clone_from(&self.target.environment);
            existing.options.clone_from(&self.target.options);
        }
        dir.save_definition(&Definition { desired: Desired::Removed, ..existing })?;
        wait_for_removal(site, dir)
    }
}

/// Returns `Same` if nothing changes, `Limits` if the pool is only resized or resumed, and `Jobs`
/// if it needs different batch jobs.
fn classify_change(existing: &Definition, target: &Definition) -> PoolChangeKind {
    // Ignore the environment, because variables such as the ssh agent's differ between logins.
    let normalized = Definition {
        environment: target.environment.clone(),
        desired: target.desired,
        resumed: target.resumed,
        ..existing.clone()
    };
    let with_new_limits = Definition {
        min_workers: target.min_workers,
        max_workers: target.max_workers,
        backlog: target.backlog,
        queue_time_ms: target.queue_time_ms,
        ..normalized.clone()
    };
    if existing.environment.get("KUBECONFIG") != target.environment.get("KUBECONFIG") {
        // Another file may mean another cluster, so it must be checked.
        PoolChangeKind::Jobs
    } else if normalized == *target && existing.desired == Desired::Running {
        PoolChangeKind::Same
    } else if with_new_limits == *target {
        PoolChangeKind::Limits
    } else {
        PoolChangeKind::Jobs
    }
}

/// Waits until the foreman has cancelled the queued jobs of a paused pool.
fn wait_for_empty_queue(dir: &PoolDir) -> Result<(), CommandError> {
    let _waiting = Waiting::for_event("the pool's queued jobs to be cancelled");
    let clock = Clock::start();
    let deadline = clock.now() + CANCEL_TIMEOUT;
    while dir.state()?.jobs.values().any(muster_pool::Job::is_queued) {
        if clock.now() > deadline {
            notify(&Notice::EarlierJobsQueued);
            break;
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Waits until the workers that `target` makes outdated take no more tasks.
fn wait_for_retirement(dir: &PoolDir, target: &Definition) -> Result<(), CommandError> {
    let clock = Clock::start();
    let mut deadline = clock.now() + CANCEL_TIMEOUT;
    while clock.now() < deadline {
        let state = dir.state()?;
        if !state.jobs.values().any(|job| job.is_outdated(target)) {
            break;
        }
        if state.has_noticed_resume(target) {
            deadline = deadline.min(clock.now() + RETIREMENT_DELAY);
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn describe(pool: &Definition) -> String {
    let workers = counted(pool.max_workers, "worker");
    let system =
        if pool.system == BatchSystem::Local { "local, on this host" } else { pool.system.name() };
    let options = if pool.options.is_empty() {
        String::new()
    } else {
        format!(", with {}", quote_line(&pool.options))
    };
    let place = if let BatchSystem::Kubernetes(settings) = &pool.system {
        format!(" ({} in the namespace {})", settings.image, settings.namespace)
    } else {
        String::new()
    };
    format!("{system}{place}, up to {workers}{options}")
}

/// How long to wait for queued jobs to be cancelled: enough for the foreman to poll the batch
/// system three times.
const CANCEL_TIMEOUT: Span = Span::secs(45);
/// The time in which a pool tells its foreman of the jobs that it has retired, and ends the idle ones.
const RETIREMENT_DELAY: Span = Span::secs(10);
