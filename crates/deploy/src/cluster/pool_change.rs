//! Updates the pool of `muster up` to match the latest command's options.

use std::thread;

use muster_node::pools::PoolDir;
use muster_pool::{BatchSystem, Definition, Desired};
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_proto::text::quantity::counted;
use muster_proto::text::shell::quote_line;
use muster_transport::clock::Clock;

use crate::notice::{Notice, notify};
use crate::pool_site::{INTERVAL, Site, wait_for_removal};
use crate::step::{PoolChangeKind, Step};
use crate::waiting::Waiting;

/// The difference between the existing pool and the desired pool.
pub struct PoolChange {
    kind: PoolChangeKind,
    earlier: Option<Definition>,
    wanted: Definition,
}

impl PoolChange {
    pub fn new(earlier: Option<Definition>, mut wanted: Definition) -> PoolChange {
        let continues = |pool: &&Definition| {
            pool.system == wanted.system
                && matches!(pool.desired, Desired::Running | Desired::Paused)
        };
        let kind = earlier
            .as_ref()
            .filter(continues)
            .map_or(PoolChangeKind::New, |earlier| {
                wanted.id.clone_from(&earlier.id);
                // The user may have removed the cause of a refusal.
                wanted.resumed = earlier.resumed + 1;
                compare(earlier, &wanted)
            });
        PoolChange {
            kind,
            earlier,
            wanted,
        }
    }

    /// Returns the desired pool.
    pub fn definition(&self) -> &Definition {
        &self.wanted
    }

    /// Returns whether the pool's jobs differ from any that it has submitted so far.
    pub fn has_other_jobs(&self) -> bool {
        matches!(self.kind, PoolChangeKind::New | PoolChangeKind::Jobs)
    }

    /// Saves the desired pool, which the foreman then maintains.
    pub fn apply(&self, site: &Site, dir: &PoolDir) -> Result<Vec<Step>, CommandError> {
        let order = |desired| {
            self.earlier.clone().map_or(Ok(()), |earlier| {
                dir.define(&Definition { desired, ..earlier })
            })
        };
        match self.kind {
            PoolChangeKind::New => {
                order(Desired::Removed)?;
                wait_for_removal(site, dir)?;
            }
            PoolChangeKind::Jobs => {
                order(Desired::Paused)?;
                wait_for_empty_queue(dir)?;
            }
            PoolChangeKind::Same | PoolChangeKind::Limits => {}
        }
        dir.define(&self.wanted)?;
        dir.mark_tried();
        let now = describe(&self.wanted);
        let before = self.earlier.as_ref().map(describe);
        let before = before.filter(|before| *before != now);
        Ok(vec![Step::Pool {
            change: self.kind,
            description: now,
            before,
        }])
    }
}

fn compare(earlier: &Definition, wanted: &Definition) -> PoolChangeKind {
    // Ignore the environment, because variables such as the ssh agent's differ between logins.
    let same = Definition {
        environment: wanted.environment.clone(),
        desired: wanted.desired,
        resumed: wanted.resumed,
        ..earlier.clone()
    };
    let same_but_limits = Definition {
        min_workers: wanted.min_workers,
        max_workers: wanted.max_workers,
        backlog: wanted.backlog,
        queue_time_ms: wanted.queue_time_ms,
        ..same.clone()
    };
    if same == *wanted && earlier.desired == Desired::Running {
        PoolChangeKind::Same
    } else if same_but_limits == *wanted {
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
        thread::sleep(INTERVAL);
    }
    Ok(())
}

fn describe(pool: &Definition) -> String {
    let workers = counted(pool.max_workers, "worker");
    let place = if pool.system == BatchSystem::Local {
        "local, on this host"
    } else {
        pool.system.name()
    };
    let options = if pool.options.is_empty() {
        String::new()
    } else {
        format!(", with {}", quote_line(&pool.options))
    };
    format!("{place}, up to {workers}{options}")
}

/// Long enough for the foreman to poll the batch system three times.
const CANCEL_TIMEOUT: Span = Span::secs(45);
