//! Proposes a batch job for a group of waiting tasks, or explains why the pool cannot serve them.
//!
//! The pool does not know the cluster's limits, so it learns them when the batch system refuses a
//! job. For example, if a job with memory for 16 tasks is refused, the pool tries one for 8 tasks.
//!
//! A refused request is put on *hold*: it is not tried again until a back-off has passed.
//! `Pool::request_holds` lists these requests, and `Pool::hold` holds back the whole pool.
//!
//! The messages in this file are shown after the pool's name, so "it" in a message is the pool.

use muster_proto::Resources;
use muster_proto::Span;
use muster_proto::fit::{Misfit, TimeNeed, WorkerLimits};
use muster_proto::nodes::{JobLayout, has_shared_sandbox};
use muster_proto::served_people::OWNER;
use muster_proto::wire::WaitingTasks;

use crate::{Definition, Desired, JobRequest, Pool, SubmitBackoff, WallMs};

/// A job whose worker is expected to take some tasks.
#[derive(Debug)]
pub(crate) struct ProposedJob<'a> {
    pub request: JobRequest,
    /// The hosts that can run the tasks, for SSH and local pools.
    pub hosts: Option<Vec<&'a str>>,
    /// Whether the fit is unconfirmed until a first worker connects.
    pub is_guess: bool,
}

impl Pool {
    /// Returns why the pool cannot serve `tasks`: either a new worker would not fit them, or their
    /// job was refused.
    pub fn refusal(
        &self,
        now: WallMs,
        definition: &Definition,
        tasks: &WaitingTasks,
    ) -> Option<String> {
        self.propose(now, definition, tasks).err()
    }

    /// Returns what currently keeps the pool from starting workers, if anything.
    pub fn obstacle(&self, now: WallMs, definition: &Definition) -> Option<String> {
        let name = &definition.name;
        let reason = &self.hold.reason;
        if definition.desired != Desired::Running {
            Some("it is paused or being removed".to_owned())
        } else if self.hold.is_final {
            Some(format!("it waits for `muster pool resume {name}`: {reason}"))
        } else if self.hold.is_blocking(now) {
            Some(format!("it tries again later: {reason}"))
        } else if !self.list_error.is_empty() {
            Some(format!("it cannot list its jobs: {}", self.list_error))
        } else if let Some(error) = self.connect_error() {
            Some(error.to_owned())
        } else if !self.last_failure.is_empty() {
            Some(format!("its last job has failed: {}", self.last_failure))
        } else {
            self.ceiling_note(now)
        }
    }

    /// Returns the error of any job whose worker cannot reach the foreman.
    pub fn connect_error(&self) -> Option<&str> {
        let mut errors = self.jobs.values().map(|job| job.connect_error.as_str());
        errors.find(|error| !error.is_empty())
    }

    /// Returns the refusal that has stopped some or all submissions until the user resumes the
    /// pool.
    pub fn final_refusal(&self) -> Option<&str> {
        let mut backoffs =
            self.request_holds.iter().map(|(_, backoff)| backoff).chain([&self.hold]);
        backoffs.find(|backoff| backoff.is_final).map(|backoff| backoff.reason.as_str())
    }

    /// Returns a copy of `tasks`, enlarged so that its job can also run the `waiting` tasks of
    /// similar size. For example, if some tasks need slightly more memory, one kind of job with
    /// that much memory serves both groups. Ignores sizes that the pool cannot provide.
    ///
    /// `step()` rounds a size to a coarse scale. Sizes that round to the same value form a *size
    /// class*.
    pub(crate) fn largest_in_size_class(
        &self,
        now: WallMs,
        definition: &Definition,
        tasks: &WaitingTasks,
        waiting: &[WaitingTasks],
    ) -> WaitingTasks {
        let mut largest = tasks.clone();
        let size_class = tasks.size().step();
        // A larger job might be refused, and `request_holds` can store only a few refusals. So once
        // several are stored, keep the original size.
        if definition.system.hosts().is_some() || self.request_holds.len() >= HALVINGS_MAX {
            return largest;
        }
        let concurrency = self.tasks_per_job(definition, tasks);
        for other in waiting {
            let is_same_class =
                other.size().step() == size_class && other.with_size(tasks.size()).is_like(tasks);
            // Also size the job for tasks that only need more memory. For example, a job for eight
            // 1 GB tasks also accepts 4 GB tasks, but runs only two at once and leaves cores idle.
            let shares_job = other.count >= concurrency
                && concurrency > 1
                && definition.serves(other)
                && Resources { memory_bytes: tasks.resources.memory_bytes, ..other.resources }
                    == tasks.resources
                && other.resources.memory_bytes
                    <= tasks.resources.memory_bytes.saturating_mul(concurrency);
            if other.size().fits(&largest.size()) || !(is_same_class || shares_job) {
                continue;
            }
            let larger = tasks.with_size(largest.size().max_each(other.size()));
            // Skip the larger request if it is bound to be refused. For example, after a refusal of
            // 8 cores for 1 hour, do not ask for 16 cores for 2 hours.
            let may_be_granted = |ProposedJob { request, .. }| {
                let mut refused =
                    self.request_holds.iter().map(|(refused_request, _)| refused_request);
                !refused.any(|refused_request| {
                    refused_request.shape.fits(&request.shape)
                        && refused_request.owned_nodes <= request.owned_nodes
                        && refused_request.time_limit_ms <= request.time_limit_ms
                })
            };
            if self.propose(now, definition, &larger).is_ok_and(may_be_granted) {
                largest = larger;
            }
        }
        if concurrency > 1 && largest.size() != tasks.size() {
            // Repeat, because even larger tasks may fit into the enlarged job.
            return self.largest_in_size_class(now, definition, &largest, waiting);
        }
        largest
    }

