//! Samples and encoding tests for the frames that report queued tasks, failing hosts and ended
//! batch jobs.

use std::sync::Arc;

use muster_proto::outcome::{Failure, Outcome, OutcomeKind};
use muster_proto::wire::{
    Backlog, CutAttempt, EndedPoolJob, Frame, FreeShape, GrowablePool, JobEnd, JobEndCause,
    JobEnded, Outcomes, Pools, Startable,
};
use muster_proto::{MasterId, Span, TaskId, TemplateId};

use crate::golden::{NEW_WIRE_VERSION, decoded, encoded, golden};
use crate::samples::{attempt_no, run_result};

#[test]
fn host_and_job_frames_match_golden_files() {
    let pools = Frame::from(Pools {
        ended: vec![EndedPoolJob { job: "long-3".to_owned(), cause: JobEndCause::Preempted }],
        growable: vec![GrowablePool { name: "long".to_owned(), time: true, memory: false }],
        ..Pools::default()
    });
    let mut moved_result = run_result(Err(Failure::Exit(127)));
    let moved = Arc::make_mut(&mut moved_result);
    // The task was moved to another host twice, and similar tasks succeed on this host.
    (moved.moves, moved.kind_works_here) = (2, true);
    let outcomes = outcomes([
        OutcomeKind::GivenUp(Failure::OutlastsJobs(job_end(JobEndCause::TimeLimit))),
        OutcomeKind::Ran { attempt_no: attempt_no(1), ran: moved_result },
    ]);
    let frames = [pools, outcomes];
    let bytes = frames.each_ref().map(encoded);
    golden("jobs.hex", &bytes, NEW_WIRE_VERSION);
    assert_eq!(bytes.map(|bytes| decoded(&bytes)), frames.map(Some));
}

pub fn backlog() -> Frame {
    Frame::from(Backlog {
        master: MasterId(9),
        startable: Startable {
            shapes: vec![FreeShape {
                cores_milli: 2_000,
                memory_bytes: 1 << 33,
                workers: 3,
                ..FreeShape::default()
            }],
            unfit: vec![TemplateId(7)],
        },
        tasks: vec![TaskId(3), TaskId(300)],
    })
}

pub fn job_ends() -> Vec<Frame> {
    let frame = |(cause, _)| JobEnded {
        master: MasterId(9),
        end: job_end(cause),
        was_announced: true,
        was_foreseen: false,
        may_grow: true,
        running: 4,
        attempts: vec![CutAttempt {
            task: TaskId(300),
            attempt_no: attempt_no(1),
            saved: Span::secs(60),
            run_time: Span::secs(3_500),
        }],
    };
    JobEndCause::ALL.iter().copied().map(frame).map(Frame::from).collect()
}

pub fn job_end(cause: JobEndCause) -> JobEnd {
    JobEnd { cause, time: Span::secs(3_600), memory_bytes: 1 << 32 }
}

fn outcomes(kinds: impl IntoIterator<Item = OutcomeKind>) -> Frame {
    let outcome = |kind| Outcome {
        task: TaskId(300),
        kind,
        attempts: 3,
        site: "campus".into(),
        output_dir: None,
        mixed_input: None,
    };
    Frame::from(Outcomes { outcomes: kinds.into_iter().map(outcome).collect(), open: 0 })
}
