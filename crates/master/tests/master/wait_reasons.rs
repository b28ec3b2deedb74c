//! Tests that the overview in `muster status` says why tasks are waiting.

use muster_proto::reason::WaitCause;
use muster_proto::task::Template;
use muster_proto::wire::{Answer, Frame, Inspect, Question, WaitingQueue};
use muster_proto::{Resources, TaskId};

use crate::harness::{Harness, template};

#[test]
fn blocked_queue_is_listed_even_behind_many_other_queues() {
    let mut harness = Harness::new();
    harness.add_worker("w1", 1);
    // Each category has its own queue, so tasks 1 to 200 fill 20 queues.
    for number in 0..20 {
        let category = format!("step{number}");
        harness.submit_tasks(Template { category, ..template(0) }, 10);
    }
    // Tasks 201 to 203 are blocked, because the only worker has one core.
    let resources = Resources::cores(64);
    harness.submit_tasks(Template { resources, ..template(0) }, 3);

    let queues = queues(&mut harness);

    assert_eq!(
        queues.len(),
        9,
        "the first eight queues and the blocked queue are listed: {queues:?}"
    );
    let (first, wait) = queues[8].reason.wait().expect("the queue has a wait reason");
    assert_eq!((first, queues[8].tasks, queues[8].is_blocked), (TaskId(201), 3, true));
    assert!(
        matches!(wait.cause, WaitCause::NothingFits { request, nearest: Some(_) } if request == resources),
        "{wait:?}"
    );
}

fn queues(harness: &mut Harness) -> Vec<WaitingQueue> {
    let user = harness.add_user();
    let question = Question::Overview;
    harness.receive(user, Inspect { ask: 1, question });
    let Some(Frame::InspectReply(reply)) = harness.take_frames(user).pop() else {
        panic!("no reply");
    };
    let Answer::Overview(overview) = reply.answer else {
        panic!("{reply:?}");
    };
    overview.queues
}
