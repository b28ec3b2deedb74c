//! Tests of a parent's requests for the output of a task that is still running.
//!
//! `template(n, &[])` requests `n` of the worker's four cores.

use muster_proto::wire::{
    Frame, OutputChunk, OutputSource, OutputUnavailable, ReadOutput, ReadOutputReply,
};
use muster_proto::{LinkId, Span, TaskId};
use muster_worker::{ExecutionId, OutputRead, RunnerEvent};

use crate::harness::{Harness, MASTER, TaskAttempt, first, template};
use muster_proto::machine::Input;

const REQUEST_ID: u64 = 9;

/// Returns a worker whose task has been running for a second, its parent's link, and the execution.
fn worker_with_running_task() -> (Harness, LinkId, ExecutionId) {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(1, &[]), &[first(1)]);
    let (execution, _) = harness.take_started()[0];
    harness.now = harness.now + Span::secs(1);
    harness.take_frames(link);
    (harness, link, execution)
}

/// Asks for a task's stderr from byte 3 on. Returns the read that the worker starts, if any.
fn request_read(harness: &mut Harness, link: LinkId, (task, _): TaskAttempt) -> Option<OutputRead> {
    harness.receive(
        link,
        ReadOutput {
            ask: REQUEST_ID,
            master: Some(MASTER),
            task,
            source: OutputSource::Stderr,
            from: 3,
        },
    );
    harness.reads.pop()
}

/// Completes a read as the task runner would, and returns the frames that the worker then sends.
fn answer_read(harness: &mut Harness, link: LinkId, read: OutputRead) -> Vec<Frame> {
    let result = Ok(chunk(&read));
    harness.input(Input::Local(RunnerEvent::OutputRead(Box::new(read), result)));
    harness.take_frames(link)
}

fn chunk(read: &OutputRead) -> OutputChunk {
    OutputChunk { attempt_no: read.attempt.attempt_no, at: read.from, bytes: b"ten".to_vec() }
}

fn reply(result: Result<OutputChunk, OutputUnavailable>) -> [Frame; 1] {
    [Frame::from(ReadOutputReply { ask: REQUEST_ID, seen: result })]
}

#[test]
fn the_output_of_a_running_task_can_be_read() {
    let (mut harness, link, execution) = worker_with_running_task();
    let read = request_read(&mut harness, link, first(1))
        .expect("the worker reads a running task's output");
    assert_eq!((read.execution, read.from), (execution, 3));
    assert_eq!(read.source, OutputSource::Stderr);
    let result = Ok(chunk(&read));
    assert_eq!(answer_read(&mut harness, link, read), reply(result));
}

#[test]
fn output_that_was_read_after_the_end_of_the_execution_is_not_returned() {
    let (mut harness, link, execution) = worker_with_running_task();
    let read = request_read(&mut harness, link, first(1))
        .expect("the worker reads a running task's output");
    // The execution ends during the read, so the data could come from the next execution in the
    // slot.
    harness.succeed(execution);
    harness.take_frames(link);
    assert_eq!(answer_read(&mut harness, link, read), reply(Err(OutputUnavailable::Waiting)));
}

#[test]
fn a_task_that_does_not_run_has_no_output() {
    let (mut harness, link, _) = worker_with_running_task();
    harness.assign(link, &template(4, &[]), &[first(2)]);
    // Task 2 waits for free cores, and task 77 is unknown.
    for task in [first(2), (TaskId(77), first(2).1)] {
        assert!(request_read(&mut harness, link, task).is_none());
        assert_eq!(harness.take_frames(link), reply(Err(OutputUnavailable::Waiting)));
    }
}

#[test]
fn the_output_of_an_execution_is_not_read_while_others_may_be_queued_behind_it() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(1, &[]), &[first(1)]);
    harness.take_frames(link);
    // No time has passed. During an execution's first 20 ms, the worker may queue other executions
    // behind it in the same slot, and a read could return their output instead.
    assert!(request_read(&mut harness, link, first(1)).is_none());
    assert_eq!(harness.take_frames(link), reply(Err(OutputUnavailable::Waiting)));
}

#[test]
fn a_disconnected_parent_gets_no_output() {
    let (mut harness, link, _) = worker_with_running_task();
    let read = request_read(&mut harness, link, first(1))
        .expect("the worker reads a running task's output");
    harness.disconnect(link);
    let new_link = harness.connect_parent("f1");
    harness.take_frames(new_link);
    assert_eq!(answer_read(&mut harness, new_link, read), []);
}
