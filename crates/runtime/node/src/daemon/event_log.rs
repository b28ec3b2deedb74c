//! A master's event log: a JSON Lines file beside the journal that records when tasks were
//! submitted, finished and retried.
//!
//! Each line carries the sequence number (LSN) of the journal record that caused it. After a crash,
//! missing lines are regenerated from the journal. The file therefore needs a sync only before
//! journal compaction drops records.
//!
//! Old lines are dropped when the log exceeds its size or age limit. Load samples (periodic
//! measurements of how busy the project is) are thinned out instead, and kept until they reach the
//! age limit.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use muster_host::clock::wall_ms;
use muster_master::{LISTED_MAX, LogEntry, LogEvent};
use muster_proto::logs::core_times::CoreTimes;
use muster_proto::logs::event::Event;
use muster_proto::logs::load_history::{LoadHistory, LoadSample};
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::logs::task_work::TaskWork;
use muster_proto::wire::{PoolSize, PoolSummary};
use muster_proto::{Lsn, RelPath, TaskId};
use muster_store::publish::{Durability, write_file};
use serde::{Deserialize, Serialize};

mod index;
mod problems;
mod read_lines;
mod requests;
mod summary;

use index::Index;
pub(super) use requests::EventLogHandle;
use summary::Summary;

/// A line of the log. Readers skip events that they do not know.
#[derive(Debug, Serialize)]
struct Line<'a> {
    #[serde(flatten)]
    event: &'a Event,
    /// For a finished task: its files, predecessors and settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    work: Option<&'a TaskWork>,
    lsn: u64,
}

/// The fields of a line that the index needs. Each kind of event sets only some of the fields.
#[derive(Debug, Deserialize)]
struct IndexedLine {
    event: String,
    lsn: u64,
    task: Option<TaskId>,
    state: Option<TaskState>,
    submitter: Option<String>,
    #[serde(default)]
    cores_milli: u32,
    #[serde(default)]
    wall: muster_proto::Span,
    ended_ms: Option<u64>,
    /// For a submission: the first of `count` consecutive task ids.
    first: Option<TaskId>,
    count: Option<u64>,
    submitted_ms: Option<u64>,
    /// For a retry: the old and the new id of each task.
    #[serde(default)]
    tasks: Vec<(TaskId, TaskId)>,
    retried_ms: Option<u64>,
    at_ms: Option<u64>,
}

impl IndexedLine {
    /// Returns the time of the event in milliseconds since 1970.
    fn at_ms(&self) -> Option<u64> {
        let task_time = self.ended_ms.or(self.submitted_ms);
        task_time.or(self.retried_ms).or(self.at_ms)
    }
}

#[derive(Debug)]
pub(super) struct EventLog {
    path: PathBuf,
    file: File,
    /// Length of the file up to the end of its last complete line.
    bytes: u64,
    bytes_max: u64,
    /// The size at which the older half of the log is dropped. This is `bytes_max`, or more if the
    /// last rewrite failed on a full disk.
    drop_threshold_bytes: u64,
    index: Index,
    summary: Summary,
    problems: problems::ProblemTracker,
    /// Core time used by the tasks in the file, as of the last time the index was rebuilt.
    pub core_times: CoreTimes,
    /// Lines that could not be written yet.
    unwritten: Vec<u8>,
    /// The journal record that the last line belongs to.
    last_record: Lsn,
    /// The finished tasks that already have a line for `last_record`. If that record
    /// is replayed after a crash, these tasks are not logged twice.
    logged_tasks: BTreeSet<TaskId>,
    /// The last logged size of each pool, keyed by site and pool name.
    pool_sizes: BTreeMap<(String, String), PoolSize>,
}