    /// Returns the job to submit for these tasks, or why its worker would take none of them.
    pub(crate) fn propose<'a>(
        &self,
        now: WallMs,
        definition: &'a Definition,
        tasks: &WaitingTasks,
    ) -> Result<ProposedJob<'a>, String> {
        if !definition.serves(tasks) {
            return Err(format!(
                "it runs only tasks of {}",
                definition.person.as_deref().unwrap_or(OWNER)
            ));
        }
        JobLayout::of(&tasks.counted).map(|layout| definition.check_layout(layout)).transpose()?;
        let mut request = self.widest_request(definition, tasks);
        if let Some(hosts) = definition.system.hosts() {
            return self.propose_hosts(definition, request, hosts, tasks);
        }
        if let Some(reason) = self.exclusion_reason(None, tasks) {
            return Err(reason);
        }
        let mut worker = self.predict_worker(definition, &request, None, tasks);
        let is_too_short = tasks.misfit(&worker.limits, Span::ZERO) == Some(Misfit::Time);
        let needs_time = definition.asks_for_time && tasks.time_limit().is_some() || is_too_short;
        // A task that has exceeded an earlier job's time limit needs a longer job. If the next
        // worker's limit is unknown, assume that it is too short again.
        let required =
            required_time(tasks).filter(|_| is_too_short || worker.limits.time.is_none());
        if let Some(required) = required.filter(|_| definition.may_ask_for_time()) {
            request = self.longer_request(now, request, required)?;
            worker = self.predict_worker(definition, &request, None, tasks);
        } else if definition.may_ask_for_time() && needs_time {
            // `span` holds microseconds, and `with_time_for` takes milliseconds.
            request = request.with_time_for(tasks.span.0 / 1_000);
            worker = self.predict_worker(definition, &request, None, tasks);
        }
        check_fit(tasks, &worker.limits)?;
        match self.request_holds.iter().find(|(refused_request, backoff)| {
            *refused_request == request && backoff.is_blocking(now)
        }) {
            Some((_, backoff)) => {
                Err(format!("the job that some waiting tasks need was refused: {}", backoff.reason))
            }
            None => Ok(ProposedJob { request, hosts: None, is_guess: worker.is_guess }),
        }
    }

    /// Returns a request sized for as many concurrent tasks as a job can run. The number of tasks
    /// is halved after each refusal, because the request may have exceeded every node's cores or
    /// memory.
    fn widest_request(&self, definition: &Definition, tasks: &WaitingTasks) -> JobRequest {
        let max_tasks = self.tasks_per_job(definition, tasks);
        let mut requests = (0..HALVINGS_MAX).map(|halvings| {
            JobRequest::for_tasks(definition, tasks, (max_tasks >> halvings).max(1))
        });
        let not_refused = requests.find(|request| {
            self.request_holds
                .iter()
                .all(|(refused_request, _)| !refused_request.has_size_of(request))
        });
        // `request_holds` can store only a few refusals. Once several are stored, do not risk more
        // on large jobs, and fall back to a single task's size.
        not_refused
            .filter(|_| self.request_holds.len() <= HALVINGS_MAX)
            .unwrap_or_else(|| JobRequest::for_tasks(definition, tasks, 1))
    }

    /// Returns the request with the longest time limit that has not been refused, for tasks that
    /// need more than `required`.
    fn longer_request(
        &self,
        now: WallMs,
        base_request: JobRequest,
        required: Span,
    ) -> Result<JobRequest, String> {
        let mut reason = "";
        for request in base_request.with_longer_times(required.0.div_ceil(1_000)) {
            // If a 4-hour job was refused, skip requests for the same resources for 4 hours or
            // more. Keep skipping them for `TIME_REFUSAL_MS` after the back-off, so that the pool
            // has time to try all shorter limits. A refused job that had no time limit counts only
            // during its back-off.
            let rules_out = |(refused_request, backoff): &&(JobRequest, SubmitBackoff)| {
                refused_request.has_size_of(&request)
                    && refused_request.time_limit_ms <= request.time_limit_ms
                    && (backoff.is_final || now < backoff.until_ms + TIME_REFUSAL_MS)
                    && (refused_request.time_limit_ms.is_some() || backoff.is_blocking(now))
            };
            match self.request_holds.iter().find(rules_out) {
                Some((_, backoff)) => reason = &backoff.reason,
                None => return Ok(request),
            }
        }
        Err(format!("a longer job for them was refused: {reason}"))
    }

    fn propose_hosts<'a>(
        &self,
        definition: &Definition,
        request: JobRequest,
        mut hosts: Vec<&'a str>,
        tasks: &WaitingTasks,
    ) -> Result<ProposedJob<'a>, String> {
        let mut reason = String::new();
        hosts.retain(|host| {
            let worker = self.predict_worker(definition, &request, Some(host), tasks);
            (self.exclusion_reason(Some(host), tasks))
                .map_or_else(|| check_fit(tasks, &worker.limits), Err)
                .map_err(|misfit| reason = misfit)
                .is_ok()
        });
        if hosts.is_empty() {
            return Err(reason);
        }
        // Not treated as a guess, because waiting for one host's worker would reveal nothing about
        // the other hosts.
        Ok(ProposedJob { request, hosts: Some(hosts), is_guess: false })
    }
}

