//! The state machine of a master: owns one project's queue and gives each task exactly one outcome.
//!
//! The state has two halves. [`DurableState`] is the fold of a journal of facts (submitted, accounted, delivered), and the
//! same after a crash as before. Everything else is live state, which a restarted master learns again: links, leases,
//! arriving results. The inventories of foremen and workers tell which attempts still run; these are adopted. Results that
//! they hold are sent again, and only tasks that no child holds are leased anew.
//!
//! ```text
//!            submit              place                report           all files here
//! (unknown) ────────> Ready ───────────────> Leased ──────────> Arriving ──────────────> accounted ──> delivered
//!                       ^                      │                    │
//!                       └──── attempt lost ────┴────────────────────┘
//! ```
//!
//! A task comes in through `users`, waits for others in `chains`, runs through `attempts`, and leaves
//! through `users` again. `durable` is what they record, `files` deletes what nobody needs, and `views`
//! answers questions. The header of each folder says what it owns.
//!
//! Inputs only change the state. The effects that they call for are collected, and leave with the tick at the end of a
//! driver's turn. So a burst of reports costs one frame of acknowledgements and one frame of new tasks for each child.
//!
//! The choice of a child is made in `muster-sched`. Bytes, sockets, files and clocks are the driver's.

mod attempts;
mod chains;
mod durable;
mod files;
mod users;
mod views;

pub use chains::recompute::RECOMPUTE_SESSION;
pub use durable::event::{Amended, MasterEvent, Opened, Submitted};
pub use durable::failed_tasks::FailedTasks;
pub use durable::identity::{NewIncarnation, StartHistory};
pub use durable::key_table::KeyEntry;
pub use durable::lineage::{Lineage, MadeOutputs, Maker};
pub use durable::predecessor_runs::LeasedAhead;
pub use durable::recomputed::Recomputed;
pub use durable::snapshot::{Counters, StatePart};
pub use durable::state::{DurableState, OpenTask, Session, SharedTemplate, SiteOutput};
pub use users::submit_table::{SavedSubmit, SubmitPart};
pub use views::inspect::LogQuestion;
pub use views::task_list::{LISTED_MAX, LogEntry, LogEvent, LogReply, LogRequest, TaskWithOutcome};

use std::collections::{BTreeMap, VecDeque};

use muster_proto::machine::{Deadline, Input, Machine, Output, Relation};
use muster_proto::task::FileRef;
use muster_proto::wire::{
    CancelTasks, CancelWaiting, CloseCode, ExplainSubject, Frame, QueueSize, StopTasks,
};
use muster_proto::{
    AttemptId, AttemptNo, Epoch, LinkId, Lsn, MasterId, Peer, TaskId, TaskKey, Time, WallStart,
};
use muster_sched::{
    AttemptCounts, ChildRegistry, JournalPosition, Outbox, PoolTracker, RecallTimer, ResultFetches,
    Scheduler, SeqMap, TaskInputs, UserQueries, send_now,
};

use crate::attempts::checkpoints::Continuations;
use crate::attempts::leases::LiveTask;
use crate::attempts::recovery::Recovery;
use crate::attempts::returned_runs::RefusedAttempts;
use crate::attempts::second_tries::SecondTries;
use crate::attempts::starts::Start;
use crate::attempts::suspects::Suspects;
use crate::attempts::template_classes::TemplateClasses;
use crate::attempts::template_numbers::TemplateNumbers;
use crate::attempts::variants::Variants;
use crate::chains::awaited_outputs::AwaitedOutputs;
use crate::chains::dependents::Dependents;
use crate::chains::leases_ahead::LeasesAhead;
use crate::files::file_collector::FileCollector;
use crate::files::intermediate_outputs::IntermediateOutputs;
use crate::files::output_cache::CacheEviction;
use crate::files::site_data::DataRequests;
use crate::users::cancellation::{Cancellations, RunningTasks};
use crate::users::delivery::Watcher;
use crate::users::keys::LiveKeys;
use crate::users::ownership::Person;
use crate::users::retry::FailedTaskTimers;
use crate::views::event_log::EventLog;
use crate::views::history::TaskHistory;