impl EventLog {
    /// Opens or creates the log in a master's state directory. Whenever the log exceeds
    /// `bytes_max`, its older half is dropped.
    pub(super) fn open(dir: &Path, bytes_max: u64) -> io::Result<EventLog> {
        let path = dir.join(FILE_NAME);
        let mut options = OpenOptions::new();
        let file = options.create(true).read(true).append(true).open(&path)?;
        let mut log = EventLog {
            path,
            file,
            bytes: 0,
            bytes_max,
            drop_threshold_bytes: bytes_max,
            index: Index::default(),
            summary: Summary::default(),
            problems: problems::ProblemTracker::default(),
            core_times: CoreTimes::default(),
            unwritten: Vec::new(),
            last_record: Lsn(0),
            logged_tasks: BTreeSet::new(),
            pool_sizes: BTreeMap::new(),
        };
        let cutoff_ms = wall_ms().saturating_sub(AGE_MAX_MS);
        if log.rebuild_index()?.is_some_and(|first| first < cutoff_ms) {
            let is_old = |_, at_ms: Option<u64>| at_ms.is_none_or(|at| at < cutoff_ms);
            if let Err(error) = log.drop_lines(is_old) {
                tracing::warn!(%error, "old lines of the event log cannot be removed");
            }
        }
        Ok(log)
    }

    /// Returns the last journal record that is known to be fully logged. If the last line belongs
    /// to record 5, this is record 4, because a record can cause several lines and a crash may have
    /// lost the remaining lines of record 5.
    pub(super) fn logged(&self) -> Lsn {
        Lsn(self.last_record.0.saturating_sub(1))
    }

    /// Rebuilds the index and truncates an incomplete last line. Returns the time of the first
    /// line.
    fn rebuild_index(&mut self) -> io::Result<Option<u64>> {
        (self.bytes, self.index, self.summary) = (0, Index::default(), Summary::default());
        self.core_times = CoreTimes::default();
        let mut first_line_ms = None;
        let mut reader = BufReader::new(File::open(&self.path)?);
        let mut line = Vec::new();
        while reader.read_until(b'\n', &mut line)? > 0 {
            // Stop at the garbage that a host crash may leave, so that the journal's replay writes
            // the remaining lines again.
            if !line.ends_with(b"\n") || line.contains(&0) {
                break;
            }
            let start = self.bytes;
            self.bytes += line.len() as u64;
            let Some(parsed) = parse(&line) else {
                tracing::warn!(offset = start, "a line of {FILE_NAME} is unreadable");
                line.clear();
                continue;
            };
            self.begin_record(Lsn(parsed.lsn));
            first_line_ms = first_line_ms.or(parsed.at_ms());
            match (parsed.event.as_str(), parsed.task, parsed.first, parsed.count) {
                (TASK_ENDED, Some(task), ..) => {
                    self.index.add_ended(task, &(start..self.bytes));
                    self.logged_tasks.insert(task);
                    self.core_times.add(
                        parsed.submitter.as_deref(),
                        parsed.cores_milli,
                        parsed.wall,
                    );
                    if parsed.state == Some(TaskState::Failed) {
                        self.summary.add_line(&line);
                    } else if parsed.state == Some(TaskState::Done) {
                        self.summary.failures.add_success(task);
                    }
                }
                (LOAD_SAMPLED, ..) => self.summary.add_line(&line),
                (TASKS_SUBMITTED, _, Some(first), Some(count)) => {
                    self.index.add_submit(first, count, parsed.submitted_ms);
                }
                (POOL_CHANGED, ..) => {
                    if let Ok(Event::PoolChanged { site, pool, size, .. }) =
                        serde_json::from_slice(&line)
                    {
                        self.pool_sizes.insert((site, pool), size);
                    }
                }
                (TASKS_RETRIED, ..) => {
                    self.index.add_retried(&parsed.tasks, parsed.retried_ms);
                    self.summary.failures.add_retries(&parsed.tasks);
                }
                (PROBLEM_LASTED | PROBLEM_ENDED, ..) => {
                    serde_json::from_slice(&line)
                        .into_iter()
                        .for_each(|event| self.problems.replay(event));
                }
                (OUTPUT_LOST, ..) => {
                    if let Ok(Event::OutputLost { task, output, .. }) =
                        serde_json::from_slice(&line)
                    {
                        self.note_lost_output(task, output);
                    }
                }
                // The index does not need this event, which may come from a later release.
                _ => {}
            }
            line.clear();
        }
        self.file.set_len(self.bytes)?;
        Ok(first_line_ms)
    }

    /// Marks the following lines as belonging to the journal record `lsn`.
    fn begin_record(&mut self, lsn: Lsn) {
        if self.last_record != lsn {
            self.last_record = lsn;
            self.logged_tasks.clear();
        }
    }

