//! Compares each successful result with a sequential reference execution (M13, M10).
//!
//! The reference runs the task once and without interruption, on the inputs that its user has sent
//! and on the recorded outputs of the tasks for which it waits. These outputs were compared in the
//! same way.

use std::collections::BTreeMap;

use muster_proto::outcome::{Outcome, OutcomeKind, ReturnedFile, RunResult};
use muster_proto::task::{Dependency, FileRef, InputFile, InputKind, OutputLocation};
use muster_proto::{MasterId, RelPath, Span, TaskId, TaskKey, Time};

use crate::chaos_task::{Invocation, WrittenFiles, may_vary};
use crate::checkers::task_book::{Origin, SentTask};
use crate::checkers::{Findings, TaskBook};

/// The files that tasks have read of each other.
#[derive(Debug, Default)]
pub struct ReferenceChecker {
    /// By the producer and its output.
    readers: BTreeMap<(TaskKey, RelPath), Vec<Reader>>,
}

/// A task that has succeeded.
#[derive(Debug)]
struct Reader {
    task: TaskId,
    ended_at: Option<Time>,
    contents: Vec<FileRef>,
}

/// The files of one input, by their names in the sandbox.
type Files = Vec<(RelPath, FileRef)>;

impl ReferenceChecker {
    pub(super) fn check(
        &mut self,
        book: &TaskBook,
        key: TaskKey,
        outcome: &Outcome,
        findings: &mut Findings<'_>,
    ) {
        let (Some(entry), Some(ran)) = (book.get(key), success(outcome)) else {
            return;
        };
        let task = &*entry.description;
        let has_run = ran.measured.wall > Span::ZERO;
        if has_run && ran.ran_in_bash != task.template.prefers_bash {
            let what =
                format!("the result of {key} is from another shell than its user has chosen");
            findings.add("reference", what, vec![key]);
        }
        let made: Vec<&Dependency> = task
            .body
            .dependencies
            .iter()
            .filter(|it| it.output().is_some())
            .collect();
        let mut choices = vec![Vec::new()];
        for dependency in &made {
            let versions = versions(book, key.master, dependency);
            let extend = |before: &Vec<Files>| {
                Vec::from_iter(
                    versions
                        .iter()
                        .map(|it| [&before[..], std::slice::from_ref(it)].concat()),
                )
            };
            choices = choices.iter().flat_map(extend).collect();
        }
        let Some(read) = choices
            .iter()
            .find(|choice| is_reference(task, choice, ran))
        else {
            let what = format!("the result of {key} differs from that of an uninterrupted run");
            return findings.add("reference", what, vec![key]);
        };
        for (dependency, files) in made
            .iter()
            .zip(read)
            .filter(|_| entry.origin != Origin::Recomputation)
        {
            let producer = TaskKey {
                task: dependency.last,
                ..key
            };
            if let Some(other) = self.add_reader(book, producer, dependency, key.task, files)
                && outcome.mixed_input.is_none()
            {
                let what = format!(
                    "{key} and {other} have read other bytes of {producer}, and nobody is told"
                );
                findings.add(
                    "mixed_input",
                    what,
                    vec![key, TaskKey { task: other, ..key }, producer],
                );
            }
        }
    }

    /// Notes what a task has read. Returns an earlier reader of other bytes.
    fn add_reader(
        &mut self,
        book: &TaskBook,
        producer: TaskKey,
        dependency: &Dependency,
        reader: TaskId,
        files: &Files,
    ) -> Option<TaskId> {
        let contents: Vec<FileRef> = files.iter().map(|(_, file)| *file).collect();
        let readers = self
            .readers
            .entry((producer, dependency.output()?.clone()))
            .or_default();
        let ended_at = |task| Some(book.get(TaskKey { task, ..producer })?.outcome.as_ref()?.1);
        // Restoring a master rolls back outcomes, and their tasks may have finished again since.
        readers.retain(|it| it.task != reader && ended_at(it.task) == it.ended_at);
        let other = readers
            .iter()
            .find(|it| it.contents != contents)
            .map(|it| it.task);
        readers.push(Reader {
            task: reader,
            ended_at: ended_at(reader),
            contents,
        });
        other
    }
}

fn success(outcome: &Outcome) -> Option<&RunResult> {
    match &outcome.kind {
        OutcomeKind::Ran { ran, .. } if ran.result.is_ok() => Some(ran),
        _ => None,
    }
}

/// Returns the recorded forms of an input. Each recomputation of a site output adds one.
fn versions(book: &TaskBook, master: MasterId, dependency: &Dependency) -> Vec<Files> {
    let Some((output, name)) = dependency.output().zip(dependency.input_name()) else {
        return Vec::new();
    };
    let version = |ran: &RunResult, origin| {
        let is_valid = |it: &&ReturnedFile| {
            origin != Origin::Recomputation || it.location == OutputLocation::Site
        };
        let files = ran.outputs.iter().filter(is_valid).filter_map(|it| {
            let is_in_pack = it.is_archive() && output.below(&it.name).is_some();
            Some((
                if is_in_pack {
                    name.clone()
                } else {
                    it.name.moved(output, name)?
                },
                it.file,
            ))
        });
        Some(Files::from_iter(files)).filter(|files| !files.is_empty())
    };
    let family = book.family(master, dependency.last);
    family
        .filter_map(|it| version(success(&it.outcome.as_ref()?.0)?, it.origin))
        .collect()
}

/// Returns whether `ran` is the result of an uninterrupted run with these outputs of other tasks.
fn is_reference(task: &SentTask, made: &[Files], ran: &RunResult) -> bool {
    let (template, body) = (&task.template, &task.body);
    let is_file = |it: &InputFile| it.kind != InputKind::Archive;
    let is_replaced = |it: &&InputFile| {
        is_file(it)
            && body
                .inputs
                .iter()
                .any(|own| is_file(own) && own.name == it.name)
    };
    let is_made = |it: &&InputFile| {
        // A made input replaces a directory of its name with all its files.
        let mut names = body.dependencies.iter().filter_map(Dependency::input_name);
        names.any(|name| it.name.below(name).is_some())
    };
    let sent = template
        .inputs
        .iter()
        .filter(|it| !is_replaced(it))
        .chain(&body.inputs)
        .filter(|it| !is_made(it));
    let sent = sent.chain(body.software.as_deref().or(template.software.as_deref()));
    let invocation = Invocation {
        argv: &body.argv,
        template,
        files: sent
            .map(|it| (it.name.clone(), it.file))
            .chain(made.concat())
            .collect(),
        outputs: template
            .outputs
            .iter()
            .chain(&body.outputs)
            .cloned()
            .collect(),
    };
    let reference = WrittenFiles::uninterrupted(&invocation, task.program.steps);
    let varies = |it: &ReturnedFile| task.program.has_other_bytes && may_vary(it);
    let is_same = |(wanted, found): (&ReturnedFile, &ReturnedFile)| {
        wanted == found || varies(wanted) && wanted.name == found.name
    };
    let outputs = reference.outputs_of_success();
    ran.stdout == reference.stdout()
        && outputs.len() == ran.outputs.len()
        && outputs.iter().zip(&ran.outputs).all(is_same)
}
