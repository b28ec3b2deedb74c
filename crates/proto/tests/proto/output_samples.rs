//! Sample requests and replies for reading a running task's output, for the golden-file tests.

use muster_proto::TaskId;
use muster_proto::wire::{
    Frame, OutputChunk, OutputSource, OutputUnavailable, ReadOutput, ReadOutputReply,
};

use crate::samples::{MASTER, attempt_no, path};

pub fn output_requests() -> Vec<Frame> {
    let forwarded_request = ReadOutput {
        ask: 300,
        master: Some(MASTER),
        task: TaskId(7),
        source: OutputSource::Stdout,
        from: 1 << 20,
    };
    let user_request = |source| ReadOutput { master: None, source, ..forwarded_request.clone() };
    let user_requests =
        [OutputSource::Stderr, OutputSource::File(path("out/größe.log"))].map(user_request);
    [forwarded_request].into_iter().chain(user_requests).map(Frame::from).collect()
}

pub fn output_replies() -> Vec<Frame> {
    let chunk =
        OutputChunk { attempt_no: attempt_no(1), at: 300, bytes: b"energy 7\n\xff".to_vec() };
    let errors = [
        OutputUnavailable::Waiting,
        OutputUnavailable::Ended,
        OutputUnavailable::Unknown,
        OutputUnavailable::NoFile,
    ];
    let results = [Ok(chunk)].into_iter().chain(errors.map(Err));
    results.map(|seen| Frame::from(ReadOutputReply { ask: 300, seen })).collect()
}
