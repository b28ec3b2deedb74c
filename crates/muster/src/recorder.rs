//! Writes the record of a run: its start, its tasks, and their ends.

use std::env;
use std::ffi::OsStr;
use std::path::Path;

use muster_frontend::FileError;
use muster_frontend::describe::arguments::PlaceholderText;
use muster_frontend::describe::ensemble::{Ensemble, TaskIdentities, TaskVersions};
use muster_frontend::receive::download::TaskStreams;
use muster_frontend::receive::result_places::{FileTime, ResultPlaces, file_system_time};
use muster_frontend::records::dirs;
use muster_frontend::records::run_record::{
    PlannedTask, RecordWriter, RunEntry, RunStart, TaskEntry,
};
use muster_frontend::records::stream_store::StreamWriter;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::os_text;
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::task::OutputLocation;
use muster_report::outcome::describe_outcome;
use muster_transport::clock::wall_ms;

use crate::output::{print_warnings, shell_quote};

/// The record of this command's run.
#[derive(Debug)]
pub struct Recorder {
    writer: RecordWriter,
    start: RunStart,
    identities: TaskIdentities,
    versions: TaskVersions,
    /// The start of the run whose tasks this one takes up. Files that changed later were not
    /// certainly the inputs of these.
    pub earlier_start: Option<FileTime>,
}

/// Describes the ends of tasks, and keeps their streams.
#[derive(Debug)]
pub struct EndRecorder {
    /// None after it has failed.
    streams: Option<StreamWriter>,
}

/// Describes the run that this command begins.
pub fn describe_start(job_log: Option<&Path>) -> RunStart {
    let job_log = job_log.and_then(|path| std::path::absolute(path).ok());
    RunStart {
        started_ms: wall_ms(),
        file_time: file_time_now(),
        directory: text_of(env::current_dir().unwrap_or_default()),
        words: env::args_os().skip(1).map(text_of).collect(),
        job_log: text_of(job_log.unwrap_or_default()),
        ..RunStart::default()
    }
}

/// Returns the present time by the file system of the current directory, or else by the clock.
pub fn file_time_now() -> FileTime {
    file_system_time(Path::new("."))
}

/// Returns the command of a task as records have it. A digest stands for the end of a long
/// argument, so that a script on the command line is not stored again for each task.
pub fn recorded_command(ensemble: &Ensemble, at: u64) -> String {
    let mut arguments = ensemble.given_command_of(at);
    for long in arguments
        .iter_mut()
        .filter(|it| it.len() > ARGUMENT_BYTES_MAX)
    {
        let digest = blake3::hash(long.as_bytes()).to_hex();
        let start = String::from_iter(long.chars().take(CUT_ARGUMENT_CHARS));
        *long = format!("{start}... ({} bytes, {})", long.len(), &digest[..16]);
    }
    shell_quote(&arguments)
}

fn text_of(text: impl AsRef<OsStr>) -> String {
    os_text::encode(text.as_ref().as_encoded_bytes()).into_owned()
}

impl Recorder {
    /// The tasks that a record lists when it begins.
    pub const LISTED_TASKS_MAX: u64 = 100_000;

    /// Begins the record of a run of the ensemble.
    ///
    /// # Errors
    /// The record cannot be written.
    pub fn begin(
        mut start: RunStart,
        ensemble: &Ensemble,
        identities: TaskIdentities,
    ) -> Result<Recorder, CommandError> {
        start.tasks = ensemble.task_count();
        start.is_in_place = ensemble.in_place().is_some();
        start.predecessors = ensemble.predecessors().ranges().collect();
        Ok(Recorder {
            writer: RecordWriter::create(&dirs::state()?, &start)?,
            start,
            identities,
            versions: TaskVersions::default(),
            earlier_start: None,
        })
    }

    /// Returns the number of the run.
    pub fn run(&self) -> u64 {
        self.writer.number
    }

    /// Returns the number of the run, and what it is.
    pub fn describe(&self) -> (u64, RunStart) {
        (self.run(), self.start.clone())
    }

    /// Lists the identities of the tasks as open, for a run whose results only this command receives.
    ///
    /// # Errors
    /// The record cannot be written.
    pub fn list_open(&mut self, ensemble: &Ensemble) -> Result<(), FileError> {
        // The first tasks of a larger run are enough to tell another command that it is under way.
        let listed = Some(self.start.tasks).filter(|it| *it <= Recorder::LISTED_TASKS_MAX);
        let numbers = (0..listed.unwrap_or(100)).map(|at| ensemble.number_of(at));
        let open = numbers.map(|number| self.identities.of(ensemble, number));
        self.writer.add(&[RunEntry::Open(open.collect())])
    }

