//! Tells the pools of this site, and of sites below, which tasks wait for workers.

use muster_proto::LinkId;
use muster_proto::limits::POOL_NOTES_MAX;
use muster_proto::wire::{Demand, PoolCapacity, PoolNote, WaitingTasks};
use muster_sched::send_now;

use crate::{Effect, Foreman};

impl Foreman {
    /// Answers with a share of the tasks that wait here and, as parents last said, there. Asks the parents again.
    pub(crate) fn answer_demand(&mut self, link: LinkId, workers: u32, out: &mut Vec<Effect>) {
        let is_open = self.is_open();
        self.pools.set_room(link, if is_open { workers } else { 0 });
        self.send_room(out);
        if !is_open {
            return out.push(send_now(link, Demand::default()));
        }
        let mut waiting = self.sched.waiting_tasks();
        waiting.extend(self.parents.demand().cloned());
        let cores_left = self.cores_milli_left();
        waiting.retain(|tasks| {
            self.serves_waiting(tasks) && u64::from(tasks.resources.cores_milli) <= cores_left
        });
        let demand = self
            .pools
            .demand(link, &waiting, &self.children, &self.sched);
        out.push(send_now(link, demand));
    }

    /// Returns why the pools of this site and those below start no workers.
    pub(crate) fn pool_notes(&self) -> Vec<PoolNote> {
        let text = format!(
            "the rules of the site of {} exclude the submitter of waiting tasks, so its pools start no workers for them",
            self.config.name
        );
        let excluded = self
            .parents
            .demand()
            .filter(|tasks| !self.serves_waiting(tasks));
        let excluded = excluded.map(|tasks| PoolNote::new(Some(tasks), &text));
        self.pools
            .notes()
            .iter()
            .cloned()
            .chain(excluded)
            .take(POOL_NOTES_MAX)
            .collect()
    }

    /// Notes a parent's waiting tasks.
    pub(crate) fn set_demand(&mut self, link: LinkId, tasks: Vec<WaitingTasks>) {
        let before = self.pool_notes();
        self.parents.set_demand(link, tasks);
        if self.pool_notes() != before {
            self.parents.request_update();
        }
    }

    fn serves_waiting(&self, tasks: &WaitingTasks) -> bool {
        self.rules.people.allow_person(tasks.submitter.as_deref())
    }

    /// Tells parents how many workers the pools of this site and those below can still start.
    pub(crate) fn send_room(&self, out: &mut Vec<Effect>) {
        let workers = self.pools.total_room();
        let links = self.parents.connected().map(|(_, link)| link);
        out.extend(links.map(|link| send_now(link, PoolCapacity { workers })));
    }
}