    /// Adds an event that took place at `at_ms`.
    pub(super) fn add(&mut self, entry: &LogEntry, at_ms: u64) -> io::Result<()> {
        if !matches!(entry.event, LogEvent::Problems(_)) {
            self.begin_record(entry.lsn);
        }
        // An event that is replayed from the journal gets no time, because it did not happen now.
        self.append_entry(entry, (!entry.is_replayed).then_some(at_ms));
        self.write()
    }

    fn append_entry(&mut self, entry: &LogEntry, now_ms: Option<u64>) {
        let lsn = entry.lsn.0;
        let event = match &entry.event {
            LogEvent::Submitted { first, count, submitter } => {
                self.index.add_submit(*first, *count, now_ms);
                Event::TasksSubmitted {
                    first: Some(*first),
                    count: *count,
                    submitted_ms: now_ms,
                    submitter: submitter.clone(),
                }
            }
            LogEvent::Started { peer, tasks } => Event::TasksStarted {
                site: peer.site.clone(),
                name: peer.name.clone(),
                ids: tasks.clone(),
                at_ms: now_ms,
            },
            LogEvent::Pools(pools) => return self.append_pools(lsn, pools, now_ms),
            LogEvent::Sampled(sample) => return self.append_sample(lsn, sample),
            LogEvent::Ended(tasks) => {
                for ended in tasks {
                    self.append_ended(lsn, ended, now_ms);
                }
                return;
            }
            LogEvent::Retried(tasks) => {
                self.index.add_retried(tasks, now_ms);
                self.summary.failures.add_retries(tasks);
                Event::TasksRetried { tasks: tasks.clone(), retried_ms: now_ms }
            }
            LogEvent::Slots { peer, slots, workers } => Event::SlotsChanged {
                site: peer.site.clone(),
                name: peer.name.clone(),
                role: peer.role.as_str().to_owned(),
                slots: *slots,
                workers: workers.clone(),
                at_ms: now_ms,
            },
            LogEvent::CoreTimeUsed(person, core_time) => {
                Event::CoreTimeUsed { person: person.clone(), core_time: *core_time, at_ms: now_ms }
            }
            LogEvent::Problems(problems) => {
                for event in self.problems.update(wall_ms(), problems) {
                    self.append(self.last_record.0, &event);
                }
                return;
            }
            LogEvent::OutputsLost(outputs) => {
                for (task, output) in outputs.iter().cloned() {
                    if self.note_lost_output(task, output.clone()) {
                        self.append(lsn, &Event::OutputLost { task, output, at_ms: now_ms });
                    }
                }
                return;
            }
            &LogEvent::Overlapped(task) => Event::AttemptsOverlapped { task, at_ms: now_ms },
            LogEvent::Repeated { task, cause } => {
                Event::AttemptRepeated { task: *task, cause: (*cause).to_owned(), at_ms: now_ms }
            }
        };
        self.append(lsn, &event);
    }

    /// Logs that a task has finished, unless that is already logged.
    fn append_ended(
        &mut self,
        lsn: u64,
        ended: &muster_master::TaskWithOutcome,
        now_ms: Option<u64>,
    ) {
        if self.logged_tasks.insert(ended.outcome.task) {
            let record = self.index.without_impossible_end_time(ended.record(now_ms));
            self.summary.failures.add_ended(&record);
            let event = &Event::TaskEnded(Box::new(record));
            let work = Some(&ended.work).filter(|work| !work.is_empty());
            let line = self.append_line(&Line { event, work, lsn });
            self.index.add_ended(ended.outcome.task, &line);
        }
    }

    /// Makes a successful task count as failed. Returns `false` if it already does.
    fn note_lost_output(&mut self, task: TaskId, output: RelPath) -> bool {
        let is_new = self.index.lost_outputs.insert(task, output).is_none();
        if is_new && let Ok(records) = self.find(task, task) {
            records.values().for_each(|record| self.summary.failures.add_ended(record));
        }
        is_new
    }