/// A request of a master to its driver.
pub type Effect = Output<MasterEvent, LogRequest>;

/// The settings of a master.
#[derive(Clone, Copy, Debug)]
pub struct MasterConfig {
    /// Seed of its incarnation and of other random choices; drawn at random by the driver.
    pub seed: u64,
    /// The master's id if the journal is new; drawn at random by the driver.
    pub new_id: MasterId,
    /// The record of the journal up to which the event log is complete; `None` if there is none.
    pub logged: Option<Lsn>,
    /// The last record before those that are replayed: a compaction has replaced all up to it.
    pub compacted: Lsn,
    /// The wall time at its start.
    pub wall: WallStart,
    /// If it takes the place of another process with a copy of its state: the greatest epoch that
    /// the other one is known to have had.
    pub take_over: Option<Epoch>,
    /// Identifies the directory of the journal. A copy of the directory has another value.
    pub location: u64,
    /// Whether the catalog has made it the primary, because its journal has all that was
    /// acknowledged. Then this is a restart, in whichever directory.
    pub is_promoted: bool,
    /// The limit of open tasks.
    pub open_max: QueueSize,
}

/// The state machine of a master.
#[derive(Debug)]
pub struct Master {
    config: MasterConfig,
    state: DurableState,
    /// Assignments wait for the records of the epoch and of the tasks that they refer to.
    journal: JournalPosition,
    event_log: EventLog,
    start: Start,
    template_numbers: TemplateNumbers,
    live_tasks: SeqMap<TaskId, LiveTask>,
    sched: Scheduler,
    children: ChildRegistry,
    classes: TemplateClasses,
    recovery: Option<Recovery>,
    fetches: ResultFetches<TaskId>,
    files: FileCollector,
    disk: files::full_disk::OwnDisk,
    full_sites: files::full_sites::FullSites,
    too_large: attempts::too_large::TooLargeTasks,
    streams: users::packed_streams::UnsentStreams,
    /// The timers after which failed tasks are dropped.
    failed_timers: FailedTaskTimers,
    live_keys: LiveKeys,
    /// Site outputs of accepted results, until they are recorded.
    unrecorded_outputs: Vec<(Peer, Vec<FileRef>)>,
    /// Tasks that wait for others.
    dependents: Dependents,
    ahead: LeasesAhead,
    refused: RefusedAttempts,
    awaited_outputs: AwaitedOutputs,
    watchers: BTreeMap<LinkId, Watcher>,
    cancellations: Cancellations,
    outbox: Outbox,
    history: TaskHistory,
    attempts: AttemptCounts,
    queries: UserQueries,
    pools: PoolTracker,
    /// `None` where no view reads it, as in simulations.
    activity: Option<Box<views::load_samples::ProjectActivity>>,
    data_requests: DataRequests,
    intermediate_outputs: IntermediateOutputs,
    recall_timer: RecallTimer,
    variants: Variants,
    suspects: Suspects,
    second_tries: SecondTries,
    continuations: Continuations,
    eviction: CacheEviction,
    is_draining: bool,
    /// The name and the owner of its project.
    project: Option<(String, String)>,
    /// Whether the next tick has effects to hand out.
    needs_tick: bool,
}

