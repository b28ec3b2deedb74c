//! Fair shares. The same accounting divides the workers between projects, by their weights, and
//! each project's part between its people, equally. Here, a project or a person is a **holder**.
//!
//! A holder's usage is the run time of its tasks multiplied by their dominant share of all cores,
//! GPUs, memory or disk. The next free slot goes to the holder with the lowest usage relative to
//! its weight. Running tasks are charged in advance, at the longest usual run time. Otherwise a
//! holder with long tasks would take every slot before it had any usage.

use std::collections::BTreeMap;

use muster_proto::fit::Request;
use muster_proto::{Span, Time};

use super::resource_sum::ResourceSum;
use super::run_times::RunTimes;

/// The holders that have classes, by number and by their key `K`.
#[derive(Debug, Default)]
pub(super) struct Shares<K> {
    holders: Vec<Option<Share>>,
    free: Vec<u32>,
    by_key: BTreeMap<K, u32>,
    weights: BTreeMap<K, u32>,
    /// The numbers of the holders that compete with each other, such as the people of one project.
    groups: BTreeMap<u32, Vec<u32>>,
    /// The time up to which `received` is counted.
    counted: Time,
    /// The longest usual run time of any holder's tasks at that time.
    longest: Span,
}

/// The account of one holder.
#[derive(Debug, Default)]
pub(super) struct Share {
    group: u32,
    weight: u32,
    /// The number of its classes, and of its classes with ready tasks.
    classes: u32,
    pub queues: u32,
    /// What its running tasks occupy.
    pub used: ResourceSum,
    /// What its tasks ask for that wait at children for others to end.
    pub waiting: ResourceSum,
    /// Its dominant part of everything since the last pass, in units of 1 / [`WHOLE`].
    part: u64,
    /// Such parts times microseconds, divided by its weight.
    received: u128,
    /// Whether it had tasks when shares were last compared, or not long before.
    is_present: bool,
    /// When its last task ended.
    pub ended: Time,
    pub run_times: RunTimes,
}

impl Share {
    /// Returns what the use of `part` for `span` adds to the account.
    fn charge(&self, part: u64, span: Span) -> u128 {
        u128::from(part) * u128::from(span.0) * u128::from(USUAL_WEIGHT) / u128::from(self.weight)
    }
}

impl<K: Ord + Clone> Shares<K> {
    /// Returns the number of a holder, which gets one more class.
    pub fn acquire(&mut self, key: K, group: u32) -> u32 {
        if let Some(number) = self.by_key.get(&key).copied() {
            self.get_mut(number).classes += 1;
            return number;
        }
        let number = self.free.pop().unwrap_or(self.holders.len() as u32);
        if number as usize == self.holders.len() {
            self.holders.push(None);
        }
        let weight = self.weight(&key);
        self.holders[number as usize] = Some(Share {
            group,
            weight,
            classes: 1,
            ..Share::default()
        });
        self.by_key.insert(key, number);
        self.groups.entry(group).or_default().push(number);
        number
    }

    /// Takes a class away from a holder.
    pub fn release(&mut self, key: &K) {
        let number = self.by_key[key];
        let share = self.get_mut(number);
        share.classes -= 1;
        if share.classes > 0 {
            return;
        }
        let group = share.group;
        let members = self.groups.entry(group).or_default();
        members.retain(|member| *member != number);
        if members.is_empty() {
            self.groups.remove(&group);
        }
        self.by_key.remove(key);
        self.holders[number as usize] = None;
        self.free.push(number);
    }

    /// Returns whether any holder competes with another.
    pub fn is_contended(&self) -> bool {
        self.by_key.len() > self.groups.len()
    }

    /// The cores that the running tasks of all holders occupy, in thousandths.
    pub fn used_cores_milli(&self) -> u64 {
        let shares = self.holders.iter().flatten();
        shares.map(|share| share.used.cores_milli).sum()
    }

    /// Sets the weight of a holder, in thousandths of the usual weight.
    pub fn set_weight(&mut self, key: K, weight: u32) {
        let weight = weight.max(1);
        if let Some(number) = self.by_key.get(&key) {
            self.get_mut(*number).weight = weight;
        }
        match weight {
            USUAL_WEIGHT => self.weights.remove(&key),
            other => self.weights.insert(key, other),
        };
    }

    /// Returns the cores that a holder would use with `added_milli` more, by weight. Between equals,
    /// the second value prefers the holder whose last task ended earlier.
    pub fn weighted_cores(&self, key: &K, added_milli: u64) -> (u64, Time) {
        let share = self.by_key.get(key).map(|number| self.get(*number));
        let (used, ended) =
            share.map_or((0, Time(0)), |share| (share.used.cores_milli, share.ended));
        let scaled = used
            .saturating_add(added_milli)
            .saturating_mul(USUAL_WEIGHT.into());
        (scaled / u64::from(self.weight(key)), ended)
    }

    /// Finds the least served holder that has no ready task, but may submit a task in reply to a
    /// result. Returns what it has received, and until when to wait for it.
    pub fn replying(&self, total: &ResourceSum) -> Option<(u128, Time)> {
        let holders = self
            .by_key
            .values()
            .map(|number| (*number, self.get(*number)));
        holders
            .filter(|(_, share)| {
                share.queues == 0 && share.is_present && share.ended + REPLY > self.counted
            })
            .map(|(number, share)| (self.expected(number, total), share.ended + REPLY))
            .min()
    }