    /// Logs a load sample, restamped with the wall clock that the other lines use.
    fn append_sample(&mut self, lsn: u64, sample: &LoadSample) {
        let sample = LoadSample { at_ms: wall_ms(), ..sample.clone() };
        self.summary.history.add(sample.clone());
        self.append(lsn, &Event::LoadSampled(sample));
    }

    /// Adds a line for each pool whose size has changed.
    fn append_pools(&mut self, lsn: u64, pools: &[PoolSummary], at_ms: Option<u64>) {
        let old_sizes = std::mem::take(&mut self.pool_sizes);
        let sizes = pools.iter().map(|pool| ((pool.site.clone(), pool.name.clone()), pool.size));
        let sizes: BTreeMap<_, _> = sizes.collect();
        for key @ (site, pool) in old_sizes.keys().chain(sizes.keys()).collect::<BTreeSet<_>>() {
            let size = sizes.get(key).copied().unwrap_or_default();
            if old_sizes.get(key).copied().unwrap_or_default() != size {
                self.append(
                    lsn,
                    &Event::PoolChanged { site: site.clone(), pool: pool.clone(), size, at_ms },
                );
            }
        }
        self.pool_sizes = sizes;
    }

    /// Buffers a line for the next write, and returns its future byte range in the file.
    fn append(&mut self, lsn: u64, event: &Event) -> Range<u64> {
        self.append_line(&Line { event, work: None, lsn })
    }

    fn append_line(&mut self, line: &Line<'_>) -> Range<u64> {
        let line = to_line(line);
        let start = self.bytes + self.unwritten.len() as u64;
        self.unwritten.extend_from_slice(line.as_bytes());
        start..start + line.len() as u64
    }

    /// Writes the buffered lines, and drops the older half of the log if it has grown too large.
    fn write(&mut self) -> io::Result<()> {
        if let Err(error) = self.file.write_all(&self.unwritten) {
            // Undo a partial write.
            self.file.set_len(self.bytes)?;
            if self.unwritten.len() > UNWRITTEN_MAX {
                self.index.remove_from(self.bytes);
                self.unwritten = Vec::new();
            }
            return Err(error);
        }
        self.bytes += self.unwritten.len() as u64;
        self.unwritten.clear();
        if self.bytes > self.drop_threshold_bytes {
            // Raise the threshold first, so that a rewrite that fails on a full disk is not retried
            // for every line.
            self.drop_threshold_bytes = self.bytes + self.bytes_max / 8;
            let half = self.bytes / 2;
            self.drop_lines(|offset, _| offset < half)?;
            self.drop_threshold_bytes = self.bytes_max;
        }
        Ok(())
    }

    /// Rewrites the file without the lines for which `is_old(offset, time)` is true. Always keeps
    /// the last line, because it shows which journal record the log has reached.
    fn drop_lines(&mut self, is_old: impl Fn(u64, Option<u64>) -> bool) -> io::Result<()> {
        write_file(&self.path, Durability::Synced, |file| self.copy_lines(file, is_old))?;
        self.file = OpenOptions::new().read(true).append(true).open(&self.path)?;
        self.rebuild_index().map(drop)
    }

    fn copy_lines(
        &self,
        target: &mut File,
        is_old: impl Fn(u64, Option<u64>) -> bool,
    ) -> io::Result<()> {
        let mut writer = BufWriter::new(target);
        let mut reader = BufReader::new(File::open(&self.path)?);
        let mut line = Vec::new();
        let mut offset = 0;
        let mut old_samples = LoadHistory::default();
        let cutoff_ms = wall_ms().saturating_sub(AGE_MAX_MS);
        while reader.read_until(b'\n', &mut line)? > 0 {
            let parsed = parse(&line);
            let at_ms = parsed.as_ref().and_then(IndexedLine::at_ms);
            let is_last = offset + line.len() as u64 == self.bytes;
            if is_last || !is_old(offset, at_ms) {
                // First write the thinned-out load samples from the dropped lines.
                for sample in std::mem::take(&mut old_samples).samples() {
                    let event = &Event::LoadSampled(sample.clone());
                    writer.write_all(to_line(&Line { event, work: None, lsn: 0 }).as_bytes())?;
                }
                writer.write_all(&line)?;
            } else if parsed.is_some_and(|parsed| parsed.event == LOAD_SAMPLED)
                && let Ok(Event::LoadSampled(sample)) = serde_json::from_slice(&line)
                && sample.at_ms >= cutoff_ms
            {
                old_samples.add(sample);
            }
            offset += line.len() as u64;
            line.clear();
        }
        writer.flush()
    }