impl Master {
    /// Creates a master from the events of its journal; `replay` is empty for a new one.
    ///
    /// Of the `files` in its store, it deletes those that stay unreferenced for a while.
    pub fn new(
        now: Time,
        config: MasterConfig,
        files: impl IntoIterator<Item = FileRef>,
        replay: impl IntoIterator<Item = MasterEvent>,
    ) -> Self {
        let (state, lsn, unlogged) = replay_journal(&config, replay);
        let start = Start::new(now, &config, &state);
        let children = ChildRegistry::default();
        let recovery = Recovery::of(now, &state, &children);
        let files: Vec<FileRef> = files.into_iter().collect();
        let failed_timers = FailedTaskTimers::of(now, &state, &files);
        let eviction = CacheEviction::of(now, &state, &files);
        let dependents = Dependents::of(&state);
        let mut sched = Scheduler::new(config.seed);
        sched.set_drains(start.opened.master, &state.drains, config.wall);
        Self {
            config,
            live_keys: LiveKeys::of(now, &state),
            streams: users::packed_streams::UnsentStreams::of(&state),
            disk: files::full_disk::OwnDisk::default(),
            full_sites: files::full_sites::FullSites::default(),
            too_large: attempts::too_large::TooLargeTasks::default(),
            state,
            journal: JournalPosition::new(lsn),
            event_log: EventLog::new(config.logged.is_some(), unlogged),
            start,
            template_numbers: TemplateNumbers(start.incarnation.template_count),
            live_tasks: SeqMap::new(),
            sched,
            children,
            classes: TemplateClasses::default(),
            recovery,
            fetches: ResultFetches::default(),
            files: FileCollector::new(files.into_iter().map(|file| file.digest).collect()),
            failed_timers,
            unrecorded_outputs: Vec::new(),
            dependents,
            ahead: LeasesAhead::default(),
            refused: RefusedAttempts::new(),
            awaited_outputs: AwaitedOutputs::default(),
            watchers: BTreeMap::new(),
            cancellations: Cancellations::default(),
            outbox: Outbox::default(),
            history: TaskHistory::default(),
            attempts: AttemptCounts::default(),
            queries: UserQueries::default(),
            pools: PoolTracker::default(),
            activity: None,
            data_requests: DataRequests::default(),
            intermediate_outputs: IntermediateOutputs::default(),
            recall_timer: RecallTimer::default(),
            variants: Variants::default(),
            suspects: Suspects::default(),
            second_tries: SecondTries::default(),
            continuations: Continuations::default(),
            eviction,
            is_draining: false,
            project: None,
            needs_tick: true,
        }
    }

    /// Sets how long the tasks of a disconnected site stay there. `now` is the time of the start.
    #[must_use]
    pub fn with_site_grace(mut self, now: Time, grace: muster_sched::SiteGrace) -> Self {
        self.children.set_site_grace(grace);
        self.recovery = Recovery::of(now, &self.state, &self.children);
        self
    }

    /// Sets the disk space for delivered outputs that later tasks may need.
    #[must_use]
    pub fn with_output_cache(mut self, bytes_max: u64) -> Self {
        self.eviction.bytes_max = bytes_max;
        self
    }

    /// The fold of the journal.
    pub fn state(&self) -> &DurableState {
        &self.state
    }

    /// Whether a draining master has handed out all effects.
    pub fn is_drained(&self) -> bool {
        self.is_draining && !self.needs_tick
    }

    /// Applies an event to the durable state and appends it to the journal.
    fn record(&mut self, event: MasterEvent, out: &mut Vec<Effect>) {
        let lsn = self.journal.advance();
        self.event_log.add_record(&self.state, lsn, &event, out);
        self.state.apply(&event);
        out.push(Output::Record(event));
    }

    /// Records an event that must be durable before the next assignment leaves.
    fn record_before_assignments(&mut self, event: MasterEvent, out: &mut Vec<Effect>) {
        self.record(event, out);
        self.journal.hold_assignments();
    }

