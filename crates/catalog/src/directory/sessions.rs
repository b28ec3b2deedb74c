//! Client sessions of the catalog. A session stores the reply to the client's last command, so that
//! a retried command is applied only once (C10 in `docs/reference/guarantees.md`).
//!
//! A session's number is the Raft log index of the command that opened it, so it is unique.
//!
//! When there are too many sessions, the least recently used session is evicted. Its commands are
//! then refused, because the catalog can no longer tell a retry from a new command.

use std::cmp::Ordering;

use muster_proto::Peer;
use muster_proto::catalog::{CatalogCommand, CommandId, CommandReply, Refusal};
use muster_proto::limits::{CATALOG_SESSIONS_MAX, SESSIONS_PER_CLIENT_MAX};
use serde::{Deserialize, Serialize};

use super::Directory;
use super::keys::hash_of;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Session {
    pub(super) owner: Peer,
    /// The log index of the session's last command.
    pub(super) last_used: u64,
    /// The client's sequence number for the last command.
    pub(super) seq: u64,
    pub(super) reply: CommandReply,
}

/// A session's last use. The least recently used session sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionUse {
    pub log_index: u64,
    pub number: u64,
}

impl Directory {
    pub(super) fn open_session(&mut self, log_index: u64, requester: &Peer) -> CommandReply {
        let client_sessions = self.sessions_by_owner.get(requester);
        let is_at_limit = client_sessions
            .is_some_and(|client_sessions| client_sessions.len() >= SESSIONS_PER_CLIENT_MAX);
        let oldest = match client_sessions {
            // If the client is at its limit, evict its own oldest session, not another client's.
            Some(client_sessions) if is_at_limit => client_sessions.first(),
            Some(_) | None if self.sessions.len() >= CATALOG_SESSIONS_MAX => {
                self.sessions_by_use.first()
            }
            Some(_) | None => None,
        };
        if let Some(oldest) = oldest.map(|last_use| last_use.number) {
            self.remove_session(oldest);
        }
        let reply = CommandReply::SessionOpened { session: log_index };
        let session = Session {
            owner: requester.clone(),
            last_used: log_index,
            seq: 0,
            reply: reply.clone(),
        };
        self.insert_session(log_index, session);
        reply
    }

    /// Runs a command and stores the reply. A retry of the session's last command gets the stored
    /// reply instead.
    pub(super) fn run_once(
        &mut self,
        log_index: u64,
        command_id: CommandId,
        requester: &Peer,
        command: &CatalogCommand,
    ) -> CommandReply {
        let Some(session) = self.sessions.get(&command_id.session) else {
            return CommandReply::Refused(Refusal::UnknownSession);
        };
        if session.owner != *requester {
            return CommandReply::Refused(Refusal::UnknownSession);
        }
        let reply = match command_id.seq.cmp(&session.seq) {
            Ordering::Less => return CommandReply::Refused(Refusal::AlreadySuperseded),
            Ordering::Equal => session.reply.clone(),
            Ordering::Greater => self.run_command(requester, command),
        };
        self.remove_session(command_id.session);
        let session = Session {
            owner: requester.clone(),
            last_used: log_index,
            seq: command_id.seq,
            reply: reply.clone(),
        };
        self.insert_session(command_id.session, session);
        reply
    }

    pub(super) fn insert_session(&mut self, number: u64, session: Session) {
        self.hash_sum = self.hash_sum.wrapping_add(hash_of(&(number, &session)));
        let last_use = SessionUse { log_index: session.last_used, number };
        self.sessions_by_use.insert(last_use);
        let client_sessions = self.sessions_by_owner.entry(session.owner.clone()).or_default();
        client_sessions.insert(last_use);
        self.sessions.insert(number, session);
    }

    fn remove_session(&mut self, number: u64) {
        let Some(session) = self.sessions.remove(&number) else {
            return;
        };
        let last_use = SessionUse { log_index: session.last_used, number };
        self.sessions_by_use.remove(&last_use);
        if let Some(client_sessions) = self.sessions_by_owner.get_mut(&session.owner) {
            client_sessions.remove(&last_use);
            if client_sessions.is_empty() {
                self.sessions_by_owner.remove(&session.owner);
            }
        }
        self.hash_sum = self.hash_sum.wrapping_sub(hash_of(&(number, session)));
    }
}
