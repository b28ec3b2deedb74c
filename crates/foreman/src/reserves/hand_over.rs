//! Hands a reserve back to a master that has reconnected.
//!
//! When the master returns, it needs to learn what has happened to each of the reserve's tasks.

use muster_bookkeeping::send_after;
use muster_proto::batch::cut;
use muster_proto::wire::Inventory;
use muster_proto::{LinkId, MasterId};

use crate::durable::reserves::ReserveEvent;
use crate::{Effect, Foreman};

impl Foreman {
    /// Stops starting reserve tasks for the masters that are reached through `link`. Reports which
    /// runs were lost and which tasks never started. The caller then sends the results and the
    /// leases.
    pub(crate) fn hand_over_reserves(&mut self, link: LinkId, out: &mut Vec<Effect>) {
        let routes = self.links.parents.routes().filter(|(_, route)| *route == link);
        for master in Vec::from_iter(routes.map(|(master, _)| master)) {
            self.deactivate(master);
            self.leases.unconfirmed_ends.retain(|end| end.key.master != master);
            if let Some(reserve) = self.reserves.by_master.get_mut(&master) {
                reserve.inputs.resume();
            }
            let stored = self.stored_reserves();
            // A task that has run or is under way leaves the reserve. The other tasks stay in it.
            let (used, unused): (Vec<_>, Vec<_>) = stored
                .entries(master)
                .map(|(attempt, _)| attempt)
                .partition(|attempt| stored.has_run(*attempt) || self.is_under_way(*attempt));
            self.remove_entries(master, used.iter().map(|attempt| attempt.key.task).collect(), out);
            self.report_losses(link, master, out);
            // After a restart, do not report tasks as unstarted until all workers have listed their
            // attempts, because any of the tasks may turn out to be running.
            if self.awaited_inventories.is_none() {
                // `cut` splits a list into frames. With a weight of zero, only the count limits a
                // frame.
                for reserved in cut(unused, |_| 0) {
                    out.push(send_after(
                        self.journal.last(),
                        link,
                        Inventory { reserved, ..Inventory::default() },
                    ));
                }
            }
        }
    }

    fn report_losses(&mut self, link: LinkId, master: MasterId, out: &mut Vec<Effect>) {
        let master_losses = self
            .stored_reserves()
            .losses
            .iter()
            .filter(|(attempt, _)| attempt.key.master == master);
        let batches = cut(
            master_losses.flat_map(|(attempt, losses)| losses.iter().map(|loss| (*attempt, *loss))),
            |_| 0,
        );
        if !batches.is_empty() {
            self.record_reserve(master, ReserveEvent::LossesReported, out);
        }
        for lost in batches {
            out.push(send_after(
                self.journal.last(),
                link,
                Inventory { lost, ..Inventory::default() },
            ));
        }
    }
}
