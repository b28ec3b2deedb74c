//! Samples and encoding tests for the frames that report queued tasks, failing hosts and ended
//! batch jobs.

use std::sync::Arc;

use muster_proto::outcome::{Failure, Outcome, OutcomeKind};
use muster_proto::wire::{
    Backlog, CutAttempt, EndedPoolJob, Frame, GrowablePool, JobEnd, JobEndCause, JobEnded,
    Outcomes, Pools,
};
use muster_proto::{MasterId, Span, TaskId};

use crate::golden::{decoded, encoded, golden};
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
    for frame in [pools, outcomes] {
        let name = format!("{:03}-{:?}-jobs.10.hex", frame.kind() as u16, frame.kind());
        golden(&name, &[encoded(&frame)], "a released payload is frozen");
        assert_eq!(decoded(&encoded(&frame)), Some(frame));
    }
}

pub fn backlog() -> Frame {
    Frame::from(Backlog {
        master: MasterId(9),
        free_cores: 256,
        startable: None,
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
    // The golden file has the causes of wire version 10.
    JobEndCause::ALL[..4].iter().copied().map(frame).map(Frame::from).collect()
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
