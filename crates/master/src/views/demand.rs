//! Tells pools which tasks wait for workers, and users why pools start none.

use muster_proto::{LinkId, TaskId};
use muster_sched::send_now;

use crate::{Effect, Master};

impl Master {
    /// Answers with a share of the waiting tasks. A site that is drained gets none, and others its share.
    pub(crate) fn answer_demand(&mut self, link: LinkId, workers: u32, out: &mut Vec<Effect>) {
        let drained = self.sched.drained_names();
        let child = self.children.child_at(link);
        let site = child.and_then(|child| self.children.peer_of(child));
        let is_drained = site.is_some_and(|peer| drained.contains(&peer.site));
        let room = if is_drained { 0 } else { workers };
        self.pools.set_room(link, room);
        let waiting = self.sched.waiting_tasks();
        let demand = self
            .pools
            .demand(link, &waiting, &self.children, &self.sched);
        out.push(send_now(link, demand));
    }

    /// Says why pools start no workers for the tasks that no present worker can take.
    pub(crate) fn pool_notes(&self) -> Vec<String> {
        let excess = self.sched.excessive_request().map(|request| {
            let total = self.sched.project_resources();
            format!("tasks need {request}, and the project has only {total}")
        });
        if self.pools.notes().is_empty() {
            return Vec::from_iter(excess);
        }
        let unserved = self.sched.unserved_tasks();
        let notes = self
            .pools
            .notes()
            .iter()
            .filter(|note| unserved.iter().any(|tasks| note.concerns(tasks)));
        notes.map(|note| note.text.clone()).chain(excess).collect()
    }

    /// Says why pools start no worker for a task that waits.
    pub(crate) fn pool_notes_of(&self, task: TaskId) -> Vec<&str> {
        let kind = self.sched.kind_of_waiting(self.key(task));
        let notes = self
            .pools
            .notes()
            .iter()
            .filter(|note| kind.iter().any(|tasks| note.concerns(tasks)));
        notes.map(|note| note.text.as_str()).collect()
    }
}
