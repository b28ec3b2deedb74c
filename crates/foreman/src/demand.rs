//! Tells the pools of this site, and of sites below, which tasks wait for workers.

use muster_proto::LinkId;
use muster_proto::wire::{Demand, PoolCapacity};
use muster_sched::send_now;

use crate::{Effect, Foreman};

impl Foreman {
    /// Answers with a share of the tasks that wait here and, as parents last said, there. Asks the parents again.
    pub(crate) fn answer_demand(&mut self, link: LinkId, workers: u32, out: &mut Vec<Effect>) {
        let is_open = self.is_open();
        self.pools.set_room(link, if is_open { workers } else { 0 });
        self.send_room(out);
        if !is_open {
            return out.push(send_now(
                link,
                Demand {
                    tasks: Vec::new(),
                    drained: Vec::new(),
                },
            ));
        }
        let mut waiting = self.sched.waiting_tasks();
        waiting.extend(self.parents.demand().cloned());
        let tasks = self.pools.share(link, &waiting);
        let drained = self.sched.drained_names();
        out.push(send_now(link, Demand { tasks, drained }));
    }

    /// Tells parents how many workers the pools of this site and those below can still start.
    pub(crate) fn send_room(&self, out: &mut Vec<Effect>) {
        let workers = self.pools.total_room();
        let links = self.parents.connected().map(|(_, link)| link);
        out.extend(links.map(|link| send_now(link, PoolCapacity { workers })));
    }
}
