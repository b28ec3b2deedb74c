//! Tells pools which tasks wait for workers.

use muster_proto::LinkId;
use muster_proto::wire::Demand;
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
        let tasks = self.pools.share(link, &waiting);
        out.push(send_now(link, Demand { tasks, drained }));
    }
}