    /// Ends a turn: hands out the effects that its inputs called for.
    ///
    /// Each step comes after those that give it work, so that a task needs one turn from the end of
    /// its predecessor to its lease.
    fn finish_turn(&mut self, now: Time, out: &mut Vec<Effect>) {
        self.needs_tick = false;
        self.log_slots(out);
        self.log_pools(out);

        // 1. Timers return tasks to their queues.
        self.expire_children(now, out);
        self.sched.end_quarantines(now);
        self.release_recovered(now, out);
        self.release_suspect();
        self.release_delayed(now);
        self.refit_second_tries();

        // 2. Tasks end without a run. A cancelled task must not be leased below.
        self.cancel_some(now, out);
        self.finish_stopping(now, out);
        self.fail_too_large(now, out);
        self.resume_deferred(out);

        // 3. The ends so far release or fail successors. These may need lost outputs again.
        self.sched.set_has_unknown_leases(self.recovery.is_some());
        self.start_successors(now, out);
        self.release_dependents(now, out);
        self.recompute_absent(now, out);

        // 4. Kept files expire. Successors have taken theirs by now.
        self.drop_failed(now, out);
        self.expire_keys(now, out);
        self.evict_outputs(now, out);

        // 5. Ready tasks get slots. A lease ahead needs the site of its predecessors.
        if !self.is_draining {
            self.place_tasks(now, out);
            self.lease_ahead(now, out);
            // Slots that are free now are free for long runs, too.
            self.handle_stragglers(now, out);
        }
        self.recall_tasks(now, out);

        // 6. Frames leave, behind the records above. Only streams that no user took are packed.
        self.push_outcomes(out);
        self.pack_streams(now, out);
        self.retire_templates();
        self.outbox.flush(self.journal.gates(), out);

        // 7. Files are deleted when no step can add a reference any more.
        self.delete_unreferenced(now, out);
        self.bring_outputs_home(now, out);

        // 8. Views see the state at the end of the turn.
        self.sample_load(now, out);
        for (link, answer) in self.queries.take_answers(now, &self.children) {
            out.push(send_now(link, self.complete_answer(now, answer)));
        }
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each kind of frame")]
    fn handle_frame(&mut self, now: Time, link: LinkId, frame: Frame, out: &mut Vec<Effect>) {
        match self.limit_to_own(now, link, frame) {
            Frame::Offer(offer) => self.accept_offer(now, link, &offer),
            Frame::Activity(it) => self.note_activity(now, |table| table.set_report(now, link, it)),
            Frame::Inspect(inspect) => self.inspect(now, link, inspect, out),
            Frame::InspectReply(reply) => self.queries.add_workers(link, reply),
            Frame::Inventory(inventory) => self.reconcile_inventory(now, link, &inventory, out),
            Frame::Reports(reports) => self.accept_reports(now, link, reports, out),
            Frame::Started(started) => self.mark_started(now, link, &started),
            Frame::Speculate(frame) => self.permit_speculation(link, &frame),
            Frame::TimeLeft(left) => self.set_time_left(now, link, left.span),
            Frame::PoolCapacity(room) => self.answer_demand(link, room.workers, out),
            Frame::Submit(submit) => self.submit(now, link, submit, out),
            Frame::Watch(watch) => self.watch(link, watch, out),
            Frame::Follow(follow) => self.follow(link, follow.task),
            Frame::DescribeQueue(_) => self.describe_queue(link, out),
            Frame::QueryStates(query) => self.send_states(link, query.range, out),
            Frame::QuerySubmit(query) => self.send_submit(link, query, out),
            Frame::RaiseEpoch(raise) => self.raise_epoch(link, raise, out),
            Frame::Delivered(delivered) => self.record_delivered(now, link, delivered, out),
            Frame::CancelTasks(CancelTasks { ranges }) => {
                self.cancellations.push(link, ranges, RunningTasks::Dropped)
            }
            Frame::StopTasks(StopTasks { ranges }) => {
                self.cancellations.push(link, ranges, RunningTasks::Stopped)
            }
            Frame::CancelWaiting(CancelWaiting { ranges }) => {
                self.cancellations.push(link, ranges, RunningTasks::Kept)
            }
            Frame::RetryTasks(frame) => self.retry_tasks(now, link, frame.into(), out),
            Frame::RetryChanged(frame) => self.retry_tasks(now, link, frame, out),
            Frame::ReleaseKeys(frame) => self.release_keys(now, link, frame, out),
            Frame::Drains(drains) => self.change_drains(link, &drains, out),
            Frame::Pools(frame) => self.accept_pools(now, link, frame),
            Frame::Status(_) => self.queries.ask_status(now, link, &self.children, out),
            Frame::StatusReply(reply) => self.queries.add_status(link, reply, &self.children),
            Frame::Explain(explain) => self.explain(now, link, explain.subject, out),
            Frame::ExplainReply(reply) => self.queries.add_file(link, reply, &self.children),
            Frame::FindData(find) => self.find_data(link, find, out),
            Frame::FoundData(found) => self.answer_data(now, link, found, out),
            Frame::ReadOutput(read) => self.read_output(link, read, out),
            Frame::ReadOutputReply(reply) => self.forward_output(now, link, reply, out),
            Frame::Hello(_)
            | Frame::Demand(_)
            | Frame::Assign(_)
            | Frame::Ack(_)
            | Frame::Cancel(_)
            | Frame::Stop(_)
            | Frame::Vacate(_)
            | Frame::Recall(_)
            | Frame::RetireTemplates(_)
            | Frame::RetainFiles(_)
            | Frame::CatalogRequest(_)
            | Frame::CatalogCancel(_)
            | Frame::Trust(_)
            | Frame::MasterProcess(_)
            | Frame::ProjectInfo(_)
            | Frame::CopyStarted(_)
            | Frame::QueueInfo(_)
            | Frame::TaskStates(_)
            | Frame::SubmitInfo(_)
            | Frame::KeyedTasks(_)
            | Frame::KeysReleased(_)
            | Frame::CatalogResponse(_)
            | Frame::ReplicaHello(_)
            | Frame::RaftMessage(_)
            | Frame::Submitted(_)
            | Frame::Outcomes(_)
            | Frame::Cancelled(_)
            | Frame::Retried(_) => out.push(Output::Close {
                link,
                code: CloseCode::Protocol,
            }),
        }
    }

    fn explain(&mut self, now: Time, link: LinkId, subject: ExplainSubject, out: &mut Vec<Effect>) {
        match subject {
            ExplainSubject::Task(task) => {
                out.push(send_now(link, self.explain_task(now, task)));
            }
            ExplainSubject::Tasks(first, last) => self.list_tasks(link, first, last, out),
            ExplainSubject::File(digest) => {
                let own = self.explain_file(digest);
                self.queries
                    .ask_about_file(now, link, digest, own, &self.children, out);
            }
        }
    }

    /// Returns the time in milliseconds since 1970.
    fn wall_ms(&self, now: Time) -> u64 {
        self.config
            .wall
            .ms
            .saturating_add(now.since(self.config.wall.at).0 / 1_000)
    }

    fn attempt(&self, task: TaskId, attempt_no: AttemptNo) -> AttemptId {
        AttemptId {
            key: self.key(task),
            attempt_no,
        }
    }

    fn key(&self, task: TaskId) -> TaskKey {
        TaskKey {
            master: self.state.master,
            task,
        }
    }
}

impl Machine for Master {
    type Input = Input<LogReply>;
    type Output = Effect;