    /// Returns the records of up to `LISTED_MAX` finished tasks with ids in `first..=last`. Skips
    /// damaged lines, because the journal still has the states of their tasks.
    fn find(&self, first: TaskId, last: TaskId) -> io::Result<BTreeMap<TaskId, TaskRecord>> {
        let read = |line: Range<u64>| {
            let bytes = usize::try_from(line.end - line.start).map_err(io::Error::other)?;
            let mut text = vec![0; bytes];
            match line.start.checked_sub(self.bytes) {
                // The line is still in the write buffer.
                Some(start) => {
                    let start = usize::try_from(start).map_err(io::Error::other)?;
                    text.copy_from_slice(&self.unwritten[start..start + bytes]);
                }
                None => self.file.read_exact_at(&mut text, line.start)?,
            }
            io::Result::Ok(serde_json::from_slice(&text))
        };
        let mut records = BTreeMap::new();
        for (task, line) in self.index.ended(first..=last) {
            let offset = line.start;
            match read(line)? {
                Ok(record) => drop(records.insert(task, self.index.fill_in_record(record))),
                Err(error) => {
                    tracing::warn!(%task, offset, %error, "a line of {FILE_NAME} is unreadable");
                }
            }
            if records.len() == LISTED_MAX {
                break;
            }
        }
        Ok(records)
    }
}

/// Parses a line. Returns `None` if it is invalid or lacks its newline.
fn parse(line: &[u8]) -> Option<IndexedLine> {
    let line = line.strip_suffix(b"\n")?;
    serde_json::from_slice(line).ok()
}

/// Serialises a value as one JSON line whose only control character is the final newline.
fn to_line(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).expect("plain data has a form in JSON");
    // JSON only escapes control characters below 0x20, so replace the rest. Most lines have none,
    // which a quick byte scan detects.
    if json.bytes().any(|byte| byte >= ASCII_DEL) {
        json.replace(char::is_control, "\u{fffd}") + "\n"
    } else {
        json + "\n"
    }
}

/// ASCII DEL, the lowest control character that JSON does not escape. All higher control characters
/// are encoded in UTF-8 as two bytes above this value.
const ASCII_DEL: u8 = 0x7f;
/// The name of the file in a master's state directory.
pub(super) const FILE_NAME: &str = "events.jsonl";
/// This constant and the four below are values of a line's `event` field.
const TASK_ENDED: &str = "task_ended";
const TASKS_SUBMITTED: &str = "tasks_submitted";
const TASKS_RETRIED: &str = "tasks_retried";
const PROBLEM_LASTED: &str = "problem_lasted";
const PROBLEM_ENDED: &str = "problem_ended";
const OUTPUT_LOST: &str = "output_lost";
const POOL_CHANGED: &str = "pool_changed";
const LOAD_SAMPLED: &str = "load_sampled";
/// The size of the log beyond which its older half is dropped.
pub(super) const BYTES_MAX: u64 = 64 << 20;
/// Maximum number of bytes buffered while the disk is full. A larger buffer is discarded.
const UNWRITTEN_MAX: usize = 8 << 20;
/// The age at which lines are dropped when a master starts.
const AGE_MAX_MS: u64 = 90 * 24 * 60 * 60 * 1_000;

#[cfg(test)]
mod tests {
    use std::fs;

    use std::sync::Arc;

    use muster_master::{LogRequest, TaskWithOutcome};
    use muster_proto::Resources;
    use muster_proto::outcome::{Outcome, OutcomeKind};
    use muster_proto::task::{Argv, Command, Policy, Template};
    use muster_proto::wire::LogPosition;

    use super::*;
    use crate::driver::LocalEffects;

