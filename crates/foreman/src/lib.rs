//! The state machine of a foreman: schedules one site's workers for many masters at once.
//!
//! To its masters a foreman is a child like any worker: it offers what its site can run, takes
//! leases, reports how attempts ended, and keeps every result until it is acknowledged. To its
//! workers it is a parent like any master, with the same scheduler. Between the two is the site's
//! file cache: an input is fetched once however many tasks need it, and an output is fetched from
//! its worker before the result is acknowledged.
//!
//! The workers' results are kept in the [`Spool`], the foreman's only durable state. Before that, a
//! task passes through these stages:
//!
//! 1. `Parked`: waits for disk space, if the disk is full.
//! 2. `Staging`: its inputs are being fetched.
//! 3. `Waiting`: waits for its predecessors, if it was leased before they finished.
//! 4. `Ready`: waits for a worker.
//! 5. `Leased`: a worker has it.
//! 6. `Arriving`: it has ended, and its outputs are being fetched.
//!
//! Leases are kept in memory. After the foreman crashes, each worker sends an inventory of the
//! attempts that it still runs, and the masters lease the other tasks again.
//!
//! A foreman keeps working without a link to its masters. For this case the spool also holds
//! reserves.
//!
//! Foremen may have foremen as parents, to any depth: nothing here depends on whether a parent is a
//! master.
//!
//! [`Foreman`] consists of components that each own their state. It works in turns. `routing`
//! passes each input to a component, and `turn` runs the components' steps in order at the tick.
//!
//! # Terms
//!
//! `muster-proto` defines the shared terms.
//!
//! - A *class* is the scheduler's queue for tasks with equal requirements.
//! - A result is *arriving* from the child's report until it is *spooled*, that is, written to the
//!   spool.
//! - A *pinned* file is protected from eviction. A *parked* lease waits for disk space without
//!   requesting its inputs.
//! - An *execution* is one start of an attempt on a worker.
//!
//! # Where to change what
//!
//! - Accepting leases: `links/parents.rs` and `attempts/leases.rs`.
//! - Which projects the site serves: `links/projects.rs`.
//! - Reporting waiting tasks, so that a parent can recall them: `attempts/backlog.rs`.
//! - Which attempt continues when a child reconnects: `attempts/long_attempts.rs`.
//! - Tasks that are leased before their predecessors finish: `attempts/leases_ahead.rs`.
//! - When the site starts its reserves: `reserves.rs`.
//! - What is recorded when a task ends: `durable/spool.rs`.
//! - Outputs in the site's storage: `files/data_writes.rs`.
//! - The ledger of core time, and its limits: `usage.rs` and `budgets.rs`.
//! - Handling a full disk: `files/full_disk.rs`.
//! - Status and live output: `views/status.rs`.

mod attempts;
mod budgets;
mod durable;
mod files;
mod links;
mod reserves;
mod routing;
mod turn;
mod usage;
mod views;

pub use durable::event::{SpoolEvent, SpooledResult};
pub use durable::reserves::{ReserveEvent, SavedExecution};
pub use durable::spool::Spool;
pub use files::data_writes::WriteRequest;
pub use files::site_data::{DataRequest, ForemanInput};
pub use links::site_rules::{ServedProjects, SiteRules, SiteState};
pub use views::demand::SiteAnswer;
pub use views::status::SiteCapacity;
pub use views::task_log::LocalRequest;

use muster_bookkeeping::{AwaitedInventories, Cache, JobEnds, PoolTracker, UserQueries};
use muster_proto::limits::SETTLE;
use muster_proto::machine::{Deadline, Input, Machine, Output};
use muster_proto::task::FileRef;
use muster_proto::{Lsn, Peer, TaskKey, Time, WallStart};

use crate::attempts::backlog::BacklogReports;
use crate::attempts::leases::SiteLeases;
use crate::attempts::recall::PendingRecalls;
use crate::durable::journal::SpoolJournal;
use crate::files::data_writes::SiteWrites;
use crate::files::full_disk::DiskPressure;
use crate::files::site_data::ForwardedRequests;
use crate::links::master_copies::MasterCopies;
use crate::links::offers::ChildOffers;
use crate::links::site_links::SiteLinks;
use crate::links::site_rules::SitePolicy;
use crate::views::activity::ActivityReporter;