    fn handle(&mut self, now: Time, input: Self::Input, out: &mut Vec<Self::Output>) {
        if !std::mem::replace(&mut self.start.is_recorded, true) {
            self.record(MasterEvent::Opened(self.start.opened), out);
            self.record_before_assignments(
                MasterEvent::NewIncarnation(self.start.incarnation),
                out,
            );
            self.end_sessions(self.state.sessions.keys().copied().collect(), out);
            self.event_log.add_replayed(out);
            // Before any task gets outputs that the store lacks.
            self.evict_outputs(now, out);
        }
        // The end of a lease or of a link may begin an interval of `--delay`.
        self.sched.advance_drains(now);
        match input {
            Input::Tick => return self.finish_turn(now, out),
            Input::LinkUp {
                link,
                peer,
                relation,
            } => match relation {
                Relation::Child => {
                    self.announce_process(now, link, peer.role, out);
                    self.announce_project(link, peer.role, out);
                    let child = self.children.connect(link, peer.clone(), &mut self.sched);
                    self.note_activity(now, |table| table.connect(link, child, peer));
                    self.tell_drains(link, out);
                }
                Relation::User => {
                    self.watchers.insert(link, Watcher::new(Person::of(&peer)));
                }
                Relation::Parent => out.push(Output::Close {
                    link,
                    code: CloseCode::WrongRole,
                }),
            },
            Input::LinkDown { link } => {
                self.end_data_requests(now, link, out);
                self.disconnect(now, link, out);
            }
            Input::Frame { link, frame } => self.handle_frame(now, link, frame, out),
            Input::Fetched { link, digest, end } => self.finish_fetch(now, link, digest, end, out),
            Input::Missed { digest } => self.fetch_from_site(now, digest, out),
            // An outcome is recorded when its files are stored as a whole.
            Input::Arriving { .. } => {}
            Input::Announced { digest, sender } => self.files.keep_for_submit(now, digest, sender),
            Input::Store(event) => self.handle_store_event(now, event, out),
            Input::Drain => self.is_draining = true,
            Input::Local(LogReply { link, frame }) => out.push(send_now(link, frame)),
        }
        self.needs_tick = true;
    }

