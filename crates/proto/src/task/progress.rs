//! The data that is added to a task after submission: its predecessors' outputs and its checkpoint.
//!
//! A producer may return its small outputs together in archives.
//!
//! A task with a checkpoint interval is interrupted whenever that interval has passed, so that it
//! saves its state. This is a *periodic stop*. The next attempt continues from the `Checkpoint`.

use super::{
    Dependency, DependencyKind, InputFile, InputKind, LeaseAhead, Merge, OutputLocation,
    files_weight,
};
use crate::outcome::{Failure, ReturnedFile, RunResult};
use crate::{AttemptNo, RelPath, Span, TaskId, tagged_fields};

/// The state that an unfinished task has accumulated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskProgress {
    /// Dependencies that are already met. They are kept so that, if the task and its predecessors
    /// are retried together, the task waits again.
    pub met: Vec<Dependency>,
    /// Outputs of other tasks, which replace inputs with the same names.
    pub made_inputs: Vec<MadeInput>,
    /// The checkpoint from which the next attempt continues. Its files replace inputs of any kind.
    pub checkpoint: Option<Checkpoint>,
    /// The number of failed attempts that were retried.
    pub failures: u16,
    /// The latest attempt counted in `failures`.
    pub last_failure: Option<AttemptNo>,
    /// Set if this is an internal task that recomputes lost outputs. Names the original task.
    pub recomputes: Option<TaskId>,
    /// Set if the task was sent to a site before its predecessors had finished.
    pub lease_ahead: Option<LeaseAhead>,
    /// Whether other tasks at the site wait for this task, which makes its report urgent. Set by
    /// the foreman.
    pub is_awaited: bool,
    /// The number of times that the task was moved away from a host that could not run it. Not
    /// journaled.
    pub moves: u8,
    /// Whether the master or foreman wants to be told when the task starts. It uses the report to
    /// measure the network link. Not journaled.
    pub reports_start: bool,
    /// Whether the task uses a resource that is counted across the project, such as a licence. Only
    /// the master keeps that count, so a site must not restart the task. Not journaled.
    pub is_counted: bool,
}

tagged_fields!(TaskProgress {
    fixed: [],
    required: [made_inputs, checkpoint],
    ignorable: [
        met,
        failures,
        last_failure,
        recomputes,
        lease_ahead,
        is_awaited,
        moves,
        reports_start,
        is_counted
    ],
});

/// An input file or directory that another task has produced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MadeInput {
    pub producer: TaskId,
    /// The path in the producer's sandbox.
    pub output: RelPath,
    /// The path in this task's sandbox.
    pub name: RelPath,
    /// The files that were returned separately, under their paths in this task's sandbox.
    pub files: Vec<InputFile>,
    /// The producer's archive of small outputs, if it may contain further files of this input.
    pub pack: Option<InputFile>,
    /// Set if the files are merged into another input directory. `name` is then only a temporary
    /// directory that receives them first.
    pub merge: Option<Box<Merge>>,
}

tagged_fields!(MadeInput {
    fixed: [producer, output, name, files, pack],
    required: [merge as "overlay"],
    ignorable: [],
});

/// A self-contained snapshot of an interrupted task, which replaces the previous snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// The declared checkpoint files, the declared outputs written so far, and any modified inputs.
    pub files: Vec<InputFile>,
    /// The number of entries at the end of `files` that only the next attempt needs. If the task is
    /// cancelled, the user gets the other entries as outputs.
    pub withheld: u32,
    /// Describes deleted inputs, directories, links, permissions and sparse files, in the
    /// executor's format.
    pub layout: Option<InputFile>,
    /// The task's standard output so far.
    pub stdout: Option<InputFile>,
    /// The task's standard error so far.
    pub stderr: Option<InputFile>,
    /// The total run time of the attempts up to this checkpoint. Increases with each checkpoint.
    pub run_time: Span,
    /// The total run time of the attempts that ended in a periodic stop. It counts against the
    /// task's time limit. Set by the master.
    pub charged_time: Span,
    /// The number of consecutive periodic stops that saved nothing. Each doubles the checkpoint
    /// interval.
    pub empty_stops: u8,
    /// Whether this is the last checkpoint of a task that has ended without success. A retry may
    /// continue from the checkpoint. Set by the master.
    pub is_final: bool,
    /// Whether the attempt that saved this checkpoint, or an earlier one, may have lost output. See
    /// [`RunResult::has_lost_output`].
    pub has_lost_output: bool,
}

