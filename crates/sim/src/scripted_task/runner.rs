//! Computes the result of a run of a `ScriptedTask`, the simulated program of the chaos tests. Follows
//! the rules of the real task runner.
//!
//! The program works in equally long steps, and can resume from a checkpoint. A run that was asked
//! to exit is never reported as successful. Such a run leaves a checkpoint only if it made progress
//! and exited without SIGKILL.

use muster_proto::Span;
use muster_proto::outcome::{
    CapturedStream, Failure, Interruption, Resource, ResourceUsage, RunResult,
};
use muster_proto::rng::{Rng, mix};
use muster_proto::task::{Checkpoint, EXIT_CODE_RESTART};

use super::{
    EXIT_NOT_FOUND, Invocation, NEWER_CPU_LEVEL, OnSignal, Quirk, ScriptedTask, WrittenFiles,
};
use crate::actor::SimulatedRun;

/// When and how a program ends.
struct Exit {
    wall: Span,
    /// The number of steps saved in the program's files when it exits.
    steps: u64,
    result: Result<(), Failure>,
}

/// Computes the result and duration of a run. The worker name is left empty for the worker to fill
/// in.
pub fn run_result(run: &SimulatedRun) -> RunResult {
    let task = ScriptedTask::from_argv(&run.argv);
    let empty_checkpoint = Checkpoint::default();
    let previous_checkpoint = run.checkpoint.as_deref().unwrap_or(&empty_checkpoint);
    let mut written = WrittenFiles::restored(&Invocation::of(run), previous_checkpoint);
    let resumed_steps = written.steps;
    let attempt = run.attempt;
    let seed_parts =
        [attempt.key.task.0, attempt.attempt_no.epoch.0.into(), attempt.attempt_no.n.into()];
    let mut rng = Rng::new(seed_parts.into_iter().fold(task.task_uid, |sum, n| mix(sum ^ mix(n))));
    let is_straggler = rng.below(STRAGGLER_ONE_IN) == 0;
    let slowness = if is_straggler { 10 } else { 1 };
    let step_time = Span((task.run_time_us * slowness / task.steps).max(1));
    let unsignalled = unsignalled_exit(run, &task, resumed_steps, step_time, &mut rng);
    let exit = match first_signal(run).filter(|(at, _)| *at < unsignalled.wall) {
        Some((at, failure)) => exit_after_signal(
            run,
            task.on_signal,
            resumed_steps,
            step_time,
            at,
            failure,
            &unsignalled,
        ),
        None => unsignalled,
    };
    written.advance_to(exit.steps);
    if exit.result.is_ok() && task.has_other_bytes {
        // This task is nondeterministic, so each of its runs must write different contents. Mix in
        // the start time, because a speculative duplicate has the same attempt number as the
        // original run, and therefore the same `rng`.
        written.vary_outputs(rng.next() ^ run.started.0);
    }
    let is_interrupted = matches!(
        exit.result,
        Err(Failure::Cancelled | Failure::TimeLimit | Failure::Exit(EXIT_CODE_RESTART))
    );
    let checkpoint = || {
        if run.template.batch_job.is_some() {
            // An `sbatch` job has no checkpoint files and restarts from the beginning.
            Some(Checkpoint::default())
        } else {
            (exit.steps > resumed_steps)
                .then(|| written.snapshot(previous_checkpoint.run_time + exit.wall))
        }
    };
    RunResult {
        // `run.checkpoint` is `None` for a task that does not use checkpoints.
        interruption: (is_interrupted && run.checkpoint.is_some())
            .then(|| Box::new(Interruption { checkpoint: checkpoint() })),
        measured: ResourceUsage {
            wall: exit.wall,
            cpu: exit.wall,
            rss_bytes_max: task.memory_bytes,
            ..ResourceUsage::default()
        },
        stdout: written.stdout(),
        stderr: CapturedStream::default(),
        outputs: if exit.result.is_ok() {
            written.outputs_of_success()
        } else {
            written.outputs_of_failure()
        },
        ran_in_bash: run.template.prefers_bash,
        ..RunResult::without_run(String::new(), exit.result)
    }
}

/// Returns how a program exits if it gets no signal, when it starts with `resumed_steps` complete.
fn unsignalled_exit(
    run: &SimulatedRun,
    task: &ScriptedTask,
    resumed_steps: u64,
    step_time: Span,
    rng: &mut Rng,
) -> Exit {
    let fail_early = |failure| Exit { wall: step_time, steps: resumed_steps, result: Err(failure) };
    if task.quirk == Quirk::NeedsProgram && run.lacks_program {
        return Exit {
            wall: step_time.min(Span::millis(3)),
            ..fail_early(Failure::Exit(EXIT_NOT_FOUND))
        };
    }
    let memory_limit = run.resources.memory_bytes;
    if task.quirk == Quirk::NeedsLateProcessor && run.processor_level < NEWER_CPU_LEVEL {
        return fail_early(Failure::Signal(SIGILL));
    }
    // The task runs out of memory if its limit is too low. A limit of 0 means no limit.
    if (1..task.memory_bytes).contains(&memory_limit) {
        return fail_early(Failure::Exhausted {
            resource: Resource::Memory,
            measured: task.memory_bytes,
            limit: memory_limit,
        });
    }
    if task.quirk == Quirk::AlwaysFails {
        return fail_early(Failure::Exit(2));
    }
    if rng.permille(task.stall_permille) {
        return fail_early(Failure::Exit(EXIT_CODE_RESTART));
    }
    let steps = task.steps.min(resumed_steps + task.steps_per_run);
    let result = if steps < task.steps {
        Err(Failure::Exit(EXIT_CODE_RESTART))
    } else if rng.permille(task.failure_permille) {
        Err(Failure::Exit(1))
    } else {
        Ok(())
    };
    Exit { wall: Span((steps.saturating_sub(resumed_steps) * step_time.0).max(1)), steps, result }
}

/// Returns the run time at which a program is first signalled, and the resulting failure.
fn first_signal(run: &SimulatedRun) -> Option<(Span, Failure)> {
    let limit = run.time_limit.map(|at| (at, Failure::TimeLimit));
    let stop = run.stop_after.map(|at| (at, Failure::Cancelled));
    limit.into_iter().chain(stop).min_by_key(|(at, _)| *at)
}

fn exit_after_signal(
    run: &SimulatedRun,
    on_signal: OnSignal,
    resumed_steps: u64,
    step_time: Span,
    signal_time: Span,
    failure: Failure,
    unsignalled: &Exit,
) -> Exit {
    let (wall, steps) = match on_signal {
        OnSignal::Exits => (signal_time + Span(1), resumed_steps),
        // Saving the completed steps takes a quarter of the grace period.
        OnSignal::Saves => {
            (signal_time + Span(run.grace.0 / 4 + 1), resumed_steps + signal_time.0 / step_time.0)
        }
        OnSignal::Ignores if unsignalled.wall <= signal_time + run.grace => {
            (unsignalled.wall, unsignalled.steps)
        }
        OnSignal::Ignores => (signal_time + run.grace, resumed_steps),
    };
    Exit {
        wall: wall.min(unsignalled.wall),
        steps: steps.min(unsignalled.steps),
        result: Err(failure),
    }
}

/// One run in this many is a straggler.
const STRAGGLER_ONE_IN: u64 = 30;
const SIGILL: i32 = 4;
