//! Tests that the master knows the states of its tasks without the event log, because the exit
//! codes of commands depend on them. Also tests that each user receives only their own outcomes.

use muster_master::LogRequest;
use muster_proto::limits::FAILED_TASK_AGE_MAX;
use muster_proto::logs::task_record::TaskState;
use muster_proto::wire::KnownState::{Cancelled, Done, Failed, Open};
use muster_proto::wire::{Explain, ExplainSubject, Frame, QueryStates};
use muster_proto::{Role, TaskId};

use crate::harness::{Harness, peer, template};

#[test]
fn the_states_of_delivered_tasks_are_known_after_a_week_and_a_restart() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 6);
    let carol = harness.connect(&peer(Role::Submitter, "carol"));
    // Carol submits two more tasks, which get the numbers 7 and 8.
    harness.submit_as(carol, 8, 1, template(0), 2);
    let user = harness.add_user();
    let worker = harness.add_worker("w1", 8);
    let mut attempts = harness.take_assigned(worker);
    attempts.sort_unstable();
    // Tasks 1, 2 and 5 succeed, task 3 fails, and task 4 is cancelled.
    [0, 1, 4].into_iter().for_each(|index| harness.succeed(worker, attempts[index]));
    harness.fail(worker, attempts[2]);
    harness.cancel(user, &[(4, 4)]);
    harness.deliver(user, &[1, 2, 3, 4]);
    harness.advance(FAILED_TASK_AGE_MAX);
    let mut harness = harness.restart();
    let user = harness.add_user();
    harness.receive(user, QueryStates { range: (TaskId(1), TaskId(u64::MAX)) });
    let Some(Frame::TaskStates(reply)) = harness.take_frames(user).pop() else {
        panic!("no reply");
    };
    let actual = reply.ranges.iter().map(|part| {
        (part.range.0.0..=part.range.1.0, part.state, part.is_undelivered, part.is_own)
    });
    // Columns: tasks, state, whether the outcome awaits delivery, whether `user` submitted them.
    let expected = [
        (1..=2, Done, false, true),
        (3..=3, Failed, false, true),
        (4..=4, Cancelled, false, true),
        (5..=5, Done, true, true),
        (6..=6, Open, false, true),
        (7..=8, Open, false, false),
    ];
    assert_eq!(actual.collect::<Vec<_>>(), expected);
    // A task list is read from the event log. The master adds the unsuccessful and undelivered
    // tasks, in case the log lacks them. Tasks 1 and 2 are neither.
    harness.receive(user, Explain { subject: ExplainSubject::Tasks(TaskId(1), TaskId(9)) });
    let Some(LogRequest::List { ended, .. }) = harness.log_requests.pop() else {
        panic!("no list");
    };
    let ended: Vec<_> = ended.iter().map(|record| (record.task.0, record.state)).collect();
    assert_eq!(ended, [(3, TaskState::Failed), (4, TaskState::Cancelled), (5, TaskState::Done)]);
}

#[test]
fn open_ended_watch_covers_the_users_current_and_future_tasks() {
    let mut harness = Harness::new();
    let owner = harness.add_user();
    let carol = harness.connect(&peer(Role::Submitter, "carol"));
    // The owner (session 7) submits tasks 1 and 3. Carol (session 8) submits tasks 2 and 4.
    for sequence in 1..=2 {
        harness.submit_as(owner, 7, sequence, template(0), 1);
        harness.submit_as(carol, 8, sequence, template(0), 1);
        if sequence == 1 {
            harness.watch(owner, &[(1, u64::MAX)]);
            harness.watch(carol, &[(1, u64::MAX)]);
        }
    }
    harness.cancel(owner, &[(1, 4)]);
    for (link, expected) in [(owner, [1, 3]), (carol, [2, 4])] {
        let outcomes = harness.take_frames(link).into_iter().flat_map(|frame| match frame {
            Frame::Outcomes(frame) => frame.outcomes,
            _ => Vec::new(),
        });
        assert_eq!(outcomes.map(|outcome| outcome.task.0).collect::<Vec<_>>(), expected);
    }
}
