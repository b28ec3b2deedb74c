//! Replaces the input files or options of failed tasks before a retry, for example with a corrected
//! script.
//!
//! The user's directory may by then also contain files that the failed task returned, such as a
//! half-written `state.dat`. These files are not corrections, so the task keeps its recorded inputs
//! for those names.
//!
//! A task's inputs are in two places: its template and its own body.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_proto::batch::cut;
use muster_proto::limits::{SEPARATE_FILES_MAX, TASK_BYTES_MAX};
use muster_proto::outcome::{ReturnedFile, RunResult};
use muster_proto::task::{InputFile, OutputFile, TaskBody, Template};
use muster_proto::wire::OptionChanges;
use muster_proto::{RelPath, TaskId, TemplateId};

use crate::attempts::variants::Variants;
use crate::durable::snapshot::ITEM_BYTES;
use crate::journal::MasterJournal;
use crate::{Amended, DurableState, Effect, MasterEvent};

/// Replaces the inputs of `person`'s failed tasks. `new_template` has the new shared inputs, and
/// `tasks` has the new inputs of each task.
pub(crate) fn amend_tasks(
    journal: &mut MasterJournal,
    variants: &mut Variants,
    person: Option<&str>,
    new_template: &Template,
    tasks: impl Iterator<Item = (TaskId, TaskBody)>,
    out: &mut Vec<Effect>,
) {
    let mut by_template: BTreeMap<TemplateId, BTreeMap<TaskId, TaskBody>> = BTreeMap::new();
    // The names of shared inputs that are really outputs of one of the failed tasks.
    let mut returned_names = BTreeSet::new();
    for (task, new_body) in tasks.filter(|(task, _)| journal.state().submitters.of(*task) == person)
    {
        if let Some(failed) = journal.state().failed.get(task) {
            let old_template = &journal.state().templates[&failed.template].template;
            let outputs = journal.state().outputs_of(task).unwrap_or_default();
            returned_names.extend(returned_inputs(
                old_template,
                &failed.body,
                outputs,
                &new_template.inputs,
            ));
            let body = amended_body(old_template, &failed.body, outputs, new_body);
            if body.weight() + new_template.weight() + old_template.weight() <= TASK_BYTES_MAX {
                by_template.entry(failed.template).or_default().insert(task, body);
            }
        }
    }
    for (template_id, tasks) in by_template {
        let old_template = &journal.state().templates[&template_id].template;
        // The first task is representative, because all the tasks have the same options.
        let first = tasks.values().next();
        let keeps_old = |name: &RelPath| {
            returned_names.contains(name)
                || first.is_some_and(|body| may_be_task_output(old_template, body, name))
        };
        let amended = Template {
            inputs: merge_inputs(&old_template.inputs, &new_template.inputs, keeps_old),
            software: new_template.software.clone(),
            has_image: new_template.has_image,
            ..Template::clone(old_template)
        };
        record_amended(journal, variants, template_id, amended, tasks, out);
    }
}

/// Applies option changes to failed tasks.
pub(crate) fn change_options(
    journal: &mut MasterJournal,
    variants: &mut Variants,
    tasks: &[TaskId],
    changes: &OptionChanges,
    out: &mut Vec<Effect>,
) {
    let mut by_template: BTreeMap<TemplateId, BTreeMap<TaskId, TaskBody>> = BTreeMap::new();
    for task in tasks {
        if let Some(failed) = journal.state().failed.get(*task) {
            let bodies = by_template.entry(failed.template).or_default();
            bodies.insert(*task, failed.body.clone());
        }
    }
    for (template_id, tasks) in by_template {
        let mut changed = Template::clone(&journal.state().templates[&template_id].template);
        changes.apply(&mut changed);
        record_amended(journal, variants, template_id, changed, tasks, out);
    }
}

/// Journals the new bodies of failed tasks. If `amended` differs from their current template,
/// `template_id`, it is journaled too, under a new id.
fn record_amended(
    journal: &mut MasterJournal,
    variants: &mut Variants,
    mut template_id: TemplateId,
    amended: Template,
    tasks: BTreeMap<TaskId, TaskBody>,
    out: &mut Vec<Effect>,
) {
    let is_new = amended != *journal.state().templates[&template_id].template;
    let mut contents = is_new.then(|| Arc::new(amended));
    if is_new {
        template_id = variants.number_template(journal.state());
    }
    for tasks in cut(tasks, |(_, body)| body.weight() + ITEM_BYTES) {
        let contents = contents.take();
        let batch = Amended { template: template_id, contents, tasks };
        journal.record(MasterEvent::Amended(batch), out);
    }
}

