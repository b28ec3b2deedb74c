//! Estimates how long the inputs of a task take to reach each child, and finds leases that are
//! stuck behind a slow link (S4).
//!
//! A parent measures this itself: the time from a lease to its result, minus the run time, is taken
//! as the transfer time of the missing inputs. If a lease is much older than an idle child at
//! another site would need to get its inputs, the parent recalls it once. The site returns the task
//! if it is still fetching inputs, and ignores the recall if the task has started.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::machine::Deadline;
use muster_proto::task::FileRef;
use muster_proto::{Span, Time};
use rustc_hash::FxHashMap;

use super::child::{AssumedFiles, Child};
use super::{ChildKind, Placement, Scheduler};

/// What is known about the links to the children, and the leases whose inputs cross them.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    links: FxHashMap<u32, ChildLink>,
    /// The leases whose child lacked a large input, by task.
    leases: FxHashMap<u32, FetchingLease>,
    /// The leases at foremen that have not been recalled, by class and child, oldest first.
    unasked: BTreeMap<(u32, u32), BTreeSet<(Time, u32)>>,
    /// The earliest time of the next search, and the time at which one is needed.
    next_search: Time,
    due: Option<Time>,
}

#[derive(Debug)]
struct FetchingLease {
    class: u32,
    child: u32,
    since: Time,
    inputs: Vec<FileRef>,
    missing_bytes: u64,
}

#[derive(Debug, Default)]
struct ChildLink {
    /// The files that the child is known to have received.
    files: AssumedFiles,
    /// Decaying sums of the bytes that leases have lacked, and of the time that they have lost.
    bytes: u64,
    time: Span,
    /// The files of the tasks that were recalled for this child before its link was measured. They
    /// share the link, so each makes the next recall less promising.
    promised: AssumedFiles,
    promised_bytes: u64,
}

impl ChildLink {
    fn transfer_time(&self, inputs: &[FileRef]) -> Span {
        self.time_for(missing_bytes(&self.files, inputs))
    }

    /// Returns the transfer time of a recalled task, beside the tasks that were recalled before it.
    fn time_after_recall(&self, inputs: &[FileRef]) -> Span {
        let alone = self.transfer_time(inputs);
        if self.bytes > 0 || alone == Span::ZERO {
            return alone;
        }
        self.time_for(
            self.promised_bytes
                .saturating_add(missing_bytes(&self.promised, inputs)),
        )
    }

    fn promise(&mut self, inputs: &[FileRef]) {
        if self.bytes == 0 {
            self.promised_bytes = self
                .promised_bytes
                .saturating_add(missing_bytes(&self.promised, inputs));
            inputs
                .iter()
                .for_each(|file| self.promised.insert(*file, FILES_MAX));
        }
    }

    fn time_for(&self, bytes: u64) -> Span {
        let (sample_bytes, sample_time) = match self.bytes {
            0 => (UNMEASURED_BYTES_PER_S, Span::secs(1)),
            measured => (measured, self.time),
        };
        let time = u128::from(bytes) * u128::from(sample_time.0) / u128::from(sample_bytes);
        Span(time.min(TRANSFER_TIME_MAX.0.into()) as u64)
    }

    fn add_sample(&mut self, bytes: u64, time: Span) {
        self.bytes = (self.bytes - self.bytes / 8).saturating_add(bytes);
        self.time = Span(self.time.0 - self.time.0 / 8) + time;
    }
}

impl Transfers {
    /// Returns the time that a child probably needs to get the large files among `inputs`.
    pub fn transfer_time(&self, child: u32, inputs: &[FileRef]) -> Span {
        match self.links.get(&child) {
            Some(link) => link.transfer_time(inputs),
            None => ChildLink::default().transfer_time(inputs),
        }
    }

    /// Notes that a child has a file.
    pub fn add_file(&mut self, child: u32, file: FileRef) {
        if is_large(&file) {
            self.links
                .entry(child)
                .or_default()
                .files
                .insert(file, FILES_MAX);
        }
    }

    /// Notes that a child has lost a file.
    pub fn remove_file(&mut self, child: u32, file: FileRef) {
        if let Some(link) = self.links.get_mut(&child) {
            link.files.remove(file);
        }
    }

    /// Forgets a child that has left.
    pub fn forget_child(&mut self, child: u32) {
        self.links.remove(&child);
    }

    /// Follows a new lease, if its child lacks a large input.
    pub fn begin_lease(
        &mut self,
        now: Time,
        task: u32,
        class: u32,
        child: &Child,
        inputs: &[FileRef],
    ) {
        let missing_bytes =
            missing_bytes(&self.links.entry(child.number).or_default().files, inputs);
        if missing_bytes == 0 {
            return;
        }
        if child.kind == ChildKind::Foreman {
            self.unasked
                .entry((class, child.number))
                .or_default()
                .insert((now, task));
        }
        let inputs = inputs.iter().copied().filter(is_large).collect();
        self.leases.insert(
            task,
            FetchingLease {
                class,
                child: child.number,
                since: now,
                inputs,
                missing_bytes,
            },
        );
    }

    /// Learns from a lease whose task has run for `wall`.
    pub fn complete(&mut self, now: Time, task: u32, wall: Span) {
        self.stop_asking(task);
        if let Some(lease) = self.leases.remove(&task) {
            let link = self.links.entry(lease.child).or_default();
            link.add_sample(lease.missing_bytes, now.since(lease.since + wall));
            lease
                .inputs
                .iter()
                .for_each(|file| link.files.insert(*file, FILES_MAX));
        }
    }