/// An effect that the foreman asks its driver to perform.
pub type Effect = Output<SpoolEvent, LocalRequest>;

/// The settings of a foreman.
#[derive(Clone, Debug)]
pub struct ForemanConfig {
    /// The foreman's name, used in the results that it creates itself.
    pub name: String,
    /// Seed of the scheduler's random choices.
    pub seed: u64,
    /// The maximum size of the cached files that nothing currently needs.
    pub cache_bytes_max: u64,
    /// The last journal record that a compaction replaced. Replay starts after it.
    pub compacted: Lsn,
    /// The wall-clock time at which the foreman started.
    pub wall: WallStart,
    /// Whether to write the site's task log, which records who ran each task.
    pub has_task_log: bool,
}

/// The state machine of a foreman.
#[derive(Debug)]
pub struct Foreman {
    config: ForemanConfig,
    policy: SitePolicy,
    journal: SpoolJournal,

    links: SiteLinks,
    /// Chooses which process to serve if a master runs twice, for example after a restore.
    master_copies: MasterCopies,
    offers: ChildOffers,
    /// After a restart, tracks the workers that may still run tasks and have not sent an inventory.
    awaited_inventories: Option<AwaitedInventories>,
    /// The end of the startup period. Masters and workers are expected to have reconnected by then.
    startup_ends_at: Time,
    reserves: reserves::SiteReserves,
    pools: PoolTracker,

    leases: SiteLeases,
    recalls: PendingRecalls,
    backlog: BacklogReports,
    job_ends: JobEnds,

    cache: Cache,
    disk: DiskPressure,
    data_requests: ForwardedRequests,
    writes: SiteWrites,

    queries: UserQueries,
    ledger: Option<Box<muster_bookkeeping::Ledger>>,
    /// Usage imported from the task log. The first tick journals it.
    imported_usage: Vec<muster_proto::usage::UsageRow>,
    budget_timer: budgets::BudgetTimer,
    budget_sums: budgets::BudgetSums,
    /// Activity reports. `None` if nothing displays them, as in simulations.
    activity: Option<Box<ActivityReporter>>,
    /// Whether there is pending work for the next tick.
    needs_tick: bool,
}

impl Foreman {
    /// Creates a foreman from the files in its store and its journal events. Both are empty on the
    /// first start.
    pub fn new(
        now: Time,
        config: ForemanConfig,
        files: impl IntoIterator<Item = FileRef>,
        replay: impl IntoIterator<Item = SpoolEvent>,
    ) -> Self {
        let mut spool = Spool::default();
        let mut lsn = config.compacted;
        for event in replay {
            spool.apply(&event);
            lsn.0 += 1;
        }
        let mut cache = Cache::new(config.cache_bytes_max, files);
        let results = spool.results.values().flat_map(|run_result| run_result.files());
        results.for_each(|file| cache.insert_pinned(file));
        for ((_, digest), bytes) in &spool.retained {
            let digest = *digest;
            let bytes = *bytes;
            cache.begin_retention(FileRef { digest, bytes });
        }
        let lessees = spool.lessees.iter().cloned();
        let awaited = AwaitedInventories::new(lessees, now + SETTLE);
        Self {
            policy: SitePolicy::default(),
            startup_ends_at: now + SETTLE,
            reserves: reserves::SiteReserves::restore(&spool.reserves, &mut cache),
            journal: SpoolJournal::new(spool, lsn),
            links: SiteLinks::default(),
            master_copies: MasterCopies::new(config.wall.at),
            offers: ChildOffers::default(),
            awaited_inventories: (!awaited.is_over(now)).then_some(awaited),
            pools: PoolTracker::default(),
            leases: SiteLeases::new(config.seed),
            recalls: PendingRecalls::default(),
            backlog: BacklogReports::default(),
            job_ends: JobEnds::default(),
            cache,
            disk: DiskPressure::default(),
            data_requests: ForwardedRequests::default(),
            writes: SiteWrites::default(),
            queries: UserQueries::default(),
            activity: None,
            ledger: None,
            imported_usage: Vec::new(),
            budget_timer: budgets::BudgetTimer::default(),
            budget_sums: budgets::BudgetSums::default(),
            needs_tick: true,
            config,
        }
    }

