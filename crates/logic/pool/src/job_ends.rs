//! Determines why the batch system ended a job, for example because of a time limit. Knowing the
//! cause, a master can give up on a task that exceeds every job's limits, and tell the user why.
//!
//! When a job loses its workers, the pool opens an *inquiry*: it repeatedly looks for the cause in
//! the job list, the job's output and the batch system's accounting. The pool does no IO, so its
//! caller reads the output and the accounting. If no cause is found and two jobs lasted equally
//! long, the pool assumes a time limit.

use std::collections::BTreeMap;

use muster_proto::wire::{EndedPoolJob, GrowablePool, JobEndCause};

use crate::{BatchSystem, Definition, Desired, Job, JobState, Pool, WallMs};

/// Open inquiries and recently found causes. Neither is persisted, because a restarted foreman has
/// forgotten the affected workers anyway.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct JobEnds {
    /// The open inquiries, by job number.
    inquiries: BTreeMap<u64, Inquiry>,
    /// The cause and the time at which it was found, by job number.
    causes: BTreeMap<u64, (JobEndCause, WallMs)>,
    /// The last busy job that ended without a known cause.
    last_unexplained: Option<UnexplainedEnd>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct UnexplainedEnd {
    job: u64,
    /// The lifetime of the job's workers.
    lifetime_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Inquiry {
    /// The job as it was last known.
    job: Job,
    opened_ms: WallMs,
    /// How long the job's workers were connected, if known.
    life_ms: Option<u64>,
    /// When the next check is due. 0 means that there has been no check yet.
    next_check_ms: WallMs,
    /// The number of checks since the job stopped running.
    checks_since_stop: u32,
}

/// A job whose output and accounting record the caller should search for the cause of its end.
#[derive(Clone, Debug)]
pub struct JobToInvestigate {
    /// The number in the job's name.
    pub number: u64,
    /// The job as it was last known.
    pub job: Job,
    /// Whether the job has stopped, so that an accounting record may exist.
    pub has_stopped: bool,
}

impl Pool {
    /// Returns the jobs that are due to be investigated. Pass each finding to
    /// [`Pool::record_end_finding`].
    pub fn jobs_to_investigate(&self, now: WallMs) -> Vec<JobToInvestigate> {
        let due = (self.ends.inquiries.iter()).filter(|(_, inquiry)| inquiry.next_check_ms <= now);
        due.map(|(number, inquiry)| JobToInvestigate {
            number: *number,
            job: self.jobs.get(number).unwrap_or(&inquiry.job).clone(),
            has_stopped: self.has_stopped(*number),
        })
        .collect()
    }

    /// Records the cause found in a job's output or accounting, or that none was found.
    pub fn record_end_finding(
        &mut self,
        now: WallMs,
        definition: &Definition,
        number: u64,
        cause: Option<JobEndCause>,
    ) {
        let has_stopped = self.has_stopped(number);
        let Some(inquiry) = self.ends.inquiries.get_mut(&number) else {
            return;
        };
        inquiry.checks_since_stop += u32::from(has_stopped);
        let is_early = now < inquiry.opened_ms + FREQUENT_CHECK_PERIOD_MS;
        inquiry.next_check_ms =
            now + if is_early { CHECK_INTERVAL_MS } else { SLOW_CHECK_INTERVAL_MS };
        let job = self.jobs.get(&number).unwrap_or(&inquiry.job);
        if let Some(cause) = cause.or_else(|| definition.system.listed_end_cause(job)) {
            self.ends.inquiries.remove(&number);
            self.ends.causes.insert(number, (cause, now));
            self.store_end_cause(number, cause);
        } else if inquiry.checks_since_stop >= CHECKS_SINCE_STOP_MAX {
            // Do not infer a time limit if a user cancelled the job or it was requeued. A job that
            // has stopped but is still in `jobs` was requeued.
            // A system that keeps ended jobs would have named a time limit.
            let is_explained = job.reason.starts_with("cancelled")
                || self.jobs.contains_key(&number)
                || definition.system.keeps_ended_jobs();
            // Idle timeouts also produce equal lifetimes, so ignore idle workers.
            let idle_ms = inquiry.opened_ms.saturating_sub(job.live.busy_ms);
            let lifetime_ms =
                (inquiry.life_ms).filter(|_| !is_explained && idle_ms < definition.idle_ms);
            self.ends.inquiries.remove(&number);
            if let Some(lifetime_ms) = lifetime_ms {
                self.infer_time_limit(now, definition, number, lifetime_ms);
            }
        }
    }

    /// Returns the causes found in the last few minutes. They are reported repeatedly because a
    /// message may be lost.
    pub fn explained_ends(&self, definition: &Definition) -> Vec<EndedPoolJob> {
        let causes = self.ends.causes.iter().rev();
        causes
            .map(|(number, (cause, _))| EndedPoolJob {
                job: definition.job_name(*number),
                cause: *cause,
            })
            .collect()
    }

    /// Opens an inquiry about a job that lost its workers, or ended before any worker connected.
    pub(crate) fn open_inquiry(&mut self, definition: &Definition, number: u64, lost: LostJob<'_>) {
        let LostJob { job, at_ms, life_ms } = lost;
        if job.cancelled_ms.is_none() && !definition.system.has_whole_hosts() {
            let inquiry = Inquiry {
                job: job.clone(),
                opened_ms: at_ms,
                life_ms,
                next_check_ms: 0,
                checks_since_stop: 0,
            };
            self.ends.inquiries.insert(number, inquiry);
        }
    }

    /// Returns whether a job has recently lost its workers and the cause is still being
    /// investigated.
    pub(crate) fn awaits_end_cause(&self, now: WallMs) -> bool {
        (self.ends.inquiries.values()).any(|inquiry| {
            inquiry.life_ms.is_some()
                && inquiry.next_check_ms > 0
                && now < inquiry.opened_ms + FREQUENT_CHECK_PERIOD_MS
        })
    }

    /// Returns whether a job may just have hit a time limit that its worker did not know about. The
    /// pool submits no replacement until the cause is known. A replacement would get the same task,
    /// and could be too short again.
    pub(crate) fn awaits_time_limit(&self, now: WallMs, definition: &Definition) -> bool {
        let is_recent = |inquiry: &Inquiry| {
            inquiry.life_ms.is_some() && now < inquiry.opened_ms + FREQUENT_CHECK_PERIOD_MS
        };
        definition.system.hides_time_limit()
            && definition.may_ask_for_time()
            && (self.ends.inquiries.values().any(is_recent)
                || (self.ends.causes.values())
                    .any(|(_, found_ms)| now < found_ms + MASTER_ROUND_TRIP_MS))
    }

    fn has_stopped(&self, number: u64) -> bool {
        // Some batch systems do not say whether a listed job is running. A job therefore counts as
        // stopped only if it has left the list or is waiting in the queue again.
        let is_requeued = |job: &Job| job.state == JobState::Waiting;
        self.jobs.get(&number).is_none_or(is_requeued)
    }

    /// Infers a time limit if two consecutive jobs had about the same lifetime.
    fn infer_time_limit(
        &mut self,
        now: WallMs,
        definition: &Definition,
        number: u64,
        lifetime_ms: u64,
    ) {
        let end = UnexplainedEnd { job: number, lifetime_ms };
        let Some(previous) = self.ends.last_unexplained.replace(end) else {
            return;
        };
        if lifetime_ms >= LIFETIME_MIN_MS
            && lifetime_ms.abs_diff(previous.lifetime_ms)
                <= LIFETIME_TOLERANCE_MS + lifetime_ms / 50
        {
            let finding = (JobEndCause::TimeLimit, now);
            self.ends.causes.insert(number, finding);
            // The master fails a task once two of its jobs are reported to have hit a time limit.
            // If the pool can request a longer job, report only this job, so that the task gets
            // another try. If it cannot, report the previous job too, so that the task fails now.
            if !definition.may_ask_for_time() {
                self.ends.causes.entry(previous.job).or_insert(finding);
            }
            self.store_end_cause(number, JobEndCause::TimeLimit);
        }
    }

    /// Stores the cause in the job, for `muster pool log`.
    fn store_end_cause(&mut self, number: u64, cause: JobEndCause) {
        let ended = self.ended.iter_mut().filter(|entry| entry.number == number);
        for job in ended.map(|entry| &mut entry.job).chain(self.jobs.get_mut(&number)) {
            job.end_cause = Some(cause);
        }
    }
}

/// A job that has lost its workers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LostJob<'a> {
    pub job: &'a Job,
    pub at_ms: WallMs,
    /// How long the job's workers were connected, if known.
    pub life_ms: Option<u64>,
}

