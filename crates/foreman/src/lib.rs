//! The state machine of a foreman: schedules one site's workers for many masters at once.
//!
//! To its masters a foreman is a child like any worker: it offers what its site can run, takes leases, reports how attempts
//! ended, and keeps every result until it is acknowledged. To its workers it is a parent like any master, with the same
//! scheduler. Between the two is the site's file cache: an input is fetched once however many tasks need it, and an output
//! is fetched from its worker before the result is acknowledged.
//!
//! ```text
//!          assigned            inputs here           placed             report
//! parent ───────────> Staging ─────────────> Ready ─────────> Leased ───────────> Arriving ──> spooled ──> acknowledged
//!                        │ disk full           ^
//!                        └───────> Parked ─────┘
//! ```
//!
//! A lease ahead is Waiting between Staging and Ready, until its predecessors have succeeded here.
//!
//! Only the [`Spool`] is durable: results that were acknowledged to workers. Leases live as long as the process. After a
//! crash the workers' inventories tell which attempts still run, and the masters lease the other tasks again. A foreman
//! without a link to its masters goes on working.
//!
//! Foremen may have foremen as parents, to any depth: nothing here depends on whether a parent is a master.

mod attempts;
mod durable;
mod files;
mod links;
mod views;

pub use durable::event::{SpoolEvent, SpooledResult};
pub use durable::spool::Spool;
pub use files::site_data::{DataRequest, ForemanInput};
pub use links::site_rules::{ServedProjects, SiteRules, SiteState};
pub use views::status::SiteCapacity;
pub use views::task_log::LocalRequest;

use std::collections::BTreeMap;

use muster_proto::limits::SETTLE;
use muster_proto::machine::StoreEvent;
use muster_proto::machine::{Deadline, Input, Machine, Output, Relation};
use muster_proto::task::FileRef;
use muster_proto::wire::{CloseCode, ExplainSubject, Frame};
use muster_proto::{AttemptId, LinkId, Lsn, MasterId, Role, Span, TaskKey, Time, WallStart};
use muster_sched::{
    Admission, AttemptCounts, AwaitedInventories, Cache, ChildRegistry, JournalPosition, Outbox,
    PoolTracker, RecallTimer, Scheduler, UserQueries, send_now,
};

use crate::attempts::arrivals::Arrivals;
use crate::attempts::leases::LeaseMap;
use crate::attempts::leases_ahead::Successors;
use crate::links::master_copies::MasterCopies;
use crate::links::offers::ChildOffers;
use crate::links::parent_links::ParentLinks;
use crate::links::parents::KnownMaster;

/// A request of a foreman to its driver.
pub type Effect = Output<SpoolEvent, LocalRequest>;

/// The settings of a foreman.
#[derive(Clone, Debug)]
pub struct ForemanConfig {
    /// Its own name, for results that it makes itself.
    pub name: String,
    /// Seed of the scheduler's random choices.
    pub seed: u64,
    /// Bytes that the site's cache may hold beyond the needed files.
    pub cache_bytes_max: u64,
    /// The last record before those that are replayed: a compaction has replaced all up to it.
    pub compacted: Lsn,
    /// The wall time at its start.
    pub wall: WallStart,
    /// Whether it says who ran what, for the site's log.
    pub has_task_log: bool,
}

/// The state machine of a foreman.
#[derive(Debug)]
pub struct Foreman {
    config: ForemanConfig,
    /// What the site allows.
    rules: SiteRules,

    spool: Spool,
    /// Assignments wait for the records that say which parent brought the tasks, and which child
    /// may hold them.
    journal: JournalPosition,

    parents: ParentLinks,
    masters: BTreeMap<MasterId, KnownMaster>,
    copies: MasterCopies,

    children: ChildRegistry,
    offers: ChildOffers,
    /// Whether it has reported a task as not served since it last withdrew its refusals.
    has_refused: bool,
    /// After a restart, the inventories of workers that may still run tasks.
    awaited: Option<AwaitedInventories>,
    pools: PoolTracker,

    leases: LeaseMap,
    successors: Successors,
    /// Whether a lease may have lost its last child that could run it, or has become ready.
    may_have_stranded: bool,
    /// Whether a lease may be of a project that was replaced.
    may_have_replaced: bool,
    data_requests: files::site_data::ForwardedData,
    /// The name of its site.
    site: Option<String>,
    sched: Scheduler,
    recall_timer: RecallTimer,
    /// The attempts that parents have recalled in this turn.
    recalled: Vec<AttemptId>,
    attempts: AttemptCounts,
    arrivals: Arrivals,