    /// Sets how long a disconnected child site keeps its tasks.
    #[must_use]
    pub fn with_site_grace(mut self, grace: muster_bookkeeping::SiteGrace) -> Self {
        self.links.children.set_site_grace(grace);
        self
    }

    /// Sets the policy that chooses a child for each task.
    pub fn set_placement_policy(
        &mut self,
        policy: std::sync::Arc<dyn muster_sched::PlacementPolicy>,
    ) {
        self.leases.sched.set_placement_policy(policy);
    }

    /// Sets the site's name, which distinguishes its data and workers from those of child sites.
    #[must_use]
    pub fn with_site(mut self, site: String) -> Self {
        self.links.site = Some(site);
        self
    }

    /// Enables counting workers by pool, for the foreman's status and its parents.
    #[must_use]
    pub fn with_pool_table(mut self) -> Self {
        self.pools.enable_table();
        self
    }

    /// Enables activity reports. `identity` is this foreman's identity.
    #[must_use]
    pub fn with_activity(mut self, identity: Peer) -> Self {
        self.activity = Some(Box::new(ActivityReporter::new(identity)));
        self
    }

    /// Returns the durable state that the journal's events have built.
    pub fn spool(&self) -> &Spool {
        self.journal.spool()
    }

    /// Returns whether the foreman holds no lease, result or needed file. Files that the site only
    /// stores on a master's behalf do not count.
    pub fn is_idle(&self) -> bool {
        self.leases.by_task.is_empty()
            && self.leases.arrivals.is_empty()
            && self.journal.spool().results.is_empty()
            && self.cache.pinned_count() == 0
    }

    /// Returns the tasks for which the foreman holds a lease or a result.
    pub fn held_tasks(&self) -> Vec<TaskKey> {
        let leased = self.leases.by_task.keys().copied();
        let arriving = self.leases.arrivals.iter().map(|(attempt, _)| attempt);
        leased
            .chain(arriving.chain(self.journal.spool().results.keys()).map(|attempt| attempt.key))
            .collect()
    }

    /// Returns whether the foreman is draining and has emitted all its effects.
    pub fn is_drained(&self) -> bool {
        self.policy.is_draining && !self.needs_tick
    }
}

impl Machine for Foreman {
    type Input = Input<ForemanInput>;
    type Output = Effect;

    fn handle(&mut self, now: Time, input: Self::Input, out: &mut Vec<Self::Output>) {
        if matches!(input, Input::Tick) {
            self.finish_turn(now, out);
        } else {
            self.advance_time(now);
            self.route(now, input, out);
            self.needs_tick = true;
        }
    }

    fn deadline(&self) -> Option<Deadline> {
        let tick = self
            .needs_tick
            .then_some(Deadline { at: Time(0), why: "a turn has something to hand out" });
        // Ignore these deadlines while the site places no tasks, because no tick would clear them.
        let placement = [self.recalls.deadline(), self.leases.sched.deadline()];
        let placement = placement
            .into_iter()
            .flatten()
            .min()
            .filter(|_| self.policy.is_open() && !self.offers.is_stalled());
        let awaited = self.awaited_inventories.as_ref();
        let restart =
            awaited.map(|awaited| awaited.deadline("the inventory after a restart is complete"));
        [
            tick,
            self.leases.arrivals.deadline(),
            restart,
            placement,
            self.backlog.deadline(),
            self.reserves.deadline(),
            self.queries.deadline(),
            self.ledger.as_ref().and_then(|ledger| ledger.deadline()),
            self.budget_timer.deadline(),
            self.activity.as_ref().and_then(|activity| activity.deadline()),
            self.links.children.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn check(&self) {
        self.leases.sched.check();
        self.cache.check();
        self.leases.check(&self.links.parents, self.journal.spool());
        self.leases.successors.check(&self.leases.by_task);
    }
}