    /// Returns an entry in which the journal record `lsn` ends the given tasks.
    fn ended_entry(lsn: u64, tasks: std::ops::Range<u64>) -> LogEntry {
        let tasks = tasks.map(|task| {
            let outcome = Outcome {
                task: TaskId(task),
                kind: OutcomeKind::Cancelled,
                attempts: 0,
                site: Arc::default(),
                output_dir: None,
                mixed_input: None,
            };
            let argv = Argv::new(&["echo", "\u{7f}"]).expect("the arguments are valid");
            let template = Template {
                command: Command::Noop,
                environment: Vec::new(),
                inputs: Vec::new(),
                outputs: Vec::new(),
                resources: Resources::cores(1),
                policy: Policy::default(),
                category: String::new(),
                ..Template::default()
            };
            TaskWithOutcome {
                outcome,
                argv,
                template: Arc::new(template),
                inputs: Box::default(),
                input_bytes: 0,
                work: TaskWork::default(),
            }
        });
        LogEntry { lsn: Lsn(lsn), event: LogEvent::Ended(tasks.collect()), is_replayed: false }
    }

    fn logged_task_ids(log: &EventLog) -> Vec<u64> {
        let records = log.find(TaskId(1), TaskId(u64::MAX)).expect("the task records are readable");
        assert!(records.iter().all(|(task, record)| record.task == *task));
        let lines = requests::to_lines(records.values().cloned());
        assert!(lines.iter().all(|line| !line.contains(char::is_control)));
        records.into_keys().map(|task| task.0).collect()
    }

    #[test]
    fn finished_task_is_logged_only_once_its_record_is_durable() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = || EventLog::open(dir.path(), BYTES_MAX).expect("the log opens");
        let (replies, _receiver) = tokio::sync::mpsc::channel(1);
        let (mut handle, thread) = EventLogHandle::start(
            Some(open()),
            muster_host::runtime::stalls::Disk::of(".".as_ref()),
            replies,
        )
        .expect("the log thread starts");

        handle.perform(LogRequest::Add(ended_entry(3, 1..3)));
        handle.perform(LogRequest::Add(ended_entry(4, 3..5)));
        // Record 3 (tasks 1 and 2) becomes durable, but record 4 does not.
        handle.release(Lsn(3));
        drop(handle);
        thread.join().expect("no panic");

