//! Fair-share accounting. The workers are divided between projects by weight, and each project's
//! part is divided equally between its submitters. Both levels use the same code, in which a
//! **holder** is either a project or a submitter.
//!
//! A holder's **dominant share** is the largest fraction that its tasks take of any resource. For
//! example, with 20 % of the cores and 50 % of the GPUs, it is 50 %. The holder's usage is its
//! dominant share multiplied by time. The next free slot goes to the holder with the lowest usage
//! relative to its weight.
//!
//! Running tasks are charged in advance, because otherwise a holder with long tasks would take
//! every slot before it had any usage. If Ann's tasks typically take a minute and Bob's an hour,
//! the running tasks of both are charged for the longer time, an hour.
//!
//! GPUs, memory and disk count only while they are **contested**, that is, while another holder's
//! waiting tasks need them. Even then, memory and disk are ignored while they are less heavily used
//! than the cores, because they are not the bottleneck.
//!
//! At a foreman, a submitter's usage includes tasks at other sites, which the parent reports.

use std::collections::BTreeMap;

use muster_proto::fit::Request;
use muster_proto::limits::SHARING_PEOPLE_MAX;
use muster_proto::{MasterId, Resources, Span, Time};

use super::indices::{ProjectIndex, Slab, SubmitterIndex, TableIndex};
use super::resource_sum::ResourceSum;
use super::run_times::RunTimes;
use super::{ChildId, ChildKind, Scheduler};

/// The usage of all projects, or of all submitters. A holder exists while it has at least one
/// class. Callers identify a holder by its key `K`, or by its index `I`.
#[derive(Debug, Default)]
pub(super) struct Shares<K, I> {
    holders: Slab<I, Share>,
    by_key: BTreeMap<K, I>,
    weights: BTreeMap<K, u32>,
    /// What holders use at other sites. A holder may be listed before its first class exists.
    elsewhere: BTreeMap<K, ResourceSum>,
    /// The groups of holders that compete with each other. Submitters are grouped by their project,
    /// and all projects are in one group.
    groups: BTreeMap<ProjectIndex, Vec<I>>,
    /// The time up to which `accumulated_usage` is counted.
    charged_until: Time,
    /// The longest typical run time among all holders, as of `charged_until`.
    longest_run_time: Span,
}

/// The resource usage of one holder.
#[derive(Debug, Default)]
pub(super) struct Share {
    group: ProjectIndex,
    weight: u32,
    class_count: u32,
    /// The number of the holder's classes that have ready tasks.
    pub ready_classes: u32,
    /// The resources that the holder's running tasks occupy.
    pub used: ResourceSum,
    /// The resources requested by tasks that are already leased but still wait for a slot.
    pub prefetched: ResourceSum,
    /// Shows which resources the holder's ready tasks need. Each class with ready tasks adds its
    /// request once, however many tasks it has.
    pub queued: ResourceSum,
    /// The resources that the waiting tasks of the other holders in the group request.
    contested: ResourceSum,
    /// The resources that the holder's tasks occupy at other sites.
    elsewhere: ResourceSum,
    /// The holder's dominant share since the last scheduling pass, in units of 1 / [`WHOLE`].
    current_share: u64,
    /// The accumulated usage: `current_share` times microseconds, divided by the weight.
    accumulated_usage: u128,
    /// Whether the holder had tasks at the last scheduling pass, or within `CREDIT_EXPIRY` before
    /// it.
    is_active: bool,
    /// When the holder's last task ended.
    pub last_task_ended_at: Time,
    pub run_times: RunTimes,
}

impl Share {
    /// Returns the dominant share of `total` that `sum` takes, counting only cores and contested
    /// resources.
    fn dominant_share_of(&self, sum: ResourceSum, total: &ResourceSum) -> u64 {
        sum.restricted_to(&self.contested).dominant_share(total)
    }

    fn used_everywhere(&self) -> ResourceSum {
        let mut used = self.used;
        used.add_sum(&self.elsewhere);
        used
    }

    /// Returns the weighted usage from occupying a dominant share for `span`.
    fn charge(&self, dominant_share: u64, span: Span) -> u128 {
        u128::from(dominant_share) * u128::from(span.0) * u128::from(DEFAULT_WEIGHT)
            / u128::from(self.weight)
    }
}

/// The share that a holder uses, and the fair share that its weight entitles it to.
#[derive(Clone, Copy, Debug)]
pub struct SharePercentages<K> {
    pub holder: K,
    pub used_percent: u64,
    pub due_percent: u64,
}

