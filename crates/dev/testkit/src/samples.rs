//! Sample protocol values, and a summary of the frames that a state machine sends.

use std::sync::Arc;

use muster_proto::outcome::{
    AttemptEnd, AttemptReport, Failure, Loss, ResourceUsage, ReturnedFile, RunResult,
};
use muster_proto::task::{
    Argv, Command, FileRef, InputFile, InputKind, OutputLocation, Policy, Template,
};
use muster_proto::usage::{Usage, UsageAccount, UsageRow};
use muster_proto::wire::{Frame, HeldAttempt, Inventory, Offer, Reports};
use muster_proto::{
    AttemptId, AttemptNo, Digest, Epoch, MasterId, Peer, RelPath, Resources, Role, Span, TaskId,
    TaskKey,
};

/// The master ID used in all samples.
pub const MASTER: MasterId = MasterId(77);
/// Sample files are identified by a number. An output with this number or higher stays at the site
/// that produced it, and any other output is sent to the master.
const SITE_OUTPUTS_FROM: u8 = 100;

/// Identifies an attempt when the master is implied.
pub type TaskAttempt = (TaskId, AttemptNo);

/// Returns a peer at the site `campus`.
pub fn peer(role: Role, name: &str) -> Peer {
    Peer { role, site: "campus".to_owned(), name: name.to_owned() }
}

/// Returns the number of attempt `n` in `epoch`. A master's epoch increases when it restarts.
pub fn attempt_no(epoch: u32, n: u32) -> AttemptNo {
    AttemptNo { epoch: Epoch(epoch), n }
}

/// Returns the first attempt at a task.
pub fn first(task: u64) -> TaskAttempt {
    (TaskId(task), attempt_no(1, 1))
}

/// Returns the full ID for an attempt that belongs to [`MASTER`].
pub fn attempt((task, attempt_no): TaskAttempt) -> AttemptId {
    let master = MASTER;
    AttemptId { key: TaskKey { master, task }, attempt_no }
}

/// Returns a digest whose bytes all equal `n`.
pub fn digest(n: u8) -> Digest {
    Digest([n; 32])
}

/// Returns sample file number `n`, which has ten bytes.
pub fn file(n: u8) -> FileRef {
    let digest = digest(n);
    FileRef { digest, bytes: 10 }
}

/// Returns a template with one core and no files.
///
/// # Panics
/// Does not panic in practice, because the sample command is valid.
pub fn template() -> Template {
    Template {
        command: Command::Exec(Argv::new(&["./fold"]).expect("the arguments are valid")),
        environment: Vec::new(),
        inputs: Vec::new(),
        outputs: Vec::new(),
        resources: Resources::cores(1),
        policy: Policy::default(),
        category: "fold".to_owned(),
        ..Template::default()
    }
}

/// Returns the input file `in{n}`.
pub fn input(n: u8) -> InputFile {
    InputFile { name: path("in", n), file: file(n), kind: InputKind::Data }
}

/// Returns the result of a one-second attempt with the given output files. Files numbered 100 or
/// higher stay at their site.
pub fn ran(result: Result<(), Failure>, files: &[u8]) -> Arc<RunResult> {
    let output = |n: &u8| {
        ReturnedFile::new(
            path("out", *n),
            file(*n),
            if *n < SITE_OUTPUTS_FROM { OutputLocation::Master } else { OutputLocation::Site },
        )
    };
    Arc::new(RunResult {
        measured: ResourceUsage { wall: Span::secs(1), ..ResourceUsage::default() },
        outputs: files.iter().map(output).collect(),
        ..RunResult::without_run("w1".to_owned(), result)
    })
}

pub fn report((task, attempt_no): TaskAttempt, end: AttemptEnd) -> AttemptReport {
    AttemptReport { task, attempt_no, end }
}

/// Returns a `Reports` frame for one attempt that belongs to [`MASTER`].
pub fn reports(attempt: TaskAttempt, end: AttemptEnd) -> Reports {
    Reports { master: MASTER, reports: vec![report(attempt, end)] }
}

