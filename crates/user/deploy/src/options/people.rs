//! The options `--for` and `--for-me`, which restrict a worker to one person's tasks.

use std::path::Path;

use clap::Args;
use muster_plan::task_options::values::parse_name;
use muster_proto::Role;
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_proto::served_people::OWNER;
use muster_transport::keys::JoinedHost;

/// Options that name the person whose tasks a worker runs.
#[derive(Args, Clone, Debug)]
pub struct PersonArgs {
    /// Run only your own tasks, identified by the name under which you joined the federation
    #[arg(long)]
    for_me: bool,
    /// Run only this person's tasks; `owner` means the holder of the federation's key
    #[arg(long = "for", value_name = "PERSON", conflicts_with = "for_me", value_parser = parse_name)]
    person: Option<String>,
}

impl PersonArgs {
    /// Returns the person selected by `--for` or `--for-me`, if any.
    ///
    /// # Errors
    /// Fails if this host's keys cannot be read or do not identify a person.
    pub fn person(&self, keys: &Path) -> Result<Option<String>, CommandError> {
        if !self.for_me {
            return Ok(self.person.clone());
        }
        let Some(host) = JoinedHost::open(keys)? else {
            return Ok(Some(OWNER.to_owned()));
        };
        let peer = host.credentials.peer();
        if peer.role.is_person() || peer.role == Role::Master {
            Ok(Some(peer.name.clone()))
        } else {
            Err(UnknownUser(peer.role).into())
        }
    }
}

/// `--for-me` was given, but this host's certificate identifies a machine rather than a person.
#[derive(Debug, thiserror::Error)]
#[error("this host has joined as a {0}, which does not say who you are; name yourself with --for")]
struct UnknownUser(Role);

impl Diagnostic for UnknownUser {
    fn code(&self) -> &'static str {
        "MU0206"
    }
}
