//! Recalls: requests to give back tasks that have not started, so that they can run elsewhere. The
//! foreman recalls tasks from a child when another child has free slots. It also answers recalls
//! from its parents.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_bookkeeping::{Cache, ChildRegistry, RecallTimer, send_after};
use muster_proto::batch::cut;
use muster_proto::machine::Deadline;
use muster_proto::outcome::Loss;
use muster_proto::wire::Recall;
use muster_proto::{AttemptId, AttemptNo, LinkId, MasterId, TaskId, TaskKey, Time};
use muster_sched::{ChildId, Placement};

use crate::Effect;
use crate::attempts::leases::{LeaseStage, SiteLeases};
use crate::durable::journal::SpoolJournal;
use crate::links::parent_links::ParentLinks;
use crate::links::site_links::SiteLinks;
use crate::links::site_rules::SitePolicy;

/// The attempts to recall, by child and master.
type Recalls = BTreeMap<(ChildId, MasterId), Vec<(TaskId, AttemptNo)>>;

/// The recalls that are under way, from parents and to children.
#[derive(Debug, Default)]
pub(crate) struct PendingRecalls {
    timer: RecallTimer,
    /// The attempts that parents have recalled since the last call to `return_recalled`.
    recalled_by_parents: Vec<AttemptId>,
}

impl PendingRecalls {
    /// Recalls tasks for which other children have free slots.
    pub fn recall_tasks(
        &mut self,
        now: Time,
        leases: &mut SiteLeases,
        children: &ChildRegistry,
        journal: &SpoolJournal,
        out: &mut Vec<Effect>,
    ) {
        let mut recalls = Recalls::new();
        let due = self.timer.take_due(now, &mut leases.sched);
        add_recalls(leases, due, &mut recalls);
        send_recalls(children, journal, recalls, out);
    }

    /// Queues the attempts that a parent recalls, for `return_recalled` to process.
    pub fn note_recall(&mut self, parents: &ParentLinks, link: LinkId, recall: &Recall) {
        if parents.is_route_to(link, recall.master) {
            let attempts = recall
                .attempts
                .iter()
                .map(|(task, attempt_no)| AttemptId::new(recall.master, *task, *attempt_no));
            self.recalled_by_parents.extend(attempts);
        }
    }

    /// Gives recalled attempts back to their parents, unless they have started.
    ///
    /// This must run after tasks are placed on children, because a task's assignment and its recall
    /// may arrive together. If the recall were handled first, an idle site would return the task
    /// instead of starting it. The next idle site could do the same, and the task would never run.
    ///
    /// If a child holds the attempt, the recall is forwarded to that child. When a worker then
    /// returns the task, the task stays queued at this site until the parent recalls it again.
    ///
    /// If the recalled task A has already ended here, and its result was passed to a dependent task
    /// B, then B is recalled instead.
    pub fn return_recalled(
        &mut self,
        leases: &mut SiteLeases,
        cache: &mut Cache,
        links: &mut SiteLinks,
        journal: &SpoolJournal,
        out: &mut Vec<Effect>,
    ) {
        let mut recalls_to_children: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut worker_placements: BTreeSet<Placement> = BTreeSet::new();
        let mut attempts_to_return = VecDeque::from(std::mem::take(&mut self.recalled_by_parents));
        while let Some(attempt) = attempts_to_return.pop_front() {
            let AttemptId { key, attempt_no } = attempt;
            let Some(lease) = leases.by_task.get(&key).filter(|_| leases.has_lease(attempt)) else {
                attempts_to_return.extend(leases.successors.take_successors(key));
                continue;
            };
            let awaits_predecessors = !lease.dependencies().is_empty();
            // Even a task that a worker holds may lack inputs, because a task is assigned as soon
            // as its inputs begin to arrive at the site.
            let is_fetching = || lease.assigned().is_some_and(|task| task.awaits_input(cache));
            match lease.holder() {
                // Forward the recall unchanged if the task cannot have started, or is at a foreman.
                Some(child)
                    if awaits_predecessors || is_fetching() || leases.sched.is_foreman(child) =>
                {
                    let attempts = recalls_to_children.entry((child, key.master)).or_default();
                    attempts.push((key.task, attempt_no));
                }
                // The task is still waiting at this foreman, so give it back at once.
                None if awaits_predecessors
                    || matches!(
                        lease.stage,
                        LeaseStage::Ready | LeaseStage::Parked | LeaseStage::Staging { .. }
                    ) =>
                {
                    leases.end_as_lost(cache, links, key, Loss::Evicted);
                }
                // Only the worker knows which of its tasks have started. So recall all tasks with
                // the same class that may still be waiting there.
                Some(child) if !worker_placements.contains(&Placement { key, child }) => {
                    worker_placements.extend(leases.sched.recall_unstarted_of_class(key));
                }
                Some(_) | None => {}
            }
        }
        let worker_placements = Vec::from_iter(worker_placements);
        self.timer.note_other_recalls(&worker_placements);
        add_recalls(leases, worker_placements, &mut recalls_to_children);
        send_recalls(&links.children, journal, recalls_to_children, out);
    }

    /// Requeues a task if a child returned it in response to a recall. Returns whether the task was
    /// requeued.
    pub fn requeue_if_recalled(
        &mut self,
        leases: &mut SiteLeases,
        cache: &mut Cache,
        policy: &SitePolicy,
        child: ChildId,
        key: TaskKey,
        loss: Loss,
    ) -> bool {
        // Do not requeue a paced task, because only the master may schedule its start.
        let may_place = leases.may_place_again(policy, key) && !leases.by_task[&key].is_paced();

        let is_returned = may_place && self.timer.is_returned(child, key, loss, &leases.sched);
        if is_returned {
            leases.counts.undo_lease();
            let avoid = leases.sched.take_back(key, child);
            leases.enqueue(cache, key, avoid);
        }
        is_returned
    }

    /// Returns the time of the next recall from a child.
    pub fn deadline(&self) -> Option<Deadline> {
        self.timer.deadline()
    }
}

fn add_recalls(leases: &SiteLeases, placements: Vec<Placement>, recalls: &mut Recalls) {
    for Placement { key, child } in placements {
        if let Some(lease) = leases.by_task.get(&key) {
            let attempts = recalls.entry((child, key.master)).or_default();
            attempts.push((key.task, lease.attempt_no));
        }
    }
}

fn send_recalls(
    children: &ChildRegistry,
    journal: &SpoolJournal,
    recalls: Recalls,
    out: &mut Vec<Effect>,
) {
    for ((child, master), attempts) in recalls {
        let Some(link) = children.link_of(child) else {
            continue;
        };
        // `cut` splits the list into frames. Each entry counts as 0 bytes, so only the number of
        // entries limits a frame.
        for attempts in cut(attempts, |_| 0) {
            let gate_lsn = journal.assign_after();
            out.push(send_after(gate_lsn, link, Recall { master, attempts }));
        }
    }
}
