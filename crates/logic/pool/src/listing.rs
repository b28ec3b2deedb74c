//! Updates a pool from a listing.
//!
//! Listings can be incomplete, so a missing job counts as ended only after several listings have
//! omitted it.

use std::collections::BTreeSet;

use crate::{BatchJobId, Definition, Desired, Job, JobChange, JobRequest, JobState, Pool, WallMs};

/// The batch system's list of a pool's jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobListing {
    pub jobs: Vec<ListedJob>,
    /// Hosts that did not answer, so that the state of their jobs is unknown.
    pub silent_hosts: BTreeSet<String>,
}

/// One entry in a `JobListing`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedJob {
    pub name: String,
    pub id: BatchJobId,
    /// The cluster that was queried, unless it is the local cluster.
    pub cluster: Option<String>,
    pub state: ListedState,
    /// The batch system's explanation of `state`.
    pub reason: String,
    /// The job's cores and its run time so far, if the listing shows them.
    pub granted: Option<(u32, muster_proto::Span)>,
}

/// A job's state as reported by the batch system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ListedState {
    /// Queued or held.
    Waiting,
    /// Queued, but will never start without intervention.
    Stuck,
    Running,
    Ended,
    /// Listed without a state.
    Present,
}

impl Pool {
    /// Updates the pool from a job listing, or records the listing's error.
    pub fn apply_listing(
        &mut self,
        now: WallMs,
        definition: &Definition,
        answer: Result<JobListing, String>,
    ) {
        let listing = match answer {
            Ok(listing) => listing,
            Err(text) => return self.list_error = text,
        };
        self.list_error.clear();
        let has_leftovers = definition.system.keeps_ended_jobs() && !listing.jobs.is_empty();
        let mut present = BTreeSet::new();
        let mut ended_jobs = Vec::new();
        self.jobs.values_mut().for_each(|job| job.live.is_listed = false);
        let listed_numbers: BTreeSet<u64> =
            listing.jobs.iter().filter_map(|listed| definition.job_number(&listed.name)).collect();
        for listed in listing.jobs {
            let renamed = || {
                self.find_renamed(definition, &listed)
                    .filter(|number| !listed_numbers.contains(number))
            };
            let Some(number) = definition.job_number(&listed.name).or_else(renamed) else {
                continue;
            };
            // The trial job only tests the submit options, and is not tracked.
            if number == crate::TRIAL_JOB {
                continue;
            }
            if let Some((job, (cores, run_time))) = self.jobs.get_mut(&number).zip(listed.granted) {
                // Add the job's newly reported core and GPU time to the pool's total cost.
                self.paid = self.paid.plus(job.take_uncounted_cost(
                    now,
                    definition.nodes_of(&job.request()),
                    cores,
                    run_time,
                ));
            }
            if listed.state == ListedState::Ended {
                ended_jobs.push((number, listed.reason));
            } else {
                present.insert(number);
                self.update_listed_job(now, number, listed);
            }
        }
        for (number, reason) in ended_jobs {
            let is_connected = |job: &Job| job.connected_ms.is_some();
            // Keep the job if another entry shows it alive, or if its worker is still connected.
            if !present.contains(&number) && !self.jobs.get(&number).is_none_or(is_connected) {
                self.end(now, definition, number, reason);
            }
        }
        self.clear_exceeded_ceiling();
        self.is_empty = present.is_empty() && !has_leftovers;
        self.expire_missing_jobs(now, definition, &present, &listing.silent_hosts);
    }

    /// Returns the jobs that the last listing has shown, with their numbers.
    pub fn listed_jobs(&self) -> impl Iterator<Item = (u64, &Job)> {
        self.jobs.iter().filter(|(_, job)| job.live.is_listed).map(|(number, job)| (*number, job))
    }

    /// Finds the number of a job that the batch system has renamed, by comparing job ids.
    ///
    /// While the pool was down, the batch system may have given a saved id to another job. So until
    /// the id has been confirmed, the name must match too: either the name that an earlier listing
    /// showed for the job, or the job name that the user set in the batch options.
    fn find_renamed(&self, definition: &Definition, listed: &ListedJob) -> Option<u64> {
        let is_in_options = || definition.given_job_name() == Some(&listed.name);
        let is_match = |job: &Job| {
            job.id.as_ref() == Some(&listed.id)
                && (job.cluster.is_none() || job.cluster == listed.cluster)
                && (job.live.has_confirmed_id
                    || job.listed_name.as_ref() == Some(&listed.name)
                    || is_in_options())
        };
        self.jobs.iter().find(|(_, job)| is_match(job)).map(|(number, _)| *number)
    }

