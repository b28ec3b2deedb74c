//! Sample status notes, wait reasons and `muster explain` lines, in the order of their enum
//! variants.

use muster_proto::counted::Counted;
use muster_proto::outcome::{Failure, Loss, MixedInput, Resource};
use muster_proto::reason::{
    CacheState, CurrentState, Explanation, FileInCache, FileKeeper, HostFailure, IdlePool, Note,
    NoteKind, OmittedItems, QuarantineCause, Restart, TaskEnd, TaskEvent, Wait, WaitCause,
};
use muster_proto::usage::Budget;
use muster_proto::wire::JobEndCause;
use muster_proto::wire::{PendingJobs, StandbyState, StandbyStatus};
use muster_proto::{AttemptNo, Epoch, Peer, RelPath, Resources, Role, Span, TaskId};

use crate::waste_samples::job_end;

const ATTEMPT: AttemptNo = AttemptNo { epoch: Epoch(2), n: 1 };
const TIME: Span = Span::secs(3);
const MIXED: MixedInput = MixedInput { producer: TaskId(1), earlier_reader: TaskId(2) };

pub fn foreman() -> Peer {
    Peer { role: Role::Foreman, site: text("campus"), name: text("head") }
}

#[rustfmt::skip]
pub fn note_kinds() -> Vec<NoteKind> {
    let site = text("campus");
    let pools = vec![IdlePool { name: text("gpu"), reason: text("it is paused") }];
    vec![
        NoteKind::Restarted(restart()),
        NoteKind::ChildSilent { child: foreman(), tasks: 1, wait: TIME },
        NoteKind::Quarantined { child: foreman(), wait: TIME, cause: QuarantineCause::Failures(9) },
        NoteKind::Omitted { count: 1, items: OmittedItems::Links },
        NoteKind::NoAnswer { foreman: foreman() },
        NoteKind::LinkLost { foreman: foreman() },
        NoteKind::LinkSilent { peer: foreman(), time: TIME },
        NoteKind::LinkByTcp { peer: foreman() },
        NoteKind::LinkLossy { peer: foreman(), lost_per_mille: 25 },
        NoteKind::Recomputing { tasks: 1 },
        NoteKind::MixedInput(MIXED),
        NoteKind::Drained { name: text("node7") },
        NoteKind::ProjectResources { used: licences(1), total: licences(2) },
        NoteKind::ProjectHasTooFew { needed: licences(3), total: licences(2) },
        NoteKind::PoolsIdle { site, pools },
        NoteKind::SubmitterExcluded { foreman: text("head") },
        NoteKind::MasterDiskFull,
        NoteKind::ForemanDiskFull,
        NoteKind::DiskShort { dir: text("/scratch"), free_bytes: 1 << 20, total_bytes: 1 << 30 },
        NoteKind::QuotaExceeded { dir: text("/scratch") },
        NoteKind::JournalFailed { error: text("No space left on device") },
        NoteKind::SiteStopped { reason: text("power cut"), contact: Some(text("root")) },
        NoteKind::SiteClosed { contact: None },
        NoteKind::Share { project: Some(text("p1")), used_percent: 60, due_percent: 75 },
        NoteKind::StandbyRefused { host: text("b"), key: text("00ff") },
        NoteKind::CertificateExpires { left: Span::secs(86_400), failure: None },
        NoteKind::RenewalWaits { left: Span::secs(864_000), failure: text("no answer") },
        NoteKind::CertificateRefused { peer: foreman(), reason: text("its key is revoked") },
        NoteKind::HostFails(HostFailure {
            site: text("campus"), host: Some(text("node7")), program: text("gmx"), failure: Failure::Exit(127), message: text("gmx: not found"),
        }),
        NoteKind::OutlastsJob { task: TaskId(1), job: job_end(JobEndCause::TimeLimit), is_in_place: false },
        NoteKind::SlotCopies { workers: 2, bytes: 1 << 30 },
        NoteKind::NotReached { sites: vec![text("campus")], addresses: vec![text("10.0.0.2:9123")], translated: Some(text("192.0.2.7")) },
        NoteKind::SiteLost { site: text("campus") },
        NoteKind::ExcludedBySites { sites: vec![text("campus")], has_other_sites: false },
        NoteKind::StandbyUnreachable { host: text("head"), addresses: vec![text("10.0.0.2:9123")] },
        NoteKind::TunnelDown { site: text("campus"), reason: text("Permission denied"), needs_login: true },
        NoteKind::DiskStalled { worker: None, disk: muster_proto::space::StalledDisk::new("/home", Span::secs(9)) },
        NoteKind::AttemptsOverlapped { tasks: vec![TaskId(2)] },
        NoteKind::JobsPending(PendingJobs { pool: text("gpu"), jobs: 2, age: TIME, reason: text("Priority") }),
        NoteKind::QuorumLost,
        NoteKind::StandbySilent(StandbyStatus { host: text("b"), state: StandbyState::Blocking, lag_records: 2, lag: TIME }),
        NoteKind::BudgetLow { budget: Budget { project: None, person: None, since_ms: 0, core_time: TIME, is_paid: false }, used: TIME, contact: None },
        NoteKind::SubtasksStarved { tasks: 2, first: TaskId(1) },
        NoteKind::TooManyFailures { tolerated: 2, task: TaskId(1) },
        NoteKind::RulesInvalid,
        NoteKind::StoreUnreadable { path: text("/scratch/segment-1"), error: text("I/O error"), others: 2 },
        NoteKind::StoreAbsent { dir: text("/scratch/files") },
        NoteKind::SiteLate { site: text("b"), wait: Span::secs(290) },
        NoteKind::PaidBudgetLow { budget: Budget { project: None, person: None, since_ms: 0, core_time: TIME, is_paid: false }, used: TIME, contact: None },
        NoteKind::ReleaseMismatch(muster_proto::reason::ReleaseMismatch { peer: foreman(), address: text("192.0.2.1"), release: text("a"), wire_version: 1, own_peer: foreman(), own_release: text("b"), own_wire_version: 2 }),
    ]
}

