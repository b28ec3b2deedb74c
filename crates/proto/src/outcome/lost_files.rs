//! Changes an outcome whose files were lost before the user received them.

use std::sync::Arc;

use super::{CapturedStream, Failure, OWN_OUTPUT, Outcome, OutcomeKind, RunResult};
use crate::{Digest, RelPath};

impl Outcome {
    /// Removes a lost file. A success becomes a failure if the file was meant for the user.
    pub fn lose_file(&mut self, digest: Digest) {
        let OutcomeKind::Ran { ran, .. } = &mut self.kind else {
            return;
        };
        let ran = Arc::make_mut(ran);
        let mut name = None;
        ran.outputs.retain(|output| {
            let is_lost = output.file.digest == digest && output.is_for_user();
            if is_lost {
                name.get_or_insert_with(|| output.name.clone());
            }
            !is_lost
        });
        for (stream, stream_name) in [(&mut ran.stdout, STDOUT), (&mut ran.stderr, STDERR)] {
            if stream.file.take_if(|file| *file == digest).is_some() {
                stream.bytes = stream.tail.len() as u64;
                name = name.or(RelPath::new(stream_name).ok());
            }
        }
        ran.fail_for_lost(name);
    }

    /// Removes stdout and stderr, which were stored apart from the outcome and are lost. A success
    /// becomes a failure.
    pub fn lose_streams(&mut self) {
        if let OutcomeKind::Ran { ran, .. } = &mut self.kind {
            let ran = Arc::make_mut(ran);
            for stream in [&mut ran.stdout, &mut ran.stderr] {
                if stream.file.is_none() {
                    *stream = CapturedStream::default();
                }
            }
            ran.fail_for_lost(RelPath::new(STDOUT).ok());
        }
    }
}

impl RunResult {
    fn fail_for_lost(&mut self, name: Option<RelPath>) {
        if let (Ok(()), Some(name)) = (&self.result, name) {
            self.result = Err(Failure::OutputGone(OWN_OUTPUT, name));
        }
    }
}

impl super::ReturnedFile {
    /// Returns the digest of an output that a user downloads from the master's store.
    pub fn stored_for_user(&self) -> Option<Digest> {
        (self.is_for_user() && self.direct_number.is_none()).then_some(self.file.digest)
    }
}

const STDOUT: &str = "standard output";
const STDERR: &str = "standard error";
