//! Tests for tasks that run with other resources or CPU levels than were submitted. A *CPU level*
//! is an instruction set version, such as x86-64-v3.
//!
//! Automatic allocation adjusts resources to the measured usage, once five tasks have finished. A
//! second try is an automatic rerun after a task exceeded its memory or hit an illegal instruction
//! (signal 4). In both cases the master sends the worker a new template.

use std::sync::Arc;

use muster_proto::allocation::AllocationMode;
use muster_proto::features::{FeaturedWorker, PROCESSOR};
use muster_proto::outcome::{AttemptEnd, Failure, Resource, RunResult};
use muster_proto::task::Template;
use muster_proto::wire::{Frame, Offer};
use muster_proto::{LinkId, Resources, Span};

use crate::harness::{Harness, TaskAttempt, ran, template};

const MIB: u64 = 1 << 20;

fn offer(harness: &mut Harness, worker: LinkId, shape: Resources, processor_level: u8) {
    let features = (2..=processor_level).map(|level| format!("{PROCESSOR}{level}")).collect();
    let host = String::new();
    let shapes = vec![(shape, 1)];
    harness.receive(
        worker,
        Offer {
            host,
            shapes,
            processor_level,
            search_paths: 0,
            featured: vec![FeaturedWorker {
                features,
                shape,
                counted: muster_proto::counted::Counted::NONE,
            }],
            sites: Vec::new(),
            protection: Vec::new(),
            counted: Vec::new(),
            is_disk_full: false,
            is_stalled: false,
            reserve: None,
            holds_results: false,
        },
    );
}

fn with_memory(cores: u32, mib: u64) -> Resources {
    Resources { memory_bytes: mib * MIB, ..Resources::cores(cores) }
}

/// Returns the result of a task that ran for a minute and used `mib` MiB of memory.
fn result_with_memory(result: Result<(), Failure>, mib: u64) -> Arc<RunResult> {
    let mut ran = ran(result, &[]);
    let measured = &mut Arc::make_mut(&mut ran).measured;
    (measured.wall, measured.cpu) = (Span::secs(60), Span::secs(60));
    measured.rss_bytes_max = mib * MIB;
    ran
}

/// Returns the templates in `frames`, in order.
fn templates(frames: &[Frame]) -> Vec<Arc<Template>> {
    let assigned = frames.iter().filter_map(|frame| match frame {
        Frame::Assign(assign) => Some(assign.templates.iter()),
        _ => None,
    });
    let templates = assigned.flatten().map(|(_, template)| Arc::clone(template));
    templates.collect()
}

fn assigned(frames: &[Frame]) -> Vec<TaskAttempt> {
    let assigned = frames.iter().filter_map(|frame| match frame {
        Frame::Assign(assign) => Some(assign.tasks.iter()),
        _ => None,
    });
    let tasks = assigned.flatten();
    tasks.map(|task| (task.task, task.attempt_no)).collect()
}

#[test]
fn allocation_follows_measured_memory_and_grows_when_exceeded() {
    let mut harness = Harness::new();
    let mut measured = template(0);
    measured.resources = with_memory(1, 800);
    measured.allocation = AllocationMode::MaxThroughput;
    harness.submit_tasks(measured, 20);
    let worker = harness.add_worker("w1", 1);
    offer(&mut harness, worker, with_memory(8, 1_000), 0);
    for _ in 0..4 {
        let assigned = harness.take_assigned(worker);
        assert_eq!(assigned.len(), 1, "the worker has memory for only one task");
        harness.end(worker, assigned[0], AttemptEnd::Ran(result_with_memory(Ok(()), 100)));
    }
    let fifth = harness.take_assigned(worker)[0];
    harness.end(worker, fifth, AttemptEnd::Ran(result_with_memory(Ok(()), 100)));
    let frames = harness.take_frames(worker);
    // The request drops from 800 MiB to just above the measured 100 MiB.
    let sent = templates(&frames);
    assert_eq!(sent.last().map(|sent| sent.resources.memory_bytes), Some(104 * MIB));
    let running = assigned(&frames);
    assert_eq!(running.len(), 8, "one task runs on each core");
    let out_of_memory =
        Failure::Exhausted { resource: Resource::Memory, measured: 110 * MIB, limit: 104 * MIB };
    harness.end(worker, running[0], AttemptEnd::Ran(result_with_memory(Err(out_of_memory), 110)));
    // The second try gets twice the memory.
    let larger = templates(&harness.take_frames(worker));
    assert_eq!(larger.last().map(|sent| sent.resources.memory_bytes), Some(208 * MIB));
    assert!(harness.outcomes().iter().all(|outcome| outcome.is_done()));
}