#[rustfmt::skip]
pub fn wait_causes() -> Vec<WaitCause> {
    let input = || RelPath::new("in").expect("a name");
    vec![
        WaitCause::Unknown,
        WaitCause::Predecessor { task: TaskId(1) },
        WaitCause::InputRecomputed { input: input() },
        WaitCause::InputUnreachable { input: input() },
        WaitCause::Restart(restart()),
        WaitCause::CheckpointUnchanged,
        WaitCause::HeldBack,
        WaitCause::NoChild,
        WaitCause::NoSlots,
        WaitCause::NothingFits { request: Resources::cores(64), nearest: Some(Resources::cores(8)) },
        WaitCause::NoCountedResources { needed: licences(1) },
        WaitCause::ProjectHasTooFew { needed: licences(3), total: licences(2) },
        WaitCause::ProjectResourcesInUse { needed: licences(1), used: licences(2), total: licences(2) },
        WaitCause::NoDirectory,
        WaitCause::NoFeatures { features: vec![text("matlab")], is_call: true },
        WaitCause::NotServed { is_call: true },
        WaitCause::Quarantined { wait: TIME },
        WaitCause::Drained,
        WaitCause::NoTime,
        WaitCause::AtLimit { most: 1 },
        WaitCause::Paced,
        WaitCause::Behind { tasks: 1 },
        WaitCause::Next,
        WaitCause::NoDiskSpace { bytes: 1 << 40 },
        WaitCause::Excluded { names: vec![text("node7")] },
        WaitCause::HostsFail { wait: TIME },
        WaitCause::NoLargerJob { job: job_end(JobEndCause::Memory) },
    ]
}

