//! The saved state of a tunnel, and the rule that decides when it may log in again.
//!
//! Muster must never get an account locked, or flood a phone with the pushes of a second factor. So
//! the next attempt depends on how far the last login got; see [`LoginFailure`].

use muster_session::FileError;
use serde::{Deserialize, Serialize};

use crate::private_file;
use crate::remote_site::ssh_log::LoginFailure;
use crate::services::definition::ServiceDefinition;

/// The keeper's persistent state, stored in its service directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TunnelState {
    pub is_open: bool,
    /// The release of the far end, while the tunnel is open.
    pub release: String,
    /// The message of the last failure.
    pub reason: Option<String>,
    /// The number of logins in a row that have hung. A rejection counts as the maximum.
    failed_logins: u32,
    /// Whether the host's sshd forbids forwarding.
    pub is_forbidden: bool,
    /// The number of attempts since the tunnel was open that have failed after reaching a server.
    late_failures: usize,
    /// The earliest time of the next login, in milliseconds since 1970.
    next_login_ms: u64,
    /// A shared connection of the user's that has stopped working; see [`Ssh::shared_connection`].
    pub avoided_connection: Option<String>,
}

impl TunnelState {
    pub fn of(service: &ServiceDefinition) -> TunnelState {
        private_file::read(&service.log().with_file_name(STATE_FILE))
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    pub fn save(&self, service: &ServiceDefinition) -> Result<(), FileError> {
        private_file::write(&service.log().with_file_name(STATE_FILE), self)
    }

    pub fn needs_login(&self) -> bool {
        self.failed_logins >= FAILED_LOGINS_MAX
    }

    /// Returns when the keeper may log in by itself, or `None` if the user must act first.
    pub fn next_login_ms(&self, now_ms: u64) -> Option<u64> {
        // A time beyond the longest pause was saved before the clock was set back.
        let is_plausible = self.next_login_ms <= now_ms + LATE_PAUSES_MS[LATE_PAUSES_MS.len() - 1];
        (!self.needs_login() && !self.is_forbidden).then_some(if is_plausible {
            self.next_login_ms
        } else {
            now_ms
        })
    }

    /// Records a failed login. `short_pause_ms` applies if no server was reached.
    pub fn note_failure(&mut self, now_ms: u64, failure: LoginFailure, short_pause_ms: u64) {
        self.failed_logins = match failure {
            LoginFailure::Unreached => return self.next_login_ms = now_ms + short_pause_ms,
            LoginFailure::Rejected => FAILED_LOGINS_MAX,
            LoginFailure::Hung => self.failed_logins + 1,
            LoginFailure::Other => 0,
        };
        self.next_login_ms =
            now_ms + LATE_PAUSES_MS[self.late_failures.min(LATE_PAUSES_MS.len() - 1)];
        self.late_failures += 1;
    }

    /// Returns the state to save during a login. If the keeper is killed meanwhile, its successor
    /// pauses as after a failure.
    pub fn during_login(&self, now_ms: u64) -> TunnelState {
        let mut state = self.clone();
        state.note_failure(now_ms, LoginFailure::Other, 0);
        TunnelState { failed_logins: self.failed_logins, ..state }
    }

    /// Returns the state in which a restarted keeper tries once more at once, because the user has
    /// asked for that.
    pub fn for_one_more_try(self) -> TunnelState {
        TunnelState {
            failed_logins: self.failed_logins.min(FAILED_LOGINS_MAX - 1),
            avoided_connection: self.avoided_connection,
            ..TunnelState::default()
        }
    }

    /// Returns the state of a tunnel that has just opened.
    pub fn opened(&self, release: String) -> TunnelState {
        TunnelState {
            is_open: true,
            release,
            avoided_connection: self.avoided_connection.clone(),
            ..TunnelState::default()
        }
    }
}

const STATE_FILE: &str = "tunnel.json";
/// Computing centres lock accounts after three or more failed logins.
const FAILED_LOGINS_MAX: u32 = 2;
/// The pauses after attempts that a server has seen. The last one repeats.
const LATE_PAUSES_MS: [u64; 4] = [5_000, 30_000, 600_000, 1_800_000];

#[cfg(test)]
mod tests {
    use super::LoginFailure::{Hung, Other, Rejected, Unreached};
    use super::*;

    /// Returns the pause in seconds after each failure. The state is saved and read in between.
    fn pauses(failures: &[LoginFailure]) -> Vec<Option<u64>> {
        let mut state = TunnelState::default();
        let pause_after = |failure: &LoginFailure| {
            state.note_failure(0, *failure, 2_000);
            state = serde_json::from_value(serde_json::to_value(&state).unwrap()).unwrap();
            state.next_login_ms(0).map(|ms| ms / 1_000)
        };
        failures.iter().map(pause_after).collect()
    }

    #[test]
    fn the_next_login_depends_on_how_far_the_last_one_got() {
        assert_eq!(pauses(&[Unreached; 9]), [Some(2); 9]);
        assert_eq!(pauses(&[Other; 5]), [5, 30, 600, 1_800, 1_800].map(Some));
        assert_eq!(pauses(&[Rejected]), [None]);
        assert_eq!(pauses(&[Hung, Unreached, Hung]), [Some(5), Some(2), None]);
        assert_eq!(pauses(&[Hung, Other, Hung]), [5, 30, 600].map(Some));
    }

    #[test]
    fn the_user_gets_exactly_one_more_try() {
        let mut state = TunnelState::default();
        state.note_failure(0, Rejected, 0);

        let mut state = state.for_one_more_try();

        assert_eq!(state.next_login_ms(7), Some(0));
        state.note_failure(0, Hung, 0);
        assert_eq!(state.next_login_ms(7), None);
    }
}