    /// Lists the tasks with all that a later command needs to record their ends.
    ///
    /// # Errors
    /// The record cannot be written.
    pub fn list_planned(
        &mut self,
        ensemble: &Ensemble,
        output_dir: &PlaceholderText,
    ) -> Result<(), FileError> {
        let mut entries = Vec::new();
        for at in 0..self.start.tasks.min(Recorder::LISTED_TASKS_MAX) {
            let number = ensemble.number_of(at);
            let place = Some(ensemble.fill(output_dir, at))
                .filter(|it| it != "." && !self.start.is_in_place);
            entries.push(RunEntry::Planned(PlannedTask {
                number,
                identity: self.identities.of(ensemble, number),
                command: recorded_command(ensemble, at),
                place: place.unwrap_or_default(),
                outputs: ensemble.results_of(at, OutputLocation::Master),
                site_outputs: ensemble.results_of(at, OutputLocation::Site),
            }));
            if entries.len() == ENTRIES_PER_WRITE {
                self.writer.add(&std::mem::take(&mut entries))?;
            }
        }
        self.writer.add(&entries)
    }

    /// Adds the ends of the tasks at these places of the ensemble. Blocks while their inputs are read.
    ///
    /// # Errors
    /// The record cannot be written.
    pub fn add(
        &mut self,
        ensemble: &Ensemble,
        ends: Vec<(u64, TaskEntry)>,
    ) -> Result<(), FileError> {
        let entries = ends.into_iter().map(|(at, mut entry)| {
            entry.number = ensemble.number_of(at);
            entry.identity = self.identities.of(ensemble, entry.number);
            entry.command = recorded_command(ensemble, at);
            let earlier = self
                .earlier_start
                .filter(|_| at >= ensemble.unsubmitted_count());
            self.versions.complete(
                ensemble,
                at,
                &mut entry,
                earlier.unwrap_or(self.start.file_time),
            );
            RunEntry::Task(entry)
        });
        self.writer.add(&Vec::from_iter(entries))
    }

    /// Removes the record of a run that has no task.
    pub fn discard(self) {
        self.writer.discard();
    }

    /// Ends the record.
    ///
    /// # Errors
    /// The record cannot be written.
    pub fn end(&mut self, exit: ExitCode) -> Result<(), FileError> {
        self.writer.add(&[RunEntry::Exit(exit as i32)])
    }
}

impl EndRecorder {
    /// Keeps streams in the user's state directory.
    pub fn new() -> EndRecorder {
        EndRecorder {
            streams: dirs::state().ok().map(|state| StreamWriter::new(&state)),
        }
    }

    /// Describes a task of the run `start` whose outputs are in `places`, except for its number,
    /// identity, command and version. Returns none for a cancelled task that has left nothing.
    pub fn describe(
        &mut self,
        start: &RunStart,
        outcome: &Outcome,
        written: &TaskStreams,
        places: &ResultPlaces,
    ) -> Option<TaskEntry> {
        let mut is_placed = true;
        places.note(|notes| is_placed = notes.unplaced.iter().all(|it| it.task != outcome.task));
        let failure = if outcome.is_done() {
            (!is_placed).then(|| "an output could not be placed".to_owned())
        } else {
            Some(describe_outcome(outcome).to_string())
        };
        let files = places
            .take_files(outcome.task)
            .into_iter()
            .take(DELIVERED_MAX);
        let length =
            |(path, _): (std::path::PathBuf, u64)| path.symlink_metadata().map_or(0, |it| it.len());
        let mut entry = TaskEntry {
            is_cancelled: outcome.is_cancelled(),
            task: outcome.task,
            delivered_ms: wall_ms(),
            delivered_bytes: files.clone().map(length).collect(),
            delivered: files
                .map(|(path, digest)| (start.recorded_path(&path), digest))
                .collect(),
            ..TaskEntry::default()
        };
        match self
            .streams
            .as_mut()
            .map(|it| it.add(written, failure.is_none()))
        {
            Some(Ok(place)) => entry.streams = place,
            Some(Err(error)) => {
                print_warnings([format!(
                    "what tasks print is not kept for `muster logs`: {error}"
                )]);
                self.streams = None;
            }
            None => {}
        }
        if let OutcomeKind::Ran { ran, .. } = &outcome.kind {
            entry.worker.clone_from(&ran.worker);
            (entry.wall_ms, entry.cpu_ms) =
                (ran.measured.wall.0 / 1_000, ran.measured.cpu.0 / 1_000);
            entry.memory_bytes = ran.measured.rss_bytes_max;
            let stored = ran.stored().map(|(output, place)| (place, output.file));
            entry.stored = stored.take(DELIVERED_MAX).collect();
        }
        entry.failure = failure;
        (!entry.is_cancelled || entry.streams.is_some() || !entry.delivered.is_empty())
            .then_some(entry)
    }
}

/// Outputs of one task that a record names.
const DELIVERED_MAX: usize = 1_000;
/// Planned tasks that are written at once.
const ENTRIES_PER_WRITE: usize = 1_000;
/// The longest argument that the entry of a task has whole.
const ARGUMENT_BYTES_MAX: usize = 4_096;
/// The characters that it has of a longer one.
const CUT_ARGUMENT_CHARS: usize = 200;
