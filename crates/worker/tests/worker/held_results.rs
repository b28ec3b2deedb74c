//! Tests that a task that ends just before its worker is signalled never counts as done (guarantee
//! W1).

use muster_proto::machine::{Input, Machine};
use muster_proto::outcome::{AttemptEnd, Failure, Interruption, Loss, RunResult};
use muster_proto::task::{Checkpoint, Template};
use muster_proto::wire::{Frame, Stop};
use muster_proto::{LinkId, Span};
use muster_worker::{RunnerEvent, Worker};

use crate::harness::{Harness, MASTER, first, summarize_reports, template};

#[test]
fn a_result_is_held_for_as_long_as_the_task_ran_and_at_most_a_second() {
    let killed = Err(Failure::Signal(15));
    let failed = Err(Failure::Exit(1));
    // Whether the worker is in a job, the result, the run time and the hold in milliseconds.
    for (is_in_job, result, run_ms, hold_ms) in [
        (true, Ok(()), 300, 300),
        (true, failed.clone(), 60_000, 1_000),
        (true, killed.clone(), 5, 1_000),
        (true, Err(Failure::Exit(128 + 15)), 5, 1_000),
        (true, Err(Failure::TimeLimit), 60_000, 0),
        (false, Ok(()), 60_000, 0),
        (false, failed, 60_000, 0),
        (false, killed, 5, 1_000),
    ] {
        let (mut harness, link) = worker(is_in_job);
        harness.assign(link, &template(1, &[]), &[first(1)]);
        let ended_at = harness.now;

        end_execution(&mut harness, ran(result.clone(), run_ms));

        if hold_ms > 0 {
            assert_eq!(summarize_reports(&harness.take_frames(link)), (vec![], vec![]));
            assert_eq!(harness.worker.deadline().unwrap().at, ended_at + Span::millis(hold_ms));
            harness.tick();
        }
        assert_eq!(summarize_reports(&harness.take_frames(link)).0, [(first(1), result)]);
    }
}

#[test]
fn the_slot_continues_during_the_hold() {
    let (mut harness, link) = worker(true);
    harness.assign(link, &template(4, &[]), &[first(1), first(2)]);

    end_execution(&mut harness, ran(Ok(()), 60_000));

    assert_eq!(harness.take_started()[0].1, first(2));
    assert_eq!(summarize_reports(&harness.take_frames(link)), (vec![], vec![]));
}

#[test]
fn w1_a_signal_during_the_hold_interrupts_the_attempt() {
    for (has_saved, is_cancelled) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut harness, link) = worker(true);
        harness.assign(link, &Template { checkpoint: has_saved, ..template(1, &[]) }, &[first(1)]);
        let mut success = ran(Ok(()), 60_000);
        success.interruption = has_saved.then(snapshot);
        end_execution(&mut harness, success);

        if is_cancelled {
            harness.receive(link, Stop { master: MASTER, attempts: vec![first(1)] });
        } else {
            harness.input(Input::Drain);
            harness.tick();
        }

        let frames = harness.take_frames(link);
        let expected = if has_saved || is_cancelled {
            (vec![(first(1), Err(Failure::Cancelled))], vec![])
        } else {
            (vec![], vec![(first(1), Loss::Evicted)])
        };
        assert_eq!(summarize_reports(&frames), expected);
        assert_eq!(has_checkpoint(&frames), has_saved);
    }
}

#[test]
fn a_provisional_snapshot_is_dropped_if_no_signal_follows() {
    let (mut harness, link) = worker(false);
    harness.assign(link, &Template { checkpoint: true, ..template(1, &[]) }, &[first(1)]);

    end_execution(
        &mut harness,
        RunResult { interruption: Some(snapshot()), ..ran(Ok(()), 60_000) },
    );
    harness.tick();

    let frames = harness.take_frames(link);
    assert_eq!(summarize_reports(&frames).0, [(first(1), Ok(()))]);
    assert!(!has_checkpoint(&frames));
}

#[test]
fn an_unusable_job_reports_its_last_result_and_starts_nothing_more() {
    let (mut harness, link) = worker(true);
    // A task that requests nothing takes the whole worker.
    harness.assign(link, &template(0, &[]), &[first(1), first(2)]);

    harness.input(Input::Local(RunnerEvent::JobUnusable));
    end_execution(&mut harness, ran(Err(Failure::TimeLimit), 5));

    let (ran, lost) = summarize_reports(&harness.take_frames(link));
    assert_eq!(ran, [(first(1), Err(Failure::TimeLimit))]);
    assert_eq!(lost, [(first(2), Loss::Returned)]);
    assert_eq!(harness.take_started(), []);
}

fn worker(is_in_job: bool) -> (Harness, LinkId) {
    let (harness, link) = Harness::linked();
    let harness = harness.configure(|worker| worker.with_shutdown_signals(vec![15]));
    (if is_in_job { harness.configure(Worker::in_batch_job) } else { harness }, link)
}

fn ran(result: Result<(), Failure>, run_ms: u64) -> RunResult {
    let mut run_result = RunResult::without_run(String::new(), result);
    run_result.measured.wall = Span::millis(run_ms);
    run_result
}

fn snapshot() -> Box<Interruption> {
    Box::new(Interruption { checkpoint: Some(Checkpoint::default()) })
}

/// Ends the execution that has started, without advancing the clock.
fn end_execution(harness: &mut Harness, run_result: RunResult) {
    let (execution, _) = harness.take_started()[0];
    let end = Some(AttemptEnd::Ran(run_result.into()));
    harness.input(Input::Local(RunnerEvent::Ended { execution, end, missing_inputs: Vec::new() }));
    harness.input(Input::Tick);
}

fn has_checkpoint(frames: &[Frame]) -> bool {
    let is_saved =
        |end: &AttemptEnd| matches!(end, AttemptEnd::Ran(ran) if ran.checkpoint().is_some());
    frames.iter().any(|frame| {
        matches!(frame, Frame::Reports(frame) if frame.reports.iter().any(|report| is_saved(&report.end)))
    })
}
