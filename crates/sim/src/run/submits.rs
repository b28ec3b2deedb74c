//! Converts a scenario's `[[work]]` tables to the submits that a real user would send.
//!
//! A table with `tasks = 200` generates 200 tasks with one template. A table with a job list
//! instead has one task per row, and one template per distinct combination of settings (`JobKind`).
//! A row may also link its job into a task graph, by naming predecessors, inputs and outputs
//! (`TaskLinks`).
//!
//! Simulated files have no contents, so their digests are derived from seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_proto::limits::{BATCH_MAX, BODY_BYTES_MAX};
use muster_proto::rng::mix;
use muster_proto::submit::SubmitKey;
use muster_proto::task::{
    Algorithm, Command, Dependency, DependencyKind, FileRef, InputFile, InputKind, OutputFile,
    OutputLocation, OutputNeed, Policy, ReturnWhen, TaskBody, Template,
};
use muster_proto::{RelPath, Resources, Span, TaskId, Time};

use crate::scenario::{JobKind, LinkedFile, ListedTask, TaskLinks, WorkSpec};
use crate::scripted_task::{digest_from_seed, output_name, path};
use crate::task_model::{TaskModel, location_of};
use crate::user::{GeneratedTasks, UserAction};

/// One person's submits, in chronological order.
pub(super) type Submits = Vec<(Time, UserAction)>;

/// Builds one person's submits. Tasks are numbered 1, 2, 3 and so on as they are added, and
/// dependencies refer to these numbers.
#[derive(Default)]
struct SubmitPlan<'a> {
    /// Mixed into the seeds of files, so that different masters get different files.
    salt: u64,
    actions: Submits,
    task_count: u64,
    /// The number of the last submit's first task.
    last_submit_first_task: u64,
    /// The space left in the last submit's frame.
    free_bytes: usize,
    /// Maps `(table index, TaskLinks::number)` to `(task number, submit time)` for each job in a
    /// task graph, so that later jobs can depend on it.
    linked_tasks: BTreeMap<(usize, usize), (TaskId, Span)>,
    /// For each category, the dependencies that make a task wait for all its generated tasks.
    generated_ranges: BTreeMap<&'a str, Vec<Dependency>>,
}

/// A listed job, or all generated tasks of a `[[work]]` table. Entries are submitted in sort order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    at: Time,
    /// The index of the `[[work]]` table.
    work: usize,
    /// The job's position in topological order, so that predecessors are submitted first.
    graph_order: usize,
    /// The job's row in the job list, or `None` for generated tasks.
    row: Option<usize>,
}

/// Returns the submits to `master`, by the submitter's name. The key `None` stands for the master's
/// owner, and is always present.
pub(super) fn plan(
    all_work: &[WorkSpec],
    master: &str,
    salt: u64,
) -> BTreeMap<Option<String>, Submits> {
    let kinds = Vec::from_iter(all_work.iter().map(WorkSpec::kinds));
    let templates = Vec::from_iter(all_work.iter().map(templates_of));
    let new_plan = || SubmitPlan { salt, ..SubmitPlan::default() };
    let mut plans = BTreeMap::from([(&None, new_plan())]);
    for entry in sorted_entries(all_work, master) {
        let work = &all_work[entry.work];
        let kind = entry.row.map_or(0, |row| work.listed()[row].kind);
        let template = &templates[entry.work][kind];
        let plan = plans.entry(&kinds[entry.work][kind].submitter).or_insert_with(new_plan);
        match entry.row {
            None => plan.add_generated(entry.at, work, template),
            Some(row) => {
                let body = plan.listed_body(work, row, &work.listed()[row]);
                plan.add_body(entry.at, template, body);
            }
        }
    }
    plans.into_iter().map(|(person, plan)| (person.clone(), plan.actions)).collect()
}

fn sorted_entries(all_work: &[WorkSpec], master: &str) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut latest_by_category: BTreeMap<&String, Time> = BTreeMap::new();
    for spec in all_work.iter().filter(|spec| spec.is_for(master)) {
        // Work with `after` is submitted no earlier than the category that it waits for.
        let predecessor_at =
            spec.after.as_ref().and_then(|name| latest_by_category.get(name).copied());
        let at = (Time(0) + spec.at.0).max(predecessor_at.unwrap_or_default());
        let last = latest_by_category.entry(&spec.category).or_default();
        *last = at.max(*last);
        let table_entry = Entry { at, work: spec.table, graph_order: 0, row: None };
        entries.extend(spec.jobs.is_none().then_some(table_entry));
        entries.extend(spec.listed().iter().enumerate().map(|(row, job)| Entry {
            at: at + job.at,
            graph_order: job.links.as_ref().map_or(0, |links| links.order),
            row: Some(row),
            ..table_entry
        }));
    }
    entries.sort_unstable();
    entries
}

