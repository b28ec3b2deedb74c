//! Answers status queries, and relays requests for the live output of tasks.

use muster_bookkeeping::{
    ChildRegistry, SiteReplies, UserAnswer, host_notes, parent_link_status, send_now,
};
use muster_proto::reason::{NoteKind, Sentence};
use muster_proto::wire::{
    Answer, Frame, Inspect, InspectReply, OutputUnavailable, Question, ReadOutput, StatusReply,
    TaskCounts,
};
use muster_proto::{LinkId, TaskKey, Time};

use crate::attempts::leases::{LeaseMap, LeaseStage};
use crate::links::site_rules;
use crate::{Effect, Foreman};

/// The capacity of a site, as registered in the catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SiteCapacity {
    /// The number of connected workers and child foremen.
    pub children: u32,
    /// The number of one-core tasks that the children can run at once.
    pub slots: u32,
    /// The number of masters that have sent tasks to this site.
    pub masters: usize,
}

impl Foreman {
    /// Returns the site's capacity. Costs O(connected children).
    pub fn capacity(&self) -> SiteCapacity {
        let mut capacity =
            SiteCapacity { masters: self.links.masters.len(), ..SiteCapacity::default() };
        for child in self.links.children.connected() {
            capacity.children += 1;
            capacity.slots += self.leases.sched.slot_count(child.id);
        }
        capacity
    }

    /// Forwards a parent's request for a task's live output to the child that has the task.
    pub(crate) fn read_output(&mut self, link: LinkId, read: ReadOutput, out: &mut Vec<Effect>) {
        let task = read.task;
        let child_link = match read.master {
            Some(master) if self.links.parents.is_route_to(link, master) => {
                link_to_task(&self.leases.by_task, &self.links.children, TaskKey { master, task })
            }
            // Refuse any other sender. Users must ask the master, and a parent may see only the
            // tasks that it has assigned.
            Some(_) | None => Err(OutputUnavailable::Unknown),
        };
        self.queries.read_output(link, read, child_link, out);
    }

    /// Converts an answer to a frame. For a status query, combines this site's status with the
    /// replies from child sites.
    pub(crate) fn complete_answer(&self, now: Time, link: LinkId, answer: UserAnswer) -> Frame {
        match answer {
            UserAnswer::Status(child_replies) => self.status(now, link, child_replies).into(),
            UserAnswer::Complete(frame) => frame,
        }
    }

    fn status(&self, now: Time, link: LinkId, child_replies: SiteReplies) -> StatusReply {
        let spooled_count = self.journal.spool().results.len() as u64;
        // `held_count` counts the tasks that parents have leased to this foreman. `leased` counts
        // those that it has passed on to children, including tasks whose outputs are arriving.
        let leased = self.leases.sched.counts().leased + self.leases.arrivals.len() as u64;
        let held_count = self.leases.by_task.len() as u64;
        // `TaskCounts` is shared with the master, so a foreman fills it in by analogy. Every task
        // that the foreman holds is `submitted`. A result that is spooled is both `accounted` and
        // `undelivered`.
        let tasks = TaskCounts {
            submitted: held_count + spooled_count,
            waiting: held_count.saturating_sub(leased),
            leased,
            accounted: spooled_count,
            delivered: 0,
            undelivered: spooled_count,
            attempts: self.leases.counts.leased(),
        };
        let losses = self.leases.counts.losses();
        // Hide other masters' details from a parent (guarantee F6).
        let is_visible = |master| {
            !self.links.parents.contains(link) || self.links.parents.is_route_to(link, master)
        };
        let parents = self.links.parents.connected().map(|(peer, _)| parent_link_status(peer));
        let activity = self.activity.as_ref();
        // The first note appears while a restarted foreman waits for its children to reconnect.
        let notes = (self.awaited_inventories.as_ref())
            .map(|awaited| NoteKind::Restarted(awaited.to_restart_status(now)))
            .into_iter()
            .chain(self.activity.iter().flat_map(|activity| activity.table.stall_notes(now)))
            .chain(self.disk.is_full().then_some(NoteKind::ForemanDiskFull))
            .chain(self.policy.notes())
            .chain(self.budget_warnings(now, link))
            .chain(self.pools.pending_notes())
            .chain(
                (self.leases.sched.site_drained_names())
                    .map(|name| NoteKind::Drained { name: name.clone() }),
            )
            .chain(site_rules::share_notes(&self.leases.sched, self.journal.spool()))
            .chain(self.links.children.notes(now, &self.leases.sched))
            .chain(host_notes(now, &self.leases.sched, is_visible))
            .chain(activity.and_then(|activity| activity.table.copies_note()))
            .map(Sentence::from)
            .chain(child_replies.notes);
        StatusReply {
            epoch: 0,
            rss_bytes: 0,
            tasks: Box::new(tasks),
            losses,
            links: parents
                .chain(self.links.children.link_statuses(&self.leases.sched, |_| true))
                .collect(),
            notes: notes.collect(),
            cache: Box::new(self.cache.status()),
            sites: child_replies.sites,
            certificates_left: child_replies.certificates_left,
            protection: self.links.children.protection().into(),
            pools: self.pools.summaries().into(),
            reserves: self.reserve_statuses(is_visible).into(),
            activity: activity.map(|activity| activity.summary(&self.leases, &self.links)),
            ..StatusReply::default()
        }
        .cut()
    }

    /// Answers a question about workers. Only masters answer other kinds of question.
    pub(crate) fn inspect(
        &mut self,
        now: Time,
        link: LinkId,
        inspect: Inspect,
        out: &mut Vec<Effect>,
    ) {
        let request_id = inspect.ask;
        let (Question::Workers { master, after }, Some(activity)) =
            (inspect.question, &self.activity)
        else {
            let answer = Answer::Unavailable;
            return out.push(send_now(link, InspectReply { ask: request_id, answer }));
        };
        // A parent may see only the tasks that it has assigned.
        let master = master.filter(|master| self.links.parents.is_route_to(link, *master));
        let known_workers =
            activity.known_workers(now, &self.leases, &self.links, master, after.as_ref());
        let question = Question::Workers { master, after };
        self.queries.ask_workers(
            now,
            link,
            Inspect { ask: request_id, question },
            known_workers,
            &self.links.children,
            out,
        );
    }
}

/// Returns the link to the child that has a task. A task that is unknown here is reported as
/// waiting. It may also have ended, but only its master can tell.
fn link_to_task(
    by_task: &LeaseMap,
    children: &ChildRegistry,
    key: TaskKey,
) -> Result<LinkId, OutputUnavailable> {
    match by_task.get(&key).map(|lease| &lease.stage) {
        Some(LeaseStage::Leased { child }) => {
            let link = children.link_of(*child);
            link.ok_or(OutputUnavailable::Waiting)
        }
        // The task has finished, and its output files are being fetched from the child.
        Some(LeaseStage::Arriving) => Err(OutputUnavailable::Ended),
        Some(
            LeaseStage::Parked
            | LeaseStage::Staging { .. }
            | LeaseStage::Waiting { .. }
            | LeaseStage::Ready,
        )
        | None => Err(OutputUnavailable::Waiting),
    }
}
