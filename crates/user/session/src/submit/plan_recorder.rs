//! Writes tasks to their run's record just before they are submitted, together with fingerprints
//! of their input files. A later resume compares the fingerprints to find changed inputs.
//!
//! A fingerprint is taken before its file is uploaded. If the file changes in between, the next
//! resume repeats the task, which is unnecessary but safe.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::path::PathBuf;

use muster_plan::arguments::PlaceholderText;
use muster_plan::ensemble::{Ensemble, Fingerprinter, TaskIdentities};
use muster_proto::diagnostic::CommandError;
use muster_proto::task::OutputLocation;
use muster_proto::text::shell::quote_line;
use muster_study::digest::short_digest;
use muster_study::dirs;
use muster_study::fingerprint::FileSet;
use muster_study::records::planned_outputs::owned_files;
use muster_study::records::run_record::{PlannedTask, RecordWriter, RunEntry, RunStart};
use muster_study::records::submitted_tasks::RunPart;
use muster_study::records::{output_claims, snapshots};

use crate::FileError;

/// Writes a run's planned tasks to its record. Its methods block while files are read.
#[derive(Debug)]
pub(crate) struct PlanRecorder {
    writer: RecordWriter,
    start: RunStart,
    state: PathBuf,
    /// Computes each task's identity.
    identities: TaskIdentities,
    fingerprinter: Fingerprinter,
    output_dir: PlaceholderText,
    /// The files that all tasks share, until they are recorded.
    shared: Option<FileSet>,
    /// The fingerprints of the input directories whose listings are already in the record.
    recorded_directories: HashSet<u64>,
    /// The position after the last recorded task.
    pub next_position: u64,
    /// The digests of the files that the last [`PlanRecorder::read`] has hashed.
    pub(crate) digests: muster_study::fingerprint::HashedFiles,
}

impl PlanRecorder {
    pub fn new(
        part: RunPart,
        start: &RunStart,
        ensemble: &Ensemble,
        identities: TaskIdentities,
        output_dir: PlaceholderText,
    ) -> Result<PlanRecorder, CommandError> {
        let state = dirs::state()?;
        // A snapshot causes a later scan, which a directory that is not sent must be spared.
        let seen_files = ensemble.seen_files().filter(|files| !files.is_empty());
        snapshots::write_start(&state, part, start, seen_files)?;
        Ok(PlanRecorder {
            writer: RecordWriter::reopen(&state, part.run)?,
            start: start.clone(),
            state,
            identities,
            fingerprinter: Fingerprinter::new(start),
            output_dir,
            shared: None,
            recorded_directories: HashSet::new(),
            next_position: 0,
            digests: HashMap::new(),
        })
    }

    /// Fingerprints the files that all tasks share.
    pub fn read_shared(&mut self, ensemble: &Ensemble) {
        self.shared = Some(self.fingerprinter.read(ensemble, None));
    }

    /// Fingerprints the per-task files of the tasks at `positions`.
    pub(crate) fn read(
        &mut self,
        ensemble: &Ensemble,
        positions: Range<u64>,
    ) -> Vec<(u64, FileSet)> {
        let positions = Vec::from_iter(positions);
        self.digests.clear();
        let sets = self.fingerprinter.read_rows(ensemble, &positions, &mut self.digests);
        positions.into_iter().zip(sets).collect()
    }

