//! Expires catalog items whose lease is not renewed in time, such as a project's registration. The
//! Raft leader restarts an item's timer whenever it applies a renewal. If the timer fires, the
//! leader proposes an `Expire` command.
//!
//! A renewal can race with the timer, so `Expire` carries the item's renewal count. For example,
//! the timer fires at count 7, but a renewal reaches the log first and raises the count to 8. The
//! `Expire` for count 7 then has no effect (C6 in `docs/reference/guarantees.md`).
//!
//! A new leader restarts all timers, so a change of leader can only extend a lease.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::catalog::{CatalogCommand, Key};
use muster_proto::{Span, Time};

use crate::directory::{Directory, token_key};

/// The leader's lease timers. Empty on all other replicas.
#[derive(Debug, Default)]
pub(crate) struct RegistrationLeases {
    deadlines: BTreeSet<(Time, Key)>,
    /// The deadline and the last seen renewal count of each leased item.
    by_key: BTreeMap<Key, LeaseTimer>,
}

#[derive(Debug)]
struct LeaseTimer {
    deadline: Time,
    renewals: u64,
}

impl RegistrationLeases {
    /// Restarts all timers when this replica becomes leader.
    pub(crate) fn restart_all(&mut self, now: Time, directory: &Directory) {
        self.clear();
        for item in directory.leases() {
            self.set(item.key, now + item.lease, item.renewals);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.deadlines.clear();
        self.by_key.clear();
    }

    /// Updates the timer of the item that a command has changed.
    pub(crate) fn command_applied(
        &mut self,
        now: Time,
        command: &CatalogCommand,
        directory: &Directory,
    ) {
        let key = match command {
            CatalogCommand::Register { key, .. }
            | CatalogCommand::Renew { key, .. }
            | CatalogCommand::Remove { key }
            | CatalogCommand::Claim { key, .. }
            | CatalogCommand::Release { key, .. }
            | CatalogCommand::Expire { key, .. } => key.clone(),
            CatalogCommand::Invite { hash, .. } | CatalogCommand::Redeem { hash } => {
                token_key(hash)
            }
            CatalogCommand::OpenSession
            | CatalogCommand::Put { .. }
            | CatalogCommand::SetPrimary { .. }
            | CatalogCommand::MoveReplica { .. }
            | CatalogCommand::Delete { .. }
            | CatalogCommand::SetCommandVersion { .. }
            | CatalogCommand::CheckHash { .. } => return,
        };
        match directory.get(&key).and_then(|item| Some((item.renewals, item.lease?))) {
            // An unchanged renewal count means that the command was refused, so keep the timer.
            Some((renewals, _))
                if self.by_key.get(&key).is_some_and(|timer| timer.renewals == renewals) => {}
            Some((renewals, lease)) => self.set(&key, now + lease, renewals),
            None => self.remove(&key),
        }
    }

    /// Returns an `Expire` command for each expired lease. The command is returned again after
    /// `EXPIRE_RETRY`, because a proposal can be lost.
    pub(crate) fn take_expired(&mut self, now: Time) -> Vec<CatalogCommand> {
        let mut commands = Vec::new();
        while commands.len() < EXPIRIES_PER_TICK_MAX
            && let Some((deadline, key)) = self.deadlines.first().cloned()
            && deadline <= now
        {
            let renewals = self.by_key.get(&key).map_or(0, |timer| timer.renewals);
            self.set(&key, now + EXPIRE_RETRY, renewals);
            commands.push(CatalogCommand::Expire { key, renewals });
        }
        commands
    }

    fn set(&mut self, key: &Key, deadline: Time, renewals: u64) {
        self.remove(key);
        self.deadlines.insert((deadline, key.clone()));
        self.by_key.insert(key.clone(), LeaseTimer { deadline, renewals });
    }

    fn remove(&mut self, key: &Key) {
        if let Some(LeaseTimer { deadline, .. }) = self.by_key.remove(key) {
            self.deadlines.remove(&(deadline, key.clone()));
        }
    }
}

/// The maximum number of lease expiries proposed in one tick.
const EXPIRIES_PER_TICK_MAX: usize = 256;
/// The delay before a lease's expiry is proposed again.
const EXPIRE_RETRY: Span = Span::secs(5);