/// Returns one line for each kind of explanation, wait reason, state and event.
#[rustfmt::skip]
pub fn explanations() -> Vec<Explanation> {
    let cached = FileInCache { state: CacheState::Stored, is_retained: true, bytes: 10, pins: 1, wanted: 2, fetches: 1 };
    let others = [
        Explanation::EarlierEvents { count: 1 },
        Explanation::Submitter { name: text("carol") },
        Explanation::Submit { row: 1, tasks: 1, first: TaskId(7), age: TIME },
        Explanation::Allocation { resources: Resources::cores(2), is_raised: true },
        Explanation::Checkpoint { run_time: TIME, files: 1, empty_stops: 1 },
        Explanation::MixedInput(MIXED),
        Explanation::FileAtMaster { references: 1, keeper: FileKeeper::Child(foreman()) },
        Explanation::FileAtForeman { foreman: Some(foreman()), cached: Some(cached) },
        Explanation::Note(Note { origin: None, kind: NoteKind::NoAnswer { foreman: foreman() } }),
    ];
    let events = events().into_iter().map(|event| Explanation::Event { age: TIME, event });
    states().map(state_of_t7).chain(events).chain(others).collect()
}

pub fn state_of_t7(state: CurrentState) -> Explanation {
    Explanation::State { task: TaskId(7), state }
}

#[rustfmt::skip]
fn states() -> impl Iterator<Item = CurrentState> {
    let child = || Some(foreman());
    let waits = wait_causes().into_iter().map(|cause| CurrentState::Waiting(cause.into()));
    waits.chain([
        CurrentState::Waiting(Wait { cause: WaitCause::Next, pool_notes: vec![text("a pool waits")] }),
        CurrentState::LeasedAhead { wait: WaitCause::Predecessor { task: TaskId(1) }.into(), child: child() },
        CurrentState::Leased { attempt_no: ATTEMPT, child: None },
        CurrentState::Unconfirmed { child: child(), predecessor: TaskId(1) },
        CurrentState::Arriving { child: child(), files: 1, is_disk_full: true },
        CurrentState::Undelivered(TaskEnd::Done { worker: text("w1"), wall: TIME }),
        CurrentState::Delivered,
        CurrentState::LostInRestore,
        CurrentState::NeverSubmitted,
    ])
}

fn events() -> Vec<TaskEvent<Option<Peer>>> {
    let child = || Some(foreman());
    vec![
        TaskEvent::Submitted,
        TaskEvent::SubmittedAgain(TaskId(9)),
        TaskEvent::Leased(ATTEMPT, child()),
        TaskEvent::LeasedAhead(ATTEMPT, child()),
        TaskEvent::Discarded(ATTEMPT),
        TaskEvent::SpeculativeRun(ATTEMPT, child()),
        TaskEvent::Adopted(ATTEMPT, child()),
        TaskEvent::Lost(ATTEMPT, Loss::NotServed),
        TaskEvent::Returned(ATTEMPT),
        TaskEvent::Retried(ATTEMPT),
        TaskEvent::NeedsMore(ATTEMPT, Resource::Memory),
        TaskEvent::NeedsProcessor(ATTEMPT, 2),
        TaskEvent::Interrupted(ATTEMPT),
        TaskEvent::SavedNothing(ATTEMPT),
        TaskEvent::Overtaken(ATTEMPT),
        TaskEvent::Arriving(ATTEMPT),
        TaskEvent::Succeeded(TIME),
        TaskEvent::Ended(Box::new(TaskEnd::Failed(Failure::Exit(1)))),
        TaskEvent::Cancelled,
        TaskEvent::CancelRefused("dave".into()),
        TaskEvent::Moved(ATTEMPT, child(), Box::new(Failure::NotFound)),
        TaskEvent::JobEnded(ATTEMPT, Box::new(job_end(JobEndCause::Preempted))),
    ]
}

fn restart() -> Restart {
    Restart { first: Some(foreman()), others: 1, wait: TIME }
}

fn licences(amount: u32) -> Counted {
    let mut counted = Counted::default();
    counted.set("licence", amount);
    counted
}

fn text(text: &str) -> String {
    text.to_owned()
}
