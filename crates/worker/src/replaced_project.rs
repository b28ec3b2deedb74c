//! Handles a project that was recreated under the same name. The old project's attempts are dropped
//! when the new project needs their resources.
//!
//! This only applies to a worker that is connected directly to a master. Under a foreman, the
//! foreman drops those attempts.

use muster_proto::{MasterId, Peer, Role, TaskKey};

use crate::{Effect, Worker};

/// The masters to which this worker has been connected directly.
#[derive(Debug, Default)]
pub(crate) struct DirectMasters {
    /// The name and ID of the master that last assigned tasks.
    last: Option<(Peer, MasterId)>,
    /// The masters that were replaced by another master with the same name, but still have attempts
    /// here.
    replaced: Vec<MasterId>,
}

impl DirectMasters {
    /// Returns the master that last assigned tasks.
    pub(crate) fn last_id(&self) -> Option<MasterId> {
        self.last.as_ref().map(|(_, master)| *master)
    }
}

impl Worker {
    /// Drops attempts of replaced masters until the tasks that `master` has just assigned fit.
    pub(crate) fn drop_replaced_attempts(&mut self, master: MasterId, out: &mut Vec<Effect>) {
        let Some(parent) = self.parent.as_ref().filter(|parent| parent.peer.role == Role::Master)
        else {
            return;
        };
        if self.direct_masters.last.as_ref().is_none_or(|(_, last)| *last != master) {
            // The master has changed. If the previous master had the same name, its project was
            // recreated.
            let last = self.direct_masters.last.replace((parent.peer.clone(), master));
            self.direct_masters.replaced.retain(|other| *other != master);
            self.direct_masters
                .replaced
                .extend(last.filter(|(peer, _)| *peer == parent.peer).map(|(_, last)| last));
        }
        if self.direct_masters.replaced.is_empty() {
            return;
        }
        let keys = self.attempts.keys().copied();
        let mut old_tasks: Vec<TaskKey> =
            keys.filter(|key| self.direct_masters.replaced.contains(&key.master)).collect();
        if old_tasks.is_empty() {
            self.direct_masters.replaced.clear();
        }
        old_tasks.sort_unstable();
        while self.is_overcommitted()
            && let Some(key) = old_tasks.pop()
        {
            self.drop_attempt(key, out);
        }
    }

    /// Returns whether the attempts together need more resources than the worker has.
    fn is_overcommitted(&self) -> bool {
        let amounts = |resources: muster_proto::Resources| {
            [
                resources.cores_milli.into(),
                resources.gpus.into(),
                resources.memory_bytes,
                resources.disk_bytes,
            ]
        };
        // An amount becomes `None` once the attempts need more of that resource than there is.
        let mut remaining = amounts(self.config.shape).map(Some);
        for attempt in self.attempts.values() {
            for (remaining, needed) in remaining.iter_mut().zip(amounts(attempt.template.resources))
            {
                *remaining = remaining.and_then(|remaining| remaining.checked_sub(needed));
            }
        }
        remaining.contains(&None)
    }
}