#[test]
fn an_illegal_instruction_is_tried_again_on_a_higher_level_if_there_is_one() {
    let illegal = |level| {
        let mut ran = ran(Err(Failure::Signal(4)), &[]);
        Arc::make_mut(&mut ran).measured.processor_level = level;
        AttemptEnd::Ran(ran)
    };
    // The task crashes on a level 2 CPU. It gets a second attempt only if another worker has a
    // higher level.
    for (new_worker_level, attempts) in [(2, 1), (4, 2)] {
        let mut harness = Harness::new();
        harness.submit_tasks(template(0), 1);
        let old = harness.add_worker("old", 1);
        offer(&mut harness, old, Resources::cores(1), 2);
        let first = harness.take_assigned(old)[0];
        let new = harness.add_worker("new", 1);
        offer(&mut harness, new, Resources::cores(1), new_worker_level);
        harness.end(old, first, illegal(2));
        if attempts == 2 {
            let old_frames = harness.take_frames(old);
            let new_frames = harness.take_frames(new);
            let sent = templates(&[old_frames, new_frames].concat());
            assert_eq!(sent.last().expect("a template was sent").features, ["x86-64-v3"]);
        }
        // With one attempt the task has failed. With two it has no outcome yet.
        assert_eq!(harness.outcomes().len(), 2 - attempts);
    }
}

#[test]
fn no_template_number_is_used_again_after_a_restart() {
    let mut harness = Harness::new();
    let mut numbers = Vec::new();
    for _ in 0..3 {
        let worker = harness.add_worker("w1", 1);
        offer(&mut harness, worker, with_memory(1, 1_000), 0);
        harness.submit_tasks(Template { resources: with_memory(1, 40), ..template(0) }, 1);
        let out_of_memory =
            Failure::Exhausted { resource: Resource::Memory, measured: 60 * MIB, limit: 40 * MIB };
        for result in [Err(out_of_memory), Ok(())] {
            let Some((Frame::Assign(assign), gate)) = harness
                .take_gated_frames(worker)
                .into_iter()
                .rfind(|(frame, _)| matches!(frame, Frame::Assign(_)))
            else {
                panic!("nothing is assigned");
            };
            let task = &assign.tasks[0];
            // The frame is sent only once the journal is durable up to the record `gate`.
            let mut durable = muster_master::DurableState::default();
            harness.journal[..gate.0 as usize].iter().for_each(|event| durable.apply(event));
            assert_eq!(
                durable.template_count, task.template.0,
                "the template number is durable before the assignment is sent"
            );
            numbers.push(task.template);
            harness.end(
                worker,
                (task.task, task.attempt_no),
                AttemptEnd::Ran(result_with_memory(result, 60)),
            );
        }
        harness = harness.restart();
    }
    assert!(numbers.is_sorted_by(|one, next| one < next), "{numbers:?}");
}

#[test]
fn allocation_does_not_affect_another_submit_with_the_same_request() {
    let mut harness = Harness::new();
    let mut plain = template(0);
    plain.resources = with_memory(1, 800);
    let allocation = AllocationMode::Max;
    harness.submit_tasks(Template { allocation, ..plain.clone() }, 6);
    plain.environment.push(("WORD".to_owned(), "other".to_owned()));
    harness.submit_tasks(plain.clone(), 1);
    let worker = harness.add_worker("w1", 1);
    offer(&mut harness, worker, with_memory(8, 1_000), 0);
    for _ in 0..5 {
        let assigned = harness.take_assigned(worker);
        harness.end(worker, assigned[0], AttemptEnd::Ran(result_with_memory(Ok(()), 100)));
    }
    let frames = harness.take_frames(worker);
    // The sixth task has shrunk, so it fits beside the plain task, which still requests 800 MiB.
    assert_eq!(assigned(&frames).len(), 2);
    assert!(templates(&frames).iter().any(|sent| **sent == plain));
}