/// Returns an `Offer` frame for one worker with `cores` cores.
pub fn offer(cores: u32) -> Offer {
    Offer {
        host: "node".to_owned(),
        shapes: vec![(Resources::cores(cores), 1)],
        processor_level: 0,
        featured: Vec::new(),
        counted: Vec::new(),
        sites: Vec::new(),
        protection: Vec::new(),
        is_disk_full: false,
        is_stalled: false,
        search_paths: 0,
        reserve: None,
        holds_results: false,
    }
}

/// Returns a successful result that also has IO, disk and CPU level measurements.
pub fn ran_with_measurements() -> Arc<RunResult> {
    let mut ran = ran(Ok(()), &[]);
    let used = &mut Arc::make_mut(&mut ran).measured;
    (used.read_bytes, used.written_bytes) = (4_096, 70_005);
    (used.disk_bytes, used.processor_level) = (1 << 20, 3);
    ran
}

/// Returns an inventory. Each attempt in `held` uses one core and belongs to [`MASTER`]. `settled`
/// means that the list is complete, so that the parent may treat unlisted attempts as lost.
pub fn inventory(held: &[TaskAttempt], settled: bool) -> Inventory {
    let held = held.iter().map(|held| HeldAttempt {
        basis: muster_proto::task::Basis::default(),
        attempt: attempt(*held),
        resources: Resources::cores(1),
        run_time: muster_proto::Span::ZERO,
    });
    Inventory { held: held.collect(), last: true, settled, ..Default::default() }
}

fn path(kind: &str, n: u8) -> RelPath {
    RelPath::new(&format!("{kind}{n}")).expect("the path is valid")
}

/// The attempts mentioned in a sequence of frames, grouped by what the frames say about them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FrameSummary {
    /// Assigned attempts.
    pub assigned: Vec<TaskAttempt>,
    /// Attempts whose reports are acknowledged.
    pub acked: Vec<TaskAttempt>,
    /// Cancelled attempts.
    pub cancelled: Vec<TaskAttempt>,
    /// Attempts that an inventory lists.
    pub held: Vec<TaskAttempt>,
    /// Attempts reported as finished.
    pub ran: Vec<TaskAttempt>,
    /// Attempts that are reported as lost, and the reason.
    pub lost: Vec<(TaskAttempt, Loss)>,
}

/// Collects the attempts that `frames` mention.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others name no attempts")]
pub fn summarize(frames: &[Frame]) -> FrameSummary {
    let mut summary = FrameSummary::default();
    for frame in frames {
        match frame {
            Frame::Assign(frame) => {
                let attempts = frame.tasks.iter().map(|task| (task.task, task.attempt_no));
                summary.assigned.extend(attempts);
            }
            Frame::Ack(frame) => summary.acked.extend(&frame.attempts),
            Frame::Cancel(frame) => summary.cancelled.extend(&frame.attempts),
            Frame::Inventory(frame) => {
                let held = frame.held.iter().map(|held| held.attempt);
                let attempts = held.map(|attempt| (attempt.key.task, attempt.attempt_no));
                summary.held.extend(attempts);
            }
            Frame::Reports(frame) => {
                for report in &frame.reports {
                    let attempt = (report.task, report.attempt_no);
                    match &report.end {
                        AttemptEnd::Ran(_) => summary.ran.push(attempt),
                        AttemptEnd::Lost(loss) => summary.lost.push((attempt, *loss)),
                        AttemptEnd::TooLarge(_) => summary.lost.push((attempt, Loss::NoSpace)),
                    }
                }
            }
            _ => {}
        }
    }
    summary
}

/// Returns a sample row of resource usage.
pub fn usage_row() -> UsageRow {
    UsageRow {
        account: UsageAccount {
            site: "campus".to_owned(),
            foreman: "head".to_owned(),
            master: Some(muster_proto::MasterId(7)),
            project: "fold".to_owned(),
            person: "carol".to_owned(),
            pool: None,
        },
        hour: 500_000,
        // Four cores and half a GPU for one minute.
        usage: Usage::of(muster_proto::Span::secs(60), 4_000, 500),
    }
}
