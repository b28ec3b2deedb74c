//! Turns the work of a scenario into submits: the templates and tasks that a real user sends.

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

use crate::chaos_task::{digest_from_seed, output_name, path};
use crate::scenario::{LinkedFile, ListedTask, TaskLinks, WorkSpec};
use crate::task_model::{TaskModel, location_of};
use crate::user::{GeneratedTasks, UserAction};

/// The submits of one user. Dependencies count the user's tasks from 1.
#[derive(Default)]
struct SubmitPlan<'a> {
    session: u64,
    actions: Vec<(Time, UserAction)>,
    task_count: u64,
    /// The numbers and submit times of the tasks of graphs, by table and position.
    listed: BTreeMap<(usize, usize), (TaskId, Span)>,
    /// The tasks that are in no list, by category.
    generated: BTreeMap<&'a str, Vec<Dependency>>,
}

/// Tasks of one template that wait for none of each other. Predecessors are in a lesser batch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Batch {
    at: Time,
    depth: usize,
    work: usize,
}

/// Returns the submits of one person to `master`, in the order of their times.
pub(super) fn plan(
    all: &[WorkSpec],
    master: &str,
    submitter: Option<&str>,
    session: u64,
) -> Vec<(Time, UserAction)> {
    let mut batches: BTreeMap<Batch, Vec<usize>> = BTreeMap::new();
    let mut last_at: BTreeMap<&String, Time> = BTreeMap::new();
    let is_own = |spec: &WorkSpec| spec.is_for(master) && spec.submitter.as_deref() == submitter;
    for (work, spec) in all.iter().enumerate().filter(|(_, spec)| is_own(spec)) {
        let before = spec.after.as_ref().and_then(|it| last_at.get(it).copied());
        let at = (Time(0) + spec.at.0).max(before.unwrap_or_default());
        let last = last_at.entry(&spec.category).or_default();
        *last = at.max(*last);
        let Some(jobs) = &spec.jobs else {
            batches.insert(Batch { at, depth: 0, work }, Vec::new());
            continue;
        };
        for (number, job) in jobs.iter().enumerate() {
            let (at, depth) = (at + job.at, job.links.as_ref().map_or(0, |it| it.depth));
            batches
                .entry(Batch { at, depth, work })
                .or_default()
                .push(number);
        }
    }
    let templates = Vec::from_iter(
        all.iter()
            .enumerate()
            .map(|(n, it)| Arc::new(work_template(n, it))),
    );
    let mut plan = SubmitPlan {
        session,
        ..SubmitPlan::default()
    };
    for (batch, numbers) in batches {
        let (work, template) = (&all[batch.work], &templates[batch.work]);
        match &work.jobs {
            None => plan.add_generated(batch, work, template),
            Some(jobs) => {
                let bodies = numbers
                    .iter()
                    .map(|it| plan.listed_body(batch.work, work, *it, &jobs[*it]))
                    .collect();
                plan.add_bodies(batch.at, template, bodies);
            }
        }
    }
    plan.actions
}

impl<'a> SubmitPlan<'a> {
    fn add_generated(&mut self, batch: Batch, work: &'a WorkSpec, template: &Arc<Template>) {
        let awaited = work
            .after
            .as_deref()
            .and_then(|it| self.generated.get(it).cloned());
        let input_bytes = work.own_input_bytes.0;
        let each = BATCH_MAX as u64 / if input_bytes > 0 { 2 } else { 1 };
        for part in 0..work.tasks.div_ceil(each) {
            let many = GeneratedTasks {
                count: each.min(work.tasks - part * each) as u32,
                input_bytes,
                salt: mix(self.session << 40 | (batch.work as u64) << 32 | part),
            };
            if let Some(awaited) = &awaited {
                let bodies = many.task_bodies().into_iter().map(|it| TaskBody {
                    dependencies: awaited.clone().into(),
                    ..it
                });
                self.add_bodies(batch.at, template, bodies.collect());
            } else {
                self.actions.push((
                    batch.at,
                    UserAction::SubmitGenerated(Arc::clone(template), many),
                ));
            }
        }
        let (first, last) = (
            TaskId(self.task_count + 1),
            TaskId(self.task_count + work.tasks),
        );
        self.generated
            .entry(&work.category)
            .or_default()
            .push(Dependency {
                first,
                last,
                kind: DependencyKind::Succeeded,
            });
        self.task_count = last.0;
    }

    /// Adds tasks in submits that fit a frame.
    fn add_bodies(&mut self, at: Time, template: &Arc<Template>, bodies: Vec<TaskBody>) {
        let mut room = 0;
        for body in bodies {
            let weight = body.weight();
            match self.actions.last_mut() {
                Some((_, UserAction::Submit(_, last)))
                    if weight <= room && last.len() < BATCH_MAX / 2 =>
                {
                    last.push(body)
                }
                Some(_) | None => {
                    room = BODY_BYTES_MAX.saturating_sub(template.weight());
                    self.actions
                        .push((at, UserAction::Submit(Arc::clone(template), vec![body])));
                }
            }
            room = room.saturating_sub(weight);
        }
    }

