//! Defines [`Master`], which owns all components of the state, dispatches inputs to them, and runs
//! their steps in order.
//!
//! Its fields are private to this module, so a component can access only its arguments. When one
//! component needs another to act, it returns a value that the router handles.
//!
//! | file | handles |
//! |---|---|
//! | `inputs` | the dispatch of each input and frame |
//! | `turn` | the deferred work after a batch of inputs |
//! | `links` | connections to children (workers and foremen), their offers and inventories |
//! | `submits` | new tasks, idempotency keys and retries |
//! | `reports` | reports of attempts, and the files of results |
//! | `outcomes` | notifying the components that a task has ended |
//! | `overlaps` | attempts that ran in the user's directory at the same time |
//! | `site_files` | files that are kept at sites, and the tasks that wait for them |
//! | `lost_files` | files of the master's store that are lost or unreadable |
//! | `sleep` | extending the timeouts of sites after this process was suspended |
//! | `usage` | accounting for core time |
//! | `questions` | read-only queries |

mod inputs;
mod links;
mod lost_files;
mod outcomes;
mod overlaps;
mod questions;
mod reports;
mod site_files;
mod sleep;
mod submits;
mod turn;
mod usage;

use std::collections::BTreeSet;

use crate::files::output_cache::CacheEviction;
use crate::users::retry::FailedTaskTimers;
use muster_bookkeeping::Ledger;
use muster_bookkeeping::SiteGrace;
use muster_proto::Digest;
use muster_proto::counted::Counted;
use muster_proto::logs::core_times::CoreTimes;
use muster_proto::task::FileRef;
use muster_proto::{Epoch, MasterId, Time};
use muster_sched::Scheduler;

use crate::attempts::Attempts;
use crate::attempts::leases::Leases;
use crate::attempts::queues::Queues;
use crate::attempts::reserves::{ReservePolicy, Reserves};
use crate::attempts::starts::Start;
use crate::attempts::template_numbers::TemplateNumbers;
use crate::chains::Chains;
use crate::chains::awaited_outputs::AwaitedOutputs;
use crate::chains::dependents::Dependents;
use crate::files::Files;
use crate::journal::MasterJournal;
use crate::users::Users;
use crate::users::project::ProjectIdentity;
use crate::views::Views;
use crate::{DurableState, MasterConfig, MasterEvent};

/// The state machine of a master.
#[derive(Debug)]
pub struct Master {
    config: MasterConfig,
    start: Start,
    project: Option<ProjectIdentity>,
    journal: MasterJournal,
    users: Users,
    /// The dependencies between tasks.
    chains: Chains,
    attempts: Attempts,
    files: Files,
    views: Views,
    /// Meters the core time of directly connected workers, if usage accounting is enabled.
    ledger: Option<Box<Ledger>>,
    /// Whether the master is shutting down.
    is_draining: bool,
    /// Whether a disk has stalled or the journal is behind. No tasks are leased meanwhile, because
    /// their results would pile up in memory.
    is_stalled: bool,
    /// When the next heartbeat tick is due. A late tick shows that the process was suspended.
    next_heartbeat: Option<Time>,
    /// Whether the next tick has effects to emit.
    needs_tick: bool,
}

impl Master {
    /// Creates a master from the events of its journal. `replay` is empty for a new master.
    ///
    /// `files` lists the files in its store. The master deletes any that stay unreferenced for a
    /// while.
    pub fn new(
        now: Time,
        config: MasterConfig,
        files: impl IntoIterator<Item = FileRef>,
        replay: impl IntoIterator<Item = MasterEvent>,
    ) -> Self {
        let journal = MasterJournal::replay(&config, replay);
        let state = journal.state();
        let start = Start::new(now, &config, state);
        let stored: BTreeSet<Digest> = files.into_iter().map(|file| file.digest).collect();
        let mut sched = Scheduler::new(config.seed);
        sched.set_drains(start.opened.master, &state.drains, config.wall);
        let leases = Leases::new(sched, Reserves::of(now, state));
        let mut queues = Queues::new(TemplateNumbers(start.incarnation.template_count));
        queues.begin_recovery(now, state, &leases.children);
        Self {
            config,
            start,
            project: None,
            users: Users::new(now, state, &stored),
            chains: Chains {
                dependents: Dependents::of(state),
                awaited_outputs: AwaitedOutputs::default(),
            },
            attempts: Attempts { leases, queues },
            files: Files::new(now, state, &stored),
            views: Views::default(),
            ledger: None,
            journal,
            is_draining: false,
            is_stalled: false,
            next_heartbeat: None,
            needs_tick: true,
        }
    }

    /// Keeps the failed tasks and cached outputs whose files were not passed to [`Master::new`],
    /// because a part of the store could not be listed. `now` is the master's start time.
    #[must_use]
    pub fn with_unlisted_files(mut self, now: Time) -> Self {
        self.users.failed_timers = FailedTaskTimers::of(now, self.journal.state(), |_| true);
        self.files.eviction = CacheEviction::of(now, self.journal.state(), |_| true);
        self
    }