#[test]
fn m14_a_second_try_fits_a_worker_with_the_processor_that_the_task_needs() {
    let mut harness = Harness::new();
    let old = harness.add_worker("old", 0);
    let new = harness.add_worker("new", 0);
    offer(&mut harness, old, with_memory(1, 8_000), 2);
    offer(&mut harness, new, with_memory(1, 1_500), 3);
    harness.submit_tasks(Template { resources: with_memory(1, 1_000), ..template(0) }, 1);
    let attempt = harness.take_assigned(old)[0];
    let mut illegal = result_with_memory(Err(Failure::Signal(4)), 1);
    Arc::make_mut(&mut illegal).measured.processor_level = 2;
    harness.end(old, attempt, AttemptEnd::Ran(illegal));
    // The second try needs level 3. So it is never sent to `old`.
    assert_eq!(harness.take_assigned(old), []);
    let attempt = harness.take_assigned(new)[0];

    harness.end(new, attempt, out_of_memory_at(1_000));

    // Doubling would give 2,000 MiB, but the only level 3 worker has 1,500 MiB.
    assert_eq!(last_assigned_memory(&mut harness, new), Some(1_500));
}

#[test]
fn a_second_try_gets_more_at_a_worker_that_is_smaller_than_the_request() {
    let mut harness = Harness::new();
    let large = harness.add_worker("large", 0);
    offer(&mut harness, large, with_memory(1, 8_000), 2);
    harness.submit_tasks(
        Template {
            resources: with_memory(1, 8_000),
            allocation: AllocationMode::Max,
            ..template(0)
        },
        7,
    );
    for _ in 0..5 {
        let attempt = harness.take_assigned(large)[0];
        harness.end(large, attempt, AttemptEnd::Ran(result_with_memory(Ok(()), 128)));
    }
    // The large worker withdraws. The small one has less than the submitted 8,000 MiB, but enough
    // to double the measured 128 MiB.
    harness.offer(large, 0);
    let small = harness.add_worker("small", 0);
    offer(&mut harness, small, with_memory(1, 2_000), 2);
    let attempt = harness.take_assigned(small)[0];

    harness.end(small, attempt, out_of_memory_at(128));

    assert_eq!(last_assigned_memory(&mut harness, small), Some(256));
}

#[test]
fn a_second_try_counts_for_the_limit_of_its_submit() {
    let mut harness = Harness::new();
    let worker = harness.add_worker("w1", 0);
    offer(&mut harness, worker, with_memory(4, 8_000), 2);
    harness.submit_tasks(
        Template { resources: with_memory(1, 1_000), running_max: Some(1), ..template(0) },
        3,
    );
    let attempt = harness.take_assigned(worker)[0];

    harness.end(worker, attempt, out_of_memory_at(1_000));

    assert_eq!(harness.take_assigned(worker).len(), 1);
}

#[test]
fn a_late_result_gives_a_second_try_to_a_task_that_waits_already() {
    let mut harness = Harness::new();
    harness.submit_tasks(Template { resources: with_memory(1, 1_000), ..template(0) }, 1);
    let mut harness = harness.restart();
    let worker = harness.connect(&crate::harness::peer(muster_proto::Role::Worker, "w1"));
    offer(&mut harness, worker, with_memory(1, 8_000), 2);

    // The restarted master has queued task 1 again when the result of its first attempt arrives.
    harness.end(worker, muster_testkit::samples::first(1), out_of_memory_at(1_000));
    harness.list_held(worker, &[]);
    harness.tick();

    assert_eq!(last_assigned_memory(&mut harness, worker), Some(2_000));
}

fn out_of_memory_at(mib: u64) -> AttemptEnd {
    let failure = Failure::Exhausted {
        resource: Resource::Memory,
        measured: 2 * mib * MIB,
        limit: mib * MIB,
    };
    AttemptEnd::Ran(result_with_memory(Err(failure), 2 * mib))
}

/// Returns the memory request of the last template sent to a worker, in MiB.
fn last_assigned_memory(harness: &mut Harness, worker: LinkId) -> Option<u64> {
    Some(templates(&harness.take_frames(worker)).pop()?.resources.memory_bytes / MIB)
}
