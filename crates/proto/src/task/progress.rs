//! The data that is added to a task after submission: its predecessors' outputs and its checkpoint.

use super::{Dependency, DependencyKind, InputFile, InputKind, LeaseAhead, Overlay, files_weight};
use crate::outcome::{Failure, ReturnedFile, RunResult};
use crate::{AttemptNo, RelPath, Span, TaskId, tagged_fields};

/// The durable progress of an open task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskProgress {
    /// Tasks for which it has waited. It waits again if they are retried with it.
    pub met: Vec<Dependency>,
    /// Outputs of other tasks. They replace inputs of their names.
    pub made_inputs: Vec<MadeInput>,
    /// The snapshot from which its next attempt continues. It replaces inputs of any kind.
    pub checkpoint: Option<Checkpoint>,
    /// The number of failed attempts that another has followed.
    pub failures: u16,
    /// The last of them.
    pub last_failure: Option<AttemptNo>,
    /// The user's task whose lost outputs it computes again.
    pub recomputes: Option<TaskId>,
    /// Its last lease before its predecessors had their outcomes.
    pub lease_ahead: Option<LeaseAhead>,
    /// Whether tasks wait for it at its site, so that its report is urgent. A foreman sets it.
    pub is_awaited: bool,
    /// The number of times that it was moved from a host that could not run it. Not recorded.
    pub moves: u8,
    /// Whether the parent wants to know when the task starts, to measure the link. Not recorded.
    pub reports_start: bool,
    /// Whether the task uses a resource that only its master counts, so that a site must not restart
    /// it. Not recorded.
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

/// A file or directory that another task has made, as an input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MadeInput {
    /// The task that made it.
    pub producer: TaskId,
    /// Its name there.
    pub output: RelPath,
    /// Its name here.
    pub name: RelPath,
    /// Its files that were returned by themselves, under their names here.
    pub files: Vec<InputFile>,
    /// The producer's archive of small outputs, if that may hold more of it.
    pub pack: Option<InputFile>,
    /// Set if `name` is only the staging directory of an overlay.
    pub overlay: Option<Box<Overlay>>,
}

tagged_fields!(MadeInput {
    fixed: [producer, output, name, files, pack],
    required: [overlay],
    ignorable: [],
});

/// One snapshot of an interrupted task. It is complete in itself, and replaces the one before.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// The named files, all declared outputs that the task has written, and the inputs that it has changed.
    pub files: Vec<InputFile>,
    /// The number of the last of these that a cancelled task does not return.
    pub withheld: u32,
    /// The deleted inputs, directories, links, permissions and holes, in the executor's format.
    pub layout: Option<InputFile>,
    /// Its standard output so far.
    pub stdout: Option<InputFile>,
    /// Its standard error so far.
    pub stderr: Option<InputFile>,
    /// The run time of all attempts that led to it. A later snapshot of a task has more.
    pub run_time: Span,
    /// The part of the time limit that periodic stops have carried over. The master sets it.
    pub charged_time: Span,
    /// The periodic stops in a row that saved nothing. Each doubles the interval.
    pub empty_stops: u8,
    /// Whether its task has ended without success, and a retry may continue from it. The master sets it.
    pub is_final: bool,
}

tagged_fields!(Checkpoint {
    fixed: [files, layout, stdout, stderr, run_time],
    required: [],
    ignorable: [withheld, charged_time, empty_stops, is_final],
});

impl TaskProgress {
    /// Returns all files that it refers to.
    pub fn files(&self) -> impl Iterator<Item = &InputFile> {
        let made = self.made_inputs.iter().flat_map(MadeInput::all_files);
        made.chain(self.checkpoint.iter().flat_map(Checkpoint::all_files))
    }

    /// An upper bound of its bytes on the wire.
    pub fn weight(&self) -> usize {
        let met = self.met.iter().map(Dependency::weight);
        let made = self.made_inputs.iter().map(MadeInput::weight);
        met.chain(made)
            .chain(self.checkpoint.as_ref().map(Checkpoint::weight))
            .sum::<usize>()
            + self.lease_ahead.as_ref().map_or(0, |_| LeaseAhead::WEIGHT)
            + 176
    }
}