    /// Begins a pass: counts what the holders have received since the last pass.
    pub fn count_until(&mut self, now: Time) {
        let span = now.since(std::mem::replace(&mut self.counted, now));
        if !self.is_contended() {
            for share in self.holders.iter_mut().flatten() {
                (share.received, share.part) = (0, 0);
            }
            return;
        }
        self.longest = RUN_MIN;
        for share in self.holders.iter_mut().flatten() {
            share.received += share.charge(share.part, span);
            self.longest = self
                .longest
                .max(share.run_times.recent().unwrap_or_default());
        }
        let groups = std::mem::take(&mut self.groups);
        groups
            .values()
            .for_each(|members| self.limit_credit(now, members));
        self.groups = groups;
    }

    /// Ends a pass: notes the parts that the holders use until the next pass.
    pub fn note_parts(&mut self, total: &ResourceSum) {
        if self.is_contended() {
            for share in self.holders.iter_mut().flatten() {
                share.part = share.used.greatest_part(total);
            }
        }
    }

    /// Keeps a holder from saving up for a long time, and then taking everything. A holder that
    /// returns starts level with the others, and no holder falls more than a few runs behind.
    fn limit_credit(&mut self, now: Time, members: &[u32]) {
        let present = || {
            members
                .iter()
                .map(|number| self.get(*number))
                .filter(|share| share.is_present)
        };
        let leader = present().max_by_key(|share| share.received);
        let (most, one_run) = leader.map_or((0, 0), |share| {
            (share.received, share.charge(WHOLE, self.longest))
        });
        let least = present().map(|share| share.received).min().unwrap_or(0);
        for number in members {
            let share = self.get_mut(*number);
            let is_here = share.queues > 0 || share.used != ResourceSum::default();
            let is_present = is_here || share.is_present && share.ended + ABSENCE > now;
            if is_present && !share.is_present {
                share.received = share.received.max(least);
            }
            share.is_present = is_present;
            let runs = if share.queues > 0 { CREDIT_RUNS_MAX } else { 1 };
            share.received = share.received.max(most.saturating_sub(runs * one_run));
        }
    }

    /// What a holder has received and will still receive for the tasks that children hold, by weight.
    pub fn expected(&self, number: u32, total: &ResourceSum) -> u128 {
        if !self.is_contended() {
            return 0;
        }
        let share = self.get(number);
        let own = share.run_times.recent().unwrap_or(self.longest);
        share.received
            + share.charge(share.used.greatest_part(total), self.longest)
            + share.charge(share.waiting.greatest_part(total), own)
    }

    /// Returns how many tasks with this request a holder may start before it is the turn of `rival`.
    pub fn tasks_before(
        &self,
        number: u32,
        rival: u32,
        request: &Request,
        total: &ResourceSum,
    ) -> u32 {
        let lead = self
            .expected(rival, total)
            .saturating_sub(self.expected(number, total));
        let mut task = ResourceSum::default();
        task.add(request, 1);
        let each = self
            .get(number)
            .charge(task.greatest_part(total), self.longest);
        u32::try_from(lead.div_ceil(each.max(1))).unwrap_or(u32::MAX)
    }

    /// Returns, for each holder that has tasks beside others, its percentage of what all use and the
    /// percentage that it is due.
    pub fn parts(&self, total: &ResourceSum) -> Vec<(K, u64, u64)> {
        let holders = self
            .by_key
            .iter()
            .map(|(key, number)| (key, self.get(*number)));
        let present = Vec::from_iter(holders.filter(|(_, share)| share.is_present));
        if present.len() < 2 {
            return Vec::new();
        }
        let part = |share: &Share| share.used.greatest_part(total);
        let used: u64 = present.iter().map(|(_, share)| part(share)).sum();
        let weights: u64 = present
            .iter()
            .map(|(_, share)| u64::from(share.weight))
            .sum();
        let percentages = |(key, share): (&K, &Share)| {
            (
                key.clone(),
                100 * part(share) / used.max(1),
                100 * u64::from(share.weight) / weights,
            )
        };
        present.into_iter().map(percentages).collect()
    }

    /// Returns the account with this number, to be changed.
    pub fn get_mut(&mut self, number: u32) -> &mut Share {
        self.holders[number as usize]
            .as_mut()
            .expect("a holder is used only while it has classes")
    }

    fn get(&self, number: u32) -> &Share {
        self.holders[number as usize]
            .as_ref()
            .expect("a holder is used only while it has classes")
    }

    fn weight(&self, key: &K) -> u32 {
        self.weights.get(key).copied().unwrap_or(USUAL_WEIGHT)
    }
}

/// The weight of a holder that has no weight of its own.
const USUAL_WEIGHT: u32 = 1_000;
/// All workers, in the unit of [`ResourceSum::greatest_part`].
const WHOLE: u64 = 1 << 20;
/// A holder with ready tasks can be owed all workers for this many of the longest runs. Q1 measures
/// shares over the same time.
const CREDIT_RUNS_MAX: u128 = 10;
/// The time that a master needs to reply to a result with another task.
pub(super) const REPLY: Span = Span::secs(1);
/// The time without tasks after which a holder loses what it was due.
const ABSENCE: Span = Span::secs(60);
/// The least time that a running task is assumed to take.
const RUN_MIN: Span = Span::secs(1);
