//! Tests of attempts at a four-core worker, from assignment to result.
//!
//! - `attempt_no(epoch, n)` is attempt `n` in an epoch.
//! - `template(4, &[1, 2])` describes tasks that need four cores and the sample inputs 1 and 2.
//! - `summarize_reports` returns the pair (finished attempts, lost attempts).

use std::sync::Arc;

use muster_proto::limits::LINGER;
use muster_proto::machine::{FetchResult, Input, StoreEvent};
use muster_proto::outcome::{AttemptEnd, Failure, Loss, ReturnedFile};
use muster_proto::space::DiskStalls;
use muster_proto::task::{Command, FileRef, OutputLocation, TaskBody};
use muster_proto::wire::{Assign, Assigned, Frame, Stop};
use muster_proto::{Digest, Epoch, RelPath, Resources, TaskId, TemplateId};
use muster_worker::{ExecutionId, RunnerEvent};

use crate::harness::{
    Harness, KILLED, MASTER, TaskAttempt, attempt_no, digest, first, success, summarize_reports,
    template,
};

#[test]
fn inputs_are_staged_once_and_before_an_execution_starts() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(1, &[1, 2]), &[first(1), first(2)]);
    assert_eq!(harness.fetches, [(link, digest(1)), (link, digest(2))]);
    harness.finish_fetch(link, 1, FetchResult::Stored);
    assert_eq!(harness.take_started(), []);
    harness.finish_fetch(link, 2, FetchResult::Stored);
    assert_eq!(harness.take_started(), [(ExecutionId(1), first(1)), (ExecutionId(2), first(2))]);
}

#[test]
fn inputs_above_a_hard_disk_limit_are_not_fetched() {
    let (harness, link) = Harness::linked();
    let mut harness = harness.configure(|worker| worker.with_hard_disk_limit(Some(1)));

    harness.assign(link, &template(1, &[1, 2]), &[first(1)]);
    harness.tick();

    let (finished, _) = summarize_reports(&harness.take_frames(link));
    assert!(
        matches!(finished[..], [(_, Err(Failure::Exhausted { limit: 1, .. }))]),
        "{finished:?}"
    );
    assert_eq!(harness.fetches, []);
}

#[test]
fn as_many_run_as_fit_and_the_rest_wait_in_order() {
    let (mut harness, link) = Harness::linked();
    let tasks: Vec<_> = (1..=6).map(first).collect();
    harness.assign(link, &template(1, &[]), &tasks);
    let started = harness.take_started();
    assert_eq!(started.iter().map(|(_, attempt)| *attempt).collect::<Vec<_>>(), tasks[..4]);
    harness.succeed(started[2].0);
    assert_eq!(harness.take_started(), [(ExecutionId(5), tasks[4])]);
}

#[test]
fn an_attempt_that_does_not_fit_lets_smaller_ones_pass() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(3, &[]), &[first(1), first(2)]);
    let mut small = template(1, &[]);
    small.category = "small".to_owned();
    harness.receive(
        link,
        Assign {
            scarce: Vec::new(),
            usage_elsewhere: Vec::new(),
            master: MASTER,
            epoch: Epoch(1),
            templates: vec![(TemplateId(2), Arc::new(small))],
            tasks: vec![Assigned {
                task: TaskId(3),
                attempt_no: attempt_no(1, 1),
                template: TemplateId(2),
                body: TaskBody::default(),
            }],
        },
    );
    assert_eq!(harness.take_started(), [(ExecutionId(1), first(1)), (ExecutionId(2), first(3))]);
}

#[test]
fn a_task_that_asks_for_nothing_takes_the_whole_worker() {
    let (mut harness, link) = Harness::linked();
    let mut whole = template(0, &[]);
    whole.resources = Resources::default();
    harness.assign(link, &whole, &[first(1), first(2)]);
    assert_eq!(harness.take_started(), [(ExecutionId(1), first(1))]);
    harness.succeed(ExecutionId(1));
    assert_eq!(harness.take_started(), [(ExecutionId(2), first(2))]);
}

