//! Keeps a pool's jobs off the hosts that the waiting tasks exclude. For example, if the tasks must
//! not run on `node7`, a worker on that node would only sit idle.
//!
//! A pool starts workers in *jobs*. If it chooses the hosts itself, as an SSH pool does, it skips
//! the excluded names. Otherwise it asks the batch system to skip them. This is not always enough,
//! because ssh may use another name for a host and some batch systems cannot exclude hosts.
//!
//! The pool therefore also watches for a worker that stays idle although the waiting tasks would
//! fit it. The pool assumes that this worker's host is excluded, and stops starting similar workers
//! for those tasks.

use std::collections::BTreeSet;

use muster_proto::fit::names_host;
use muster_proto::wire::WaitingTasks;
use serde::{Deserialize, Serialize};

use crate::{Definition, Job, Pool, WallMs};

/// Evidence that the pool cannot serve the tasks that exclude certain hosts: either the workers
/// that it started stayed idle, or the batch system refused a job that excluded those hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UnservedExclusion {
    /// The host names that the tasks exclude.
    names: Vec<String>,
    /// The host that the jobs ran on, for SSH and local pools.
    host: Option<String>,
    /// The jobs whose workers stayed idle.
    idle_jobs: BTreeSet<u64>,
    /// The batch system's message, if it refused a job that excluded these hosts.
    refusal: Option<String>,
    /// When this entry expires.
    until_ms: WallMs,
}

impl Pool {
    /// Records workers that stay idle although waiting tasks with host exclusions would fit them.
    pub(crate) fn record_idle_workers(
        &mut self,
        now: WallMs,
        definition: &Definition,
        waiting: &[WaitingTasks],
    ) {
        self.unserved.retain(|exclusion| now < exclusion.until_ms);
        let idle_threshold_ms = (definition.idle_ms / 3).clamp(IDLE_MIN_MS, IDLE_MAX_MS);
        for number in Vec::from_iter(self.jobs.keys().copied()) {
            let job = &self.jobs[&number];
            let is_idle = job.connected_ms.is_some() && job.live.idle_since_ms.is_some();
            let would_fit = |tasks: &&WaitingTasks| {
                let mut copy = [(*tasks).clone()];
                // A trial on a copy: could one worker of this job run any of these tasks?
                self.subtract_runnable_tasks(now, definition, job, 1, &mut copy) > 0
            };
            let groups_with_exclusions =
                waiting.iter().filter(|tasks| is_idle && !tasks.excluded.is_empty());
            let fitting_groups = Vec::from_iter(groups_with_exclusions.filter(would_fit));
            // Since when the worker has been idle while tasks that would fit it were waiting.
            let since =
                (!fitting_groups.is_empty()).then(|| job.live.passed_over_ms.unwrap_or(now));
            let host = job.host.clone();
            if since.is_some_and(|since| since + idle_threshold_ms <= now) {
                for tasks in fitting_groups {
                    let entry = self.unserved_entry(&tasks.excluded, host.as_deref());
                    entry.idle_jobs.insert(number);
                    entry.until_ms = now + IDLE_EXCLUSION_TTL_MS;
                }
            }
            if let Some(job) = self.jobs.get_mut(&number) {
                job.live.passed_over_ms = since;
            }
        }
    }

    /// Records that the batch system refused a job with host exclusions, perhaps because no other
    /// hosts exist.
    pub(crate) fn record_refused_exclusion(&mut self, now: WallMs, job: &Job, reason: &str) {
        let entry = self.unserved_entry(&job.excluded, None);
        entry.refusal = Some(reason.to_owned());
        entry.until_ms = now + REFUSAL_TTL_MS;
    }