impl<K: Ord + Clone, I: TableIndex + Eq> Shares<K, I> {
    /// Adds a class to a holder, creating the holder if necessary.
    pub fn acquire(&mut self, key: K, group: ProjectIndex) -> I {
        if let Some(index) = self.by_key.get(&key).copied() {
            self.get_mut(index).class_count += 1;
            return index;
        }
        let weight = self.weight(&key);
        let index = self.holders.insert(Share {
            group,
            weight,
            class_count: 1,
            elsewhere: self.elsewhere.get(&key).copied().unwrap_or_default(),
            ..Share::default()
        });
        self.by_key.insert(key, index);
        self.groups.entry(group).or_default().push(index);
        index
    }

    /// Removes a class from a holder, and removes the holder with its last class.
    pub fn release(&mut self, key: &K) {
        let index = self.by_key[key];
        let share = self.get_mut(index);
        share.class_count -= 1;
        if share.class_count > 0 {
            return;
        }
        let group = share.group;
        let members = self.groups.entry(group).or_default();
        members.retain(|member| *member != index);
        if members.is_empty() {
            self.groups.remove(&group);
        }
        self.by_key.remove(key);
        self.holders.remove(index);
    }

    /// Returns whether any holder competes with another.
    pub fn is_contended(&self) -> bool {
        // With more holders than groups, some group has at least two members.
        self.by_key.len() > self.groups.len()
    }

    /// The cores that the running tasks of all holders occupy, in thousandths.
    pub fn used_cores_milli(&self) -> u64 {
        let shares = self.holders.values();
        shares.map(|share| share.used.cores_milli).sum()
    }

    /// Sets a holder's weight, in thousandths of the default.
    pub fn set_weight(&mut self, key: K, weight: u32) {
        let weight = weight.max(1);
        if let Some(index) = self.by_key.get(&key) {
            self.get_mut(*index).weight = weight;
        }
        match weight {
            DEFAULT_WEIGHT => self.weights.remove(&key),
            other => self.weights.insert(key, other),
        };
    }

    /// Returns the sort key `((the holder's cores + added_milli) / weight, end of its last task)`.
    pub fn weighted_cores(&self, key: &K, added_milli: u64) -> (u64, Time) {
        let share = self.by_key.get(key).map(|index| self.get(*index));
        let (used, ended) = share.map_or((0, Time(0)), |share| {
            (share.used_everywhere().cores_milli, share.last_task_ended_at)
        });
        let scaled = used.saturating_add(added_milli).saturating_mul(DEFAULT_WEIGHT.into());
        (scaled / u64::from(self.weight(key)), ended)
    }

    /// Finds a holder that may be about to submit a task: its queues are empty, but one of its
    /// tasks has just finished. If there are several, picks the one with the lowest usage. Returns
    /// that usage, and the time until which to wait for the new task.
    pub fn likely_to_submit(&self, total: &ResourceSum) -> Option<(u128, Time)> {
        let holders = self.by_key.values().map(|index| (*index, self.get(*index)));
        holders
            .filter(|(_, share)| {
                share.ready_classes == 0
                    && share.is_active
                    && share.last_task_ended_at + REPLY_WAIT > self.charged_until
            })
            .map(|(index, share)| {
                (self.expected_usage(index, total), share.last_task_ended_at + REPLY_WAIT)
            })
            .min()
    }

    /// Charges each holder for the time since the last scheduling pass. Called at the start of a
    /// pass.
    pub fn charge_up_to(&mut self, now: Time, total: &ResourceSum) {
        let span = now.since(std::mem::replace(&mut self.charged_until, now));
        if !self.is_contended() {
            for share in self.holders.values_mut() {
                (share.accumulated_usage, share.current_share) = (0, 0);
            }
            return;
        }
        self.longest_run_time = RUN_TIME_MIN;
        let mut used = ResourceSum::default();
        for share in self.holders.values_mut() {
            used.add_sum(&share.used);
            share.accumulated_usage += share.charge(share.current_share, span);
            self.longest_run_time =
                self.longest_run_time.max(share.run_times.recent().unwrap_or_default());
        }
        let groups = std::mem::take(&mut self.groups);
        for members in groups.values() {
            self.limit_credit(now, members);
            self.find_contested(members, &used, total);
        }
        self.groups = groups;
    }