    /// Ends a lease without a result. After a recall, its age is a lower bound of the transfer
    /// time.
    pub fn end_lease(&mut self, now: Time, task: u32) {
        let was_asked = !self.stop_asking(task);
        if let Some(lease) = self.leases.remove(&task) {
            let (link, age) = (
                self.links.entry(lease.child).or_default(),
                now.since(lease.since),
            );
            if was_asked && age > link.time_for(lease.missing_bytes) {
                link.add_sample(lease.missing_bytes, age);
            }
        }
    }

    /// Returns whether the inputs of a leased task may still be on their way.
    pub fn is_following(&self, task: u32) -> bool {
        self.leases.contains_key(&task)
    }

    /// Takes the leases of a class at a holder that `target` could start much sooner, at most
    /// `most`. The newest come first, because they are the least likely to have started.
    fn take_slow(
        &mut self,
        now: Time,
        class: u32,
        holder: u32,
        target: u32,
        most: usize,
    ) -> Vec<u32> {
        let (mut slow, mut arrived) = (Vec::new(), Vec::new());
        for &(since, task) in self
            .unasked
            .get(&(class, holder))
            .into_iter()
            .flatten()
            .rev()
        {
            let lease = &self.leases[&task];
            if missing_bytes(&self.links[&lease.child].files, &lease.inputs) == 0 {
                arrived.push(task);
                continue;
            }
            let link = self.links.entry(target).or_default();
            let elsewhere = link.time_after_recall(&lease.inputs);
            let due = since + PATIENCE + elsewhere + elsewhere;
            if due <= now && slow.len() < most {
                link.promise(&lease.inputs);
                slow.push(task);
                continue;
            }
            self.due = Some(self.due.unwrap_or(due).min(due).max(self.next_search));
            if due <= now {
                break;
            }
        }
        for task in slow.iter().chain(&arrived) {
            self.stop_asking(*task);
        }
        slow
    }

    /// Takes a lease out of `unasked`. Returns whether it was there.
    fn stop_asking(&mut self, task: u32) -> bool {
        let Some(lease) = self.leases.get(&task) else {
            return false;
        };
        let held = (lease.class, lease.child);
        let unasked = self.unasked.entry(held).or_default();
        let was_there = unasked.remove(&(lease.since, task));
        if unasked.is_empty() {
            self.unasked.remove(&held);
        }
        was_there
    }
}

impl Scheduler {
    /// Returns the time at which [`Scheduler::held_behind_slow_links`] may find more.
    pub fn slow_link_deadline(&self) -> Option<Deadline> {
        self.transfers.due.map(|at| Deadline {
            at,
            why: "a task may get its inputs sooner at another site",
        })
    }

    /// Returns the leases to recall now, at most `most`, because an idle child at another site would
    /// get their inputs much sooner. Called in each turn.
    pub fn held_behind_slow_links(&mut self, now: Time, most: usize) -> Vec<Placement> {
        let mut recalled = Vec::new();
        self.transfers.due = None;
        if self.transfers.unasked.is_empty() || self.free_cores_milli() == 0 {
            return recalled;
        }
        if now < self.transfers.next_search {
            self.transfers.due = Some(self.transfers.next_search);
            return recalled;
        }
        self.transfers.next_search = now + SEARCH_INTERVAL;
        let targets = self.children_with_free_cores();
        // The free slots that no recalled task will take yet, by class and child.
        let mut room: BTreeMap<(u32, u32), usize> = BTreeMap::new();
        for (class, holder) in Vec::from_iter(self.transfers.unasked.keys().copied()) {
            for &target in targets.iter().take(TARGETS_MAX) {
                let free = room
                    .entry((class, target))
                    .or_insert_with(|| self.free_among(class, &[target]) as usize);
                let child = self.children.get(holder);
                let preferred = &self.classes.get(class).spec.policy.preferred;
                let other = self.children.get(target);
                if *free == 0
                    || child.is_paused
                    || child.site == other.site
                    || other.preference(preferred) > child.preference(preferred)
                {
                    continue;
                }
                for task in self.transfers.take_slow(
                    now,
                    class,
                    holder,
                    target,
                    (*free).min(most - recalled.len()),
                ) {
                    if self.could_run_task(task, target) {
                        *free -= 1;
                        recalled.push(Placement {
                            key: self.tasks.get(task).key,
                            child: child.id,
                        });
                    }
                }
            }
        }
        recalled
    }
}

/// Returns whether a file is large enough that bandwidth, rather than latency, decides its transfer.
pub(super) fn is_large(file: &FileRef) -> bool {
    file.bytes >= 64 << 10
}

fn missing_bytes(held: &AssumedFiles, inputs: &[FileRef]) -> u64 {
    let missing = inputs
        .iter()
        .filter(|file| is_large(file) && held.bytes_of(&[**file]) == 0);
    missing.fold(0, |sum, file| sum.saturating_add(file.bytes))
}

/// The rate that is assumed until a link is measured: a little less than 100 Mbit/s.
const UNMEASURED_BYTES_PER_S: u64 = 10_000_000;
/// The time that every lease gets for its inputs.
const PATIENCE: Span = Span::secs(5);
/// The least time between two searches. Recalled tasks take the free slots meanwhile.
const SEARCH_INTERVAL: Span = Span::secs(2);
/// The idle children that one search considers.
const TARGETS_MAX: usize = 64;
/// The files that are remembered for each child.
const FILES_MAX: usize = 65_536;
/// Limits estimates, so that their sums cannot overflow: a year.
const TRANSFER_TIME_MAX: Span = Span::secs(365 * 86_400);