    fn deadline(&self) -> Option<Deadline> {
        let tick = self.needs_tick.then_some(Deadline {
            at: Time(0),
            why: "a turn has something to hand out",
        });
        let recovery = self.recovery.as_ref().map(Recovery::deadline);
        // A draining master places and recalls nothing, so these would stay due.
        let placement = [self.recall_timer.deadline(), self.sched.deadline()];
        let placement = placement
            .into_iter()
            .flatten()
            .min()
            .filter(|_| !self.is_draining);
        [
            tick,
            recovery,
            self.stopping_deadline(),
            self.files.deadline(),
            self.too_large.deadline(),
            self.awaited_outputs.deadline(),
            self.failed_timers.deadline(),
            self.live_keys.deadline(),
            placement,
            self.queries.deadline(),
            self.activity.as_ref().and_then(|it| it.deadline()),
            self.children.deadline(),
            self.continuations.deadline(),
            self.eviction.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn check(&self) {
        self.state.check();
        self.sched.check();
        self.check_leases();
    }
}

/// Returns the fold of a journal, its last record, and the entries that the event log lacks.
fn replay_journal(
    config: &MasterConfig,
    replay: impl IntoIterator<Item = MasterEvent>,
) -> (DurableState, Lsn, Vec<LogEntry>) {
    let mut state = DurableState::default();
    let mut lsn = config.compacted;
    let mut unlogged = VecDeque::new();
    for event in replay {
        lsn.0 += 1;
        if config.logged.is_some_and(|logged| lsn > logged) {
            unlogged.extend(LogEntry::of(&state, lsn, &event));
            if unlogged.len() > UNLOGGED_MAX {
                unlogged.pop_front();
            }
        }
        state.apply(&event);
    }
    state.take_unused_templates();
    (state, lsn, unlogged.into())
}

/// Records of the journal whose outcomes are logged after a start. An event log that lacks more was removed.
const UNLOGGED_MAX: usize = 10_000;

/// Gives the scheduler the inputs of open tasks.
struct OpenTaskInputs<'a>(&'a DurableState);

impl TaskInputs for OpenTaskInputs<'_> {
    fn for_each_input(&self, key: TaskKey, visit: &mut dyn FnMut(FileRef)) {
        let inputs = self.0.inputs(key.task);
        inputs.for_each(|input| visit(input.file));
    }
}