    /// Records each holder's current dominant share, which the next pass charges. Called at the end
    /// of a pass.
    pub fn record_dominant_shares(&mut self, total: &ResourceSum) {
        if self.is_contended() {
            for share in self.holders.values_mut() {
                share.current_share = share.dominant_share_of(share.used_everywhere(), total);
            }
        }
    }

    fn find_contested(&mut self, members: &[I], used: &ResourceSum, total: &ResourceSum) {
        let mut wanted = ResourceSum::default();
        for share in members.iter().map(|index| self.get(*index)) {
            wanted.add_sum(&share.queued);
            wanted.add_sum(&share.prefetched);
        }
        for index in members {
            let share = self.get_mut(*index);
            share.contested = wanted;
            share.contested.subtract_sum(&share.queued);
            share.contested.subtract_sum(&share.prefetched);
            share.contested = share.contested.without_ample(used, total);
        }
    }

    /// Caps each holder's credit: the amount by which its usage trails the highest usage in its
    /// group. With unlimited credit, a holder could later monopolise the workers.
    ///
    /// When an idle holder becomes active, its usage is raised to the lowest usage among the active
    /// holders. In addition, credit is limited to `CREDIT_UNITS_MAX` units for a holder with ready
    /// tasks, and to one unit otherwise. A unit is the use of all workers for `longest_run_time`.
    fn limit_credit(&mut self, now: Time, members: &[I]) {
        let active =
            || members.iter().map(|index| self.get(*index)).filter(|share| share.is_active);
        let leader = active().max_by_key(|share| share.accumulated_usage);
        let (max_usage, credit_unit) = leader.map_or((0, 0), |share| {
            (share.accumulated_usage, share.charge(WHOLE, self.longest_run_time))
        });
        let min_usage = active().map(|share| share.accumulated_usage).min().unwrap_or(0);
        for index in members {
            let share = self.get_mut(*index);
            let has_tasks = share.ready_classes > 0 || share.used != ResourceSum::default();
            let is_active_now =
                has_tasks || share.is_active && share.last_task_ended_at + CREDIT_EXPIRY > now;
            if is_active_now && !share.is_active {
                share.accumulated_usage = share.accumulated_usage.max(min_usage);
            }
            share.is_active = is_active_now;
            // Allow only one unit to a holder that waits for uncontested GPUs, because no
            // other holder is causing that wait.
            let waits_for_uncontested_gpus =
                share.queued.gpus_milli > 0 && share.contested.gpus_milli == 0;
            let credit_units_max = if share.ready_classes > 0 && !waits_for_uncontested_gpus {
                CREDIT_UNITS_MAX
            } else {
                1
            };
            share.accumulated_usage = share
                .accumulated_usage
                .max(max_usage.saturating_sub(credit_units_max * credit_unit));
        }
    }

    /// Returns a holder's weighted usage, including the advance charge for its leased tasks.
    pub fn expected_usage(&self, index: I, total: &ResourceSum) -> u128 {
        if !self.is_contended() {
            return 0;
        }
        let share = self.get(index);
        let run_time = share.run_times.recent().unwrap_or(self.longest_run_time);
        share.accumulated_usage
            + share.charge(
                share.dominant_share_of(share.used_everywhere(), total),
                self.longest_run_time,
            )
            + share.charge(share.dominant_share_of(share.prefetched, total), run_time)
    }

    /// Returns how many tasks with this request a holder may start before it is `rival`'s turn.
    pub fn tasks_before(&self, index: I, rival: I, request: &Request, total: &ResourceSum) -> u32 {
        let lead =
            self.expected_usage(rival, total).saturating_sub(self.expected_usage(index, total));
        let share = self.get(index);
        let charge_per_task = share.charge(
            share.dominant_share_of(ResourceSum::of(request), total),
            self.longest_run_time,
        );
        u32::try_from(lead.div_ceil(charge_per_task.max(1))).unwrap_or(u32::MAX)
    }

    /// Returns the actual and the fair share in percent for each active holder. Returns
    /// nothing unless several holders are active.
    pub fn share_percentages(&self, total: &ResourceSum) -> Vec<SharePercentages<K>> {
        let holders = self.by_key.iter().map(|(key, index)| (key, self.get(*index)));
        let active = Vec::from_iter(holders.filter(|(_, share)| share.is_active));
        if active.len() < 2 {
            return Vec::new();
        }
        let share_of = |share: &Share| share.dominant_share_of(share.used_everywhere(), total);
        let used: u64 = active.iter().map(|(_, share)| share_of(share)).sum();
        let weights: u64 = active.iter().map(|(_, share)| u64::from(share.weight)).sum();
        let percentages = |(key, share): (&K, &Share)| SharePercentages {
            holder: key.clone(),
            used_percent: 100 * share_of(share) / used.max(1),
            due_percent: 100 * u64::from(share.weight) / weights,
        };
        active.into_iter().map(percentages).collect()
    }

