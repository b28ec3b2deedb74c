//! Generates random submits for chaos tests. Each task has a *body* with its own settings, and a
//! simulated *program* (`ScriptedTask`) that determines how it behaves.
//!
//! A test may *focus* on a pair of features, such as retries and cancellation. Some draws are then
//! *steered*: they are repeated until the drawn value is likely to exercise these features.
//!
//! `draw_body` lists every field of `TaskBody`, so a new field is a compile error until the
//! generator covers it.

use std::sync::Arc;

use muster_proto::allocation::AllocationMode;
use muster_proto::counted::Counted;
use muster_proto::rng::Rng;
use muster_proto::submit::{OutputDir, Signature, SubmitKey};
use muster_proto::task::{
    Algorithm, Argv, Command, DataPlace, Dependency, DependencyKind, FileAttributes, FileRef,
    InPlace, InputFile, InputKind, OutputFile, OutputLocation, OutputNeed, Policy, ReturnWhen,
    SiteDestination, TaskBody, Template,
};
use muster_proto::{RelPath, Resources, Span, TaskId};

use super::{LICENCE, TopologyBuilder};
use crate::checkers::Feature;
use crate::federation::focus::{
    DEPENDENCY_FEATURES, Focus, program_favours, run_time_favours, template_favours,
};
use muster_sim::scripted_task::{
    BUCKET, CARD, DIRECTORY, OnSignal, PACK, Quirk, SEATS, SITE_DATA, STATE, ScriptedTask,
    digest_from_seed, path, site_data,
};
use muster_sim::user::UserAction;

/// What a user's next submit may refer to.
pub(super) struct SubmitContext {
    /// The resources of a worker that can run every task.
    pub worker_resources: Resources,
    /// The name of a site or host that a submit may exclude. The worker that can run every task is
    /// elsewhere, so the submit can still finish.
    pub excludable: Option<String>,
    pub tasks_max: u64,
    /// Whether tasks may span nodes.
    pub spans_nodes: bool,
    /// A file that is available in a site's data directories.
    pub site_data: Option<RelPath>,
    /// The sites whose storage can receive outputs.
    pub sites: Vec<String>,
    pub earlier: Vec<EarlierSubmit>,
}

/// A submit whose tasks later submits may depend on.
pub(super) struct EarlierSubmit {
    /// The submit's first and last task, as positions among its user's tasks.
    pub first: u64,
    pub last: u64,
    /// The outputs that a successful task returns.
    outputs: Vec<RelPath>,
}

impl SubmitContext {
    /// Records a submit of `count` tasks.
    pub fn add_submit(&mut self, template: &Template, count: u64) {
        let first = self.earlier.last().map_or(1, |submit| submit.last + 1);
        let is_returned = |output: &&OutputFile| {
            template.in_place.is_none()
                && matches!(output.when, ReturnWhen::Always | ReturnWhen::Success)
        };
        let outputs =
            template.outputs.iter().filter(is_returned).map(|output| output.name.clone()).collect();
        self.earlier.push(EarlierSubmit { first, last: first + count - 1, outputs });
    }
}