impl JobEnds {
    /// Drops the inquiry and cause for a job whose worker has reconnected.
    pub fn remove(&mut self, number: u64) {
        self.inquiries.remove(&number);
        self.causes.remove(&number);
    }

    /// Saves the final state of a job that the pool stops tracking, and makes its inquiry due.
    pub fn note_last_state(&mut self, number: u64, job: &Job) {
        if let Some(inquiry) = self.inquiries.get_mut(&number) {
            inquiry.job.clone_from(job);
            // Both 0 and 1 are due at once, but 0 is reserved for "not checked yet".
            inquiry.next_check_ms = inquiry.next_check_ms.min(1);
        }
    }

    /// Drops expired inquiries and causes.
    pub fn expire(&mut self, now: WallMs) {
        (self.inquiries).retain(|_, inquiry| now < inquiry.opened_ms + INQUIRY_TTL_MS);
        self.causes.retain(|_, (_, found_ms)| now < *found_ms + CAUSE_TTL_MS);
    }
}

impl Definition {
    /// Returns which of its jobs' limits, time or memory, the pool can raise for a task. Returns
    /// `None` if it can raise neither, or is not running.
    pub fn growable(&self) -> Option<GrowablePool> {
        // A custom submit command can request memory only if it contains `{memory}`.
        let can_request_memory = !matches!(&self.system, BatchSystem::Command(commands) if !commands.submit.contains("{memory}"));
        let pool = GrowablePool {
            name: self.name.clone(),
            time: self.may_ask_for_time(),
            memory: self.memory_bytes.is_none()
                && !self.job_shape().fixes_memory
                && can_request_memory,
        };
        (self.desired == Desired::Running && (pool.time || pool.memory)).then_some(pool)
    }

