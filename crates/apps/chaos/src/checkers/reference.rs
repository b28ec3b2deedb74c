//! Compares each successful result with a reference execution. This checks that interruptions do
//! not change a result (guarantee M13), and that a task reads its predecessors' recorded outputs
//! (guarantee M10).
//!
//! The reference runs the task once and without interruption, on the inputs that its user submitted
//! and on the recorded outputs of its producers. Those outputs were checked in the same way.
//!
//! A lost output may be recomputed with different contents, so an output can have several versions.
//! If two tasks read different versions, the later outcome must carry a `mixed_input` warning. This
//! module checks that too.

use std::collections::BTreeMap;

use muster_proto::outcome::{Outcome, ReturnedFile, RunResult};
use muster_proto::task::{Dependency, FileRef, InputFile, InputKind, OutputLocation};
use muster_proto::{MasterId, RelPath, Span, TaskId, TaskKey, Time};

use crate::checkers::task_book::{Origin, TaskDescription};
use crate::checkers::{Findings, TaskBook};
use muster_sim::scripted_task::{Invocation, WrittenFiles, may_vary};

/// Tracks which versions of other tasks' outputs each task has read.
#[derive(Debug, Default)]
pub struct ReferenceChecker {
    /// The readers of each output, by producer and output name.
    readers: BTreeMap<(TaskKey, RelPath), Vec<Reader>>,
}

/// A successful task that read an output.
#[derive(Debug)]
struct Reader {
    task: TaskId,
    ended_at: Option<Time>,
    contents: Vec<FileRef>,
}

/// The files of one input, by their names in the sandbox.
type Files = Vec<(RelPath, FileRef)>;

impl ReferenceChecker {
    /// Checks the outcome of task `key`. `book` has the description and outcome of every task.
    pub(super) fn check(
        &mut self,
        book: &TaskBook,
        key: TaskKey,
        outcome: &Outcome,
        findings: &mut Findings<'_>,
    ) {
        let (Some(entry), Some(ran)) =
            (book.get(key), outcome.run_result().filter(|ran| ran.result.is_ok()))
        else {
            return;
        };
        let task = &*entry.description;
        let has_run = ran.measured.wall > Span::ZERO;
        if has_run && ran.ran_in_bash != task.template.prefers_bash {
            let description =
                format!("the result of {key} is from another shell than its user has chosen");
            findings.add("reference", description, vec![key]);
        }
        let file_dependencies: Vec<&Dependency> = task
            .body
            .dependencies
            .iter()
            .filter(|dependency| dependency.output().is_some())
            .collect();
        // Each input may exist in several versions. The result must match the reference for at
        // least one combination of versions.
        let mut combinations = vec![Vec::new()];
        for dependency in &file_dependencies {
            let versions = versions(book, key.master, dependency);
            let extend = |combination: &Vec<Files>| {
                Vec::from_iter(
                    versions
                        .iter()
                        .map(|version| [&combination[..], std::slice::from_ref(version)].concat()),
                )
            };
            combinations = combinations.iter().flat_map(extend).collect();
        }
        let Some(matching) =
            combinations.iter().find(|choice| matches_reference(task, choice, ran))
        else {
            let description =
                format!("the result of {key} differs from that of an uninterrupted run");
            return findings.add("reference", description, vec![key]);
        };
        for (dependency, files) in
            file_dependencies.iter().zip(matching).filter(|_| entry.origin != Origin::Recomputation)
        {
            let producer = TaskKey { task: dependency.last, ..key };
            if let Some(other) = self.add_reader(book, producer, dependency, key.task, files)
                && outcome.mixed_input.is_none()
            {
                let description = format!(
                    "{key} and {other} have read other bytes of {producer}, and nobody is told"
                );
                findings.add(
                    "mixed_input",
                    description,
                    vec![key, TaskKey { task: other, ..key }, producer],
                );
            }
        }
    }