impl TopologyBuilder {
    pub(super) fn draw_submit(&mut self, rng: &mut Rng, context: &mut SubmitContext) -> UserAction {
        let focus = self.focus;
        let typical_run_us = focus.redraw(run_time_favours, || {
            *rng.pick(&[
                4_000, 20_000, 500_000, 4_000_000, 4_000_000, 20_000_000, 90_000_000, 90_000_000,
            ])
        });
        // Leave some submits unsteered, because some feature pairs need an ordinary submit as well.
        // For example, a task submitted with `sbatch` is retried only when an ordinary task that it
        // depends on is retried.
        let template_focus = if self.tasks_generated % 4 == 3 { Focus::default() } else { focus };
        let mut template = template_focus.redraw(template_favours, || {
            draw_template(rng, context, self.tasks_generated, typical_run_us)
        });
        let storage = draw_storage(self.tasks_generated ^ typical_run_us, context, &template);
        template.side_effects |= storage.is_some();
        let count = rng.between(
            1,
            if typical_run_us > 20_000_000 {
                context.tasks_max.div_ceil(6)
            } else {
                context.tasks_max
            },
        );
        let failure_permille = *rng.pick(&[0, 0, 0, 100, 500]);
        let failure_permille =
            focus.prefer(&[Feature::Retries, Feature::Retry], 500, failure_permille);
        let dependency_permille =
            focus.prefer(DEPENDENCY_FEATURES, 900, *rng.pick(&[0, 200, 900, 900]));
        let mut tasks = Vec::new();
        for _ in 0..count {
            self.tasks_generated += 1;
            let run_time_us = rng.between(typical_run_us / 10, typical_run_us + typical_run_us / 2);
            let mut task = self.draw_steered_program(rng, &template, run_time_us);
            task.failure_permille = failure_permille;
            self.total_work += work_max(&template, &task);
            self.longest_run = self.longest_run.max(Span(run_time_us));
            let has_dependencies = !context.earlier.is_empty() && rng.permille(dependency_permille);
            let dependencies = if has_dependencies {
                draw_dependencies(rng, &template, &context.earlier)
            } else {
                Vec::new()
            };
            let mut body = draw_body(rng, &template, &task, dependencies);
            let place = storage.as_ref().and_then(|storage| {
                DataPlace::parse(&format!("{storage}/{}", self.tasks_generated))
            });
            body.destinations
                .extend(place.map(|place| SiteDestination { name: path(SITE_OUTPUT), place }));
            tasks.push(body);
        }
        context.add_submit(&template, count);
        UserAction::Submit(Arc::new(template), tasks)
    }

    /// Draws the program of the latest task. Only every third program is steered, because most
    /// steered programs make their task fail, and other features need successful tasks.
    pub(super) fn draw_steered_program(
        &self,
        rng: &mut Rng,
        template: &Template,
        run_time_us: u64,
    ) -> ScriptedTask {
        let focus =
            if self.tasks_generated.is_multiple_of(3) { self.focus } else { Focus::default() };
        focus.redraw(program_favours, || {
            draw_program(rng, template, self.tasks_generated, run_time_us)
        })
    }
}

/// Randomly chooses a site storage, written `SITE:NAME`, as the destination of the `SITE_OUTPUT`
/// file.
fn draw_storage(seed: u64, context: &SubmitContext, template: &Template) -> Option<String> {
    let rng = &mut Rng::new(seed);
    let has_output = template.outputs.iter().any(|output| output.name.as_str() == SITE_OUTPUT);
    let uses_storage = has_output
        && template.command != Command::Noop
        && !context.sites.is_empty()
        && rng.permille(300);
    uses_storage.then(|| format!("{}:{}", rng.pick(&context.sites), rng.pick(&["results", BUCKET])))
}

/// Draws the template of a submit whose tasks take about `typical_run_us`. Avoids the settings that
/// clients reject for in-place tasks, which run in a shared directory instead of a sandbox.
pub(super) fn draw_template(
    rng: &mut Rng,
    context: &SubmitContext,
    submit_number: u64,
    typical_run_us: u64,
) -> Template {
    let is_in_place = rng.permille(200);
    let is_sbatch = is_in_place && rng.permille(500);
    let checkpoint = is_sbatch || rng.permille(450);
    let in_sandbox = |rng: &mut Rng, permille| !is_in_place && rng.permille(permille);
    let data = context.site_data.as_ref();
    let (inputs, mut outputs) = if is_in_place {
        (Vec::new(), Vec::new())
    } else {
        (draw_common_inputs(rng, data), draw_outputs(rng))
    };
    if checkpoint && !is_sbatch {
        outputs.push(output(STATE, ReturnWhen::Checkpoint, OutputLocation::Master));
    }
    let resources = draw_request(rng, context.worker_resources);
    let counted = draw_counted(rng);
    let template = Template {
        command: draw_command(rng, is_in_place),
        environment: vec![("SUBMIT".to_owned(), submit_number.to_string())],
        inputs,
        outputs,
        resources,
        gpu_share_milli: if resources.gpus == 1 { *rng.pick(&[0, 250, 400, 700]) } else { 0 },
        policy: draw_policy(rng, typical_run_us),
        // Give each submit its own category. In a shared category, tasks much slower than the rest
        // would always be aborted as stragglers.
        category: format!("c{submit_number}"),
        grace: rng.permille(500).then(|| Span::millis(*rng.pick(&[0, 200, 2_000, 30_000]))),
        streams: Vec::from_iter(rng.permille(100).then(|| "/dev/null".to_owned())),
        in_place: is_in_place.then(|| shared_directory(submit_number)),
        running_max: rng.permille(250).then(|| rng.between(1, 5) as u32),
        start_interval: rng.permille(200).then(|| Span::millis(*rng.pick(&[16, 400, 2_000]))),
        checkpoint,
        excluded_paths: Vec::new(),
        checkpoint_interval: (checkpoint && !is_sbatch && rng.permille(400))
            .then(|| Span(typical_run_us / rng.between(2, 5))),
        software: in_sandbox(rng, 250).then(|| draw_software(rng)),
        features: Vec::from_iter(rng.permille(250).then(|| LICENCE.to_owned())),
        allocation: if in_sandbox(rng, 400) {
            rng.pick(&AllocationMode::ALL).0
        } else {
            AllocationMode::Fixed
        },
        speculation: counted.is_empty() && in_sandbox(rng, 600),
        counted,
        keep_failed: rng.permille(100).then_some(Span::secs(60)),
        side_effects: rng.permille(100),
        umask: None,
        prefers_bash: submit_number.is_multiple_of(2),
        excluded: Vec::from_iter((context.excludable.clone()).filter(|_| submit_number % 7 == 3)),
        // Only Muster sets `time_need`, when a worker's batch job ends. Users never do.
        time_need: None,
        // Send an arbitrary `submitter`, which the master must overwrite.
        submitter: rng.permille(100).then(|| "somebody".to_owned()),
        direct_dir: None,
        batch_job: is_sbatch.then(|| "{}".to_owned()),
        output_dir: draw_output_dir(rng),
        submit: rng.permille(700).then(|| SubmitKey(u128::from(submit_number).to_le_bytes())),
        ..Template::default()
    };
    if context.spans_nodes && rng.permille(500) { spanning(rng, template) } else { template }
}

