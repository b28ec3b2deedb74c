//! Updates the pool of `muster up` to match the latest command's options.

use std::thread;

use muster_node::pools::PoolDir;
use muster_pool::{BatchSystem, Definition, Desired};
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_proto::text::quantity::counted;
use muster_transport::clock::Clock;

use crate::output::{Waiting, shell_quote};
use crate::pool_site::{INTERVAL, Site, wait_for_removal};

/// The difference between the pool that there is and the one that is wanted.
pub struct PoolChange {
    kind: Kind,
    earlier: Option<Definition>,
    wanted: Definition,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A new pool. An earlier one is removed with its jobs.
    New,
    /// The same options.
    Same,
    /// Other numbers of the same jobs.
    Limits,
    /// The jobs have changed, so pending jobs are resubmitted.
    Jobs,
}

impl PoolChange {
    pub fn new(earlier: Option<Definition>, mut wanted: Definition) -> PoolChange {
        let continues = |it: &&Definition| {
            it.system == wanted.system && matches!(it.desired, Desired::Running | Desired::Paused)
        };
        let kind = earlier
            .as_ref()
            .filter(continues)
            .map_or(Kind::New, |earlier| {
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

    /// The pool that is wanted.
    pub fn definition(&self) -> &Definition {
        &self.wanted
    }

    /// Whether the batch system has not seen such jobs yet.
    pub fn has_other_jobs(&self) -> bool {
        matches!(self.kind, Kind::New | Kind::Jobs)
    }

    /// Stores the pool, for the foreman to keep. Returns a description.
    pub fn apply(&self, site: &Site, dir: &PoolDir) -> Result<String, CommandError> {
        let order = |desired| {
            self.earlier.clone().map_or(Ok(()), |earlier| {
                dir.define(&Definition { desired, ..earlier })
            })
        };
        match self.kind {
            Kind::New => {
                order(Desired::Removed)?;
                wait_for_removal(site, dir)?;
            }
            Kind::Jobs => {
                order(Desired::Paused)?;
                wait_for_empty_queue(dir)?;
            }
            Kind::Same | Kind::Limits => {}
        }
        dir.define(&self.wanted)?;
        dir.mark_tried();
        let now = describe(&self.wanted);
        let before = self.earlier.as_ref().map(describe);
        let before = before.filter(|before| *before != now);
        let before = before.map_or_else(String::new, |it| format!("; before: {it}"));
        let state = match self.kind {
            Kind::New => "added",
            Kind::Same => "unchanged",
            Kind::Limits => "changed",
            Kind::Jobs => "changed for new workers",
        };
        Ok(format!("pool     {now} ({state}{before})\n"))
    }
}

fn compare(earlier: &Definition, wanted: &Definition) -> Kind {
    // Each login has other variables, such as that of the ssh agent.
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
        Kind::Same
    } else if same_but_limits == *wanted {
        Kind::Limits
    } else {
        Kind::Jobs
    }
}

/// Waits until the foreman has cancelled the queued jobs of a paused pool.
fn wait_for_empty_queue(dir: &PoolDir) -> Result<(), CommandError> {
    let _waiting = Waiting::for_event("the pool's queued jobs to be cancelled");
    let clock = Clock::start();
    let deadline = clock.now() + CANCEL_TIMEOUT;
    while dir.state()?.jobs.values().any(muster_pool::Job::is_queued) {
        if clock.now() > deadline {
            eprintln!(
                "muster: warning: jobs with the earlier options are still in the batch queue"
            );
            break;
        }
        thread::park_timeout(INTERVAL);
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
        format!(", with {}", shell_quote(&pool.options))
    };
    format!("{place}, up to {workers}{options}")
}

/// Three lists of a batch system's jobs.
const CANCEL_TIMEOUT: Span = Span::secs(45);
