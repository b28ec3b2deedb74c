//! Reports the master's status, and passes on requests for the live output of tasks.

use muster_proto::outcome::Loss;
use muster_proto::wire::{Frame, OutputUnavailable, ReadOutput, StatusReply, TaskCounts};
use muster_proto::{LinkId, Role, TaskId, Time};
use muster_sched::{SiteReplies, UserAnswer};

use crate::attempts::leases::TaskStage;
use crate::{Effect, Master};

impl Master {
    /// Makes it count workers by pool, for its status and its event log.
    #[must_use]
    pub fn with_pool_table(mut self) -> Self {
        self.pools.enable_table();
        self
    }

    /// Returns the number of one-core tasks that the connected children can run at once. Costs O(children).
    pub fn slots(&self) -> u64 {
        let children = self.children.connected();
        let slots = children.map(|(child, ..)| u64::from(self.sched.slot_count(child)));
        slots.sum()
    }

    /// Returns the number of tasks in each state. Costs O(1).
    pub fn counts(&self) -> TaskCounts {
        let leased = self.sched.counts().leased + self.files.arriving_count()
            - self.continuations.holding.len() as u64;
        TaskCounts {
            submitted: self.state.submitted,
            waiting: self.state.open.len() as u64 - leased,
            leased,
            accounted: self.state.accounted(),
            delivered: self.state.delivered,
            undelivered: self.state.undelivered.len() as u64,
            attempts: self.attempts.leased(),
        }
    }

    /// Forwards a request for a task's live output to the child that has the task.
    pub(crate) fn read_output(&mut self, link: LinkId, read: ReadOutput, out: &mut Vec<Effect>) {
        let child = self.link_to_task(read.task);
        let read = ReadOutput {
            master: Some(self.state.master),
            ..read
        };
        self.queries.read_output(link, read, child, out);
    }

    /// The link to the child that has a task.
    fn link_to_task(&self, task: TaskId) -> Result<LinkId, OutputUnavailable> {
        if !self.state.open.contains_key(&task) {
            return Err(if self.was_submitted(task) {
                OutputUnavailable::Ended
            } else {
                OutputUnavailable::Unknown
            });
        }
        match self.live_tasks.get(&task).map(|live| &live.stage) {
            Some(TaskStage::Leased { child, .. }) => {
                let link = self.children.link_of(*child);
                link.ok_or(OutputUnavailable::Waiting)
            }
            Some(TaskStage::Arriving { .. }) => Err(OutputUnavailable::Ended),
            Some(TaskStage::Ready | TaskStage::Ahead { .. }) | None => {
                Err(OutputUnavailable::Waiting)
            }
        }
    }

    /// Turns an answer into a frame: adds this master's status to that of the sites.
    pub(crate) fn complete_answer(&self, now: Time, answer: UserAnswer) -> Frame {
        match answer {
            UserAnswer::Status(below) => self.status(now, below, |_| true).into(),
            UserAnswer::Complete(frame) => frame,
        }
    }

    /// Returns the status, with the links to those children whose role `is_listed`.
    pub(crate) fn status(
        &self,
        now: Time,
        below: SiteReplies,
        is_listed: fn(Role) -> bool,
    ) -> StatusReply {
        let losses = Loss::count_by_name(self.attempts.losses());
        // Commands print these while they wait.
        let mut pool_notes = self.pool_notes();
        pool_notes.extend(self.full_disk_note());
        let notes = self
            .recovery
            .iter()
            .map(|recovery| recovery.note(now))
            .chain(self.children.notes(now, &self.sched))
            .chain(self.recompute_note())
            .chain(self.mixture_notes())
            .chain(self.drain_notes(now))
            .chain(self.project_resources_note())
            .chain(pool_notes.iter().cloned())
            .chain(below.notes)
            .collect();
        StatusReply {
            standby: None,
            activity: self.activity_summary(),
            epoch: self.state.epoch.0,
            rss_bytes: 0,
            tasks: Box::new(self.counts()),
            losses,
            links: self
                .children
                .link_statuses(&self.sched, is_listed)
                .collect(),
            notes,
            pool_notes: pool_notes.into(),
            cache: Box::default(),
            sites: below.sites,
            owner: self.owner().map(String::into_boxed_str),
            certificates_left: below.certificates_left,
            protection: self.children.protection().into(),
            failed: self.state.count_kept_failures(),
            master: self.state.master,
            pools: self.pools.summaries().into(),
        }
        .cut()
    }

    /// Says that results wait for space on the disk, if any do.
    pub(crate) fn full_disk_note(&self) -> Option<String> {
        let note = "the disk is full or fails: results wait until the master has space; run `muster disk` on its host";
        self.fetches.lacks_space().then(|| note.to_owned())
    }
}