impl DurableState {
    /// Returns whether a failed task returned an output with the same name as one of its inputs.
    /// If so, the master remembers the outputs after delivering them, so that a retry does not
    /// mistake that file for a corrected input.
    pub(crate) fn has_returned_input(&self, task: TaskId, run_result: &RunResult) -> bool {
        let names: BTreeSet<&RelPath> = run_result.file_names().collect();
        self.failed.get(task).is_some_and(|failed| {
            let common = &self.templates[&failed.template].template.inputs;
            common.iter().chain(&failed.body.inputs).any(|input| names.contains(&input.name))
        })
    }
}

/// Returns `old_body` with the user's corrected inputs and software from `new_body`.
fn amended_body(
    template: &Template,
    old_body: &TaskBody,
    outputs: &[ReturnedFile],
    new_body: TaskBody,
) -> TaskBody {
    let returned_names = returned_inputs(template, old_body, outputs, &new_body.inputs);
    // Keep inputs that came from other tasks. A migrated task may list them as ordinary inputs.
    let is_from_predecessor = |name: &RelPath| {
        new_body.dependencies.iter().any(|dependency| dependency.input_name() == Some(name))
    };
    let keeps_old = |name: &RelPath| {
        is_from_predecessor(name)
            || returned_names.contains(name)
            || may_be_task_output(template, old_body, name)
    };
    TaskBody {
        inputs: merge_inputs(&old_body.inputs, &new_body.inputs, keeps_old).into(),
        software: new_body.software,
        ..old_body.clone()
    }
}

/// Returns whether the user's file `name` may have been written by the failed task, judging only by
/// the task's declared outputs.
///
/// Such a file must not become an input. The retry would repeat part of the work or, if the file is
/// a checkpoint, skip the earlier steps.
///
/// If the task uses checkpoints, every file that matches a named output counts as written by the task.
/// Otherwise, it depends on how the output was declared:
///
/// - `--output state.dat`: `state.dat` always counts.
/// - `--output results/` or a pattern: a matching file counts unless it was an original input.
/// - `--output .`: no file counts, so all files are taken as the user's corrections.
fn may_be_task_output(template: &Template, body: &TaskBody, name: &RelPath) -> bool {
    let was_input = || template.inputs.iter().chain(&body.inputs).any(|input| input.name == *name);
    let mut outputs = template.outputs.iter().chain(&body.outputs);
    let is_declared = |output: &OutputFile| output.name == *name;
    outputs.any(|output| {
        output.overlaps(name)
            && !output.is_whole_directory()
            && (template.checkpoint || is_declared(output) || !was_input())
    })
}

/// Returns the names of the `inputs` that have the same name and contents as one of the `outputs`
/// that a failed task returned.
///
/// A task with many outputs returns them in an archive, whose contents the master does not know. In
/// that case, inputs are also matched against the declared output names.
fn returned_inputs(
    template: &Template,
    body: &TaskBody,
    outputs: &[ReturnedFile],
    inputs: &[InputFile],
) -> BTreeSet<RelPath> {
    let by_name: BTreeMap<&RelPath, _> =
        outputs.iter().map(|output| (&output.name, output.file)).collect();
    let are_archived = outputs.len() > SEPARATE_FILES_MAX;
    let is_returned = |input: &&InputFile| {
        by_name.get(&input.name) == Some(&input.file)
            || are_archived
                && template
                    .outputs
                    .iter()
                    .chain(&body.outputs)
                    .any(|output| output.overlaps(&input.name) && !output.is_whole_directory())
    };
    inputs.iter().filter(is_returned).map(|input| input.name.clone()).collect()
}

/// Takes the `old` inputs whose names satisfy `keeps_old`, and the `new` inputs otherwise.
fn merge_inputs(
    old: &[InputFile],
    new: &[InputFile],
    keeps_old: impl Fn(&RelPath) -> bool,
) -> Vec<InputFile> {
    let new = new.iter().filter(|input| !keeps_old(&input.name));
    new.chain(old.iter().filter(|input| keeps_old(&input.name))).cloned().collect()
}