    /// Sets how long a disconnected site keeps its tasks. `now` is the master's start time.
    #[must_use]
    pub fn with_site_grace(mut self, now: Time, grace: SiteGrace) -> Self {
        let Attempts { leases, queues } = &mut self.attempts;
        leases.children.set_site_grace(grace);
        queues.begin_recovery(now, self.journal.state(), &leases.children);
        self
    }

    /// Sets for how long the master was down before it started at `now`.
    #[must_use]
    pub fn with_absence(mut self, now: Time, length: muster_proto::Span) -> Self {
        self.attempts.leases.reserves.note_absence(now, length);
        self
    }

    /// Sets whether sites get reserves.
    #[must_use]
    pub fn with_reserves(mut self, policy: ReservePolicy) -> Self {
        self.attempts.leases.reserves.policy = policy;
        self
    }

    /// Sets the disk space for delivered outputs that later tasks may need.
    #[must_use]
    pub fn with_output_cache(mut self, bytes_max: u64) -> Self {
        self.files.eviction.bytes_max = bytes_max;
        self
    }

    /// Sets the counted resources that all tasks of the project share, such as licences.
    #[must_use]
    pub fn with_resources(mut self, total: Counted) -> Self {
        self.attempts.leases.sched.set_project_resources(total);
        self
    }

    /// Sets the name of the master's project, and the person who created it.
    #[must_use]
    pub fn with_project(mut self, name: String, owner: String) -> Self {
        self.project = Some(ProjectIdentity { name, owner });
        self
    }

    /// Adds the core time that the event log recorded before this start of the master.
    pub fn add_logged_core_times(&mut self, logged: &CoreTimes) {
        self.journal.core_times.merge(logged);
    }

    /// Sets how much undelivered stdout and stderr is kept in memory before it moves to the file
    /// store.
    #[must_use]
    pub fn with_unsent_streams(mut self, bytes_max: usize) -> Self {
        self.users.streams.set_bytes_max(bytes_max);
        self
    }

    /// Enables counting workers by pool, for the status and the event log.
    #[must_use]
    pub fn with_pool_table(mut self) -> Self {
        self.views.pools.enable_table();
        self
    }

    /// Enables tracking the activity that children report, for queries and the event log.
    #[must_use]
    pub fn with_activity(mut self) -> Self {
        self.views.activity = Some(Box::default());
        self
    }

    /// Enables usage accounting for directly connected workers, whose links time out after
    /// `link_timeout`.
    #[must_use]
    pub fn with_ledger(mut self, link_timeout: muster_proto::Span) -> Self {
        self.ledger = Some(Box::new(Ledger::new(String::new(), link_timeout)));
        self
    }

    /// Enables reporting why tasks are repeated, for a master without an event log.
    #[must_use]
    pub fn with_logged_repeats(mut self) -> Self {
        self.journal.logs_repeats = true;
        self
    }

    /// Enables notifying idle pools when tasks begin to wait.
    #[must_use]
    pub fn with_idle_pools(mut self) -> Self {
        self.views.announces_demand = true;
        self
    }

    /// Sets the policy that chooses a child for each task.
    pub fn set_placement_policy(
        &mut self,
        policy: std::sync::Arc<dyn muster_sched::PlacementPolicy>,
    ) {
        self.attempts.leases.sched.set_placement_policy(policy);
    }

    /// Returns the durable state, with all journal records applied.
    pub fn state(&self) -> &DurableState {
        self.journal.state()
    }

    /// Returns whether the master is shutting down and has emitted all its effects.
    pub fn is_drained(&self) -> bool {
        self.is_draining && !self.needs_tick
    }

    fn may_lease(&self) -> bool {
        // Pause leasing while a large `muster update` is applied in batches. Otherwise the tasks of
        // later batches could start with their old options. Also pause while tasks are being
        // cancelled because of the `--max-fails` limit.
        !self.is_draining
            && !self.is_stalled
            && self.users.updates.is_empty()
            && !self.users.cancellations.is_enforcing_limit()
    }

    /// Returns the master's id, even before the start is recorded.
    pub fn id(&self) -> MasterId {
        self.start.opened.master
    }

    /// Returns the epoch in which the master last started from a copy of its state, such as a
    /// restored backup.
    pub fn copy_epoch(&self) -> Epoch {
        // Skipped task numbers mean that the current start is itself from a copy.
        if self.skipped_tasks() > 0 {
            self.start.opened.epoch
        } else {
            self.state().starts.copy_epoch
        }
    }

    /// Returns the current epoch, even before the start is recorded.
    pub fn epoch(&self) -> Epoch {
        self.state().epoch.max(self.start.opened.epoch)
    }

    /// Returns how many task numbers this start skips. A master whose state may be a copy skips
    /// numbers, because the original master may have used them after the copy was made.
    pub fn skipped_tasks(&self) -> u64 {
        self.start.incarnation.skipped_tasks
    }
}