    pub fn get_mut(&mut self, index: I) -> &mut Share {
        &mut self.holders[index]
    }

    fn get(&self, index: I) -> &Share {
        &self.holders[index]
    }

    fn weight(&self, key: &K) -> u32 {
        self.weights.get(key).copied().unwrap_or(DEFAULT_WEIGHT)
    }
}

impl Scheduler {
    /// For each submitter with tasks at the foreman `child`, returns the submitter's name and the
    /// resources that they use at other sites.
    ///
    /// The list is empty if fewer than two submitters have tasks at that foreman.
    pub fn usage_elsewhere(&self, master: MasterId, child: ChildId) -> Vec<(String, Resources)> {
        let people = &self.classes.submitters;
        let child = self.children.find(child).map(|index| self.children.get(index));
        let Some(child) =
            child.filter(|child| child.kind == ChildKind::Foreman && people.is_contended())
        else {
            return Vec::new();
        };
        let mut usage: BTreeMap<&String, ResourceSum> = BTreeMap::new();
        for (class, leases) in child.leased_classes().chain(child.prefetched_by_class()) {
            let class = self.classes.get(class);
            if class.spec.owner == master {
                let mut here = ResourceSum::default();
                here.add(&class.spec.request, leases);
                usage
                    .entry(&class.spec.submitter)
                    .or_insert_with(|| self.usage_for_site(class.submitter_share, child.id))
                    .subtract_sum(&here);
            }
        }
        let has_several_people = usage.len() > 1;
        let listed =
            usage.into_iter().filter(|(_, used)| has_several_people && used.cores_milli > 0);
        listed
            .take(SHARING_PEOPLE_MAX)
            .map(|(name, used)| (name.clone(), used.to_resources()))
            .collect()
    }

    /// Sums the resources of a submitter's leases at all sites, for reporting to `site`.
    ///
    /// Leases that are still waiting for a slot at other sites are left out. Otherwise every site
    /// would hold the person back because of tasks that are not running anywhere.
    fn usage_for_site(&self, person: SubmitterIndex, site: ChildId) -> ResourceSum {
        let share = self.classes.submitters.get(person);
        let mut usage = share.used_everywhere();
        usage.add_sum(&share.prefetched);
        let others = self.backlogged_foremen.iter().filter(|other| **other != site);
        let waiting = others.filter_map(|other| {
            let report = self.children.get(self.children.find(*other)?).report.as_ref()?;
            report.waiting_by_person.get(&person)
        });
        waiting.for_each(|(_, sum)| usage.subtract_sum(sum));
        usage
    }

    /// Sets the resources that a project's submitters use at other sites.
    pub fn set_usage_elsewhere(&mut self, master: MasterId, usage: Vec<(String, Resources)>) {
        let people = &mut self.classes.submitters;
        if usage.is_empty() && people.elsewhere.is_empty() {
            return;
        }
        people.elsewhere.retain(|(owner, _), _| *owner != master);
        let usage =
            usage.into_iter().map(|(name, used)| ((master, name), ResourceSum::of(&used.into())));
        people.elsewhere.extend(usage);
        for (key, index) in &people.by_key {
            if let Some(share) = people.holders.get_mut(*index) {
                share.elsewhere = people.elsewhere.get(key).copied().unwrap_or_default();
            }
        }
    }
}

const DEFAULT_WEIGHT: u32 = 1_000;
/// A dominant share of 100 %, in the unit of [`ResourceSum::dominant_share`].
const WHOLE: u64 = 1 << 20;
/// The maximum credit of a holder with ready tasks. One unit of credit is the use of all workers
/// for the longest typical run time. The value matches guarantee Q1, which promises fair shares
/// when averaged over ten times the duration of the longest tasks.
const CREDIT_UNITS_MAX: u128 = 10;
/// How long to wait after a task has finished, in case its holder reacts by submitting another
/// task.
pub(super) const REPLY_WAIT: Span = Span::secs(1);
/// The time without tasks after which a holder loses its accumulated credit.
const CREDIT_EXPIRY: Span = Span::secs(60);
/// The minimum time that a running task is assumed to take.
const RUN_TIME_MIN: Span = Span::secs(1);
