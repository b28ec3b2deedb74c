//! Determines why the batch system ended a job, so that the masters of its tasks can be told (S2).
//!
//! A pool opens an inquiry when a job loses its workers. The reason comes from the job list, or
//! from the job's output or the system's accounting, both of which the keeper reads. If no reason
//! is reported and two jobs lasted equally long, the pool assumes a time limit.

use std::collections::BTreeMap;

use muster_proto::wire::{EndedPoolJob, GrowablePool, JobEndCause};

use crate::{BatchSystem, Definition, Desired, Job, JobState, Pool, WallMs};

/// Open inquiries into why jobs ended, and the causes found recently. Neither is persisted, because
/// a restarted parent has also forgotten the workers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct JobEnds {
    inquiries: BTreeMap<u64, Inquiry>,
    /// The cause for each job, and when it was found.
    causes: BTreeMap<u64, (JobEndCause, WallMs)>,
    /// The last busy job that ended without a known cause, and its workers' lifetime in
    /// milliseconds.
    unexplained: Option<(u64, u64)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Inquiry {
    /// The job as it was last known.
    job: Job,
    since_ms: WallMs,
    /// The time for which its workers were connected, if the pool has seen that.
    life_ms: Option<u64>,
    next_check_ms: WallMs,
    /// The number of checks since the job stopped running.
    late_checks: u32,
}

/// A job whose end the keeper should investigate.
#[derive(Clone, Debug)]
pub struct EndQuestion {
    /// The number in the job's name.
    pub number: u64,
    /// The job as it was last known.
    pub job: Job,
    /// Whether the job has stopped, so that an accounting record may exist.
    pub has_stopped: bool,
}

impl Pool {
    /// Returns the jobs whose ends are to be looked into now. [`Pool::answer_end`] takes the answers.
    pub fn end_questions(&self, now: WallMs) -> Vec<EndQuestion> {
        let due = (self.ends.inquiries.iter()).filter(|(_, inquiry)| inquiry.next_check_ms <= now);
        due.map(|(number, inquiry)| EndQuestion {
            number: *number,
            job: self.jobs.get(number).unwrap_or(&inquiry.job).clone(),
            has_stopped: self.has_stopped(*number),
        })
        .collect()
    }

    /// Notes what the output or the accounting of a job says about its end.
    pub fn answer_end(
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
        inquiry.late_checks += u32::from(has_stopped);
        let is_early = now < inquiry.since_ms + EARLY_MS;
        inquiry.next_check_ms = now
            + if is_early {
                CHECK_INTERVAL_MS
            } else {
                SLOW_CHECK_INTERVAL_MS
            };
        let job = self.jobs.get(&number).unwrap_or(&inquiry.job);
        if let Some(cause) = cause.or_else(|| definition.system.listed_end_cause(job)) {
            self.ends.inquiries.remove(&number);
            self.ends.causes.insert(number, (cause, now));
            self.describe_end(number, cause);
        } else if inquiry.late_checks >= LATE_CHECKS_MAX {
            // A user cancelled the job, or it was requeued.
            let is_known = job.reason.starts_with("cancelled") || self.jobs.contains_key(&number);
            // Idle timeouts also produce equal lifetimes, so ignore idle workers.
            let idle_ms = inquiry.since_ms.saturating_sub(job.live.busy_ms);
            let life_ms = (inquiry.life_ms).filter(|_| !is_known && idle_ms < definition.idle_ms);
            self.ends.inquiries.remove(&number);
            if let Some(life_ms) = life_ms {
                self.infer_time_limit(now, definition, number, life_ms);
            }
        }
    }

    /// Returns the jobs whose reasons were found in the last minutes, since a frame may be lost.
    pub fn explained_ends(&self, definition: &Definition) -> Vec<EndedPoolJob> {
        let causes = self.ends.causes.iter().rev();
        causes
            .map(|(number, (cause, _))| EndedPoolJob {
                job: definition.job_name(*number),
                cause: *cause,
            })
            .collect()
    }

    /// Opens an inquiry about a job that has lost its workers, or has ended before one was seen.
    pub(crate) fn inquire(&mut self, definition: &Definition, number: u64, end: LostJob<'_>) {
        let LostJob {
            job,
            at_ms,
            life_ms,
        } = end;
        if job.cancelled_ms.is_none() && !definition.system.has_whole_hosts() {
            let inquiry = Inquiry {
                job: job.clone(),
                since_ms: at_ms,
                life_ms,
                next_check_ms: 0,
                late_checks: 0,
            };
            self.ends.inquiries.insert(number, inquiry);
        }
    }

    /// Whether a job has lately lost its workers, and the keeper looks for the reason.
    pub(crate) fn awaits_reason(&self, now: WallMs) -> bool {
        (self.ends.inquiries.values()).any(|inquiry| {
            inquiry.life_ms.is_some()
                && inquiry.next_check_ms > 0
                && now < inquiry.since_ms + EARLY_MS
        })
    }

