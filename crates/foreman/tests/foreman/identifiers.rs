//! Tests that a foreman is not confused when a master reuses a template id, or when one master
//! process takes over from another (M11 in `docs/reference/guarantees.md`).

use std::sync::Arc;

use muster_proto::task::{TaskBody, Template};
use muster_proto::wire::{
    Assign, Assigned, CloseCode, CopyStarted, Frame, MasterProcess, RaiseEpoch,
};
use muster_proto::{Epoch, Span, TaskId, TemplateId};
use muster_testkit::samples::{MASTER, attempt_no, first, template};

use crate::harness::Harness;

#[test]
fn template_is_resent_to_workers_when_its_id_is_reused() {
    let mut harness = Harness::new();
    let parent = harness.connect_parent("m");
    let worker = harness.add_worker("w1", 1);
    // Both epochs use the same template id. The category tells the two templates apart.
    for (epoch, category, tasks) in [(1, "first", 1..=2), (2, "second", 3..=3)] {
        let template_id = TemplateId(u32::MAX);
        let category = category.to_owned();
        let tasks = tasks.map(|task| Assigned {
            task: TaskId(task),
            attempt_no: attempt_no(epoch, 1),
            template: template_id,
            body: TaskBody::default(),
        });
        let templates = vec![(template_id, Arc::new(Template { category, ..template() }))];
        harness.receive(
            parent,
            Assign {
                scarce: Vec::new(),
                usage_elsewhere: Vec::new(),
                master: MASTER,
                epoch: Epoch(epoch),
                templates,
                tasks: tasks.collect(),
            },
        );
        harness.tick();
    }
    harness.finish(worker, first(1), &[]);
    // Pair each task that the worker received with the template that was last sent to the worker.
    let mut current_category = String::new();
    let mut executions = Vec::new();
    for frame in harness.take_frames(worker) {
        if let Frame::Assign(assign) = frame {
            if let Some((_, template)) = assign.templates.last() {
                current_category.clone_from(&template.category);
            }
            executions.extend(
                assign.tasks.iter().map(|assigned| format!("{} {current_category}", assigned.task)),
            );
        }
    }
    assert_eq!(executions, ["t1 first", "t3 second"]);
}

#[test]
fn only_a_more_recent_takeover_is_asked_to_raise_its_epoch() {
    // Process 1 connects with epoch 9000. Process 2 connects 10 s later with epoch 5000, and says
    // that it took over `age_s` seconds ago. If that was after process 1 connected, the foreman
    // asks process 2 to raise its epoch to 9000 + `TAKE_OVER_EPOCHS`. Otherwise it closes the link.
    for (age_s, is_takeover_newer) in [(Some(5), true), (Some(20), false), (None, false)] {
        let mut harness = Harness::new();
        let process =
            |epoch, process| MasterProcess { master: MASTER, epoch: Epoch(epoch), process };
        harness.advance(Span::secs(100));
        let link = harness.connect_parent("m");
        harness.receive(link, process(9_000, 1));
        harness.disconnect(link);
        harness.advance(Span::secs(10));
        let link = harness.connect_parent("m");
        harness.receive(
            link,
            CopyStarted {
                master: MASTER,
                epoch: Epoch(5_000),
                take_over_age: age_s.map(Span::secs),
            },
        );
        harness.receive(link, process(5_000, 2));
        let raise = Frame::from(RaiseEpoch { epoch: Epoch(10_000) });
        assert_eq!(harness.take_frames(link).contains(&raise), is_takeover_newer);
        assert_eq!(harness.closed.contains(&(link, CloseCode::OtherCopy)), !is_takeover_newer);
    }
}
