//! Tests for tasks that are interrupted when their worker's batch job reaches its time limit.
//!
//! A task *uses up* a job if it runs for most of the job's time without finishing. After using up
//! two jobs, the task fails unless a longer job exists (S2 in `docs/reference/guarantees.md`). An
//! in-place task is exempt, because it may keep checkpoints that Muster cannot see.

use muster_proto::outcome::{Failure, Loss, OutcomeKind};
use muster_proto::task::{InPlace, Template};
use muster_proto::wire::{JobEndCause, Offer, TimeLeft};
use muster_proto::{LinkId, Role, Span};
use muster_testkit::samples;

use crate::harness::{Harness, template};

#[test]
fn task_fails_after_using_up_two_jobs() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(NO_RETRIES), 1);

    use_up_job(&mut harness, "job1");
    assert!(harness.outcomes().is_empty());
    use_up_job(&mut harness, "job2");
    harness.advance(PAST_NEXT_CHECK);

    let kind = &harness.outcomes()[0].kind;
    let OutcomeKind::GivenUp(Failure::OutlastsJobs(job)) = kind else {
        panic!("{kind:?}");
    };
    assert_eq!((job.cause, job.time), (JobEndCause::TimeLimit, JOB_TIME_LIMIT));
    let losses = harness.status().losses;
    assert_eq!(losses, [("job_time_limit".to_owned(), 2)]);
}

#[test]
fn the_second_try_waits_for_nearly_a_whole_job() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(NO_RETRIES), 1);
    let first_job = add_job(&mut harness, "first", JOB_TIME_LIMIT);
    let attempt = harness.take_assigned(first_job)[0];
    harness.advance(JOB_TIME_LIMIT - Span::secs(600));
    let partly_used = add_job(&mut harness, "used", JOB_TIME_LIMIT);
    harness.advance(Span::secs(600));

    end_job(&mut harness, first_job, attempt);

    // `partly_used` has only 50 of its 60 minutes left, so the task waits for a fresh job.
    assert_eq!(harness.take_assigned(partly_used), []);
    let fresh = add_job(&mut harness, "fresh", JOB_TIME_LIMIT);
    assert_eq!(harness.take_assigned(fresh).len(), 1);
}

#[test]
fn task_that_outlasts_jobs_moves_to_a_longer_job() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(NO_RETRIES), 1);
    use_up_job(&mut harness, "job1");
    let second_job = add_job(&mut harness, "job2", JOB_TIME_LIMIT);
    let attempt = harness.take_assigned(second_job)[0];
    harness.advance(JOB_TIME_LIMIT);
    let equal = add_job(&mut harness, "equal", JOB_TIME_LIMIT);
    let longer = add_job(&mut harness, "longer", JOB_TIME_LIMIT + JOB_TIME_LIMIT);

    end_job(&mut harness, second_job, attempt);
    harness.advance(PAST_NEXT_CHECK);

    assert_eq!(harness.take_assigned(equal), []);
    assert_eq!(harness.take_assigned(longer).len(), 1);
    assert!(harness.outcomes().is_empty());
}

#[test]
fn in_place_task_that_outlasts_jobs_only_causes_a_warning() {
    let mut harness = Harness::new();
    let in_place = InPlace {
        directory: "/data/work".to_owned(),
        inode: 1,
        marker: "/data/marker".to_owned(),
        umask: 0o22,
        limits: Vec::new(),
    };
    let template = Template {
        in_place: Some(in_place),
        inputs: Vec::new(),
        outputs: Vec::new(),
        ..template(NO_RETRIES)
    };
    harness.submit_tasks(template, 1);

    for job in ["job1", "job2", "job3", "job4"] {
        use_up_job(&mut harness, job);
        harness.advance(PAST_NEXT_CHECK);
    }

    assert!(harness.outcomes().is_empty());
    let notes = String::from_iter(harness.status().notes.iter().map(ToString::to_string));
    assert!(notes.contains("checkpoints of its own"), "{notes}");
}

fn use_up_job(harness: &mut Harness, name: &str) {
    let worker = add_job(harness, name, JOB_TIME_LIMIT);
    let attempt = harness.take_assigned(worker)[0];
    harness.advance(JOB_TIME_LIMIT);
    end_job(harness, worker, attempt);
}

/// Connects an idle one-core worker whose batch job ends after `span`.
fn add_job(harness: &mut Harness, name: &str, span: Span) -> LinkId {
    let link = harness.connect(&samples::peer(Role::Worker, name));
    harness.offer(link, 1);
    harness.receive(link, TimeLeft { span });
    harness.list_held(link, &[]);
    link
}

/// Acts as a worker whose job ends: withdraws its cores, reports `attempt` lost, and disconnects.
fn end_job(harness: &mut Harness, worker: LinkId, attempt: crate::harness::TaskAttempt) {
    let empty_offer = Offer { shapes: Vec::new(), ..samples::offer(1) };
    harness.receive(worker, empty_offer);
    harness.lose(worker, attempt, Loss::Evicted);
    harness.disconnect(worker);
    harness.tick();
}

const JOB_TIME_LIMIT: Span = Span::secs(3_600);
/// Long enough for the master's once-a-second check for tasks that no job can finish.
const PAST_NEXT_CHECK: Span = Span::secs(2);
const NO_RETRIES: u16 = 0;
