//! Exponential back-off with jitter, for dialling a peer repeatedly.

use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::time::Duration;

use muster_proto::Role;

use crate::endpoint::{
    ANSWER_TIMEOUT, DialError, Link, LinkKind, Patience, TCP_DELAY, dial_within,
};
use crate::identity::Credentials;

/// Doubles the wait after each try, up to a limit, with jitter.
#[derive(Clone, Debug)]
pub struct Backoff {
    next: Duration,
}

impl Default for Backoff {
    fn default() -> Backoff {
        Backoff { next: BACKOFF_MIN }
    }
}

impl Backoff {
    /// Dials with a short timeout. A parent that starts in the meantime has missed the first
    /// packets, which are only retransmitted at growing intervals.
    pub async fn dial(
        &self,
        address: SocketAddr,
        credentials: &Credentials,
        kind: LinkKind,
        roles: &[Role],
    ) -> Result<Link, DialError> {
        let patience = Patience {
            answer: ANSWER_TIMEOUT,
            // Fall back to TCP early if a person is waiting for the command.
            before_tcp: { credentials.peer().role.is_person() }.then_some(TCP_DELAY),
        };
        dial_within(address, credentials, kind, roles, patience).await
    }

    /// Returns the next wait: between half of the current step and all of it.
    pub fn next_wait(&mut self) -> Duration {
        let step = self.next;
        self.next = (step * 2).min(BACKOFF_MAX);
        // The standard library seeds this state from the system's random number generator.
        let random = u32::try_from(RandomState::new().hash_one(0) % 1_000).unwrap_or(0);
        step / 2 + step * random / 2_000
    }
}

/// The first wait: longer than a process takes to restart.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// The longest wait, so that children reconnect within two seconds of their parent's return.
pub const BACKOFF_MAX: Duration = Duration::from_secs(2);