impl MadeInput {
    /// Returns the input that `dependency` asks for among the `outputs` of `producer`. There is a
    /// part for each archive that may hold some of the input, and the last part has the separate files.
    ///
    /// # Errors
    /// Fails if the producing task did not return the output.
    pub fn from_outputs(
        producer: TaskId,
        outputs: &[ReturnedFile],
        dependency: &Dependency,
    ) -> Result<Vec<MadeInput>, Failure> {
        if let Some(overlay) = dependency.overlay() {
            return overlay.to_inputs(producer, outputs);
        }
        let Some((output, name)) = dependency.output().zip(dependency.input_name()) else {
            return Ok(Vec::new());
        };
        // `--input-from 1:T=300` may name one output, as it did before inputs could be renamed.
        let whole = RelPath::new(&format!("{}={}", output.as_str(), name.as_str())).ok();
        let whole = whole.filter(|whole| {
            output != name && outputs.iter().any(|it| it.name.below(whole).is_some())
        });
        let (output, name) = whole
            .as_ref()
            .map_or((output, name), |whole| (whole, whole));
        let separate = outputs.iter().filter(|it| !it.is_archive());
        let separate: Vec<&ReturnedFile> = separate
            .filter(|it| it.name.below(output).is_some())
            .collect();
        let is_file = separate.iter().any(|it| it.name == *output);
        let mut packs = outputs.iter().filter(|it| it.is_archive() && !is_file);
        let pack = packs.next();
        let renamed = |it: &&ReturnedFile| {
            Some(InputFile {
                name: it.name.moved(output, name)?,
                ..it.to_input()
            })
        };
        let files: Option<Vec<InputFile>> = separate.iter().map(renamed).collect();
        let files = files.filter(|files| !files.is_empty() || pack.is_some());
        let files = files.ok_or_else(|| Failure::InputMissing(name.clone()))?;
        let part = |files, pack: Option<&ReturnedFile>| MadeInput {
            producer,
            output: output.clone(),
            name: name.clone(),
            files,
            pack: pack.map(ReturnedFile::to_input),
            overlay: None,
        };
        let more = packs.map(|pack| part(Vec::new(), Some(pack)));
        Ok(more.chain([part(files, pack)]).collect())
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
            kind: match &self.overlay {
                Some(overlay) => DependencyKind::Overlay(overlay.clone()),
                None => DependencyKind::of_output(self.output.clone(), self.name.clone()),
            },
        }
    }

    /// An upper bound of its bytes on the wire.
    pub fn weight(&self) -> usize {
        files_weight(self.all_files(), &[])
            + self.output.as_str().len()
            + self.name.as_str().len()
            + self.overlay.as_deref().map_or(0, Overlay::weight)
            + 32
    }
}

impl Checkpoint {
    /// Returns the checkpoint's files, layout and streams.
    pub fn all_files(&self) -> impl Iterator<Item = &InputFile> {
        self.files
            .iter()
            .chain(&self.layout)
            .chain(&self.stdout)
            .chain(&self.stderr)
    }

    /// Adds files and replaces existing files with the same name. A worker of wire version 8
    /// returns only what has changed.
    pub fn merge(&mut self, saved: &[InputFile]) {
        super::replace_inputs(&mut self.files, saved);
        self.files
            .dedup_by(|one, other| one.kind == InputKind::Archive && one == other);
    }

    /// Whether a run from this checkpoint was stopped because its checkpoint `interval` was over.
    pub fn is_periodic_stop(&self, interval: Option<Span>, ran: &RunResult) -> bool {
        ran.result == Err(Failure::Cancelled)
            && interval.is_some_and(|interval| ran.measured.wall >= self.next_interval(interval))
    }

    /// Returns the checkpoint from which a task continues after a run from this checkpoint was
    /// interrupted.
    #[must_use]
    pub fn after_interruption(self, interval: Option<Span>, ran: &RunResult) -> Checkpoint {
        let is_periodic = self.is_periodic_stop(interval, ran);
        match ran.checkpoint().filter(|new| new.run_time > self.run_time) {
            Some(new) => Checkpoint {
                charged_time: self.charged_time
                    + if is_periodic {
                        ran.measured.wall
                    } else {
                        Span::ZERO
                    },
                empty_stops: 0,
                ..new.clone()
            },
            // With longer and longer runs, a program that never saves comes to its end too.
            None => Checkpoint {
                empty_stops: self.empty_stops.saturating_add(is_periodic.into()),
                ..self
            },
        }
    }

    /// Returns the run time after which the next attempt is stopped, for this interval.
    pub fn next_interval(&self, interval: Span) -> Span {
        Span(interval.0.saturating_mul(1 << self.empty_stops.min(32)))
    }

    /// An upper bound of its bytes on the wire.
    pub fn weight(&self) -> usize {
        files_weight(self.all_files(), &[]) + 96
    }
}