#[test]
fn greater_priority_starts_first() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(4, &[9]), &[first(1)]);
    let mut urgent = template(4, &[9]);
    urgent.policy.priority = 5;
    harness.receive(
        link,
        Assign {
            scarce: Vec::new(),
            usage_elsewhere: Vec::new(),
            master: MASTER,
            epoch: Epoch(1),
            templates: vec![(TemplateId(2), Arc::new(urgent))],
            tasks: vec![Assigned {
                task: TaskId(2),
                attempt_no: attempt_no(1, 1),
                template: TemplateId(2),
                body: TaskBody::default(),
            }],
        },
    );
    // Both tasks wait for input 9, and so become ready together.
    harness.finish_fetch(link, 9, FetchResult::Stored);
    assert_eq!(harness.take_started(), [(ExecutionId(1), first(2))]);
}

#[test]
fn a_noop_is_done_when_it_starts_and_runs_nothing() {
    let (mut harness, link) = Harness::linked();
    let mut noop = template(1, &[]);
    noop.command = Command::Noop;
    let tasks: Vec<_> = (1..=50).map(first).collect();
    harness.assign(link, &noop, &tasks);
    assert_eq!(harness.take_started(), []);
    let (ran, lost) = summarize_reports(&harness.take_frames(link));
    assert_eq!(ran, tasks.iter().map(|attempt| (*attempt, Ok(()))).collect::<Vec<_>>());
    assert_eq!(lost, []);
}

#[test]
fn a_cancelled_execution_is_killed_and_frees_its_resources_when_it_has_ended() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(4, &[]), &[first(1), first(2), first(3)]);
    assert_eq!(harness.take_started(), [(ExecutionId(1), first(1))]);
    harness.cancel(link, &[first(1), first(2)]);
    assert_eq!(harness.killed, [ExecutionId(1)]);
    assert_eq!(harness.take_started(), [], "a killed run holds its cores until it has exited");
    harness.end_execution(ExecutionId(1), KILLED);
    assert_eq!(harness.take_started(), [(ExecutionId(2), first(3))]);
    assert_eq!(
        summarize_reports(&harness.take_frames(link)),
        (Vec::new(), Vec::new()),
        "no report is expected"
    );
}

#[test]
fn stop_reports_a_running_attempts_result_and_evicts_a_waiting_attempt() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(4, &[]), &[first(1), first(2)]);
    // Task 1 is running, task 2 is waiting, and task 9 is unknown.
    let master = MASTER;
    let attempts = vec![first(1), first(2), first(9)];
    harness.receive(link, Stop { master, attempts });
    harness.tick();
    assert_eq!((&*harness.stopped, &*harness.killed), (&[ExecutionId(1)][..], &[][..]));
    let (ran_before, lost) = summarize_reports(&harness.take_frames(link));
    assert_eq!((ran_before.len(), lost), (0, vec![(first(2), Loss::Evicted)]));
    harness.end_execution(ExecutionId(1), success(Vec::new()));
    harness.tick();
    let (reported, _) = summarize_reports(&harness.take_frames(link));
    assert_eq!(reported, [(first(1), Ok(()))]);
}

#[test]
fn a_cancellation_of_another_attempt_changes_nothing() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(1, &[]), &[first(1)]);
    harness.cancel(link, &[(TaskId(1), attempt_no(1, 2)), first(9)]);
    assert_eq!(harness.killed, []);
}

#[test]
fn a_newer_attempt_replaces_the_one_that_runs_and_an_older_one_is_ignored() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(1, &[]), &[first(1)]);
    let newer = (TaskId(1), attempt_no(1, 2));
    harness.assign(link, &template(1, &[]), &[newer]);
    assert_eq!(harness.killed, [ExecutionId(1)]);
    assert_eq!(harness.take_started(), [(ExecutionId(1), first(1)), (ExecutionId(2), newer)]);
    harness.assign(link, &template(1, &[]), &[first(1)]);
    assert_eq!(harness.take_started(), []);
}

