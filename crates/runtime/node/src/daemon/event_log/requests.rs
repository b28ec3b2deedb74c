//! The thread that owns the event log. It appends events and answers users' queries.
//!
//! The event log is the history of tasks that users can query. It is separate from the journal,
//! from which the master recovers its state after a crash.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::thread::{self, JoinHandle};

use muster_host::clock::wall_ms;
use muster_host::runtime::stalls::Disk;
use muster_master::{LISTED_MAX, LogEntry, LogEvent, LogQuestion, LogReply, LogRequest};
use muster_proto::limits::BODY_BYTES_MAX;
use muster_proto::logs::event::LoggedProblem;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::reason::{NoteKind, Sentence};
use muster_proto::wire::{Answer, ExplainReply, Frame, InspectReply, StatusReply};
use muster_proto::{Lsn, TaskId};
use tokio::sync::mpsc::{self, Receiver, Sender};

use super::{EventLog, to_line};
use crate::driver::LocalEffects;

/// A request, and its time in milliseconds since 1970.
type TimedRequest = (LogRequest, u64);

/// Sends requests to the thread that owns the log.
///
/// An event is held back until its journal record is durable. Otherwise, a crash could leave a
/// task's outcome in the event log but not in the journal. The task would then finish again and be
/// logged twice. A query waits for all earlier events.
#[derive(Debug)]
pub(in crate::daemon) struct EventLogHandle {
    requests: Sender<TimedRequest>,
    /// Requests that wait for a journal record to become durable, oldest first.
    held: VecDeque<TimedRequest>,
    replies: Sender<LogReply>,
    disk: Disk,
}

impl EventLogHandle {
    /// Starts the thread, which exits once the handle is dropped and everything is written. `log`
    /// is `None` if the master keeps no event log.
    pub(in crate::daemon) fn start(
        log: Option<EventLog>,
        disk: Disk,
        replies: Sender<LogReply>,
    ) -> io::Result<(EventLogHandle, JoinHandle<()>)> {
        let (requests, receiver) = mpsc::channel(QUEUED_MAX);
        let thread = thread::Builder::new().name("event log".to_owned());
        let thread_replies = replies.clone();
        let thread_disk = disk.clone();
        let thread = thread.spawn(move || run(log, &thread_disk, receiver, &thread_replies))?;
        let held = VecDeque::new();
        Ok((EventLogHandle { requests, held, replies, disk }, thread))
    }
}

impl LocalEffects<LogRequest> for EventLogHandle {
    fn perform(&mut self, request: LogRequest) {
        if let LogRequest::Answer {
            link,
            ask: request_id,
            question: LogQuestion::Failures | LogQuestion::History(_),
        } = request
            && self.disk.is_stalled()
        {
            // Reply `Unavailable` instead of waiting for the stalled disk. Commands such as `muster
            // status` can do without these summaries, and must not hang when they should report the
            // stall.
            let frame = InspectReply { ask: request_id, answer: Answer::Unavailable }.into();
            if self.replies.try_send(LogReply { link, frame }).is_ok() {
                return;
            }
        }
        if self.held.len() < self.requests.capacity() {
            self.held.push_back((request, wall_ms()));
        } else {
            tracing::warn!("the event log is too far behind; task lists will be incomplete");
        }
    }

    fn watches_status(&self) -> bool {
        true
    }

    fn observe_status(&mut self, status: &StatusReply) {
        // A master that still waits for its sites after a restart does not know their problems.
        let mut notes = status.notes.iter().filter_map(Sentence::typed);
        if notes.any(|note| matches!(note.kind, NoteKind::Restarted(_))) {
            return;
        }
        let problems = status.problems().map(|problem| LoggedProblem {
            kind: problem.kind.name.to_owned(),
            site: problem.note.site().map(str::to_owned),
            text: problem.to_string(),
            since_ms: 0,
        });
        let event = LogEvent::Problems(problems.collect());
        self.perform(LogRequest::Add(LogEntry { lsn: Lsn(0), event, is_replayed: false }));
    }

    fn is_behind(&self) -> bool {
        // `capacity` is the free space, so this is true once the queue is over one eighth full.
        self.requests.capacity().saturating_sub(self.held.len()) < QUEUED_MAX / 8 * 7
    }

    /// Passes held requests to the thread, now that the journal is durable up to record `lsn`.
    fn release(&mut self, lsn: Lsn) {
        let is_due = |(request, _): &&TimedRequest| match request {
            LogRequest::Add(entry) => entry.lsn <= lsn,
            LogRequest::List { .. } | LogRequest::Answer { .. } => true,
        };
        let count = self.held.iter().take_while(is_due).count();
        for request in self.held.drain(..count) {
            // This cannot overflow, because `perform` holds no more requests than the channel has
            // capacity for.
            self.requests.try_send(request).ok();
        }
    }
}