        assert_eq!(logged_task_ids(&open()), [1, 2]);
    }

    #[test]
    fn complete_lines_survive_a_crash() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut log = EventLog::open(dir.path(), BYTES_MAX).expect("the log opens");
        log.add(&ended_entry(3, 1..4), wall_ms()).expect("the write succeeds");
        log.add(&ended_entry(5, 4..6), wall_ms()).expect("the write succeeds");
        assert_eq!(logged_task_ids(&log), [1, 2, 3, 4, 5]);
        let path = dir.path().join("events.jsonl");
        let mut text = fs::read(&path).expect("the log file is readable");
        // Simulate a crash: the line of task 5 is cut short and followed by zeros.
        text.truncate(text.len() - 9);
        text.extend([0; 20]);
        fs::write(&path, text).expect("the write succeeds");
        let mut log = EventLog::open(dir.path(), BYTES_MAX).expect("the log opens");
        assert_eq!((logged_task_ids(&log), log.logged()), (vec![1, 2, 3, 4], Lsn(4)));
        let replayed = LogEntry { is_replayed: true, ..ended_entry(5, 4..6) };
        log.add(&replayed, wall_ms()).expect("the write succeeds");
        assert_eq!(logged_task_ids(&log), [1, 2, 3, 4, 5]);
        let text = fs::read_to_string(path).expect("the log file is readable");
        assert_eq!(text.lines().count(), 5);
    }

    #[test]
    fn damaged_line_hides_only_its_own_task() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut log = EventLog::open(dir.path(), BYTES_MAX).expect("the log opens");
        log.add(&ended_entry(3, 1..4), wall_ms()).expect("the write succeeds");
        let path = dir.path().join("events.jsonl");
        let text = fs::read_to_string(&path).expect("the log file is readable");

        fs::write(&path, text.replacen("\n{", "\n#", 1)).expect("the write succeeds");

        assert_eq!(logged_task_ids(&log), [1, 3]);
        let reopened = EventLog::open(dir.path(), BYTES_MAX).expect("the log opens");
        assert_eq!(logged_task_ids(&reopened), [1, 3]);
    }

    #[test]
    fn record_has_submit_time_and_retry_id() {
        let dir = tempfile::tempdir().expect("a directory");
        let entry = |lsn, event| LogEntry { lsn: Lsn(lsn), event, is_replayed: false };
        let mut log = EventLog::open(dir.path(), BYTES_MAX).expect("the log opens");
        // Tasks 1 to 7 come from two submits. Task 8 gets its submit time from the retry below.
        for (lsn, first, count) in [(1, 1, 2), (2, 3, 5)] {
            let first = TaskId(first);
            let submitted = entry(lsn, LogEvent::Submitted { submitter: None, first, count });
            log.add(&submitted, wall_ms()).expect("the write succeeds");
        }
        log.add(&ended_entry(3, 2..9), wall_ms()).expect("the write succeeds");
        let retried = LogEvent::Retried(vec![(TaskId(3), TaskId(8))]);
        log.add(&entry(4, retried), wall_ms()).expect("the write succeeds");
        let records = log.find(TaskId(1), TaskId(99)).expect("the task records are readable");
        let reopened = EventLog::open(dir.path(), BYTES_MAX).expect("the log opens");
        assert_eq!(
            records,
            reopened.find(TaskId(1), TaskId(99)).expect("the task records are readable")
        );
        let is_timed = |record: &TaskRecord| record.submitted_ms.is_some();
        assert!(records.values().all(is_timed), "{records:?}");
        let retried = records.values().filter_map(|record| record.retried_as);
        assert_eq!(retried.collect::<Vec<_>>(), [TaskId(8)]);
    }

    #[test]
    fn truncation_keeps_samples_and_reader_positions() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut log = EventLog::open(dir.path(), 20_000).expect("the log opens");
        let mut sample = LoadSample::default();
        sample.add_run_time("campus", 700);
        log.append_sample(1, &sample);
        let mut read = String::new();
        let mut position = LogPosition::default();
        log.add(&ended_entry(1, 1..2), wall_ms()).expect("the write succeeds");
        let early_position = log.read_lines(position).expect("the log's lines are readable").end;

        for task in 2..=400 {
            log.add(&ended_entry(task, task..task + 1), wall_ms()).expect("the write succeeds");
            let lines = log.read_lines(position).expect("the log's lines are readable");
            assert!(!lines.is_restart);
            read += &lines.text;
            position = lines.end;
        }

        // 400 tasks and one load sample.
        assert_eq!(read.lines().count(), 401);
        // The older lines were dropped, so a reader at `early_position` has to start over.
        assert!(logged_task_ids(&log)[0] > 200);
        assert!(log.read_lines(early_position).expect("the log's lines are readable").is_restart);
        let reopened = EventLog::open(dir.path(), 20_000).expect("the log opens");
        let samples = reopened.summary.history.samples();
        assert_eq!(samples.len(), 1);
        assert_eq!(samples[0].run_ms["campus"], 700);
    }

    #[test]
    fn pool_removed_during_downtime_is_logged_as_empty() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut pool = PoolSummary::default();
        pool.size.workers = 2;
        for pools in [vec![pool], Vec::new()] {
            let mut log = EventLog::open(dir.path(), BYTES_MAX).expect("the log opens");
            log.append_pools(1, &pools, Some(wall_ms()));
            log.write().expect("the write succeeds");
        }

        let text =
            fs::read_to_string(dir.path().join(FILE_NAME)).expect("the log file is readable");
        let last = text.lines().nth(1).expect("a second line");
        assert!(last.contains(r#""workers":0"#), "{text}");
    }

    #[test]
    fn oversized_log_drops_its_older_half() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut log = EventLog::open(dir.path(), 4_000).expect("the log opens");
        for task in 1..=100 {
            log.add(&ended_entry(task, task..task + 1), wall_ms()).expect("the write succeeds");
            assert!(log.bytes <= 4_000);
        }
        let tasks = logged_task_ids(&log);
        assert_eq!((tasks.last(), log.logged()), (Some(&100), Lsn(99)));
        assert!(tasks.len() > 5 && tasks.len() < 50, "{tasks:?}");
        let first = tasks[0];
        assert_eq!(tasks, (first..=100).collect::<Vec<u64>>());
    }
}
