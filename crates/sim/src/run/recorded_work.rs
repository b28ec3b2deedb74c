//! Simulates tasks whose results are known in advance, either from a journal or from a workload
//! that also runs on real processes.
//!
//! The tasks keep their real files and template. Each program is replaced by a task model, which
//! tells the simulator how long the task runs and how it ends.

use std::sync::Arc;

use muster_proto::limits::{BATCH_MAX, BODY_BYTES_MAX};
use muster_proto::outcome::RunResult;
use muster_proto::task::{Argv, Command, TaskBody, Template};
use muster_proto::{Span, TaskId, Time};

use crate::task_model::{RecordedTasks, TaskModel};
use crate::user::UserAction;

/// Tasks that are submitted together.
#[derive(Clone, Debug)]
pub struct RecordedWork {
    /// When the tasks are submitted, from the start of the simulation.
    pub at: Span,
    pub template: Template,
    /// Each task with its measured result. The measured run time applies to a machine of speed 1.
    pub tasks: Vec<(TaskBody, RunResult)>,
}

impl RecordedWork {
    /// Returns the task model that replays these tasks, numbered from `first_task`.
    pub(super) fn task_model(&self, first_task: TaskId) -> TaskModel {
        TaskModel::Recorded(RecordedTasks {
            first_task,
            results: self.tasks.iter().map(|(_, ran)| ran.clone()).collect(),
        })
    }

    /// Returns the user actions that submit these tasks with the task model at `model_index`.
    pub(super) fn submit_actions(&self, model_index: usize) -> Vec<(Time, UserAction)> {
        let mut template = self.template.clone();
        if let Command::Exec(args) = &template.command {
            template.command = Command::Exec(replace_argv(args, model_index));
        }
        let mut batches = Vec::new();
        let mut bodies = Vec::new();
        let mut bytes = 0;
        for (body, _) in &self.tasks {
            let mut body = body.clone();
            if !body.argv.is_empty() {
                body.argv = replace_argv(&body.argv, model_index);
            }
            let body_bytes = body.weight();
            // Start a new submit when the task would not fit in the current frame.
            if bodies.len() == BATCH_MAX || bytes + template.weight() + body_bytes > BODY_BYTES_MAX
            {
                batches.push(std::mem::take(&mut bodies));
                bytes = 0;
            }
            bytes += body_bytes;
            bodies.push(body);
        }
        batches.push(bodies);
        let submit = |bodies| {
            let action = UserAction::Submit(Arc::new(template.clone()), bodies);
            (Time(0) + self.at, action)
        };
        let batches = batches.into_iter().filter(|bodies| !bodies.is_empty());
        batches.map(submit).collect()
    }
}

/// Replaces the program in `real` with a name that selects task model `model_index`. The arguments
/// stay, so that messages have a realistic size.
fn replace_argv(real: &Argv, model_index: usize) -> Argv {
    let program = TaskModel::argv(model_index).unwrap_or_default();
    let args: Vec<&str> = program.iter().chain(real.iter().skip(1)).collect();
    // The real arguments are only padding, so drop them if they exceed the size limit.
    Argv::new(&args).unwrap_or(program)
}

#[cfg(test)]
mod tests {
    use muster_proto::limits::BATCH_MAX;
    use muster_proto::outcome::{Failure, ResourceUsage, ReturnedFile};
    use muster_proto::task::{FileRef, OutputLocation, Policy};
    use muster_proto::{Digest, RelPath, Resources};

    use super::*;
    use crate::run::{RunOptions, run_recorded};
    use crate::scenario::Scenario;

    #[test]
    fn replays_recorded_run_times_and_failures() {
        // With one slot, the run times add up. The task at index 1 (300 ms) fails, so it runs
        // twice.
        let run_times_ms = [1_000, 300, 2_000];
        let work = work(&run_times_ms, 1);
        let report = run_recorded(&scenario(1), &[work], &RunOptions::default());
        assert_eq!((report.received, report.failed), (2, 1));
        assert_eq!(report.assigned, 4, "the failing task is retried once");
        let expected_s = (1_000 + 2 * 300 + 2_000) as f64 / 1e3;
        assert!(
            (expected_s..expected_s + 0.1).contains(&report.makespan_s),
            "{} s, not {expected_s}",
            report.makespan_s
        );
        assert!(report.is_complete);
    }

    #[test]
    fn large_submits_are_split_into_frames() {
        // The failing index `usize::MAX` means that no task fails.
        let run_times_ms = vec![10; BATCH_MAX + 5];
        let actions = work(&run_times_ms, usize::MAX).submit_actions(0);
        let sizes = actions.iter().map(|(_, action)| match action {
            UserAction::Submit(_, bodies) => bodies.len(),
            UserAction::SubmitGenerated(..)
            | UserAction::Retry
            | UserAction::RunAgain(_)
            | UserAction::FindData(_)
            | UserAction::Drain(_)
            | UserAction::Update(_)
            | UserAction::Cancel { .. } => 0,
        });
        assert_eq!(sizes.collect::<Vec<_>>(), [BATCH_MAX, 5]);
        let report =
            run_recorded(&scenario(64), &[work(&run_times_ms, usize::MAX)], &RunOptions::default());
        assert_eq!(report.received, BATCH_MAX as u64 + 5);
    }

    #[test]
    fn tasks_with_identical_outputs_all_complete() {
        // 40 tasks of 10 ms, none of which fails.
        let mut work = work(&[10; 40], usize::MAX);
        let output = ReturnedFile::new(
            RelPath::new("out").expect("a path"),
            FileRef { digest: Digest([7; 32]), bytes: 1_000_000 },
            OutputLocation::Master,
        );
        for (_, ran) in &mut work.tasks {
            ran.outputs.push(output.clone());
        }
        let report = run_recorded(&scenario(8), &[work], &RunOptions::default());
        assert_eq!((report.received, report.is_complete), (40, true));
    }

    fn scenario(cores: u32) -> Scenario {
        let text = format!(
            "about = \"x\"\n[[master]]\nname = \"m\"\n[[work]]\ncategory = \"c\"\ntasks = 1\nrun = \"1s\"\n\
             [[site]]\nname = \"s\"\nlink = {{ latency = \"0s\" }}\n\
             [[pool]]\nname = \"p\"\nsite = \"s\"\nmachines = 1\nat_once = 1\ncores = {cores}\n"
        );
        Scenario::parse(&text).expect("a scenario")
    }

    /// Returns tasks with these run times in milliseconds. The task at index `failing_index` fails.
    fn work(run_times_ms: &[u64], failing_index: usize) -> RecordedWork {
        let result = |n| {
            if n == failing_index { Err(Failure::Exit(3)) } else { Ok(()) }
        };
        let ran = |(n, ms): (usize, &u64)| RunResult {
            measured: ResourceUsage { wall: Span::millis(*ms), ..ResourceUsage::default() },
            ..RunResult::without_run(String::new(), result(n))
        };
        let body = || TaskBody {
            argv: Argv::new(&["/bin/sleep", "1"]).expect("the arguments are valid"),
            ..TaskBody::default()
        };
        RecordedWork {
            at: Span::secs(2),
            template: Template {
                command: Command::Noop,
                environment: Vec::new(),
                inputs: Vec::new(),
                outputs: Vec::new(),
                resources: Resources::cores(1),
                policy: Policy { retries: 1, ..Policy::default() },
                category: "c".to_owned(),
                ..Template::default()
            },
            tasks: run_times_ms.iter().enumerate().map(|n| (body(), ran(n))).collect(),
        }
    }
}
