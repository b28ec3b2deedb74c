//! Exponential back-off with jitter, for dialling a peer repeatedly.

use std::net::SocketAddr;
use std::time::Duration;

use muster_host::random_number;
use muster_proto::Role;

use crate::endpoint::{
    ANSWER_TIMEOUT, DialError, DialTimeouts, Link, LinkKind, TCP_DELAY, dial_within,
};
use crate::identity::Credentials;

/// Doubles the delay after each attempt, up to a limit, and adds jitter.
#[derive(Clone, Debug)]
pub struct Backoff {
    step: Duration,
}

impl Default for Backoff {
    fn default() -> Backoff {
        Backoff { step: BACKOFF_MIN }
    }
}

impl Backoff {
    /// Dials with a short timeout, after which the caller should dial again. QUIC resends its first
    /// packet at growing intervals, so one long attempt would be slow to reach a peer that has just
    /// started.
    pub async fn dial(
        &self,
        address: SocketAddr,
        credentials: &Credentials,
        kind: LinkKind,
        roles: &[Role],
    ) -> Result<Link, DialError> {
        let timeouts = DialTimeouts {
            answer: ANSWER_TIMEOUT,
            // Fall back to TCP early if a person is waiting for the command.
            before_tcp: { credentials.peer().role.is_person() }.then_some(TCP_DELAY),
        };
        dial_within(address, credentials, kind, roles, timeouts).await
    }

    /// Returns the next delay, chosen at random between 50 % and 100 % of the current step.
    pub fn next_wait(&mut self) -> Duration {
        let step = self.step;
        self.step = (step * 2).min(BACKOFF_MAX);
        // Use `RandomState` as a source of jitter, because the standard library seeds it randomly.
        let random_permille = u32::try_from(random_number() % 1_000).unwrap_or(0);
        step / 2 + step * random_permille / 2_000
    }
}

/// The initial delay, long enough for a process to restart.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// The maximum delay, chosen so that a process reconnects within two seconds after its peer is
/// back.
pub const BACKOFF_MAX: Duration = Duration::from_secs(2);