impl Definition {
    /// Returns whether the pool's workers accept tasks from the person who submitted `tasks`.
    pub(crate) fn serves(&self, tasks: &WaitingTasks) -> bool {
        self.person
            .as_deref()
            .is_none_or(|person| person == tasks.submitter.as_deref().unwrap_or(OWNER))
    }
}

/// Returns the minimum run time of tasks that have already exceeded a shorter job's time limit.
fn required_time(tasks: &WaitingTasks) -> Option<Span> {
    match tasks.time_need? {
        TimeNeed::Required(span) => Some(span.max(tasks.time_limit().unwrap_or_default())),
        TimeNeed::Preferred(_) => None,
    }
}

/// Checks that `worker` can run `tasks`, and explains the mismatch if not.
fn check_fit(tasks: &WaitingTasks, worker: &WorkerLimits) -> Result<(), String> {
    let Some(misfit) = tasks.misfit(worker, Span::ZERO) else {
        return Ok(());
    };
    let task = &tasks.resources;
    let shape = &worker.shape;
    let cores = |milli: u32| f64::from(milli) / 1e3;
    let bytes = |resource: &str, needed: u64, available: u64| {
        format!(
            "tasks need {} MiB of {resource}, and its workers have {} MiB",
            needed.div_ceil(1 << 20),
            available >> 20
        )
    };
    Err(match misfit {
        Misfit::Cores => format!(
            "tasks need {} cores, and its workers have {}",
            cores(task.cores_milli),
            cores(shape.cores_milli)
        ),
        Misfit::Gpus => {
            format!("tasks need {} GPU(s), and its workers have {}", task.gpus, shape.gpus)
        }
        Misfit::Memory => bytes("memory", task.memory_bytes, shape.memory_bytes),
        Misfit::Disk => bytes("disk", task.disk_bytes, shape.disk_bytes),
        Misfit::Counted
            if has_shared_sandbox(&tasks.counted) && !has_shared_sandbox(&worker.counted) =>
        {
            "the other nodes of a job do not see its sandboxes; submit the tasks with --in-place, or give \
             the pool a --scratch directory on a shared file system"
                .to_owned()
        }
        Misfit::Counted => {
            format!("tasks need --resource {}, and its workers have less", tasks.counted)
        }
        Misfit::Feature(name) => format!("tasks need the feature {name}, and its workers lack it"),
        Misfit::Time if required_time(tasks).is_some() => format!(
            "tasks have used up the time limit of a whole job, and its workers have only {} s for tasks",
            worker.time.unwrap_or_default().0 / 1_000_000
        ),
        Misfit::Time => format!(
            "tasks have a time limit of {} s, which is longer than the {} s that its workers have for tasks",
            tasks.span.0.div_ceil(1_000_000),
            worker.time.unwrap_or_default().0 / 1_000_000
        ),
        Misfit::Confinement(refusal) => refusal.to_string(),
        Misfit::Directory => {
            "tasks run in place, in a directory that its workers do not see".to_owned()
        }
    })
}

/// How long the pool still avoids a refused time limit, and all longer limits, after the refusal's
/// back-off has ended.
const TIME_REFUSAL_MS: u64 = 3_600_000;
/// Number of successively halved request sizes to try before falling back to a single task's size.
const HALVINGS_MAX: usize = 4;