fn run(
    mut log: Option<EventLog>,
    disk: &Disk,
    mut requests: Receiver<TimedRequest>,
    replies: &Sender<LogReply>,
) {
    let mut is_failing = false;
    // Ignore send errors, which mean that the master has stopped.
    let reply = |link, frame: Frame| replies.blocking_send(LogReply { link, frame }).ok();
    while let Some((request, at_ms)) = requests.blocking_recv() {
        let error = match request {
            LogRequest::Add(entry) => {
                log.as_mut().and_then(|log| disk.watch(|| log.add(&entry, at_ms)).err())
            }
            LogRequest::List { link, first, last, open, ended } => {
                let mut lookup =
                    log.as_ref().map_or_else(|| Ok(BTreeMap::new()), |log| log.find(first, last));
                let logged = lookup.as_mut().map(std::mem::take).unwrap_or_default();
                let lines = merge(log.as_ref(), logged, open, ended);
                let lines = lines.into_iter().map(Sentence::Text).collect();
                reply(link, ExplainReply { lines }.into());
                lookup.err()
            }
            LogRequest::Answer { link, ask: request_id, question } => {
                let (answer, error) = match answer(log.as_ref(), question) {
                    Ok(answer) => (answer, None),
                    Err(error) => (Answer::Unavailable, Some(error)),
                };
                reply(link, InspectReply { ask: request_id, answer }.into());
                error
            }
        };
        if let Some(error) = error.as_ref().filter(|_| !is_failing) {
            tracing::warn!(%error, "the event log cannot be used; task lists will be incomplete");
        }
        is_failing = error.is_some();
    }
}

fn answer(log: Option<&EventLog>, question: LogQuestion) -> io::Result<Answer> {
    Ok(match (question, log) {
        (LogQuestion::Tasks(records), None) => Answer::Tasks(to_lines(records)),
        (LogQuestion::Tasks(records), Some(log)) => {
            let complete = |record: TaskRecord| {
                let logged = log.find(record.task, record.task)?.into_values().next();
                Ok(logged.unwrap_or_else(|| log.fill_in_record(record)))
            };
            let records = records.into_iter().map(complete);
            Answer::Tasks(to_lines(records.collect::<io::Result<Vec<_>>>()?))
        }
        (_, None) => Answer::Unavailable,
        (LogQuestion::Failures, Some(log)) => {
            let groups = log.summary.largest_failures().into_iter();
            Answer::Failures(groups.map(|(count, first)| (count, to_json(&first))).collect())
        }
        (LogQuestion::History(after_ms), Some(log)) => {
            Answer::History(log.summary.samples_after(after_ms))
        }
        (LogQuestion::Events(position), Some(log)) => Answer::Events(log.read_lines(position)?),
    })
}

impl EventLog {
    /// Adds the logged submit time and retry id to a record that comes from the master's state.
    fn fill_in_record(&self, record: TaskRecord) -> TaskRecord {
        let retried_as = record.retried_as;
        let record = self.index.fill_in_record(record);
        TaskRecord { retried_as: record.retried_as.or(retried_as), ..record }
    }
}

/// Merges the task records from the log with the master's own records of unfinished and finished
/// tasks. Returns as many JSON lines as fit in a frame.
///
/// If a finished task has both records, the logged record is used. Only the fields that can change
/// after a task has finished are taken from the master's record.
fn merge(
    log: Option<&EventLog>,
    mut logged: BTreeMap<TaskId, TaskRecord>,
    unfinished: Vec<TaskRecord>,
    finished: Vec<TaskRecord>,
) -> Vec<String> {
    for record in finished {
        let retried_as = record.retried_as;
        let has_checkpoints = record.has_checkpoints;
        let merged = logged.entry(record.task).or_insert(record);
        merged.retried_as = retried_as.or(merged.retried_as);
        merged.has_checkpoints = has_checkpoints;
    }
    logged.extend(unfinished.into_iter().map(|record| match log {
        Some(log) => (record.task, log.fill_in_record(record)),
        None => (record.task, record),
    }));
    to_lines(logged.into_values())
}

/// Serialises records as JSON lines, stopping when a frame is full.
pub(super) fn to_lines(records: impl IntoIterator<Item = TaskRecord>) -> Vec<String> {
    let mut remaining_bytes = BODY_BYTES_MAX;
    let lines = records.into_iter().take(LISTED_MAX).map(|record| to_json(&record));
    let lines = lines.take_while(|line| {
        // Allow 8 bytes of encoding overhead per line.
        remaining_bytes = remaining_bytes.saturating_sub(line.len() + 8);
        remaining_bytes > 0
    });
    lines.collect()
}

fn to_json(record: &TaskRecord) -> String {
    to_line(record).trim_end().to_owned()
}

/// Maximum number of requests waiting for the disk. The master stops leasing tasks when the queue
/// is one eighth full.
const QUEUED_MAX: usize = 1 << 18;