/// Makes the tasks of `template` span nodes.
fn spanning(rng: &mut Rng, template: Template) -> Template {
    let layout = rng.pick(&super::LAYOUTS);
    Template {
        nodes: layout.nodes,
        resources: Resources { cores_milli: layout.cores * 1_000, gpus: 0, ..template.resources },
        gpu_share_milli: 0,
        allocation: AllocationMode::Fixed,
        excluded: Vec::new(),
        ..template
    }
}

fn draw_command(rng: &mut Rng, is_in_place: bool) -> Command {
    // `play` is the name of the simulated program.
    let argv = Argv::new(&["play"]).unwrap_or_default();
    if !is_in_place && rng.permille(200) {
        Command::Call(argv)
    } else if rng.permille(100) {
        Command::Noop
    } else {
        Command::Exec(argv)
    }
}

fn shared_directory(inode: u64) -> InPlace {
    InPlace {
        directory: "/data/work".to_owned(),
        inode,
        marker: "/data/marker".to_owned(),
        umask: 0o22,
        limits: Vec::new(),
    }
}

fn draw_policy(rng: &mut Rng, typical_run_us: u64) -> Policy {
    Policy {
        priority: rng.between(0, 4) as i32 - 2,
        retries: rng.between(0, 3) as u16,
        wall_max: rng.permille(250).then_some(Span(typical_run_us)),
        fast_abort_percent: rng.permille(450).then(|| *rng.pick(&[150, 400])),
        algorithm: rng.pick(&Algorithm::ALL).0,
        preferred: vec![format!("site{}", rng.below(3))],
    }
}

pub(super) fn draw_body(
    rng: &mut Rng,
    template: &Template,
    task: &ScriptedTask,
    dependencies: Vec<Dependency>,
) -> TaskBody {
    let has_sandbox = template.in_place.is_none();
    TaskBody {
        argv: task.to_argv().unwrap_or_default(),
        // Input names collide on purpose: the prefix `t` is also used by the template's inputs, and
        // `o` by outputs of other tasks. A task's own inputs replace the template's, and outputs of
        // other tasks replace both.
        inputs: if has_sandbox {
            let prefix = *rng.pick(&["b", "b", "t", "o"]);
            draw_inputs(rng, prefix).into()
        } else {
            Vec::new().into()
        },
        outputs: (has_sandbox && rng.permille(100))
            .then(|| output("own", ReturnWhen::Always, OutputLocation::Master))
            .into_iter()
            .collect(),
        dependencies: dependencies.into(),
        software: (has_sandbox && rng.permille(20)).then(|| draw_software(rng)),
        output_dir: draw_output_dir(rng),
        // A master rejects a submit that includes progress.
        progress: None,
        direct_inputs: muster_proto::task::ThinVec::new(),
        destinations: muster_proto::task::ThinVec::new(),
    }
}