    /// Records the tasks in `task_files`. If some inputs are stored at remote sites, query the
    /// sites first, because those inputs' fingerprints come from the answers.
    pub(crate) fn write(
        &mut self,
        ensemble: &Ensemble,
        task_files: Vec<(u64, FileSet)>,
    ) -> Result<(), FileError> {
        let new_directories = self
            .fingerprinter
            .directories
            .drain()
            .filter(|(fingerprint, _)| self.recorded_directories.insert(*fingerprint));
        let mut entries = Vec::from_iter(
            new_directories.map(|(fingerprint, listing)| RunEntry::Directory(fingerprint, listing)),
        );
        let mut claims = Vec::new();
        let options = ensemble.options_digest();
        if let Some(mut shared) = self.shared.take() {
            ensemble.add_site_digests(&mut shared);
            entries.push(RunEntry::Shared(None, shared));
        }
        for (position, mut files) in task_files {
            ensemble.add_site_digests(&mut files);
            let number = ensemble.number_of(position);
            let planned = PlannedTask {
                number,
                identity: self.identities.of(ensemble, number),
                definition: self.identities.definition_of(ensemble, number),
                label: self.start.step.as_ref().map(|step| label_of(step, ensemble, position)),
                destinations: ensemble.destinations_at(position),
                files: Some(files),
                options: Some(options_of(ensemble, options, position)),
                arguments: Some(short_digest(&ensemble.arguments_of(position))),
                ..plan_outputs(ensemble, &self.output_dir, position)
            };
            if !self.start.master.is_empty() {
                claims.extend(owned_files(&self.start, &planned));
            }
            entries.push(RunEntry::Planned(planned));
            self.next_position = position + 1;
        }
        output_claims::add(&self.state, &self.start, self.writer.number, &claims)?;
        self.writer.add(&entries)
    }

    /// Records that the tasks at `positions` were not submitted after all.
    pub fn withdraw(
        &mut self,
        ensemble: &Ensemble,
        positions: impl Iterator<Item = u64>,
    ) -> Result<(), FileError> {
        let entries = Vec::from_iter(positions.map(|position| {
            RunEntry::Withdrawn(self.identities.of(ensemble, ensemble.number_of(position)))
        }));
        self.writer.add(&entries)
    }
}

/// Returns the command and the outputs of the task at `position`, as its record has them.
pub(crate) fn plan_outputs(
    ensemble: &Ensemble,
    output_dir: &PlaceholderText,
    position: u64,
) -> PlannedTask {
    let dir = Some(ensemble.fill(output_dir, position))
        .filter(|dir| dir != "." && ensemble.in_place().is_none());
    PlannedTask {
        command: recorded_command(ensemble, position),
        place: dir.unwrap_or_default(),
        outputs: ensemble.results_of(position, OutputLocation::Master),
        renamed_outputs: ensemble.renamed_outputs(position),
        site_outputs: ensemble.results_of(position, OutputLocation::Site),
        ..PlannedTask::default()
    }
}

/// Names the row at `position` by its step and the beginning of its arguments.
pub(crate) fn label_of(step: &str, ensemble: &Ensemble, position: u64) -> String {
    let label = format!("{step} {}", quote_line(&ensemble.arguments_of(position)));
    label.trim_end().chars().take(LABEL_CHARS_MAX).collect()
}

const LABEL_CHARS_MAX: usize = 120;

/// Returns the digest of a task's options, given the `shared` digest of the common options.
pub fn options_of(ensemble: &Ensemble, shared: u64, position: u64) -> u64 {
    if ensemble.has_row_requests() {
        short_digest(&(shared, ensemble.request_words(position)))
    } else {
        shared
    }
}

/// Formats a task's command for the record. Long arguments are shortened to a prefix and a digest,
/// so that an inline script is not stored again for each task.
pub fn recorded_command(ensemble: &Ensemble, position: u64) -> String {
    let mut arguments = ensemble.given_command_of(position);
    for long_argument in arguments.iter_mut().filter(|argument| argument.len() > ARGUMENT_BYTES_MAX)
    {
        let digest = blake3::hash(long_argument.as_bytes()).to_hex();
        let start = String::from_iter(long_argument.chars().take(TRUNCATED_ARGUMENT_CHARS));
        *long_argument = format!("{start}... ({} bytes, {})", long_argument.len(), &digest[..16]);
    }
    quote_line(&arguments)
}

/// The longest argument that is recorded in full.
const ARGUMENT_BYTES_MAX: usize = 4_096;
/// How many characters of a longer argument are recorded.
const TRUNCATED_ARGUMENT_CHARS: usize = 200;