    /// Returns the next task, which is job `number` of task model `n`.
    fn listed_body(
        &mut self,
        n: usize,
        work: &WorkSpec,
        number: usize,
        job: &ListedTask,
    ) -> TaskBody {
        self.task_count += 1;
        let mut body = TaskBody {
            argv: TaskModel::job_argv(n, number).unwrap_or_default(),
            ..TaskBody::default()
        };
        let has_named_inputs = job.links.as_ref().is_some_and(|it| !it.inputs.is_empty());
        let usual = if has_named_inputs {
            0
        } else {
            work.own_input_bytes.0
        };
        if let bytes @ 1.. = job.input_bytes.max(usual) {
            let digest =
                digest_from_seed(mix(self.session << 40 | (n as u64) << 32) ^ number as u64);
            body.inputs.push(InputFile {
                name: path("input"),
                file: FileRef { digest, bytes },
                kind: InputKind::Data,
            });
        }
        if let Some(links) = &job.links {
            self.listed.insert(
                (work.table, links.number),
                (TaskId(self.task_count), job.at),
            );
            self.add_links(&mut body, work, links);
        }
        body
    }

    fn add_links(&self, body: &mut TaskBody, work: &WorkSpec, links: &TaskLinks) {
        let on = |number: usize, kind| {
            let (task, _) = self.listed[&(work.table, number)];
            Dependency {
                first: task,
                last: task,
                kind,
            }
        };
        // The user has received the outputs of earlier submits, and sends them again.
        let at = |number: usize| self.listed[&(work.table, number)].1;
        let writer_of = |file: &LinkedFile| {
            file.writer.filter(|it| {
                at(*it) == at(links.number)
                    || location_of(file, work.keeps_intermediates).is_at_site()
            })
        };
        for input in &links.inputs {
            match writer_of(input) {
                Some(writer) => body
                    .dependencies
                    .push(on(writer, DependencyKind::Output(input.name.clone()))),
                None => body.inputs.push(named_input(work, input)),
            }
        }
        let writers = BTreeSet::from_iter(links.inputs.iter().filter_map(writer_of));
        body.dependencies.extend(
            links
                .after
                .difference(&writers)
                .map(|it| on(*it, DependencyKind::Succeeded)),
        );
        body.outputs
            .extend(links.outputs.iter().map(|it| OutputFile {
                name: it.name.clone(),
                need: OutputNeed::Required,
                when: ReturnWhen::Success,
                location: location_of(it, work.keeps_intermediates),
            }));
    }
}

/// Returns a file of a graph that the user sends.
pub(super) fn named_input(work: &WorkSpec, file: &LinkedFile) -> InputFile {
    let digest = digest_from_seed(mix(1 << 61 | (work.table as u64) << 32 | file.number));
    let bytes = file.bytes.unwrap_or(work.own_input_bytes.0);
    InputFile {
        name: file.name.clone(),
        file: FileRef { digest, bytes },
        kind: InputKind::Data,
    }
}

fn work_template(n: usize, work: &WorkSpec) -> Template {
    let shared = work.shared_inputs.iter().zip(0_u64..);
    let inputs = shared.map(|(bytes, at)| InputFile {
        name: RelPath::new(&format!("shared{at}")).expect("a word and a number are a path"),
        file: FileRef {
            digest: digest_from_seed(mix(1 << 60 | (work.table as u64) << 32 | at)),
            bytes: bytes.0,
        },
        kind: InputKind::Data,
    });
    let writes_output = match &work.jobs {
        Some(jobs) => work.output_bytes.0 > 0 || jobs.iter().any(|job| job.output_bytes > 0),
        None => work.output_bytes.0 > 0,
    };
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
        command: Command::Exec(TaskModel::argv(n).unwrap_or_default()),
        environment: Vec::new(),
        inputs: inputs.collect(),
        outputs: output.into_iter().collect(),
        resources: Resources {
            cores_milli: work.cores * 1_000,
            gpus: work.gpus,
            memory_bytes: work.memory.0,
            disk_bytes: 0,
        },
        policy: Policy {
            priority: work.priority,
            wall_max: work.time_limit.map(|limit| limit.0),
            retries: work.retries,
            fast_abort_percent: work.fast_abort.map(|times| (times * 100.0) as u32),
            algorithm: work.algorithm.unwrap_or(Algorithm::FirstCome),
            preferred: work.preferred.clone(),
        },
        category: work.category.clone(),
        speculation: work.speculation,
        checkpoint: work.checkpoint_bytes.is_some(),
        checkpoint_interval: work.checkpoint_interval.map(|it| it.0),
        running_max: work.running_max,
        submit: work
            .running_max
            .map(|_| SubmitKey((1 + work.table as u128).to_le_bytes())),
        ..Template::default()
    }
}
