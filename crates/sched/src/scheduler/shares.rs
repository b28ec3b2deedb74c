//! Shares: masters whose tasks wait side by side get equal parts of the children, or parts by their weights.
//!
//! What a master has received is the time for which its tasks ran, times their part of all cores, GPUs, memory or disk, whichever is the
//! greatest. The next free slot goes to the master with the least, by weight. What its running tasks will still receive counts as well, as
//! if each took the longest usual time: otherwise a master with long tasks would take every slot before it has received anything.

use std::collections::BTreeMap;

use muster_proto::fit::Request;
use muster_proto::{MasterId, Span, Time};

use super::resource_sum::ResourceSum;
use super::run_times::RunTimes;

/// Every master with classes, by number and by id.
#[derive(Debug, Default)]
pub(super) struct Shares {
    masters: Vec<Option<Share>>,
    free: Vec<u32>,
    by_id: BTreeMap<MasterId, u32>,
    weights: BTreeMap<MasterId, u32>,
    /// The time up to which `received` is counted.
    counted: Time,
    /// The longest usual run time of a master's tasks at that time.
    longest: Span,
}

#[derive(Debug, Default)]
struct Share {
    id: MasterId,
    /// The number of its classes.
    classes: u32,
    /// What its running tasks occupy.
    used: ResourceSum,
    /// What its tasks ask for that wait at children for others to end.
    waiting: ResourceSum,
    /// Parts of everything, in 2^-20, times microseconds.
    received: u128,
    /// Whether it had tasks when shares were last compared, or not long before.
    is_present: bool,
    /// When its last task ended.
    ended: Time,
    run_times: RunTimes,
}

impl Shares {
    /// Returns the number of a master, which gets one more class.
    pub fn acquire(&mut self, id: MasterId) -> u32 {
        if let Some(number) = self.by_id.get(&id).copied() {
            self.get_mut(number).classes += 1;
            return number;
        }
        let share = Share {
            id,
            classes: 1,
            ..Share::default()
        };
        let number = self.free.pop().unwrap_or(self.masters.len() as u32);
        if number as usize == self.masters.len() {
            self.masters.push(None);
        }
        self.masters[number as usize] = Some(share);
        self.by_id.insert(id, number);
        number
    }

    /// Takes a class away from a master.
    pub fn release(&mut self, number: u32) {
        let share = self.get_mut(number);
        share.classes -= 1;
        if share.classes == 0 {
            let id = share.id;
            self.by_id.remove(&id);
            self.masters[number as usize] = None;
            self.free.push(number);
        }
    }

    /// The number of masters.
    pub fn count(&self) -> usize {
        self.by_id.len()
    }

    /// The cores that the running tasks of all masters occupy, in thousandths.
    pub fn used_cores_milli(&self) -> u64 {
        let shares = self.masters.iter().flatten();
        shares.map(|share| share.used.cores_milli).sum()
    }

    /// Sets the weight of a master, in thousandths of the usual one.
    pub fn set_weight(&mut self, id: MasterId, weight: u32) {
        match weight.max(1) {
            USUAL_WEIGHT => self.weights.remove(&id),
            other => self.weights.insert(id, other),
        };
    }

    fn weight(&self, id: &MasterId) -> u32 {
        self.weights.get(id).copied().unwrap_or(USUAL_WEIGHT)
    }

    /// Notes that tasks of a master have begun or ended.
    pub fn change_running(&mut self, number: u32, request: &Request, begun: u32, ended: u32) {
        let used = &mut self.get_mut(number).used;
        used.add(request, begun);
        (0..ended).for_each(|_| used.subtract(request));
    }

    /// Notes that tasks of a master wait at children for others to end, or do not any more.
    pub fn change_waiting(&mut self, number: u32, request: &Request, more: u32, fewer: u32) {
        let waiting = &mut self.get_mut(number).waiting;
        waiting.add(request, more);
        let mut gone = ResourceSum::default();
        gone.add(request, fewer);
        waiting.subtract_sum(&gone);
    }

    /// Notes that a task of a master has ended, which may send another.
    pub fn note_end(&mut self, number: u32, now: Time) {
        self.get_mut(number).ended = now;
    }