#[test]
fn assignments_of_an_earlier_epoch_are_ignored() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(1, &[]), &[(TaskId(1), attempt_no(2, 1))]);
    harness.take_started();
    harness.assign(link, &template(1, &[]), &[(TaskId(2), attempt_no(1, 9))]);
    assert_eq!(harness.take_started(), []);
}

#[test]
fn an_input_is_fetched_three_times_before_the_attempt_is_lost() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(1, &[2]), &[first(2)]);
    for tries in 1..=3 {
        assert_eq!(harness.fetches.len(), tries);
        harness.finish_fetch(link, 2, FetchResult::Failed);
    }
    assert_eq!(summarize_reports(&harness.take_frames(link)).1, [(first(2), Loss::NotStaged)]);
    assert!(harness.worker.is_idle());
}

#[test]
fn worker_fault_is_reported_as_a_lost_attempt() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(1, &[]), &[first(1)]);
    // The execution is killed although the worker did not ask for that.
    harness.end_execution(ExecutionId(1), KILLED);
    let lost = [(first(1), Loss::WorkerFault)];
    assert_eq!(summarize_reports(&harness.take_frames(link)), (Vec::new(), lost.to_vec()));
}

#[test]
fn full_disk_loses_an_attempt_only_after_retries_alone() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(1, &[]), &[first(1), first(2)]);
    harness.take_started();
    harness.end_execution(ExecutionId(1), AttemptEnd::Lost(Loss::NoSpace));
    assert_eq!(harness.take_started(), [], "only one task may run after the disk was full");
    harness.succeed(ExecutionId(2));
    assert_eq!(harness.take_started(), [(ExecutionId(3), first(1))]);
    harness.take_frames(link);
    // The task is tried several times alone, because evicted files are not deleted immediately.
    for execution in 3..5 {
        harness.end_execution(ExecutionId(execution), AttemptEnd::Lost(Loss::NoSpace));
        assert_eq!(harness.take_started(), [(ExecutionId(execution + 1), first(1))]);
    }
    assert_eq!(summarize_reports(&harness.take_frames(link)), (Vec::new(), Vec::new()));
    harness.end_execution(ExecutionId(5), AttemptEnd::Lost(Loss::NoSpace));
    let lost = [(first(1), Loss::NoSpace)];
    assert_eq!(summarize_reports(&harness.take_frames(link)), (Vec::new(), lost.to_vec()));
}

#[test]
fn concurrency_recovers_gradually_after_a_full_disk() {
    let (mut harness, link) = Harness::linked();
    let tasks: Vec<TaskAttempt> = (1..=40).map(first).collect();
    harness.assign(link, &template(1, &[]), &tasks);
    assert_eq!(harness.take_started().len(), 4);
    for execution in 1..=3 {
        harness.end_execution(ExecutionId(execution), AttemptEnd::Lost(Loss::NoSpace));
    }
    let mut execution = 4;
    // The full disk has lowered the concurrency limit to one. It rises by one after 16 successes.
    for _ in 0..15 {
        harness.succeed(ExecutionId(execution));
        execution += 1;
        assert_eq!(harness.take_started().len(), 1);
    }
    harness.succeed(ExecutionId(execution));
    assert_eq!(harness.take_started().len(), 2);
}