    /// Returns whether the pool is free to choose each job's time limit.
    pub(crate) fn may_ask_for_time(&self) -> bool {
        self.time_limit_ms.is_none() && !self.job_shape().fixes_time
    }
}

/// How long a job is checked frequently after it loses its workers. This covers the 30 s that Slurm
/// gives a job's processes to exit.
const FREQUENT_CHECK_PERIOD_MS: u64 = 40_000;
const CHECK_INTERVAL_MS: u64 = 3_000;
const SLOW_CHECK_INTERVAL_MS: u64 = 15_000;
/// Maximum number of checks after a job has stopped. Several are needed because Grid Engine writes
/// its accounting record a few seconds late.
const CHECKS_SINCE_STOP_MAX: u32 = 3;
/// How long an inquiry stays open. Batch systems take minutes to detect a failed node.
const INQUIRY_TTL_MS: u64 = 30 * 60_000;
/// How long a cause keeps being reported.
const CAUSE_TTL_MS: u64 = 5 * 60_000;
/// The time for a cause to reach a master, and for the master's new demand to reach the pool.
const MASTER_ROUND_TRIP_MS: u64 = 4_000;
/// Two lifetimes count as equal if they differ by at most this much plus 2%.
const LIFETIME_TOLERANCE_MS: u64 = 3_000;
/// The shortest lifetime from which a time limit is inferred. Almost any two shorter lifetimes
/// would count as equal.
const LIFETIME_MIN_MS: u64 = 4_000;