    /// Whether a job may have met a time limit that its worker did not know. Its replacement waits
    /// for the reason: it would take the same task, which may need a longer job.
    pub(crate) fn awaits_time_limit(&self, now: WallMs, definition: &Definition) -> bool {
        let is_recent =
            |inquiry: &Inquiry| inquiry.life_ms.is_some() && now < inquiry.since_ms + EARLY_MS;
        definition.system.hides_time_limit()
            && definition.may_ask_for_time()
            && (self.ends.inquiries.values().any(is_recent)
                || (self.ends.causes.values()).any(|(_, found)| now < found + REPORT_MS))
    }

    fn has_stopped(&self, number: u64) -> bool {
        // The lists of other systems do not say whether a job runs.
        let is_requeued = |job: &Job| job.state == JobState::Waiting;
        self.jobs.get(&number).is_none_or(is_requeued)
    }

    /// Infers a time limit if two consecutive jobs had about the same lifetime.
    fn infer_time_limit(
        &mut self,
        now: WallMs,
        definition: &Definition,
        number: u64,
        life_ms: u64,
    ) {
        let Some((earlier, earlier_ms)) = self.ends.unexplained.replace((number, life_ms)) else {
            return;
        };
        if life_ms >= LIFE_MIN_MS && life_ms.abs_diff(earlier_ms) <= LIFE_SPREAD_MS + life_ms / 50 {
            let found = (JobEndCause::TimeLimit, now);
            self.ends.causes.insert(number, found);
            // Reporting both jobs at once would fail a task before it could get a longer job.
            if !definition.may_ask_for_time() {
                self.ends.causes.entry(earlier).or_insert(found);
            }
            self.describe_end(number, JobEndCause::TimeLimit);
        }
    }

    /// Keeps the reason with the job, for `muster pool log`.
    fn describe_end(&mut self, number: u64, cause: JobEndCause) {
        let ended = self.ended.iter_mut().filter(|entry| entry.number == number);
        for job in ended
            .map(|entry| &mut entry.job)
            .chain(self.jobs.get_mut(&number))
        {
            job.end_cause = Some(cause);
        }
    }
}

/// A job without workers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LostJob<'a> {
    pub job: &'a Job,
    pub at_ms: WallMs,
    /// The time for which its workers were connected, if the pool has seen that.
    pub life_ms: Option<u64>,
}

impl JobEnds {
    /// Forgets the end of a job whose worker is connected again.
    pub fn remove(&mut self, number: u64) {
        self.inquiries.remove(&number);
        self.causes.remove(&number);
    }

    /// Keeps the last state of a job that the pool no longer counts.
    pub fn note_last_state(&mut self, number: u64, job: &Job) {
        if let Some(inquiry) = self.inquiries.get_mut(&number) {
            inquiry.job.clone_from(job);
            inquiry.next_check_ms = inquiry.next_check_ms.min(1);
        }
    }

    /// Forgets old questions and answers.
    pub fn expire(&mut self, now: WallMs) {
        (self.inquiries).retain(|_, inquiry| now < inquiry.since_ms + INQUIRY_MS);
        self.causes.retain(|_, (_, found)| now < *found + REPEAT_MS);
    }
}

impl Definition {
    /// Returns the limits of its jobs that the pool may raise for a task, if there are any.
    pub fn growable(&self) -> Option<GrowablePool> {
        let has_placeholder = !matches!(&self.system, BatchSystem::Command { submit, .. } if !submit.contains("{memory}"));
        let pool = GrowablePool {
            name: self.name.clone(),
            time: self.may_ask_for_time(),
            memory: self.memory_bytes.is_none()
                && !self.job_shape().fixes_memory
                && has_placeholder,
        };
        (self.desired == Desired::Running && (pool.time || pool.memory)).then_some(pool)
    }

    /// Whether the pool chooses the time limit of each job.
    pub(crate) fn may_ask_for_time(&self) -> bool {
        self.time_limit_ms.is_none() && !self.job_shape().fixes_time
    }
}

/// The time after the loss of its workers in which a job is looked at often. Slurm gives the
/// processes of a job 30 s to exit.
const EARLY_MS: u64 = 40_000;
const CHECK_INTERVAL_MS: u64 = 3_000;
const SLOW_CHECK_INTERVAL_MS: u64 = 15_000;
/// Checks after a job has stopped. Grid Engine writes its accounting record a few seconds late.
const LATE_CHECKS_MAX: u32 = 3;
/// How long an inquiry stays open. Batch systems take minutes to detect a failed node.
const INQUIRY_MS: u64 = 30 * 60_000;
/// How long a cause keeps being reported.
const REPEAT_MS: u64 = 5 * 60_000;
/// The time for a cause to reach a master, and for the master's new demand to reach the pool.
const REPORT_MS: u64 = 4_000;
/// Two lifetimes count as equal if they differ by at most this much plus 2%.
const LIFE_SPREAD_MS: u64 = 3_000;
/// Shorter lifetimes are ignored, because nearly all fall within `LIFE_SPREAD_MS` of each other.
const LIFE_MIN_MS: u64 = 4_000;
