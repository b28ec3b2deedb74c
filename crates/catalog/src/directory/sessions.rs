//! Sessions: the last command of each client with its reply, so that a repeated command is applied
//! once (C10).
//!
//! A session is opened through the log, so its number is unique. Once a session has been evicted,
//! its commands are refused, because the catalog no longer knows whether the last command was
//! applied.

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
    pub(super) seq: u64,
    pub(super) reply: CommandReply,
}

impl Directory {
    pub(super) fn open_session(&mut self, index: u64, by: &Peer) -> CommandReply {
        let own = self.sessions_by_owner.get(by);
        let is_at_limit = own.is_some_and(|own| own.len() >= SESSIONS_PER_CLIENT_MAX);
        let oldest = match own {
            // A client with too many sessions loses one of its own.
            Some(own) if is_at_limit => own.first(),
            Some(_) | None if self.sessions.len() >= CATALOG_SESSIONS_MAX => {
                self.sessions_by_use.first()
            }
            Some(_) | None => None,
        };
        if let Some((_, oldest)) = oldest.copied() {
            self.remove_session(oldest);
        }
        let reply = CommandReply::SessionOpened { session: index };
        let session = Session {
            owner: by.clone(),
            last_used: index,
            seq: 0,
            reply: reply.clone(),
        };
        self.insert_session(index, session);
        reply
    }

    /// Runs a command unless it is the session's last one, and stores the reply (C10).
    pub(super) fn run_once(
        &mut self,
        index: u64,
        op: CommandId,
        by: &Peer,
        command: &CatalogCommand,
    ) -> CommandReply {
        let Some(session) = self.sessions.get(&op.session) else {
            return CommandReply::Refused(Refusal::UnknownSession);
        };
        if session.owner != *by {
            return CommandReply::Refused(Refusal::UnknownSession);
        }
        let reply = match op.seq.cmp(&session.seq) {
            Ordering::Less => return CommandReply::Refused(Refusal::AlreadySuperseded),
            Ordering::Equal => session.reply.clone(),
            Ordering::Greater => self.run_command(by, command),
        };
        self.remove_session(op.session);
        let session = Session {
            owner: by.clone(),
            last_used: index,
            seq: op.seq,
            reply: reply.clone(),
        };
        self.insert_session(op.session, session);
        reply
    }

    pub(super) fn insert_session(&mut self, number: u64, session: Session) {
        self.hash_sum = self.hash_sum.wrapping_add(hash_of(&(number, &session)));
        self.sessions_by_use.insert((session.last_used, number));
        let own = self
            .sessions_by_owner
            .entry(session.owner.clone())
            .or_default();
        own.insert((session.last_used, number));
        self.sessions.insert(number, session);
    }

    fn remove_session(&mut self, number: u64) {
        let Some(session) = self.sessions.remove(&number) else {
            return;
        };
        self.sessions_by_use.remove(&(session.last_used, number));
        if let Some(own) = self.sessions_by_owner.get_mut(&session.owner) {
            own.remove(&(session.last_used, number));
            if own.is_empty() {
                self.sessions_by_owner.remove(&session.owner);
            }
        }
        self.hash_sum = self.hash_sum.wrapping_sub(hash_of(&(number, session)));
    }
}
