//! The frames about the live output of tasks.

use muster_proto::TaskId;
use muster_proto::wire::{
    Frame, OutputChunk, OutputSource, OutputUnavailable, ReadOutput, ReadOutputReply,
};

use crate::samples::{MASTER, attempt_no, path};

pub fn output_requests() -> Vec<Frame> {
    let below = ReadOutput {
        ask: 300,
        master: Some(MASTER),
        task: TaskId(7),
        source: OutputSource::Stdout,
        from: 1 << 20,
    };
    let of = |source| ReadOutput {
        master: None,
        source,
        ..below.clone()
    };
    let asked = [
        OutputSource::Stderr,
        OutputSource::File(path("out/größe.log")),
    ]
    .map(of);
    [below].into_iter().chain(asked).map(Frame::from).collect()
}

pub fn peeked() -> Vec<Frame> {
    let chunk = OutputChunk {
        attempt_no: attempt_no(1),
        at: 300,
        bytes: b"energy 7\n\xff".to_vec(),
    };
    let unseen = [
        OutputUnavailable::Waiting,
        OutputUnavailable::Ended,
        OutputUnavailable::Unknown,
        OutputUnavailable::NoFile,
    ];
    let seen = [Ok(chunk)].into_iter().chain(unseen.map(Err));
    seen.map(|seen| Frame::from(ReadOutputReply { ask: 300, seen }))
        .collect()
}