pub(super) fn draw_program(
    rng: &mut Rng,
    template: &Template,
    task_uid: u64,
    run_time_us: u64,
) -> ScriptedTask {
    let is_sbatch = template.batch_job.is_some();
    let steps = if template.checkpoint && !is_sbatch { rng.between(1, 6) } else { 1 };
    let stall_permille = match rng.below(25) {
        0 if template.checkpoint && !is_sbatch => 1_000,
        1..4 if template.checkpoint => 300,
        _ => 0,
    };
    let quirk = match rng.below(16) {
        0 => Quirk::AlwaysFails,
        1 | 2 if template.excluded.is_empty() => Quirk::NeedsLateProcessor,
        // The tasks of one submit in five need an executable that some workers lack. The category
        // name ends in the submit's number, so its last digit selects these submits.
        _ if template.category.ends_with(['1', '6']) => Quirk::NeedsProgram,
        _ => Quirk::None,
    };
    // A task that excludes hosts must not run out of memory, because its retry might never start.
    // For example, a site has workers with 2 GiB and 8 GiB, and the larger one is excluded. The
    // master does not know which of them is excluded, so it may request more than 2 GiB for the
    // retry.
    let is_excluding = !template.excluded.is_empty();
    ScriptedTask {
        task_uid,
        run_time_us,
        failure_permille: 0,
        memory_bytes: match rng.below(20) {
            _ if is_excluding => 400 << 20,
            // One task in 20 uses 1.5 GiB, one uses 3 GiB, and the rest use 400 MiB.
            0 => 3 << 29,
            1 => 3 << 30,
            _ => 400 << 20,
        },
        steps,
        steps_per_run: if rng.permille(300) { rng.between(2, 3) } else { steps },
        stall_permille,
        on_signal: if rng.permille(500) { OnSignal::Saves } else { *rng.pick(&OnSignal::ALL) },
        quirk,
        has_other_bytes: rng.permille(700),
    }
}

/// Returns an upper bound on a task's total run time without faults, allowing for two `retry`
/// requests by the user.
pub(super) fn work_max(template: &Template, task: &ScriptedTask) -> Span {
    // Three rounds: the original submit and the two `retry` requests.
    let attempts_max = 3 * (2 + u64::from(template.policy.retries));
    let pause = template.start_interval.unwrap_or_default() + Span::secs(2);
    Span(attempts_max * (2 * task.run_time_us + task.steps * pause.0))
}

fn draw_dependencies(
    rng: &mut Rng,
    template: &Template,
    earlier: &[EarlierSubmit],
) -> Vec<Dependency> {
    let mut dependencies: Vec<Dependency> = Vec::new();
    for n in 0..rng.between(1, 2) {
        let submit = rng.pick(earlier);
        // Pick among the first eight tasks, so that several tasks read the same outputs.
        let first = rng.between(submit.first, submit.last.min(submit.first + 7));
        let mut last = first;
        let kind = if let Some(kind) = draw_output_dependency(rng, template, submit, n) {
            kind
        } else {
            last = submit.last.min(first + rng.below(3));
            rng.pick(&[
                DependencyKind::Ended,
                DependencyKind::Ended,
                DependencyKind::Succeeded,
                DependencyKind::Failed,
            ])
            .clone()
        };
        dependencies.push(Dependency { first: TaskId(first), last: TaskId(last), kind });
    }
    dependencies
}

/// Draws a dependency that reads an output of `submit`, as a task's `n`-th dependency. Returns
/// `None` if no output is to be read.
pub(super) fn draw_output_dependency(
    rng: &mut Rng,
    template: &Template,
    submit: &EarlierSubmit,
    n: u64,
) -> Option<DependencyKind> {
    if submit.outputs.is_empty() || template.in_place.is_some() || !rng.permille(800) {
        return None;
    }
    let at_site = submit.outputs.iter().find(|name| name.as_str() == SITE_OUTPUT);
    let at_site = at_site.filter(|_| rng.permille(800));
    let mut output = at_site.unwrap_or_else(|| rng.pick(&submit.outputs)).clone();
    // `PACK` is an output that contains many files. Read one of them.
    if output.as_str() == PACK {
        output = path(&format!("{PACK}/7"));
    }
    let name = if n > 0 || rng.permille(300) { path(&format!("made{n}")) } else { output.clone() };
    Some(DependencyKind::of_output(output, name))
}

