//! Tests that a task is only assigned to a worker whose release supports all of the task's
//! features.

use std::sync::Arc;

use muster_proto::task::{Argv, SLOT_MARK, TaskBody, Template};
use muster_proto::wire::{Offer, Submit};
use muster_proto::{Capabilities, LinkId, TaskId};
use muster_testkit::samples::offer;

use crate::harness::{Harness, template};

#[test]
fn a_task_waits_for_a_release_that_can_run_it_and_explain_says_so() {
    let with_feature = Template { features: vec!["matlab".to_owned()], ..template(0) };
    let argv =
        Argv::new(&["echo".to_owned(), SLOT_MARK.to_string()]).expect("the arguments are valid");
    let with_slot = TaskBody { argv, ..TaskBody::default() };
    // The worker "old" supports neither `--feature` nor the slot number `{%}`.
    // The worker "later" supports both.
    for (demanding_template, body, feature_name) in
        [(with_feature, TaskBody::default(), "--feature"), (template(0), with_slot, "{%}")]
    {
        for connects_before_submit in [true, false] {
            let mut harness = Harness::new();
            let mut worker =
                connects_before_submit.then(|| add_worker(&mut harness, "old", Capabilities::NONE));
            let user = harness.add_user();
            let task_template = Arc::new(demanding_template.clone());
            let tasks = vec![body.clone()];
            harness.receive(
                user,
                Submit {
                    session: 99,
                    sequence: 1,
                    template: task_template,
                    tasks,
                    ..Submit::default()
                },
            );
            // Task 1 above needs the newer release, while task 2 runs on any release.
            harness.submit_tasks(template(0), 1);
            let old_worker =
                *worker.get_or_insert_with(|| add_worker(&mut harness, "old", Capabilities::NONE));
            assert_eq!(take_assigned_ids(&mut harness, old_worker), [TaskId(2)]);
            let explanation = harness.explain(1).pop().expect("the explanation is not empty");
            assert!(
                explanation.contains("earlier release") && explanation.contains(feature_name),
                "{explanation}"
            );
            let new_worker = add_worker(&mut harness, "later", Capabilities::ALL);
            assert_eq!(take_assigned_ids(&mut harness, new_worker), [TaskId(1)]);
        }
    }
}

fn add_worker(harness: &mut Harness, name: &str, capabilities: Capabilities) -> LinkId {
    let worker = harness.add_worker(name, 0);
    harness.receive(worker, Offer { capabilities, ..offer(4) });
    harness.tick();
    worker
}

fn take_assigned_ids(harness: &mut Harness, worker: LinkId) -> Vec<TaskId> {
    harness.take_assigned(worker).into_iter().map(|(task, _)| task).collect()
}