    /// Explains why a new worker on `host` could not run `tasks`, given their excluded hosts.
    /// Returns `None` if it could. `host` is `None` if the batch system chooses the host.
    pub(crate) fn exclusion_reason(
        &self,
        host: Option<&str>,
        tasks: &WaitingTasks,
    ) -> Option<String> {
        let names = || tasks.excluded.join(", ");
        let is_excluded_by_name =
            host.is_some_and(|host| self.any_name_matches_host(&tasks.excluded, host));
        let matching =
            || self.unserved_for(tasks).filter(|exclusion| exclusion.host.as_deref() == host);
        // If the batch system chooses hosts, one idle job is not enough evidence, because the next
        // job may land on a host that is not excluded.
        let workers_stayed_idle =
            matching().any(|exclusion| exclusion.host.is_some() || exclusion.idle_jobs.len() > 1);
        if is_excluded_by_name || workers_stayed_idle {
            return Some(format!(
                "tasks are kept away from {}, and its workers start on no other host",
                names()
            ));
        }
        let refusal = matching().find_map(|exclusion| exclusion.refusal.as_ref())?;
        Some(format!("a job without {} was refused: {refusal}", names()))
    }

    /// Returns whether `job` is known to run on a host that `tasks` exclude.
    pub(crate) fn is_excluded(&self, job: &Job, tasks: &WaitingTasks) -> bool {
        let is_this_job = |number: &u64| {
            self.jobs.get(number).is_some_and(|candidate| std::ptr::eq(candidate, job))
        };
        // Either the job's host is known to be excluded, or this very job was seen to stay idle.
        job.host.is_some() && self.exclusion_reason(job.host.as_deref(), tasks).is_some()
            || (self.unserved_for(tasks))
                .any(|exclusion| exclusion.idle_jobs.iter().any(is_this_job))
    }

    /// Returns the entries that apply to `tasks`. For example, if the pool cannot serve tasks that
    /// exclude `node7`, it cannot serve tasks that exclude both `node7` and `node8` either.
    fn unserved_for(&self, tasks: &WaitingTasks) -> impl Iterator<Item = &UnservedExclusion> {
        (self.unserved.iter())
            .filter(|exclusion| exclusion.names.iter().all(|name| tasks.excluded.contains(name)))
    }

    /// Finds or creates an entry. Drops the oldest entry if there are too many.
    fn unserved_entry(&mut self, names: &[String], host: Option<&str>) -> &mut UnservedExclusion {
        let is_match = |exclusion: &UnservedExclusion| {
            exclusion.names == names && exclusion.host.as_deref() == host
        };
        let index = self.unserved.iter().position(is_match).unwrap_or_else(|| {
            if self.unserved.len() == UNSERVED_MAX {
                self.unserved.remove(0);
            }
            self.unserved.push(UnservedExclusion {
                names: names.to_vec(),
                host: host.map(str::to_owned),
                idle_jobs: BTreeSet::new(),
                refusal: None,
                until_ms: 0,
            });
            self.unserved.len() - 1
        });
        &mut self.unserved[index]
    }

    /// Returns whether any of `names` refers to the pool's host `host`, which may have the form
    /// `USER@HOST`.
    pub(crate) fn any_name_matches_host<'a>(
        &self,
        names: impl IntoIterator<Item = &'a String>,
        host: &str,
    ) -> bool {
        let host_name = match host.rsplit('@').next().unwrap_or(host) {
            "localhost" => &self.own_host,
            host_name => host_name,
        };
        (names.into_iter()).any(|name| name == host || names_host(name, host_name))
    }
}

/// Bounds on how long a worker must stay idle, while tasks that fit it wait, before its host is
/// assumed to be excluded. This time must be shorter than the worker's idle timeout.
const IDLE_MIN_MS: u64 = 2_000;
const IDLE_MAX_MS: u64 = 10_000;
/// How long an exclusion inferred from idle workers is remembered. It must expire eventually,
/// because the cluster may change.
const IDLE_EXCLUSION_TTL_MS: u64 = 6 * 3_600_000;
/// How long a refusal is remembered. This is short because a retry uses no compute time.
const REFUSAL_TTL_MS: u64 = 5 * 60_000;
const UNSERVED_MAX: usize = 256;