    cache: Cache,
    disk: files::full_disk::DiskPressure,
    admission: Admission<TaskKey>,

    outbox: Outbox,
    queries: UserQueries,
    /// `None` where no view reads it, as in simulations.
    activity: Option<Box<views::activity::SiteReports>>,
    is_draining: bool,
    /// Whether the next tick has effects to hand out.
    needs_tick: bool,
}

impl Foreman {
    /// Creates a foreman from the events of its spool and the files of its store; both are empty for a new one.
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
        let results = spool.results.values().flat_map(|ran| ran.files());
        results.for_each(|file| cache.insert_pinned(file));
        for ((_, digest), bytes) in &spool.retained {
            let (digest, bytes) = (*digest, *bytes);
            cache.begin_retention(FileRef { digest, bytes });
        }
        let lessees = spool.lessees.iter().cloned();
        let awaited = AwaitedInventories::new(lessees, now + SETTLE);
        Self {
            rules: SiteRules::default(),
            spool,
            journal: JournalPosition::new(lsn),
            parents: ParentLinks::default(),
            masters: BTreeMap::new(),
            copies: MasterCopies::default(),
            children: ChildRegistry::default(),
            offers: ChildOffers::default(),
            awaited: (!awaited.is_over(now)).then_some(awaited),
            pools: PoolTracker::default(),
            leases: LeaseMap::default(),
            successors: Successors::default(),
            may_have_stranded: false,
            has_refused: false,
            may_have_replaced: true,
            data_requests: files::site_data::ForwardedData::default(),
            site: None,
            sched: Scheduler::new(config.seed),
            recall_timer: RecallTimer::default(),
            recalled: Vec::new(),
            attempts: AttemptCounts::default(),
            arrivals: Arrivals::default(),
            cache,
            disk: files::full_disk::DiskPressure::default(),
            admission: Admission::default(),
            outbox: Outbox::default(),
            queries: UserQueries::default(),
            activity: None,
            is_draining: false,
            needs_tick: true,
            config,
        }
    }

    /// Sets how long the tasks of a disconnected site below this one stay there.
    #[must_use]
    pub fn with_site_grace(mut self, grace: muster_sched::SiteGrace) -> Self {
        self.children.set_site_grace(grace);
        self
    }

    /// The fold of the journal.
    pub fn spool(&self) -> &Spool {
        &self.spool
    }

    /// Whether there is no lease, no result, and no needed file; retained files may be there.
    pub fn is_idle(&self) -> bool {
        self.leases.is_empty()
            && self.arrivals.is_empty()
            && self.spool.results.is_empty()
            && self.cache.pinned_count() == 0
    }

    /// Returns the tasks of which it holds a lease or a result.
    pub fn held_tasks(&self) -> Vec<TaskKey> {
        let leased = self.leases.keys().copied();
        let arriving = self.arrivals.iter().map(|(attempt, _)| attempt);
        leased
            .chain(
                arriving
                    .chain(self.spool.results.keys())
                    .map(|attempt| attempt.key),
            )
            .collect()
    }

    /// Whether a draining foreman has handed out all effects.
    pub fn is_drained(&self) -> bool {
        self.is_draining && !self.needs_tick
    }

    /// Applies an event to the spool and appends it to the journal.
    fn record(&mut self, event: SpoolEvent, out: &mut Vec<Effect>) {
        self.spool.apply(&event);
        self.journal.advance();
        out.push(Output::Record(event));
    }

    /// Ends a turn: hands out the effects that its inputs called for.
    fn finish_turn(&mut self, now: Time, out: &mut Vec<Effect>) {
        self.needs_tick = false;
        self.expire_children(now, out);
        if self.sched.advance_drains(now) {
            self.note_changed_drains();
        }
        self.end_quarantines(now);
        self.return_stranded();
        self.update_pressure(out);
        self.admit_parked(out);
        if self.is_open() {
            self.yield_replaced(now, out);
            self.place_tasks(now, out);
            // Slots that are free now are free for long runs, too.
            self.handle_stragglers(now, out);
            self.recall_tasks(now, out);
        }
        self.return_recalled(out);
        self.spool_complete(now, out);
        self.return_orphaned();
        self.forward_waiting(out);
        self.send_pools(out);
        self.outbox.flush(self.journal.gates(), out);
        self.parents.end_turn(self.journal.gates().recorded);
        self.evict_files(out);
        self.send_offers(out);
        self.report_activity_if_due(now, out);
        // After the reports, so that an inventory that follows them need not list their attempts.
        self.finish_restart(now, out);
        for (link, answer) in self.queries.take_answers(now, &self.children) {
            out.push(send_now(link, self.complete_answer(now, answer)));
        }
    }

    fn handle_frame(&mut self, now: Time, link: LinkId, frame: Frame, out: &mut Vec<Effect>) {
        match frame {
            Frame::MasterProcess(process) => self.note_process(now, link, process, out),
            Frame::ProjectInfo(project) => self.note_project(link, project, out),
            Frame::FoundData(found) => self.fetch_found_data(link, found, out),
            Frame::CopyStarted(copy) => self.note_copy(now, link, copy, out),
            Frame::Assign(assign) => self.accept_assignment(now, link, assign, out),
            Frame::Ack(ack) => self.release_acknowledged(link, &ack, out),
            Frame::Cancel(cancel) => self.cancel_attempts(link, &cancel, out),
            Frame::Stop(stop) => self.stop_attempts(link, &stop),
            Frame::Vacate(vacate) => self.vacate_attempts(link, &vacate),
            Frame::Speculate(frame) => self.pass_speculation(link, &frame, out),
            Frame::Recall(recall) => self.note_recall(link, &recall),
            Frame::RetainFiles(retain) => self.set_retention(link, &retain, out),
            Frame::Drains(drains) => self.set_drains(link, drains, out),
            Frame::RetireTemplates(retire) => self.retire_templates(link, &retire),
            Frame::Offer(offer) => self.accept_offer(link, offer),
            Frame::Activity(report) => self.note_activity(|it| it.set_report(now, link, report)),
            Frame::Inspect(inspect) => self.inspect(now, link, inspect, out),
            Frame::InspectReply(reply) => self.queries.add_workers(link, reply),
            Frame::Inventory(inventory) => self.reconcile_inventory(now, link, &inventory, out),
            Frame::Reports(reports) => self.accept_reports(now, link, reports, out),
            Frame::Started(started) => self.mark_started(now, link, &started),
            Frame::TimeLeft(left) => self.set_time_left(now, link, left.span),
            Frame::PoolCapacity(room) => self.answer_demand(link, room.workers, out),
            Frame::Demand(demand) => self.set_demand(link, demand.tasks),
            Frame::Pools(frame) => self.accept_pools(link, frame),
            Frame::Status(_) => self.queries.ask_status(now, link, &self.children, out),
            Frame::StatusReply(reply) => self.queries.add_status(link, reply, &self.children),
            Frame::Explain(explain) => self.explain(now, link, explain.subject, out),
            Frame::ExplainReply(reply) => self.queries.add_file(link, reply, &self.children),
            Frame::FindData(find) => self.find_data(link, find, out),
            Frame::ReadOutput(read) => self.read_output(link, read, out),
            Frame::ReadOutputReply(reply) => self.queries.forward_output(link, reply, out),
            Frame::Hello(_)
            | Frame::RaiseEpoch(_)
            | Frame::DescribeQueue(_)
            | Frame::QueueInfo(_)
            | Frame::QueryStates(_)
            | Frame::QuerySubmit(_)
            | Frame::SubmitInfo(_)
            | Frame::KeyedTasks(_)
            | Frame::ReleaseKeys(_)
            | Frame::KeysReleased(_)
            | Frame::RetryChanged(_)
            | Frame::TaskStates(_)
            | Frame::Submit(_)
            | Frame::Submitted(_)
            | Frame::Watch(_)
            | Frame::Outcomes(_)
            | Frame::Delivered(_)
            | Frame::CancelTasks(_)
            | Frame::StopTasks(_)
            | Frame::RetryTasks(_)
            | Frame::CancelWaiting(_)
            | Frame::Retried(_)
            | Frame::CatalogRequest(_)
            | Frame::CatalogCancel(_)
            | Frame::Trust(_)
            | Frame::Follow(_)
            | Frame::CatalogResponse(_)
            | Frame::ReplicaHello(_)
            | Frame::RaftMessage(_)
            | Frame::Cancelled(_) => out.push(Output::Close {
                link,
                code: CloseCode::Protocol,
            }),
        }
    }

    fn explain(&mut self, now: Time, link: LinkId, subject: ExplainSubject, out: &mut Vec<Effect>) {
        match subject {
            ExplainSubject::File(digest) => {
                let own = self.cache.explain(digest);
                self.queries
                    .ask_about_file(now, link, digest, own, &self.children, out);
            }
            ExplainSubject::Task(_) | ExplainSubject::Tasks(..) => out.push(Output::Close {
                link,
                code: CloseCode::Protocol,
            }),
        }
    }

    /// Handles a lost link, of a parent, a child or a user.
    fn disconnect(&mut self, now: Time, link: LinkId, out: &mut Vec<Effect>) {
        self.outbox.disconnect(link);
        self.copies.disconnect(link);
        self.end_data_requests(link, out);
        self.queries.disconnect(link);
        self.note_activity(|table| table.disconnect(link));
        if self.pools.disconnect(link) {
            self.send_room(out);
        }
        if self.parents.contains(link) {
            self.note_absent_masters(now, link);
            self.disconnect_parent(link, out);
        } else {
            let at_stake = |key| {
                self.leases
                    .get(&key)
                    .map_or(Span::ZERO, |lease| lease.unsaved_time(now))
            };
            if let Some(child) = self
                .children
                .disconnect(now, link, &mut self.sched, at_stake)
            {
                self.offers.set_connected(child, false);
            }
            self.arrivals.disconnect(link);
        }
    }
}