#[test]
fn on_a_full_disk_tasks_get_their_inputs_one_after_the_other() {
    let (mut harness, link) = Harness::linked();
    for n in 1..=3 {
        harness.assign(link, &template(1, &[n]), &[first(n.into())]);
    }
    assert_eq!(std::mem::take(&mut harness.fetches).len(), 3);
    harness.finish_fetch(link, 2, FetchResult::DiskFull);
    // Tasks 2 and 3 give up their partial downloads, so that task 1 can proceed. File 2 is listed
    // again because the failed fetch also deletes it.
    assert_eq!(harness.deleted_files, [digest(2), digest(3), digest(2)]);
    assert_eq!(
        harness.free_space_requests, 1,
        "the task runner is told to delete its input copies"
    );
    harness.finish_fetch(link, 3, FetchResult::DiskFull);
    assert_eq!(
        std::mem::take(&mut harness.fetches),
        [],
        "the inputs of tasks 2 and 3 are not fetched again yet"
    );
    harness.finish_fetch(link, 1, FetchResult::Stored);
    let [(execution, started_attempt)] = harness.take_started()[..] else {
        panic!("task 1 starts once its input has arrived");
    };
    assert_eq!(started_attempt, first(1));
    assert_eq!(std::mem::take(&mut harness.fetches), [(link, digest(2))]);
    harness.finish_fetch(link, 2, FetchResult::DiskFull);
    assert_eq!(std::mem::take(&mut harness.fetches), [(link, digest(2))]);
    harness.succeed(execution);
    harness.take_frames(link);
    harness.acknowledge(link, &[first(1)]);
    harness.deleted_files.clear();
    harness.finish_fetch(link, 2, FetchResult::DiskFull);
    assert_eq!(
        harness.deleted_files,
        [digest(3), digest(1)],
        "the inputs of waiting task 3 and finished task 1 are deleted"
    );
    harness.finish_fetch(link, 2, FetchResult::Stored);
    harness.finish_fetch(link, 3, FetchResult::Stored);
    let started: Vec<TaskAttempt> =
        harness.take_started().into_iter().map(|(_, attempt)| attempt).collect();
    assert_eq!(started, [first(2), first(3)]);
    assert_eq!(summarize_reports(&harness.take_frames(link)).1, []);
}

#[test]
fn an_execution_that_finds_the_disk_full_makes_waiting_attempts_release_their_inputs() {
    let (mut harness, link) = Harness::linked();
    for n in 1..=2 {
        harness.assign(link, &template(4, &[n]), &[first(n.into())]);
        harness.finish_fetch(link, n, FetchResult::Stored);
    }
    harness.assign(link, &template(4, &[3]), &[first(3)]);
    assert_eq!(harness.take_started(), [(ExecutionId(1), first(1))]);
    harness.fetches.clear();
    harness.end_execution(ExecutionId(1), AttemptEnd::Lost(Loss::NoSpace));
    assert_eq!(harness.deleted_files, [digest(3), digest(2)]);
    assert_eq!(harness.take_started(), [(ExecutionId(2), first(1))]);
    harness.succeed(ExecutionId(2));
    assert_eq!(
        harness.fetches,
        [(link, digest(2))],
        "task 2 fetches its input again after task 1 ends"
    );
}

#[test]
fn s1_attempt_waiting_for_disk_space_is_returned_after_a_timeout() {
    let (mut harness, link) = Harness::linked();
    for n in 1..=2 {
        harness.assign(link, &template(4, &[n]), &[first(n.into())]);
        harness.finish_fetch(link, n, FetchResult::Stored);
    }
    harness.end_execution(ExecutionId(1), AttemptEnd::Lost(Loss::NoSpace));
    assert_eq!(summarize_reports(&harness.take_frames(link)).1, []);

    // Task 1 runs again, while task 2 has given up its input and waits for space.
    harness.now = harness.now + muster_proto::Span::secs(30);
    harness.tick();

    let lost = summarize_reports(&harness.take_frames(link)).1;
    assert_eq!(Vec::from_iter(lost.iter().map(|report| report.0)), [first(2)]);
}

#[test]
fn an_input_that_finds_the_disk_full_waits_while_an_execution_may_free_space() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(1, &[]), &[first(1)]);
    harness.assign(link, &template(1, &[2]), &[first(2)]);
    // The usual limit of three tries does not apply while task 1 runs.
    for tries in 1..=9 {
        assert_eq!(harness.fetches.len(), tries);
        harness.finish_fetch(link, 2, FetchResult::DiskFull);
    }
    harness.succeed(ExecutionId(1));
    harness.finish_fetch(link, 2, FetchResult::DiskFull);
    assert_eq!(
        summarize_reports(&harness.take_frames(link)).1,
        [],
        "task 2 waits until the result of task 1 is acknowledged"
    );
    harness.acknowledge(link, &[first(1)]);
    for _ in 0..3 {
        harness.finish_fetch(link, 2, FetchResult::DiskFull);
    }
    assert_eq!(summarize_reports(&harness.take_frames(link)).1, [(first(2), Loss::NoSpace)]);
}

