//! Reads from the standard error of `ssh -v` how far a login got. The exit status is no help,
//! because it is 255 after every failure, and the wording of network errors changes between
//! releases of OpenSSH.

use std::path::Path;
use std::time::Duration;

/// How a login has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginFailure {
    /// No server has shown its host key, so nobody has seen a login.
    Unreached,
    /// A server has rejected a credential or asked for a password, or its host key has changed.
    Rejected,
    /// A server kept the login waiting, for example for the answer to a push.
    Hung,
    Other,
}

/// The standard error of `ssh`, of its jump hosts' `ssh`, and of the remote command.
pub struct SshLog(pub String);

impl SshLog {
    pub fn read(path: &Path) -> SshLog {
        SshLog(String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned())
    }

    /// Wraps a remote command so that its start shows in the log.
    pub fn announcing(command: Vec<String>) -> Vec<String> {
        let script = format!(r#"echo >&2; echo {START_LINE} >&2; exec "$@""#);
        ["sh".to_owned(), "-c".to_owned(), script, "sh".to_owned()]
            .into_iter()
            .chain(command)
            .collect()
    }

    /// Returns whether a command from [`SshLog::announcing`] has started.
    pub fn has_started(&self) -> bool {
        self.0.lines().any(|line| line == START_LINE)
    }

    /// Classifies a login that has failed after `duration`.
    pub fn failure(&self, duration: Duration) -> LoginFailure {
        let count = |starts: &[&str]| {
            let is_match = |line: &&str| starts.iter().any(|start| line.starts_with(start));
            self.0.lines().filter(is_match).count()
        };
        let host_keys = count(&["debug1: Server host key", "debug1: Server host certificate"]);
        // Since OpenSSH 8.7, only the first of these lines is printed. Before, both were.
        let logins =
            count(&["Authenticated to "]).max(count(&["debug1: Authentication succeeded"]));
        // A second factor may also be checked by a command that the server runs before ours.
        let was_waiting =
            !self.has_started() && (host_keys > logins || count(&["debug1: Sending command"]) > 0);
        if self.rejection().is_some() {
            LoginFailure::Rejected
        } else if host_keys == 0 && !self.has_started() {
            LoginFailure::Unreached
        } else if was_waiting && duration >= HANG_MIN {
            LoginFailure::Hung
        } else {
            LoginFailure::Other
        }
    }

    /// Returns the line that says that the login needs the user.
    pub fn rejection(&self) -> Option<&str> {
        let is_rejection = |line: &&str| LOGIN_FAILURE_TEXTS.iter().any(|text| line.contains(text));
        let rejection = self.messages().filter(is_rejection).last()?;
        Some(if self.0.contains("Session open refused by peer") {
            "its sshd allows no second session for one login (MaxSessions)"
        } else {
            rejection
        })
    }

    /// Returns the line that best explains a failure.
    pub fn reason(&self) -> Option<&str> {
        self.rejection().or_else(|| self.messages().last()).map(str::trim)
    }

    /// Returns the lines that are meant for people. Once the command has started, the earlier lines
    /// do not count, because the shell's start-up files may print anything.
    fn messages(&self) -> impl Iterator<Item = &str> {
        let start = self.0.lines().position(|line| line == START_LINE);
        let lines = self.0.lines().skip(start.map_or(0, |start| start + 1));
        lines.filter(|line| {
            !line.trim().is_empty() && !VERBOSE_STARTS.iter().any(|start| line.starts_with(start))
        })
    }
}

const START_LINE: &str = "muster-command-has-started";
const LOGIN_FAILURE_TEXTS: [&str; 5] = [
    "Permission denied (",
    "Permission denied, ",
    "Permission denied: ssh",
    "authentication failures",
    "Host key verification failed",
];
/// The beginnings of the lines that `-v` adds.
const VERBOSE_STARTS: [&str; 6] = [
    "debug",
    "OpenSSH_",
    "Authenticated ",
    "Transferred: ",
    "Bytes per second",
    "Killed by signal",
];
/// A failed login that took this long counts as hung. It is less than the ten seconds after which
/// `ssh` gives up on a jump host.
const HANG_MIN: Duration = Duration::from_secs(8);

#[cfg(test)]
mod tests {
    use super::LoginFailure::{Hung, Other, Rejected, Unreached};
    use super::*;

    #[test]
    fn a_failure_is_classified_by_how_far_the_login_got() {
        let key = "debug1: Server host key: ssh-ed25519 SHA256:x\r\n";
        let login = format!("{key}Authenticated to jump using \"publickey\".\r\n");
        let sent = format!("{login}debug1: Sending command: sh -c 'echo {START_LINE}'\r\n");
        for (log, seconds, expected) in [
            ("Connection closed by 10.0.0.2 port 22".to_owned(), 10, Unreached),
            (
                format!("{key}me@jump: Permission denied (password).\nConnection closed"),
                0,
                Rejected,
            ),
            (format!("{key}Closed for maintenance\nConnection closed"), 0, Other),
            (format!("{key}Connection closed"), 60, Hung),
            (format!("{login}Connection timed out during banner exchange"), 10, Other),
            (sent.clone(), 60, Hung),
            (format!("{sent}x: Permission denied (13)\n{START_LINE}\nsh: not found"), 60, Other),
        ] {
            assert_eq!(
                SshLog(log.clone()).failure(Duration::from_secs(seconds)),
                expected,
                "{log}"
            );
        }
    }
}
