//! A hash over all events, for checking determinism. Equal seeds give equal hashes, and almost any
//! difference in the events changes the hash.

use muster_proto::wire::Frame;
use muster_proto::{AttemptId, Digest, Time};

use crate::actor::{ActorId, Observation, Observer};
use muster_proto::rng::mix;

/// A running hash over all observed events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventHash {
    value: u64,
    event_count: u64,
    scratch: Vec<u8>,
    hashed_content: HashedContent,
}

/// The part of a frame or a record that is hashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HashedContent {
    /// Every byte.
    Everything,
    /// Only the kind and the length.
    KindsAndLengths,
}

impl EventHash {
    /// Creates a hash over full contents.
    pub fn new() -> Self {
        Self {
            value: FNV_BASIS,
            event_count: 0,
            scratch: Vec::new(),
            hashed_content: HashedContent::Everything,
        }
    }

    /// Creates a hash over the kinds and lengths of frames and records, which is much faster.
    pub fn without_contents() -> Self {
        Self { hashed_content: HashedContent::KindsAndLengths, ..Self::new() }
    }

    pub fn value(&self) -> u64 {
        mix(self.value ^ self.event_count)
    }

    /// Returns how many events were hashed.
    pub fn event_count(&self) -> u64 {
        self.event_count
    }

    fn add_word(&mut self, word: u64) {
        self.value = mix(self.value ^ word).wrapping_mul(FNV_PRIME);
    }

    fn add_bytes(&mut self, bytes: &[u8]) {
        self.add_word(bytes.len() as u64);
        if self.hashed_content == HashedContent::KindsAndLengths {
            return;
        }
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.add_word(u64::from_le_bytes(word));
        }
    }

    /// Hashes an event as one word. `tag` is an arbitrary number for each kind of observation.
    fn add_event(&mut self, tag: u64, actor: ActorId, detail: u64) {
        self.add_word(tag << 56 | (actor.0 as u64) << 32 | detail);
    }

    fn add_frame(&mut self, frame: &Frame) {
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.clear();
        frame.encode(&mut scratch);
        self.add_bytes(&scratch);
        self.scratch = scratch;
    }

    /// Hashes an observation that concerns an attempt.
    fn add_attempt_event(&mut self, tag: u64, actor: ActorId, value: u64, attempt: AttemptId) {
        self.add_event(tag, actor, value);
        self.add_attempt(attempt);
    }

    fn add_attempt(&mut self, attempt: AttemptId) {
        self.add_word(attempt.key.master.0);
        self.add_word(attempt.key.task.0);
        self.add_word(
            u64::from(attempt.attempt_no.epoch.0) << 32 | u64::from(attempt.attempt_no.n),
        );
    }

    fn add_digest(&mut self, digest: Digest) {
        for word in digest.0.as_chunks::<8>().0 {
            self.add_word(u64::from_le_bytes(*word));
        }
    }
}

impl Default for EventHash {
    fn default() -> Self {
        Self::new()
    }
}

impl Observer for EventHash {
    fn observe(&mut self, now: Time, observation: &Observation<'_>) {
        self.event_count += 1;
        self.add_word(now.0);
        match observation {
            Observation::ProcessStarted { actor, incarnation } => {
                self.add_event(1, *actor, u64::from(*incarnation))
            }
            Observation::ProcessKilled { actor } => self.add_event(2, *actor, 0),
            Observation::LinkUp { actor, peer } => self.add_event(3, *actor, peer.0 as u64),
            Observation::LinkDown { actor, peer } => self.add_event(4, *actor, peer.0 as u64),
            Observation::FrameSent { from, to, frame, bytes, .. } => {
                self.add_event(5, *from, to.0 as u64);
                match self.hashed_content {
                    HashedContent::Everything => self.add_frame(frame),
                    HashedContent::KindsAndLengths => {
                        self.add_word((frame.kind() as u64) << 32 | *bytes as u64)
                    }
                }
            }
            Observation::FrameReceived { from, to, frame, .. } => {
                self.add_event(6, *from, to.0 as u64);
                self.add_word(frame.kind() as u64);
            }
            Observation::RecordDurable { actor, record } => {
                self.add_event(7, *actor, 0);
                self.add_bytes(record);
            }
            Observation::FetchEnded { actor, digest, result, .. } => {
                self.add_event(8, *actor, *result as u64);
                self.add_digest(*digest);
            }
            // The frames that follow a repeat are hashed.
            Observation::TaskRepeated { .. } => {}
            Observation::DataWritten { file, .. } => self.add_digest(file.digest),
            Observation::ContentDeleted { actor, digest } => {
                self.add_event(9, *actor, 0);
                self.add_digest(*digest);
            }
            Observation::RunStarted { actor, run } => {
                self.add_attempt_event(10, *actor, 0, run.attempt);
            }
            Observation::RunEnded { actor, attempt, result } => {
                self.add_attempt_event(11, *actor, u64::from(result.result.is_ok()), *attempt)
            }
            Observation::RunKilled { actor, attempt, .. } => {
                self.add_attempt_event(12, *actor, 0, *attempt);
            }
            Observation::Operated { actor, .. } => self.add_event(15, *actor, 0),
            Observation::DiskStalled { actor } => self.add_event(16, *actor, 0),
            Observation::FilesDestroyed { actor, digests } => {
                self.add_event(13, *actor, digests.len() as u64)
            }
            Observation::DiskLost { actor } => self.add_event(13, *actor, 0),
            Observation::InvariantBroken { checker, description } => {
                self.add_bytes(checker.as_bytes());
                self.add_bytes(description.as_bytes());
            }
        }
    }
}

/// FNV's 64-bit offset basis.
const FNV_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
/// FNV's 64-bit prime.
const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;