impl Machine for Foreman {
    type Input = Input<ForemanInput>;
    type Output = Effect;

    fn handle(&mut self, now: Time, input: Self::Input, out: &mut Vec<Self::Output>) {
        match input {
            Input::Tick => return self.finish_turn(now, out),
            Input::LinkUp {
                link,
                peer,
                relation,
            } => match relation {
                Relation::Parent => self.connect_parent(now, link, peer, out),
                Relation::Child if !self.has_room_for_child() => out.push(Output::Close {
                    link,
                    code: CloseCode::Full,
                }),
                Relation::Child => {
                    let is_foreman = peer.role == Role::Foreman;
                    let child = self.children.connect(link, peer.clone(), &mut self.sched);
                    self.note_activity(|table| table.connect(link, child, peer));
                    self.offers.set_connected(child, true);
                    if is_foreman {
                        self.tell_projects(link, out);
                        self.tell_drains(link, out);
                    }
                }
                Relation::User => {}
            },
            Input::LinkDown { link } => self.disconnect(now, link, out),
            Input::Frame { link, frame } => self.handle_frame(now, link, frame, out),
            Input::Fetched { link, digest, end } => self.finish_fetch(now, link, digest, end, out),
            Input::Arriving { digest } => self.start_streaming(digest),
            Input::Missed { digest } => self.replace_missing_input(digest, out),
            Input::Store(StoreEvent::Measured(space)) => {
                self.cache.set_space(now, space);
                // The write may have been that of a task on the same disk.
                self.disk.is_clean_requested |= space.was_full;
            }
            Input::Store(StoreEvent::CleanRequested) => self.disk.is_clean_requested = true,
            Input::Store(
                StoreEvent::SenderGone { .. } | StoreEvent::Saved(_) | StoreEvent::Loaded(..),
            )
            | Input::Announced { .. } => {}
            Input::Drain => self.is_draining = true,
            Input::Local(ForemanInput::Rules(rules)) => self.set_rules(rules),
            Input::Local(ForemanInput::Found(request, found)) => {
                self.answer_data(&request, found, out);
            }
        }
        self.needs_tick = true;
    }

    fn deadline(&self) -> Option<Deadline> {
        let tick = self.needs_tick.then_some(Deadline {
            at: Time(0),
            why: "a turn has something to hand out",
        });
        // A site that is not open places and recalls nothing, so these would stay due.
        let placement = [self.recall_timer.deadline(), self.sched.deadline()];
        let placement = placement
            .into_iter()
            .flatten()
            .min()
            .filter(|_| self.is_open());
        let awaited = self.awaited.as_ref();
        let restart =
            awaited.map(|awaited| awaited.deadline("the inventory after a restart is complete"));
        [
            tick,
            self.arrivals.deadline(),
            restart,
            placement,
            self.queries.deadline(),
            self.activity.as_ref().and_then(|it| it.debounce.deadline()),
            self.children.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn check(&self) {
        self.sched.check();
        self.cache.check();
        self.check_leases();
        self.check_successors();
    }
}
