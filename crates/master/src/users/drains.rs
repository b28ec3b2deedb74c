//! Drains: users keep the master's tasks away from hosts and sites for a time.

use muster_proto::wire::{DrainChange, Drains};
use muster_proto::{LinkId, Role, Time};
use muster_sched::send_after;

use crate::{Effect, Master, MasterEvent};

impl Master {
    /// Changes the drains as a user wishes, tells the foremen, and answers with all that there are.
    pub(crate) fn change_drains(&mut self, link: LinkId, change: &Drains, out: &mut Vec<Effect>) {
        let mut windows = self.state.drains.clone();
        change.apply_to(&mut windows);
        if windows != self.state.drains {
            // A site would refuse a task that overtakes the end of its drain.
            self.record_before_assignments(MasterEvent::Drained(windows), out);
            self.sched
                .set_drains(self.state.master, &self.state.drains, self.config.wall);
            for link in self.children.foreman_links() {
                out.push(send_after(self.journal.last(), link, self.all_drains()));
            }
        }
        out.push(send_after(self.journal.last(), link, self.all_drains()));
    }

    /// Tells a child that has connected of the drains, if it is a foreman and there are any.
    pub(crate) fn tell_drains(&self, link: LinkId, out: &mut Vec<Effect>) {
        let child = self.children.child_at(link);
        let peer = child.and_then(|child| self.children.peer_of(child));
        if peer.is_some_and(|peer| peer.role == Role::Foreman) && !self.state.drains.is_empty() {
            out.push(send_after(self.journal.last(), link, self.all_drains()));
        }
    }

    /// Names the hosts and sites that get no tasks now.
    pub(crate) fn drain_notes(&self, now: Time) -> impl Iterator<Item = String> {
        let wall = self.config.wall;
        let windows = self.state.drains.iter();
        let present = windows.filter(move |window| {
            let ends = wall.time_of(window.ends_ms);
            wall.time_of(window.begins_ms) <= now && now < ends
        });
        present.map(|window| format!("{} is drained: no task starts there", window.name))
    }

    fn all_drains(&self) -> Drains {
        Drains {
            master: self.state.master,
            change: DrainChange::All,
            windows: self.state.drains.clone(),
        }
    }
}