impl<'a> SubmitPlan<'a> {
    fn add_generated(&mut self, at: Time, work: &'a WorkSpec, template: &Arc<Template>) {
        let first = TaskId(self.task_count + 1);
        let dependencies =
            work.after.as_deref().and_then(|category| self.generated_ranges.get(category).cloned());
        let input_bytes = work.own_input_bytes.0;
        let batch_size = BATCH_MAX as u64 / if input_bytes > 0 { 2 } else { 1 };
        for part in 0..work.tasks.div_ceil(batch_size) {
            let batch = GeneratedTasks {
                count: batch_size.min(work.tasks - part * batch_size) as u32,
                input_bytes,
                salt: self.file_seed(work, part),
            };
            if let Some(dependencies) = &dependencies {
                for mut body in batch.task_bodies() {
                    body.dependencies = dependencies.clone().into();
                    self.add_body(at, template, body);
                }
            } else {
                self.task_count += u64::from(batch.count);
                self.actions.push((at, UserAction::SubmitGenerated(Arc::clone(template), batch)));
            }
        }
        self.generated_ranges.entry(&work.category).or_default().push(Dependency {
            first,
            last: TaskId(self.task_count),
            kind: DependencyKind::Succeeded,
        });
    }

    /// Appends a task to the last submit if possible, and otherwise starts a new submit. A submit
    /// has one time and one template, fits in a frame, and depends only on earlier submits.
    fn add_body(&mut self, at: Time, template: &Arc<Template>, body: TaskBody) {
        self.task_count += 1;
        let body_bytes = body.weight();
        if let Some((last_at, UserAction::Submit(last_template, bodies))) = self.actions.last_mut()
            && *last_at == at
            && Arc::ptr_eq(last_template, template)
            && body_bytes <= self.free_bytes
            && bodies.len() < BATCH_MAX / 2
            && body
                .dependencies
                .iter()
                .all(|dependency| dependency.last.0 < self.last_submit_first_task)
        {
            bodies.push(body);
        } else {
            self.last_submit_first_task = self.task_count;
            self.free_bytes = BODY_BYTES_MAX.saturating_sub(template.weight());
            self.actions.push((at, UserAction::Submit(Arc::clone(template), vec![body])));
        }
        self.free_bytes = self.free_bytes.saturating_sub(body_bytes);
    }

    /// Returns a seed that differs for each master, work and row.
    fn file_seed(&self, work: &WorkSpec, row: u64) -> u64 {
        mix(mix(mix(self.salt) ^ work.table as u64) ^ row)
    }

    /// Builds the task for one row of a job list.
    fn listed_body(&mut self, work: &WorkSpec, row: usize, job: &ListedTask) -> TaskBody {
        let mut body = TaskBody {
            argv: TaskModel::job_argv(work.table, row).unwrap_or_default(),
            ..TaskBody::default()
        };
        let has_named_inputs = job.links.as_ref().is_some_and(|links| !links.inputs.is_empty());
        let default_bytes = if has_named_inputs { 0 } else { work.own_input_bytes.0 };
        if let bytes @ 1.. = job.input_bytes.unwrap_or(default_bytes) {
            let digest = digest_from_seed(self.file_seed(work, row as u64));
            body.inputs.push(InputFile {
                name: path("input"),
                file: FileRef { digest, bytes },
                kind: InputKind::Data,
            });
        }
        if let Some(links) = &job.links {
            self.linked_tasks
                .insert((work.table, links.number), (TaskId(self.task_count + 1), job.at));
            self.add_links(&mut body, work, links);
        }
        body
    }

