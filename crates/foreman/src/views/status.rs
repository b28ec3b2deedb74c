//! Reports the site's status, and passes on requests for the live output of tasks.

use muster_proto::outcome::Loss;
use muster_proto::wire::{Frame, OutputUnavailable, ReadOutput, StatusReply, TaskCounts};
use muster_proto::{LinkId, TaskKey, Time};
use muster_sched::{SiteReplies, UserAnswer, parent_link_status};

use crate::attempts::leases::LeaseStage;
use crate::{Effect, Foreman};

/// The capacity of a site, as registered in the catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SiteCapacity {
    /// Connected children: workers and foremen.
    pub children: u32,
    /// The number of one-core tasks that they can run at once.
    pub slots: u32,
    /// Masters whose tasks are or were here.
    pub masters: usize,
}

impl Foreman {
    /// Makes it count workers by pool, for its status and its parents.
    #[must_use]
    pub fn with_pool_table(mut self) -> Self {
        self.pools.enable_table();
        self
    }

    /// The capacity of the site. Costs O(connected children).
    pub fn capacity(&self) -> SiteCapacity {
        let mut capacity = SiteCapacity {
            masters: self.masters.len(),
            ..SiteCapacity::default()
        };
        for (child, _, _) in self.children.connected() {
            capacity.children += 1;
            capacity.slots += self.sched.slot_count(child);
        }
        capacity
    }

    /// Forwards a parent's request for a task's live output to the child that has the task.
    pub(crate) fn read_output(&mut self, link: LinkId, read: ReadOutput, out: &mut Vec<Effect>) {
        let task = read.task;
        let child = match read.master {
            Some(master) if self.parents.brings(link, master) => {
                self.link_to_task(TaskKey { master, task })
            }
            // Users ask masters only, and a parent may see only the tasks that it has brought.
            Some(_) | None => Err(OutputUnavailable::Unknown),
        };
        self.queries.read_output(link, read, child, out);
    }

    /// The link to the child that has a task. A task without a lease has ended or is not here yet: its master knows.
    fn link_to_task(&self, key: TaskKey) -> Result<LinkId, OutputUnavailable> {
        match self.leases.get(&key).map(|lease| &lease.stage) {
            Some(LeaseStage::Leased { child }) => {
                let link = self.children.link_of(*child);
                link.ok_or(OutputUnavailable::Waiting)
            }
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

    /// Turns an answer into a frame: adds this site's status to that of the sites below.
    pub(crate) fn complete_answer(&self, now: Time, answer: UserAnswer) -> Frame {
        match answer {
            UserAnswer::Status(below) => self.status(now, below).into(),
            UserAnswer::Complete(frame) => frame,
        }
    }

    fn status(&self, now: Time, below: SiteReplies) -> StatusReply {
        let held = self.spool.results.len() as u64;
        let leased = self.sched.counts().leased + self.arrivals.len() as u64;
        let open = self.leases.len() as u64;
        let tasks = TaskCounts {
            submitted: open + held,
            waiting: open.saturating_sub(leased),
            leased,
            accounted: held,
            delivered: 0,
            undelivered: held,
            attempts: self.attempts.leased(),
        };
        let losses = Loss::count_by_name(self.attempts.losses());
        let parents = self
            .parents
            .connected()
            .map(|(peer, _)| parent_link_status(peer));
        let notes = (self.awaited.as_ref())
            .map(|awaited| awaited.describe(now))
            .into_iter()
            .chain(self.full_disk_note())
            .chain(self.rules.note.clone())
            .chain(self.share_notes())
            .chain(self.children.notes(now, &self.sched))
            .chain(below.notes);
        StatusReply {
            epoch: 0,
            rss_bytes: 0,
            tasks: Box::new(tasks),
            losses,
            links: parents
                .chain(self.children.link_statuses(&self.sched, |_| true))
                .collect(),
            notes: notes.collect(),
            cache: Box::new(self.cache.status()),
            sites: below.sites,
            certificates_left: below.certificates_left,
            protection: self.children.protection().into(),
            pools: self.pools.summaries().into(),
            activity: self.activity_summary(),
            ..StatusReply::default()
        }
        .cut()
    }

    fn full_disk_note(&self) -> Option<String> {
        self.disk
            .is_full()
            .then(|| "the disk is full or fails: files wait until there is space".to_owned())
    }
}