tagged_fields!(Checkpoint {
    fixed: [files, layout, stdout, stderr, run_time],
    required: [],
    ignorable: [withheld, charged_time, empty_stops, is_final, has_lost_output],
});

impl TaskProgress {
    /// Returns the files of `made_inputs` and of the checkpoint.
    pub fn files(&self) -> impl Iterator<Item = &InputFile> {
        let made_inputs = self.made_inputs.iter().flat_map(MadeInput::all_files);
        made_inputs.chain(self.checkpoint.iter().flat_map(Checkpoint::all_files))
    }

    /// Returns an upper bound on the encoded size in bytes.
    pub fn weight(&self) -> usize {
        let met = self.met.iter().map(Dependency::weight);
        let made_inputs = self.made_inputs.iter().map(MadeInput::weight);
        met.chain(made_inputs)
            .chain(self.checkpoint.as_ref().map(Checkpoint::weight))
            .sum::<usize>()
            + self.lease_ahead.as_ref().map_or(0, |_| LeaseAhead::WEIGHT)
            + 176
    }
}

impl MadeInput {
    /// Finds the file or directory that `dependency` asks for in `producer`'s `outputs`.
    ///
    /// The contents of archives are not known here, so any archive may hold a part of the input. A
    /// `MadeInput` holds only one archive, so two archives give two entries. The last entry also
    /// has the files that were returned separately.
    ///
    /// # Errors
    /// Fails if the producing task did not return the output.
    pub fn from_outputs(
        producer: TaskId,
        outputs: &[ReturnedFile],
        dependency: &Dependency,
    ) -> Result<Vec<MadeInput>, Failure> {
        if let Some(merge) = dependency.merge() {
            return merge.to_inputs(producer, outputs);
        }
        let Some((output, name)) = dependency.output().zip(dependency.input_name()) else {
            return Ok(Vec::new());
        };
        // `--input-from 1:T=300` is ambiguous: it may rename the output `T` to `300`, or refer to
        // an output called `T=300`. If an output has the literal name, use it.
        let literal_name = RelPath::new(&format!("{}={}", output.as_str(), name.as_str())).ok();
        let literal_name = literal_name.filter(|literal_name| {
            output != name && outputs.iter().any(|file| file.name.below(literal_name).is_some())
        });
        let (output, name) = literal_name
            .as_ref()
            .map_or((output, name), |literal_name| (literal_name, literal_name));
        let separate_files = outputs.iter().filter(|file| !file.is_archive());
        let separate_files: Vec<&ReturnedFile> =
            separate_files.filter(|file| file.name.below(output).is_some()).collect();
        // If the output is one separately returned file, no archive can hold a part of it.
        let is_file = separate_files.iter().any(|file| file.name == *output);
        let mut archives = outputs.iter().filter(|file| file.is_archive() && !is_file);
        let archive = archives.next();
        let to_renamed_input = |file: &&ReturnedFile| {
            Some(InputFile { name: file.name.moved(output, name)?, ..file.to_input() })
        };
        let files: Option<Vec<InputFile>> = separate_files.iter().map(to_renamed_input).collect();
        let files = files.filter(|files| !files.is_empty() || archive.is_some());
        let files = files.ok_or_else(|| Failure::InputMissing(name.clone()))?;
        let make_input = |files, archive: Option<&ReturnedFile>| MadeInput {
            producer,
            output: output.clone(),
            name: name.clone(),
            files,
            pack: archive.map(ReturnedFile::to_input),
            merge: None,
        };
        let other_archives = archives.map(|archive| make_input(Vec::new(), Some(archive)));
        Ok(other_archives.chain([make_input(files, archive)]).collect())
    }