    fn update_listed_job(&mut self, now: WallMs, number: u64, listed: ListedJob) {
        if !self.jobs.contains_key(&number) {
            // The job was wrongly considered ended or rejected, so track it again.
            let index = self.ended.iter().position(|ended| ended.number == number);
            let ended = index.and_then(|index| self.ended.remove(index));
            let job =
                ended.map_or_else(|| Job::new(now, JobRequest::default(), None), |ended| ended.job);
            self.record_event(now, number, JobChange::Found { time: job.time });
            self.jobs.insert(number, job);
        }
        // `last` is the highest job number so far. New jobs must not reuse a listed number.
        self.last = self.last.max(number);
        let Some(job) = self.jobs.get_mut(&number) else {
            return;
        };
        job.id = Some(listed.id);
        (job.cluster, job.listed_name) = (listed.cluster, Some(listed.name));
        (job.live.is_listed, job.live.has_confirmed_id) = (true, true);
        if listed.state == ListedState::Stuck && job.failure.is_empty() {
            job.failure.clone_from(&listed.reason);
        }
        job.reason = listed.reason;
        job.missing = 0;
        job.state = match listed.state {
            ListedState::Waiting | ListedState::Stuck => JobState::Waiting,
            ListedState::Running => JobState::Running,
            ListedState::Present | ListedState::Ended => match job.state {
                JobState::Submitting => JobState::Waiting,
                previous @ (JobState::Waiting | JobState::Running) => previous,
            },
        };
    }

    /// Counts how many listings in a row have omitted each job, and ends the jobs that have been
    /// missing too many times.
    fn expire_missing_jobs(
        &mut self,
        now: WallMs,
        definition: &Definition,
        present: &BTreeSet<u64>,
        silent_hosts: &BTreeSet<String>,
    ) {
        let mut missing_jobs = Vec::new();
        for (number, job) in &mut self.jobs {
            let is_silent = job.host.as_ref().is_some_and(|host| silent_hosts.contains(host));
            // If the foreman is gone, nothing reports that a worker has left. A pool that is being
            // removed therefore ignores the job's stale connected state.
            let is_stale = job.was_unobserved && definition.desired == Desired::Removed;
            if present.contains(number) || job.connected_ms.is_some() && !is_stale {
                continue;
            }
            job.missing += 1;
            // Two listings suffice if the absence is plausible: the submission was never confirmed,
            // the worker has come and gone, or the job was cancelled.
            let threshold = match (job.state, job.has_connected || job.cancelled_ms.is_some()) {
                (JobState::Submitting, _) | (_, true) => 2,
                (JobState::Waiting | JobState::Running, false) => MISSING_MAX,
            };
            let threshold = match (is_silent, &job.id) {
                (true, Some(_)) => SILENT_MAX,
                // Give up sooner, because the host was probably already unreachable when the job
                // was submitted.
                (true, None) => SILENT_UNSTARTED_MAX,
                (false, _) => threshold,
            };
            if job.missing >= threshold && !crate::systems::may_be_unlisted(now, definition, job) {
                missing_jobs.push(*number);
            }
        }
        for number in missing_jobs {
            let job = self.jobs.get(&number);
            // A missing job that never got past `Submitting` was refused. If there is an error
            // message, `record_refusal` also delays further submissions.
            let refused_job = job.filter(|job| job.state == JobState::Submitting);
            match refused_job.map(|job| job.reason.clone()) {
                Some(reason) if reason.is_empty() => {
                    self.jobs.remove(&number);
                    self.record_event(now, number, JobChange::Refused { reason });
                }
                Some(reason) => self.record_refusal(now, definition, number, &reason),
                None => self.end(now, definition, number, String::new()),
            }
        }
    }
}

/// Number of consecutive listings that must omit a job before it counts as ended, if its worker has
/// never connected.
const MISSING_MAX: u32 = 4;
/// Number of consecutive listings that a host may fail to answer before its disconnected job counts
/// as ended.
const SILENT_MAX: u32 = 200;
/// Like `SILENT_MAX`, for a job that is not known to have started.
const SILENT_UNSTARTED_MAX: u32 = 5;