    fn add_links(&self, body: &mut TaskBody, work: &WorkSpec, links: &TaskLinks) {
        let dependency_on = |number: usize, kind| {
            let (task, _) = self.linked_tasks[&(work.table, number)];
            Dependency { first: task, last: task, kind }
        };
        // Suppose task B reads a file that task A writes. If both are submitted at the same time,
        // or the file stays at a site, B gets a dependency on A's output. Otherwise the user is
        // assumed to have downloaded the file, and uploads it as a plain input of B.
        let submit_time = |number: usize| {
            let (_, at) = self.linked_tasks[&(work.table, number)];
            at
        };
        let writer_to_depend_on = |file: &LinkedFile| {
            file.writer.filter(|writer| {
                submit_time(*writer) == submit_time(links.number)
                    || location_of(file, work.keeps_intermediates).is_at_site()
            })
        };
        for input in &links.inputs {
            match writer_to_depend_on(input) {
                Some(writer) => body
                    .dependencies
                    .push(dependency_on(writer, DependencyKind::Output(input.name.clone()))),
                None => body.inputs.push(named_input(work, input)),
            }
        }
        let writers = BTreeSet::from_iter(links.inputs.iter().filter_map(writer_to_depend_on));
        body.dependencies.extend(
            links
                .after
                .difference(&writers)
                .map(|predecessor| dependency_on(*predecessor, DependencyKind::Succeeded)),
        );
        body.outputs.extend(links.outputs.iter().map(|output| OutputFile {
            name: output.name.clone(),
            need: OutputNeed::Required,
            when: ReturnWhen::Success,
            location: location_of(output, work.keeps_intermediates),
        }));
    }
}

/// Returns the input that the user uploads for a named file of a task graph.
pub(super) fn named_input(work: &WorkSpec, file: &LinkedFile) -> InputFile {
    // Bit 61 keeps these seeds apart from the seeds of shared inputs, which set bit 60.
    let digest = digest_from_seed(mix(1 << 61 | (work.table as u64) << 32 | file.number));
    let bytes = file.bytes.unwrap_or(work.own_input_bytes.0);
    InputFile { name: file.name.clone(), file: FileRef { digest, bytes }, kind: InputKind::Data }
}

/// Returns a template for each kind of job in `work`.
fn templates_of(work: &WorkSpec) -> Vec<Arc<Template>> {
    let common = common_template(work);
    let template_for = |kind: &JobKind| Template {
        resources: Resources {
            cores_milli: kind.cores * 1_000,
            gpus: kind.gpus,
            memory_bytes: kind.memory_bytes,
            disk_bytes: 0,
        },
        nodes: kind.nodes,
        policy: Policy {
            priority: work.priority.saturating_add(kind.priority),
            wall_max: kind.time_limit,
            ..common.policy.clone()
        },
        category: kind.category.clone(),
        ..common.clone()
    };
    work.kinds().iter().map(template_for).map(Arc::new).collect()
}

/// Returns the settings that all tasks of a `[[work]]` table share.
fn common_template(work: &WorkSpec) -> Template {
    let shared = work.shared_inputs.iter().zip(0_u64..);
    let inputs = shared.map(|(bytes, index)| InputFile {
        name: RelPath::new(&format!("shared{index}")).expect("a word and a number are a path"),
        file: FileRef {
            digest: digest_from_seed(mix(1 << 60 | (work.table as u64) << 32 | index)),
            bytes: bytes.0,
        },
        kind: InputKind::Data,
    });
    let writes_output =
        work.output_bytes.0 > 0 || work.listed().iter().any(|job| job.output_bytes > Some(0));
    let need = match work.jobs {
        Some(_) => OutputNeed::Optional,
        None => OutputNeed::Required,
    };
    let output = writes_output.then(|| OutputFile {
        name: output_name(0),
        need,
        when: ReturnWhen::Always,
        location: OutputLocation::Master,
    });
    Template {
        command: Command::Exec(TaskModel::argv(work.table).unwrap_or_default()),
        environment: Vec::new(),
        inputs: inputs.collect(),
        outputs: output.into_iter().collect(),
        policy: Policy {
            retries: work.retries,
            fast_abort_percent: work.fast_abort.map(|times| (times * 100.0) as u32),
            algorithm: work.algorithm.unwrap_or(Algorithm::FirstCome),
            preferred: work.preferred.clone(),
            ..Policy::default()
        },
        speculation: work.speculation,
        checkpoint: work.checkpoint_bytes.is_some(),
        checkpoint_interval: work.checkpoint_interval.map(|interval| interval.0),
        running_max: work.running_max,
        // All submits of one table share a key, so that `running_max` limits them together.
        submit: work.running_max.map(|_| SubmitKey((1 + work.table as u128).to_le_bytes())),
        ..Template::default()
    }
}
