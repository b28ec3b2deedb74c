//! Writes the record of a run.

use std::collections::{BTreeSet, HashSet};
use std::env;
use std::ffi::OsStr;
use std::path::Path;

use muster_frontend::FileError;
use muster_frontend::describe::arguments::PlaceholderText;
use muster_frontend::describe::ensemble::{Ensemble, TaskIdentities, TaskVersions};
use muster_frontend::receive::download::TaskStreams;
use muster_frontend::receive::result_places::{FileTime, file_system_time};
use muster_frontend::records::comparison::Resumed;
use muster_frontend::records::dirs;
use muster_frontend::records::run_record::{Entry, RecordWriter, RunStart, TaskEntry};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::task::OutputLocation;
use muster_proto::{TaskId, os_text};
use muster_report::outcome::describe_outcome;
use muster_transport::clock::wall_ms;

use super::plan::Plan;
use crate::output::shell_quote;

/// The record of this run.
#[derive(Debug)]
pub struct Recorder {
    writer: RecordWriter,
    identities: TaskIdentities,
    versions: TaskVersions,
    /// The start of this run, and of the one whose tasks it takes up. Files that changed later were
    /// not certainly the inputs of their tasks.
    since: FileTime,
    earlier_since: FileTime,
}

/// A task whose outputs have been written.
#[derive(Debug)]
pub struct DeliveredTask {
    /// Its place in the ensemble.
    at: u64,
    failure: Option<String>,
    wall_ms: u64,
    delivered: Vec<(String, u64)>,
}

/// Describes the run that this command begins.
pub fn describe_start(job_log: &Path) -> RunStart {
    let now_ms = wall_ms();
    let by_clock = (
        (now_ms / 1_000) as i64,
        (now_ms % 1_000) as i64 * 1_000_000 + 999_999,
    );
    RunStart {
        started_ms: now_ms,
        file_time: file_system_time(Path::new(".")).unwrap_or(by_clock),
        directory: text_of(env::current_dir().unwrap_or_default()),
        words: env::args_os().skip(1).map(text_of).collect(),
        job_log: text_of(std::path::absolute(job_log).unwrap_or_default()),
        ..RunStart::default()
    }
}

fn text_of(text: impl AsRef<OsStr>) -> String {
    os_text::encode(text.as_ref().as_encoded_bytes()).into_owned()
}

impl Recorder {
    /// Begins the record, in which the tasks of the ensemble are open.
    ///
    /// # Errors
    /// The record cannot be written.
    pub fn begin(
        mut start: RunStart,
        (ensemble, resumed): (&Ensemble, Resumed),
        mut plan: Plan,
    ) -> Result<Recorder, CommandError> {
        start.tasks = ensemble.task_count();
        start.replaces_earlier = start.tasks > LISTED_TASKS_MAX && resumed == Resumed::Nothing;
        let mut writer = RecordWriter::create(&dirs::state()?, &start)?;
        // The first tasks of a larger run are enough to tell another command that it is under way.
        let listed = if start.tasks > LISTED_TASKS_MAX {
            100
        } else {
            start.tasks
        };
        let numbers = (0..listed).map(|at| ensemble.number_of(at));
        let open = numbers.map(|number| plan.identities.of(ensemble, number));
        writer.add(&[Entry::Open(open.collect())])?;
        Ok(Recorder {
            writer,
            identities: plan.identities,
            versions: TaskVersions::default(),
            earlier_since: plan.last_start.unwrap_or(start.file_time),
            since: start.file_time,
        })
    }

    /// Adds tasks. Blocks while their inputs are read.
    ///
    /// # Errors
    /// The record cannot be written.
    pub fn add(&mut self, ensemble: &Ensemble, tasks: Vec<DeliveredTask>) -> Result<(), FileError> {
        let entries = tasks.into_iter().map(|task| {
            let number = ensemble.number_of(task.at);
            let mut entry = TaskEntry {
                number,
                identity: self.identities.of(ensemble, number),
                command: shell_quote(&ensemble.given_command_of(task.at)),
                failure: task.failure,
                wall_ms: task.wall_ms,
                version: None,
                logs: Vec::new(),
                delivered: task.delivered,
            };
            let is_own = task.at < ensemble.unsubmitted_count();
            let since = if is_own {
                self.since
            } else {
                self.earlier_since
            };
            self.versions.complete(ensemble, task.at, &mut entry, since);
            Entry::Task(entry)
        });
        self.writer.add(&Vec::from_iter(entries))
    }

    /// Ends the record.
    ///
    /// # Errors
    /// The record cannot be written.
    pub fn end(&mut self, exit: ExitCode) -> Result<(), FileError> {
        self.writer.add(&[Entry::Exit(exit as i32)])
    }
}

impl DeliveredTask {
    /// Describes the task at `at`. `unplaced` are those with an output that is not in its place.
    pub fn new(
        (ensemble, at): (&Ensemble, u64),
        (outcome, written): (&Outcome, &TaskStreams),
        output_dir: &PlaceholderText,
        unplaced: &BTreeSet<TaskId>,
    ) -> DeliveredTask {
        let ran = match &outcome.kind {
            OutcomeKind::Ran { ran, .. } => Some(ran),
            OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => None,
        };
        let outputs = ran.iter().flat_map(|ran| &ran.outputs);
        let pack = outputs
            .clone()
            .find(|it| it.location == OutputLocation::Packed);
        let outputs = outputs.filter(|it| {
            matches!(
                it.location,
                OutputLocation::Master | OutputLocation::Attributed(_)
            )
        });
        let start_of =
            |digest: &[u8; 32]| digest.first_chunk().map_or(0, |it| u64::from_le_bytes(*it));
        let outputs = outputs.map(|it| (it.name.as_str(), start_of(&it.file.digest.0)));
        // The files of an archive have its digest.
        let pack = pack.map_or(0, |it| start_of(&it.file.digest.0));
        let files = HashSet::<&str>::from_iter(written.packed.iter().map(String::as_str));
        let packed = written.packed_entries.iter().map(|name| name.as_str());
        let packed = packed.map(|name| (name, if files.contains(name) { pack } else { 0 }));
        let mut directory = None;
        let delivered = outputs
            .chain(packed)
            .take(DELIVERED_MAX)
            .map(|(name, digest)| {
                let directory = directory.get_or_insert_with(|| ensemble.fill(output_dir, at));
                let path = format!("{}/{name}", directory.trim_end_matches('/'));
                (path.trim_start_matches("./").to_owned(), digest)
            });
        DeliveredTask {
            at,
            failure: match outcome.is_done() {
                false => Some(describe_outcome(outcome).to_string()),
                true => unplaced
                    .contains(&outcome.task)
                    .then(|| "an output could not be placed".to_owned()),
            },
            wall_ms: ran.map_or(0, |ran| ran.measured.wall.0 / 1_000),
            delivered: delivered.collect(),
        }
    }
}

/// Tasks that a record lists as open when it begins.
const LISTED_TASKS_MAX: u64 = 100_000;
/// Outputs of one task that a record names.
const DELIVERED_MAX: usize = 1_000;