    /// Returns the input's files and archive.
    pub fn all_files(&self) -> impl Iterator<Item = &InputFile> {
        self.files.iter().chain(&self.pack)
    }

    /// Returns the dependency that this input satisfies.
    pub fn dependency(&self) -> Dependency {
        Dependency {
            first: self.producer,
            last: self.producer,
            kind: match &self.merge {
                Some(merge) => DependencyKind::Merge(merge.clone()),
                None => DependencyKind::of_output(self.output.clone(), self.name.clone()),
            },
        }
    }

    /// Returns an upper bound on the encoded size in bytes.
    pub fn weight(&self) -> usize {
        files_weight(self.all_files(), &[])
            + self.output.as_str().len()
            + self.name.as_str().len()
            + self.merge.as_deref().map_or(0, Merge::weight)
            + 32
    }
}

impl Checkpoint {
    /// Returns the checkpoint's files, layout and streams.
    pub fn all_files(&self) -> impl Iterator<Item = &InputFile> {
        self.files.iter().chain(&self.layout).chain(&self.stdout).chain(&self.stderr)
    }

    /// Adds files, replacing any with the same name.
    pub fn merge(&mut self, saved: &[InputFile]) {
        super::replace_inputs(&mut self.files, saved);
        self.files.dedup_by(|one, other| one.kind == InputKind::Archive && one == other);
    }

    /// Returns whether an attempt that started from this checkpoint was stopped because `interval`
    /// had elapsed.
    pub fn is_periodic_stop(&self, interval: Option<Span>, run_result: &RunResult) -> bool {
        run_result.result == Err(Failure::Cancelled)
            && interval
                .is_some_and(|interval| run_result.measured.wall >= self.next_interval(interval))
    }

    /// Returns the checkpoint for the next attempt. `run_result` is the result of an interrupted
    /// attempt that started from this checkpoint.
    #[must_use]
    pub fn after_interruption(self, interval: Option<Span>, run_result: &RunResult) -> Checkpoint {
        let is_periodic = self.is_periodic_stop(interval, run_result);
        match run_result.checkpoint().filter(|new| new.run_time > self.run_time) {
            Some(new) => Checkpoint {
                charged_time: self.charged_time
                    + if is_periodic { run_result.measured.wall } else { Span::ZERO },
                empty_stops: 0,
                ..new.clone()
            },
            // Nothing was saved. Counting the empty stop doubles the interval, so that even a
            // program that never saves eventually finishes.
            None => Checkpoint {
                empty_stops: self.empty_stops.saturating_add(is_periodic.into()),
                ..self
            },
        }
    }

    /// Returns the files that the user receives if the task ends here.
    pub fn returned_files(&self) -> Vec<ReturnedFile> {
        let to_returned_file = |saved: &InputFile| {
            let file = ReturnedFile::new(saved.name.clone(), saved.file, OutputLocation::Master);
            match saved.kind {
                InputKind::Archive => {
                    let name = RelPath::new("outputs.tar").unwrap_or(file.name);
                    ReturnedFile::archive(name, saved.file)
                }
                InputKind::File(attributes) => file.with_attributes(attributes),
                InputKind::Program => ReturnedFile { executable: true, ..file },
                InputKind::Data => file,
            }
        };
        let count = self.files.len().saturating_sub(self.withheld as usize);
        self.files[..count].iter().map(to_returned_file).collect()
    }

    /// Returns how long the next attempt may run: `interval`, doubled for each stop that saved
    /// nothing.
    pub fn next_interval(&self, interval: Span) -> Span {
        Span(interval.0.saturating_mul(1 << self.empty_stops.min(32)))
    }

    /// Returns an upper bound on the encoded size in bytes.
    pub fn weight(&self) -> usize {
        files_weight(self.all_files(), &[]) + 96
    }
}