    /// Records the files that a task has read. Returns an earlier reader that saw different
    /// contents, if any.
    fn add_reader(
        &mut self,
        book: &TaskBook,
        producer: TaskKey,
        dependency: &Dependency,
        reader: TaskId,
        files: &Files,
    ) -> Option<TaskId> {
        let contents: Vec<FileRef> = files.iter().map(|(_, file)| *file).collect();
        let readers = self.readers.entry((producer, dependency.output()?.clone())).or_default();
        let ended_at = |task| Some(book.get(TaskKey { task, ..producer })?.outcome.as_ref()?.1);
        // Drop the readers whose outcomes were undone by restoring the master from a backup. In
        // `book`, such a reader has no end time, or a new end time if it has finished again.
        readers
            .retain(|earlier| earlier.task != reader && ended_at(earlier.task) == earlier.ended_at);
        let other =
            readers.iter().find(|earlier| earlier.contents != contents).map(|earlier| earlier.task);
        readers.push(Reader { task: reader, ended_at: ended_at(reader), contents });
        other
    }
}

/// Returns the recorded versions of the output that `dependency` reads. There can be several,
/// because a lost output may be recomputed with different contents.
fn versions(book: &TaskBook, master: MasterId, dependency: &Dependency) -> Vec<Files> {
    let Some((output, name)) = dependency.output().zip(dependency.input_name()) else {
        return Vec::new();
    };
    let version = |ran: &RunResult, origin| {
        // A recomputation replaces only the outputs that are kept at a site.
        let is_valid = |returned: &&ReturnedFile| {
            origin != Origin::Recomputation || returned.location == OutputLocation::Site
        };
        let files = ran.outputs.iter().filter(is_valid).filter_map(|returned| {
            // Give each file the name that the reader sees. If output `out` is read as `in`, then
            // `out/a` becomes `in/a`. An archive that contains the output is simply named `in`.
            let is_in_archive = returned.is_archive() && output.below(&returned.name).is_some();
            Some((
                if is_in_archive { name.clone() } else { returned.name.moved(output, name)? },
                returned.file,
            ))
        });
        Some(Files::from_iter(files)).filter(|files| !files.is_empty())
    };
    // The producer, together with its retries and recomputations.
    let family = book.family(master, dependency.last);
    family
        .filter_map(|task| {
            let ran = task.outcome.as_ref()?.0.run_result()?;
            if ran.result.is_ok() { version(ran, task.origin) } else { None }
        })
        .collect()
}

/// Returns whether `ran` equals the result of an uninterrupted run on the predecessor outputs in
/// `produced_inputs`.
fn matches_reference(task: &TaskDescription, produced_inputs: &[Files], ran: &RunResult) -> bool {
    let template = &task.template;
    let body = &task.body;
    let is_file = |input: &InputFile| input.kind != InputKind::Archive;
    // A task's own input file replaces a file of the same name in its template.
    let is_replaced = |input: &&InputFile| {
        is_file(input)
            && body
                .inputs
                .iter()
                .any(|task_input| is_file(task_input) && task_input.name == input.name)
    };
    let is_shadowed = |input: &&InputFile| {
        // An input produced by another task replaces a directory of the same name, with all its
        // files.
        let mut names = body.dependencies.iter().filter_map(Dependency::input_name);
        names.any(|name| input.name.below(name).is_some())
    };
    let submitted_inputs = template
        .inputs
        .iter()
        .filter(|input| !is_replaced(input))
        .chain(&body.inputs)
        .filter(|input| !is_shadowed(input));
    let submitted_inputs =
        submitted_inputs.chain(body.software.as_deref().or(template.software.as_deref()));
    let invocation = Invocation {
        argv: &body.argv,
        template,
        files: submitted_inputs
            .map(|input| (input.name.clone(), input.file))
            .chain(produced_inputs.concat())
            .collect(),
        outputs: template.outputs.iter().chain(&body.outputs).cloned().collect(),
    };
    let reference = WrittenFiles::uninterrupted(&invocation, task.program.steps);
    // Compare nondeterministic outputs by name only.
    let varies = |output: &ReturnedFile| task.program.has_other_bytes && may_vary(output);
    let is_same = |(expected, actual): (&ReturnedFile, &ReturnedFile)| {
        expected == actual || varies(expected) && expected.name == actual.name
    };
    let outputs = reference.outputs_of_success();
    ran.stdout == reference.stdout()
        && outputs.len() == ran.outputs.len()
        && outputs.iter().zip(&ran.outputs).all(is_same)
}
