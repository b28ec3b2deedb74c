//! Determines why the batch system ended a job, so that the masters of its tasks can be told (S2).
//!
//! A pool opens an inquiry when a job loses its workers. The reason comes from the job list, or
//! from the job's output or the system's accounting, both of which the keeper reads. If no reason
//! is reported and two jobs lasted equally long, the pool assumes a time limit.

use std::collections::BTreeMap;

use muster_proto::wire::{EndedPoolJob, GrowablePool, JobEndCause};

use crate::{BatchSystem, Definition, Desired, Job, JobState, Pool, WallMs};

/// The open questions about the ends of a pool's jobs, and the latest answers. They are not stored:
/// a parent that restarts has forgotten the workers, too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct JobEnds {
    inquiries: BTreeMap<u64, Inquiry>,
    /// Each with the time at which it was found.
    causes: BTreeMap<u64, (JobEndCause, WallMs)>,
    /// The last job that has ended with tasks and without a reason, and the life of its workers.
    unexplained: Option<(u64, u64)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Inquiry {
    /// The job as it was last known.
    job: Job,
    since_ms: WallMs,
    /// The time for which its workers were connected, if the pool has seen that.
    life_ms: Option<u64>,
    next_look_ms: WallMs,
    /// The looks since the job has stopped running.
    late_looks: u32,
}

/// A job whose end the keeper is to look into.
#[derive(Clone, Debug)]
pub struct EndQuestion {
    /// The number in its name.
    pub number: u64,
    /// The job as it was last known.
    pub job: Job,
    /// Whether it no longer runs, so that the system's accounting may have it.
    pub has_stopped: bool,
}

impl Pool {
    /// Returns the jobs whose ends are to be looked into now. [`Pool::answer_end`] takes the answers.
    pub fn end_questions(&self, now: WallMs) -> Vec<EndQuestion> {
        let due = (self.ends.inquiries.iter()).filter(|(_, it)| it.next_look_ms <= now);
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
        inquiry.late_looks += u32::from(has_stopped);
        let is_early = now < inquiry.since_ms + EARLY_MS;
        inquiry.next_look_ms = now + if is_early { LOOK_MS } else { SLOW_LOOK_MS };
        let job = self.jobs.get(&number).unwrap_or(&inquiry.job);
        if let Some(cause) = cause.or_else(|| definition.system.listed_end_cause(job)) {
            self.ends.inquiries.remove(&number);
            self.ends.causes.insert(number, (cause, now));
            self.describe_end(number, cause);
        } else if inquiry.late_looks >= LATE_LOOKS_MAX {
            // A person has ended it, or it runs again.
            let is_known = job.reason.starts_with("cancelled") || self.jobs.contains_key(&number);
            // Idle workers leave after equal times, too.
            let idle_ms = inquiry.since_ms.saturating_sub(job.live.busy_ms);
            let life_ms = (inquiry.life_ms).filter(|_| !is_known && idle_ms < definition.idle_ms);
            self.ends.inquiries.remove(&number);
            if let Some(life_ms) = life_ms {
                self.compare_lives(now, definition, number, life_ms);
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
                next_look_ms: 0,
                late_looks: 0,
            };
            self.ends.inquiries.insert(number, inquiry);
        }
    }

    /// Whether a job has lately lost its workers, and the keeper looks for the reason.
    pub(crate) fn awaits_reason(&self, now: WallMs) -> bool {
        (self.ends.inquiries.values())
            .any(|it| it.life_ms.is_some() && it.next_look_ms > 0 && now < it.since_ms + EARLY_MS)
    }

    /// Whether a job may have met a time limit that its worker did not know. Its replacement waits
    /// for the reason: it would take the same task, which may need a longer job.
    pub(crate) fn awaits_time_limit(&self, now: WallMs, definition: &Definition) -> bool {
        let is_recent = |it: &Inquiry| it.life_ms.is_some() && now < it.since_ms + EARLY_MS;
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

    /// Takes two equal lives in a row for a time limit.
    fn compare_lives(&mut self, now: WallMs, definition: &Definition, number: u64, life_ms: u64) {
        let Some((earlier, earlier_ms)) = self.ends.unexplained.replace((number, life_ms)) else {
            return;
        };
        if life_ms >= LIFE_MIN_MS && life_ms.abs_diff(earlier_ms) <= LIFE_SPREAD_MS + life_ms / 50 {
            let found = (JobEndCause::TimeLimit, now);
            self.ends.causes.insert(number, found);
            // Two at once would end a task before it has had a longer job.
            if !definition.may_ask_for_time() {
                self.ends.causes.entry(earlier).or_insert(found);
            }
            self.describe_end(number, JobEndCause::TimeLimit);
        }
    }

    /// Keeps the reason with the job, for `muster pool log`.
    fn describe_end(&mut self, number: u64, cause: JobEndCause) {
        let ended = self.ended.iter_mut().filter(|it| it.number == number);
        for job in ended
            .map(|it| &mut it.job)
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
            inquiry.next_look_ms = inquiry.next_look_ms.min(1);
        }
    }

    /// Forgets old questions and answers.
    pub fn expire(&mut self, now: WallMs) {
        (self.inquiries).retain(|_, it| now < it.since_ms + INQUIRY_MS);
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
const LOOK_MS: u64 = 3_000;
const SLOW_LOOK_MS: u64 = 15_000;
/// The accounting of Grid Engine has a job some seconds after its end.
const LATE_LOOKS_MAX: u32 = 3;
/// The time until a question is given up. Batch systems take some minutes to miss a node.
const INQUIRY_MS: u64 = 30 * 60_000;
/// The time for which a reason is repeated.
const REPEAT_MS: u64 = 5 * 60_000;
/// The time in which a reason reaches a master, and the master's new demand the pool.
const REPORT_MS: u64 = 4_000;
/// The difference between the lives of workers in equal jobs, besides a fiftieth of these.
const LIFE_SPREAD_MS: u64 = 3_000;
/// Shorter lives are all equal within that spread.
const LIFE_MIN_MS: u64 = 4_000;