#[test]
fn a_task_of_an_unknown_template_is_handed_back() {
    let (mut harness, link) = Harness::linked();
    let task = Assigned {
        task: TaskId(1),
        attempt_no: attempt_no(1, 1),
        template: TemplateId(9),
        body: TaskBody::default(),
    };
    harness.receive(
        link,
        Assign {
            scarce: Vec::new(),
            usage_elsewhere: Vec::new(),
            master: MASTER,
            epoch: Epoch(1),
            templates: Vec::new(),
            tasks: vec![task],
        },
    );
    assert_eq!(summarize_reports(&harness.take_frames(link)).1, [(first(1), Loss::Forgotten)]);
}

#[test]
fn an_attempt_fails_if_the_names_of_its_outputs_do_not_fit_a_frame() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(1, &[]), &[first(1)]);
    let output = |n: u32| {
        ReturnedFile::new(
            RelPath::new(&format!("{}/{n}", "long".repeat(60))).expect("a good path"),
            FileRef { digest: Digest(std::array::from_fn(|i| n.to_le_bytes()[i % 4])), bytes: 1 },
            OutputLocation::Master,
        )
    };
    harness.end_execution(ExecutionId(1), success((0..4_000).map(output).collect()));
    assert_eq!(
        summarize_reports(&harness.take_frames(link)).0,
        [(first(1), Err(Failure::TooMuchOutput))]
    );
    harness.acknowledge(link, &[first(1)]);
    assert!(harness.worker.is_idle());
    assert!(!harness.take_frames(link).iter().any(|frame| matches!(frame, Frame::Reports(_))));
}

#[test]
fn a_report_is_delayed_only_while_there_is_other_work() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(1, &[]), &[first(1), first(2)]);
    let started = harness.take_started();
    let ended = |n: usize| {
        let end = Some(success(Vec::new()));
        Input::Local(RunnerEvent::Ended {
            execution: started[n].0,
            end,
            missing_inputs: Vec::new(),
        })
    };
    harness.input(ended(0));
    harness.input(Input::Tick);
    assert_eq!(harness.take_frames(link), [], "the report is delayed while task 2 runs");
    harness.now = harness.now + LINGER;
    harness.input(Input::Tick);
    assert_eq!(harness.take_frames(link).len(), 1, "the report is sent after the delay");
    harness.input(ended(1));
    harness.input(Input::Tick);
    assert_eq!(harness.take_frames(link).len(), 1, "an idle worker reports at once");
}

#[test]
fn task_is_refused_if_the_worker_lacks_a_feature() {
    let (mut harness, link) = Harness::linked();
    let template_with_features = |features: &str| {
        let mut template = template(1, &[]);
        template.features = features.split(' ').map(str::to_owned).collect();
        template
    };
    // The worker's only feature is `matlab`.
    harness.assign(link, &template_with_features("matlab"), &[first(1)]);
    harness.assign(link, &template_with_features("matlab gaussian"), &[first(2)]);
    assert_eq!(harness.take_started(), [(ExecutionId(1), first(1))]);
    harness.tick();
    let (_, lost) = summarize_reports(&harness.take_frames(link));
    assert_eq!(lost, [(first(2), Loss::NotServed)]);
}

#[test]
fn assignment_during_a_disk_stall_is_returned() {
    let (mut harness, link) = Harness::linked();
    harness.input(Input::Store(StoreEvent::Stalls(DiskStalls {
        disks: Vec::new(),
        holds_work: true,
    })));
    harness.take_frames(link);

    harness.assign(link, &template(1, &[]), &[first(1)]);
    assert_eq!(summarize_reports(&harness.take_frames(link)).1, [(first(1), Loss::Returned)]);
    assert_eq!(harness.take_started(), []);
}