/// Draws a resource request that fits in `largest`.
fn draw_request(rng: &mut Rng, largest: Resources) -> Resources {
    Resources {
        cores_milli: *rng.pick(&[500, 1_000, largest.cores_milli]),
        gpus: largest.gpus.min(*rng.pick(&[0, 0, 1, 1, 2])),
        memory_bytes: *rng.pick(&[0, 1 << 30, largest.memory_bytes]),
        disk_bytes: *rng.pick(&[0, 1 << 30]),
    }
}

/// Draws how many units a task needs of two custom resources: `CARD`, which workers provide, and
/// `SEATS`, which the whole project shares.
fn draw_counted(rng: &mut Rng) -> Counted {
    let mut draw = |name| (name, if rng.permille(150) { rng.between(1, 2) as u32 } else { 0 });
    Counted::from_iter([draw(CARD), draw(SEATS.0)])
}

fn draw_common_inputs(rng: &mut Rng, data: Option<&RelPath>) -> Vec<InputFile> {
    let mut inputs = draw_inputs(rng, "t");
    inputs.extend(data.map(|data_path| InputFile {
        name: path(SITE_DATA),
        file: site_data(data_path),
        kind: InputKind::Data,
    }));
    inputs
}

/// Draws inputs from a small set of files, so that tasks share some.
fn draw_inputs(rng: &mut Rng, prefix: &str) -> Vec<InputFile> {
    let attributes = FileAttributes { mode: 0o640, modified_ns: 1 };
    let kinds =
        [InputKind::Data, InputKind::Program, InputKind::Archive, InputKind::File(attributes)];
    let count = *rng.pick(&[0, 0, 0, 1, 2]);
    let mut inputs = Vec::from_iter((0..count).map(|n| InputFile {
        name: path(&format!("{prefix}{n}")),
        file: draw_file(rng),
        kind: *rng.pick(&kinds),
    }));
    // Sometimes make both inputs part of one directory tree, which consists of several archives and
    // of large files that are transferred separately.
    if let [first, second] = &mut inputs[..]
        && first.kind == InputKind::Archive
    {
        second.name = match second.kind {
            InputKind::Archive => first.name.clone(),
            InputKind::Data | InputKind::Program | InputKind::File(_) => {
                path(&format!("{}/large", first.name))
            }
        };
    }
    inputs
}

fn draw_software(rng: &mut Rng) -> Box<InputFile> {
    Box::new(InputFile { name: path("software"), file: draw_file(rng), kind: InputKind::Data })
}

fn draw_file(rng: &mut Rng) -> FileRef {
    let seed = rng.below(12);
    FileRef { digest: digest_from_seed(seed), bytes: 1_000 + seed * 10_000 }
}

fn draw_outputs(rng: &mut Rng) -> Vec<OutputFile> {
    let kinds = [
        // Name, when it is returned, where it is stored, and its chance per thousand.
        ("o0", ReturnWhen::Always, OutputLocation::Master, 300),
        (SITE_OUTPUT, ReturnWhen::Success, OutputLocation::Site, 700),
        (DIRECTORY, ReturnWhen::Success, OutputLocation::Master, 200),
        (PACK, ReturnWhen::Always, OutputLocation::Master, 200),
        ("log", ReturnWhen::Failure, OutputLocation::Master, 100),
    ];
    let mut outputs = Vec::new();
    for (name, when, location, permille) in kinds {
        if rng.permille(permille) {
            let need =
                *rng.pick(&[OutputNeed::Required, OutputNeed::Optional, OutputNeed::Present]);
            outputs.push(OutputFile { need, ..output(name, when, location) });
        }
    }
    outputs
}

fn output(name: &str, when: ReturnWhen, location: OutputLocation) -> OutputFile {
    OutputFile { name: path(name), need: OutputNeed::Optional, when, location }
}

fn draw_output_dir(rng: &mut Rng) -> Option<Arc<OutputDir>> {
    rng.permille(100).then(|| {
        Arc::new(OutputDir {
            base: "/home".to_owned(),
            path: format!("out{}", rng.below(100)),
            signature: Signature([0; 16]),
        })
    })
}

/// The name of the output that stays at the site that produced it.
const SITE_OUTPUT: &str = "o1";
