//! Answers the parent's requests for the output that a running task has written so far. The task
//! runner does the reading.

use muster_bookkeeping::send_now;
use muster_proto::machine::Output;
use muster_proto::wire::{OutputChunk, OutputUnavailable, ReadOutput, ReadOutputReply};
use muster_proto::{AttemptId, LinkId, TaskKey, Time};

use crate::attempts::AttemptStage;
use crate::{Effect, OutputRead, RunnerCommand, Worker};

impl Worker {
    /// Passes the parent's request to the task runner, or answers that there is no output yet.
    pub(crate) fn read_output(
        &mut self,
        now: Time,
        link: LinkId,
        read: ReadOutput,
        out: &mut Vec<Effect>,
    ) {
        let task = read.task;
        let key = read.master.map(|master| TaskKey { master, task });
        let attempt = key.and_then(|key| Some((key, self.attempts.get(&key)?)));
        // The task runner reads the output of whichever task occupies the slot. If task B is queued
        // behind task A, B starts as soon as A ends, and a read meant for A could return B's
        // output. So read only if no other task is or can be queued in the slot (`is_exclusive`).
        let execution = attempt.and_then(|(key, attempt)| match attempt.stage {
            AttemptStage::Running { execution } if self.slots.is_exclusive(now, execution) => {
                let attempt_no = attempt.attempt_no;
                Some((execution, AttemptId { key, attempt_no }))
            }
            AttemptStage::Parked
            | AttemptStage::Staging { .. }
            | AttemptStage::Waiting
            | AttemptStage::Running { .. }
            | AttemptStage::Held { .. } => None,
        });
        out.push(match execution {
            Some((execution, attempt)) => {
                Output::Local(RunnerCommand::ReadOutput(Box::new(OutputRead {
                    execution,
                    attempt,
                    source: read.source,
                    from: read.from,
                    link,
                    request: read.ask,
                })))
            }
            // `read.ask` is the id of the parent's request.
            None => reply(link, read.ask, Err(OutputUnavailable::Waiting)),
        });
    }

    /// Replies to the parent with what the task runner has read. The data is discarded if the
    /// execution has ended meanwhile, because it could then come from the next execution in the
    /// slot.
    pub(crate) fn answer_read(
        &self,
        read: &OutputRead,
        result: Result<OutputChunk, OutputUnavailable>,
        out: &mut Vec<Effect>,
    ) {
        if self.link() != Some(read.link) {
            return;
        }
        let result = if self.slots.contains(read.execution) {
            result
        } else {
            Err(OutputUnavailable::Waiting)
        };
        out.push(reply(read.link, read.request, result));
    }
}

fn reply(link: LinkId, request_id: u64, result: Result<OutputChunk, OutputUnavailable>) -> Effect {
    send_now(link, ReadOutputReply { ask: request_id, seen: result })
}