    /// The master with the least that has no task here, but may send one in reply to a result. Returns what it has received, and until when
    /// to wait for it.
    pub fn replying(
        &self,
        total: &ResourceSum,
        is_waiting: impl Fn(u32) -> bool,
    ) -> Option<(u128, Time)> {
        let masters = (0..).zip(&self.masters);
        let masters = masters.filter_map(|(number, share)| Some((number, share.as_ref()?)));
        let replying = masters.filter(|(number, share)| {
            !is_waiting(*number) && share.is_present && share.ended + REPLY > self.counted
        });
        let replying =
            replying.map(|(number, share)| (self.expected(number, total), share.ended + REPLY));
        replying.min()
    }

    /// Notes the run time of a task.
    pub fn add_run(&mut self, number: u32, wall: Span) {
        self.get_mut(number).run_times.add(wall);
    }

    /// Counts what the masters have received until `now`. One that had no tasks has as much as the one with the least, not less: it does
    /// not get everything for the time of its absence.
    pub fn count_until(
        &mut self,
        now: Time,
        total: &ResourceSum,
        is_waiting: impl Fn(u32) -> bool,
    ) {
        let span = u128::from(now.since(self.counted).0);
        self.counted = now;
        for share in self.masters.iter_mut().flatten() {
            let weight = self.weights.get(&share.id).copied();
            let weight = u128::from(weight.unwrap_or(USUAL_WEIGHT));
            let part = u128::from(share.used.greatest_part(total));
            share.received += part * span * u128::from(USUAL_WEIGHT) / weight;
        }
        let usual = self.masters.iter().flatten();
        let usual = usual.filter_map(|share| share.run_times.recent());
        self.longest = usual.max().unwrap_or(RUN_MIN).max(RUN_MIN);
        let present = self.masters.iter().flatten();
        let present = present.filter(|share| share.is_present);
        let least = present.map(|share| share.received).min().unwrap_or(0);
        for (number, share) in (0..).zip(&mut self.masters) {
            let Some(share) = share else { continue };
            let is_here = is_waiting(number) || share.used != ResourceSum::default();
            let is_present = is_here || share.is_present && share.ended + ABSENCE > now;
            if is_present && !share.is_present {
                share.received = share.received.max(least);
            }
            share.is_present = is_present;
        }
    }

    /// What a master has received and will still receive for the tasks that children hold, by weight.
    pub fn expected(&self, number: u32, total: &ResourceSum) -> u128 {
        let Some(share) = &self.masters[number as usize] else {
            return u128::MAX;
        };
        let (weight, usual) = (u128::from(self.weight(&share.id)), u128::from(USUAL_WEIGHT));
        let part = |sum: &ResourceSum| u128::from(sum.greatest_part(total));
        let own = share.run_times.recent().unwrap_or(self.longest);
        let running = part(&share.used) * u128::from(self.longest.0);
        let waiting = part(&share.waiting) * u128::from(own.0);
        share.received + (running + waiting) * usual / weight
    }

    /// Of each master that has tasks beside others: the percentage of what all use, and the one that it is due.
    pub fn parts(&self, total: &ResourceSum) -> Vec<(MasterId, u64, u64)> {
        let present = self
            .masters
            .iter()
            .flatten()
            .filter(|share| share.is_present);
        let measured = present.map(|share| {
            let weight = self.weight(&share.id);
            (share.id, share.used.greatest_part(total), u64::from(weight))
        });
        let measured: Vec<(MasterId, u64, u64)> = measured.collect();
        let used: u64 = measured.iter().map(|(_, used, _)| used).sum();
        let weights: u64 = measured.iter().map(|(_, _, weight)| weight).sum();
        let parts = measured.iter();
        let parts = parts.map(|(id, part, weight)| {
            (*id, 100 * part / used.max(1), 100 * weight / weights.max(1))
        });
        parts.filter(|_| measured.len() > 1).collect()
    }

    fn get_mut(&mut self, number: u32) -> &mut Share {
        self.masters[number as usize]
            .as_mut()
            .expect("a master is used only while it has classes")
    }
}

/// The weight of a master without one of its own.
const USUAL_WEIGHT: u32 = 1_000;
/// The time that a master needs to reply to a result with another task.
pub(super) const REPLY: Span = Span::secs(1);
/// The time without tasks after which a master loses what it was due.
const ABSENCE: Span = Span::secs(60);
/// The least time that a running task is assumed to take.
const RUN_MIN: Span = Span::secs(1);
