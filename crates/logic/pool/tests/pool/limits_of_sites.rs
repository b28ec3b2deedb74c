//! Tests how a pool, which starts workers as batch jobs, handles a site's limits. Unless a test
//! changes it, a `Site` has 99 waiting one-core tasks and a pool of at most four workers.
//!
//! Most tests cover guarantee S2: the pool does not waste the site's allocation. The pool learns
//! why jobs end, requests longer jobs when needed, copes with job limits, and avoids hosts that
//! tasks exclude.
//!
//! The `s3_` test checks that a task that needs more cores is not starved by smaller tasks. The
//! `s4_` test checks that a pool grows quickly once its jobs are known to work.

use std::collections::BTreeMap;

use muster_pool::systems::JobSubmission;
use muster_pool::{
    BatchSystem, Definition, Job, JobFiles, JobListing, JobRequest, ListedJob, ListedState, Pool,
    WorkerUse,
};
use muster_proto::fit::TimeNeed;
use muster_proto::wire::JobEndCause::{self, Memory, NodeFailure, Preempted, TimeLimit};
use muster_proto::wire::WaitingTasks;
use muster_proto::{Resources, Span};

#[test]
fn any_refusal_while_other_jobs_work_is_a_job_limit() {
    let mut site = Site::new(BatchSystem::Slurm);
    site.jobs_max = 2;
    site.run_for(10 * 3_600);
    assert_eq!(site.jobs.len(), 2);
    assert!(site.refused_jobs < 20, "{} refusals", site.refused_jobs);
    assert_eq!(
        site.pool.startable_workers(site.now, &site.definition),
        1,
        "a full pool reports room for one replacement worker"
    );

    site.jobs.clear();
    site.run_for(40);
    assert_eq!(site.jobs.len(), 2, "both ended jobs are replaced");

    site.jobs_max = 9;
    site.jobs.pop_first();
    site.run_for(40);
    assert_eq!(site.jobs.len(), 4, "the pool grows once the job limit is raised");
}

#[test]
fn s3_a_full_pool_retires_one_job_for_a_wider_task_and_kills_no_task() {
    let mut site = Site::new(BatchSystem::Slurm);
    site.run_for(60);
    assert_eq!(site.pool.retired_jobs().count(), 0);
    // A full pool must still report capacity, or masters would not tell it about the wider task.
    assert_eq!(site.pool.startable_workers(site.now, &site.definition), 1);

    (site.tasks.resources, site.tasks.count) = (Resources::cores(2), 1);
    site.run_for(600);
    // Job 1 is retired, but is cancelled only once it is idle.
    assert_eq!(Vec::from_iter(site.pool.retired_jobs()), [1]);
    assert_eq!(site.cancelled(), [0; 0]);

    site.is_busy = false;
    site.run_for(10);
    assert_eq!(site.cancelled(), [1]);

    site.jobs.remove(&1);
    site.run_for(30);
    // Its replacement, job 5, has the two cores that the task needs.
    assert_eq!(site.pool.jobs[&5].shape.cores_milli, 2_000);
    assert_eq!(site.accepted_jobs, 5);
}

#[test]
fn a_retired_job_returns_to_service_when_the_wider_task_is_gone() {
    let mut site = Site::new(BatchSystem::Slurm);
    site.run_for(60);
    for (cores, retired) in [(2, 1), (1, 0)] {
        site.tasks.resources = Resources::cores(cores);
        site.run_for(10);
        assert_eq!(site.pool.retired_jobs().count(), retired);
    }
}

#[test]
fn s4_a_pool_exceeds_its_backlog_once_a_worker_has_connected() {
    let mut site = Site::new(BatchSystem::Slurm);
    site.definition.max_workers = 60;
    site.run_for(1);
    // The backlog is 2: only that many jobs are queued until a worker has connected.
    assert_eq!(site.accepted_jobs, 2);
    site.run_for(5);
    assert_eq!(site.accepted_jobs, 60);
}

#[test]
fn workers_whose_tasks_went_elsewhere_are_cancelled_but_used_workers_stay() {
    // Job 1 stays even if unused, so that the next task need not wait in the batch queue.
    for (was_busy, cancelled) in [(false, &[2, 3, 4][..]), (true, &[])] {
        let mut site = Site::new(BatchSystem::Slurm);
        site.is_busy = was_busy;
        site.run_for(4);
        (site.is_busy, site.tasks.count) = (false, 0);
        site.run_for(35);
        assert_eq!(site.cancelled(), cancelled);
    }
}

#[test]
fn a_resumed_pool_cancels_the_jobs_that_cannot_connect() {
    let mut site = Site::new(BatchSystem::Slurm);
    site.run_for(60);
    // The batch system lists the jobs as running, but no worker is connected. Only job 1 has
    // reported a connection error.
    let listing = site.listing();
    site.pool.observe(site.now, &site.definition, &BTreeMap::new());
    (site.pool).apply_listing(site.now, &site.definition, Ok(listing));
    "no answer".clone_into(&mut site.pool.jobs.get_mut(&1).expect("a job").connect_error);
    let cancel = |site: &mut Site| site.pool.plan(site.now, &site.definition, &[]).cancel;
    assert_eq!(cancel(&mut site), [0; 0]);

    // The user resumes the pool.
    site.definition.resumed += 1;

    assert_eq!(cancel(&mut site), [1]);
}

#[test]
fn per_user_job_limit_never_pauses_the_pool() {
    let mut site = Site::new(BatchSystem::Slurm);
    (site.jobs_max, site.refusal_message) = (0, "sbatch: error: QOSMaxSubmitJobPerUserLimit");
    site.run_for(5 * 3_600);
    site.jobs_max = 9;
    site.run_for(3_700);
    assert_eq!(site.jobs.len(), 4);
}

#[test]
fn task_that_exceeded_a_time_limit_gets_the_longest_allowed_job() {
    // The task needs more than 10 minutes. The pool tries 4, 2 and 1 times that, plus a minute for
    // start-up, and keeps the first limit that the batch system accepts.
    for (minutes_max, expected_minutes) in
        [(999, Some(41)), (30, Some(21)), (15, Some(11)), (10, None)]
    {
        let mut site = Site::new(BatchSystem::Pbs);
        site.minutes_max = minutes_max;
        site.tasks.count = 1;
        site.tasks.time_need = Some(TimeNeed::Required(Span::secs(600)));
        site.is_busy = false;
        site.run_for(300);
        let limits = site.pool.jobs.values().filter_map(|job| job.time_limit_ms);
        assert_eq!(limits.map(|ms| ms / 60_000).next(), expected_minutes);
        assert_eq!(site.refusal_reason().is_some(), expected_minutes.is_none());
        assert!(site.refused_jobs <= 3);
    }
}

#[test]
fn a_pool_with_a_time_limit_starts_no_job_for_a_longer_task() {
    let mut site = Site::new(BatchSystem::Slurm);
    site.definition.time_limit_ms = Some(600_000);
    site.tasks.time_need = Some(TimeNeed::Required(Span::secs(700)));
    site.run_for(60);
    assert!(site.jobs.is_empty());
    assert!(site.refusal_reason().expect("a reason").contains("time limit"));
    assert!(!site.definition.growable().expect("memory may grow").time);
}

#[test]
fn end_cause_is_reported_for_a_few_minutes() {
    let mut site = Site::new(BatchSystem::Slurm);
    site.run_for(20);
    site.jobs.remove(&1);
    site.ended.insert(1, "out_of_memory: OutOfMemory");
    site.run_for(120);
    assert_eq!(site.causes(), [("muster-p-0a-1".to_owned(), Memory)]);
    site.run_for(300);
    assert_eq!(site.causes(), []);
}

#[test]
fn time_limit_is_inferred_only_from_equal_job_lifetimes() {
    // If two busy jobs end after about the same number of seconds, the pool attributes both ends to
    // a time limit. Idle jobs prove nothing, because an idle timeout also gives equal lifetimes.
    for (lifetimes, is_busy, explained_count) in
        [([100, 101], true, 2), ([100, 130], true, 0), ([10, 10], false, 0)]
    {
        let mut site = Site::new(BatchSystem::HtCondor);
        site.is_busy = is_busy;
        site.definition.max_workers = 1;
        for lifetime in lifetimes {
            while site.jobs.is_empty() {
                site.run_for(1);
            }
            site.run_for(lifetime);
            site.jobs.clear();
        }
        site.run_for(60);
        assert_eq!(site.causes().len(), explained_count);
        assert!(site.causes().iter().all(|(_, cause)| *cause == TimeLimit));
    }
}

#[test]
fn end_cause_is_parsed_from_batch_system_messages() {
    let outputs = [
        (
            "slurmstepd: error: *** JOB 4 ON n1 CANCELLED AT 12:00 DUE TO TIME LIMIT ***",
            Some(TimeLimit),
        ),
        (
            "slurmstepd: error: *** JOB 4 ON n1 CANCELLED AT 12:00 DUE TO PREEMPTION ***",
            Some(Preempted),
        ),
        ("slurmstepd: error: Detected 1 oom_kill event in StepId=4.batch.", Some(Memory)),
        ("slurmstepd: error: *** JOB 4 ON n1 CANCELLED AT 12:00 ***", None),
        ("=>> PBS: job killed: walltime 65 exceeded limit 60", Some(TimeLimit)),
        ("TERM_MEMLIMIT: job killed after reaching LSF memory usage limit.", Some(Memory)),
    ];
    for (output, cause) in outputs {
        assert_eq!(BatchSystem::output_end_cause(output), cause, "{output}");
    }
    let killed = "failed       37  : qmaster enforced h_rt, h_cpu, or h_vmem limit\nru_wallclock 4s\n\
                  maxvmem      99.5MB\ncategory     -u ada -l ";
    let records = [
        (BatchSystem::Slurm, "PREEMPTED\nNODE_FAIL\nPENDING\n", Some(NodeFailure)),
        (BatchSystem::Slurm, "PREEMPTED\nCANCELLED by 7\n", None),
        (BatchSystem::Pbs, "Job Id: 1.h\n    Exit_status = -29\n", Some(TimeLimit)),
        (BatchSystem::Pbs, "Job Id: 1.h\n    Exit_status = 0\n", None),
        (BatchSystem::GridEngine, &format!("{killed}h_rt=3"), Some(TimeLimit)),
        (BatchSystem::GridEngine, &format!("{killed}h_vmem=100M"), Some(Memory)),
        (
            BatchSystem::HtCondor,
            "undefined The job exceeded allowed execute duration",
            Some(TimeLimit),
        ),
        (BatchSystem::HtCondor, "via condor_rm (by user ada) undefined", None),
    ];
    for (system, record, cause) in records {
        assert_eq!(system.accounted_end_cause(record), cause, "{record}");
    }
}

#[test]
fn no_worker_starts_on_an_excluded_host() {
    let hosts = ["ada@a.example.org", "localhost", "c"].map(str::to_owned).into();
    let mut site = Site::new(BatchSystem::Ssh { hosts });
    // The pool runs on `head`, so excluding that name also excludes `localhost`.
    "head".clone_into(&mut site.pool.own_host);
    site.tasks.excluded = vec!["a".to_owned(), "head".to_owned()];
    site.run_for(60);
    let hosts = site.pool.jobs.values().map(|job| job.host.as_deref());
    assert_eq!(Vec::from_iter(hosts), [Some("c")]);
}

#[test]
fn pool_stops_submitting_when_workers_land_on_excluded_hosts() {
    let alias = vec!["alias".to_owned()];
    // A worker that stays idle while the task waits is probably on the host that the task excludes.
    // On PBS the pool tries a second job, because that job may land on another node.
    for (system, jobs) in [(BatchSystem::Pbs, 2), (BatchSystem::Ssh { hosts: alias }, 1)] {
        let mut site = Site::new(system);
        site.is_busy = false;
        (site.tasks.count, site.tasks.excluded) = (1, vec!["node".to_owned()]);
        for _ in 0..10 {
            site.run_for(300);
            site.jobs.clear();
        }
        assert_eq!(site.accepted_jobs, jobs);
        assert!(site.refusal_reason().expect("a reason").contains("node"));
    }
}

#[test]
fn node_count_is_parsed_from_pbs_options() {
    let nodes = |options: &str| pbs(options).nodes_in_options();
    assert_eq!(nodes("-l select=3:ncpus=1"), Some(3));
    assert_eq!(nodes("-lwalltime=1:00:00,select=2:ncpus=4+ncpus=8"), Some(3));
    assert_eq!(nodes("-l nodes=2:ppn=4"), Some(2));
    // A single node gives `None`. `place=pack` puts all four chunks on one node.
    assert_eq!(nodes("-l select=1:ncpus=128:mpiprocs=128"), None);
    assert_eq!(nodes("-l select=4:ncpus=1 -l place=pack"), None);
    let conflicting = Definition { nodes: Some(2), ..pbs("-l select=3") };
    assert!(conflicting.check_options().is_err());
}

#[test]
fn whole_node_pbs_job_requests_the_smallest_node_size() {
    // Node a has the fewest cores and node c the least memory. The empty node b is ignored.
    let stdout = "a\n  resources_available.mem = 64gb\n  resources_available.ncpus = 32\n\n\
                   b\n  resources_available.mem = 0kb\n  resources_available.ncpus = 0\n\n\
                   c\n  resources_available.mem = 33554432kb\n  resources_available.ncpus = 48\n";
    let definition = Definition {
        nodes: Some(2),
        node_size: Definition::smallest_node(stdout),
        ..pbs("-q long")
    };
    let submission = JobSubmission {
        definition: &definition,
        job: &Job::new(0, JobRequest::smallest(&definition), None),
        files: &files("/d"),
        script: "",
        identity: "",
        excluded: &[],
        unfinished: &[],
        program: &muster_pool::systems::Program::default(),
    };
    let command = definition.system.submit(&submission)[0].words.join(" ");
    assert!(command.contains("select=2:ncpus=32:mem=32768mb -l place=scatter:excl"), "{command}");
}

#[test]
fn job_with_more_nodes_than_workers_causes_a_warning() {
    let mut pool = Pool::default();
    let listed = "Job Id: 7.h\n    Job_Name = muster-p-0a-1\n    exec_host = a/0+a/1+b/0\n";
    pool.warn_of_unused_nodes(&pbs("-q wide"), listed);
    assert!(pool.unused_nodes.contains("--nodes 2"), "{}", pool.unused_nodes);
}

fn pbs(options: &str) -> Definition {
    Definition {
        options: options.split(' ').map(str::to_owned).collect(),
        ..Definition::new("p", "0a", BatchSystem::Pbs)
    }
}

fn files(directory: &str) -> JobFiles {
    JobFiles {
        installed_program: None,
        name: "muster-p-0a-1".to_owned(),
        site: "site".to_owned(),
        parent: "head:9124".to_owned(),
        directory: directory.to_owned(),
        program: format!("{directory}/muster"),
        identity: "identity".to_owned(),
        hidden: Vec::new(),
    }
}

/// A pool of up to four workers, with a fake batch system that starts each job at once.
struct Site {
    definition: Definition,
    pool: Pool,
    now: u64,
    tasks: WaitingTasks,
    /// Whether every worker is running a task.
    is_busy: bool,
    /// The running jobs, each with the status text that listings show for it.
    jobs: BTreeMap<u64, &'static str>,
    /// The jobs that listings show as ended, each with its status text.
    ended: BTreeMap<u64, &'static str>,
    jobs_max: usize,
    /// The longest time limit that the batch system accepts.
    minutes_max: u64,
    refusal_message: &'static str,
    accepted_jobs: u32,
    refused_jobs: u32,
}

impl Site {
    fn new(system: BatchSystem) -> Site {
        Site {
            definition: Definition { max_workers: 4, ..Definition::new("p", "0a", system) },
            pool: Pool::default(),
            now: 1_700_000_000_000,
            tasks: WaitingTasks {
                resources: Resources::cores(1),
                count: 99,
                ..WaitingTasks::default()
            },
            is_busy: true,
            jobs: BTreeMap::new(),
            ended: BTreeMap::new(),
            jobs_max: usize::MAX,
            minutes_max: u64::MAX,
            refusal_message: "no",
            accepted_jobs: 0,
            refused_jobs: 0,
        }
    }

    /// Advances time, running one round of the pool's control loop per second.
    fn run_for(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now += 1_000;
            let now = self.now;
            let definition = &self.definition.clone();
            let tasks = u32::from(self.is_busy);
            let worker = |job: &u64| (definition.job_name(*job), WorkerUse { slots: 1, tasks });
            (self.pool).observe(now, definition, &self.jobs.keys().map(worker).collect());
            let plan = (self.pool).plan(now, definition, std::slice::from_ref(&self.tasks));
            plan.submit.iter().for_each(|number| self.submit(*number));
            if plan.list {
                self.pool.apply_listing(now, definition, Ok(self.listing()));
            }
            for stopped_job in self.pool.jobs_to_investigate(now) {
                self.pool.record_end_finding(now, definition, stopped_job.number, None);
            }
        }
    }

    fn submit(&mut self, number: u64) {
        let minutes = self.pool.jobs[&number].time_limit_ms.unwrap_or(0) / 60_000;
        if self.jobs.len() >= self.jobs_max || minutes > self.minutes_max {
            self.refused_jobs += 1;
            return self.pool.record_submission(number, Err(self.refusal_message.to_owned()));
        }
        self.accepted_jobs += 1;
        self.jobs.insert(number, "running");
        self.pool.record_submission(number, Ok(number.to_string().into()));
    }

    fn listing(&self) -> JobListing {
        let running = self.jobs.iter().map(|job| (job, ListedState::Running));
        let ended = self.ended.iter().map(|job| (job, ListedState::Ended));
        let jobs = (running.chain(ended)).map(|((number, reason), state)| ListedJob {
            granted: None,
            name: self.definition.job_name(*number),
            id: number.to_string(),
            cluster: None,
            state,
            reason: (*reason).to_owned(),
        });
        JobListing { jobs: jobs.collect(), ..JobListing::default() }
    }

    fn cancelled(&self) -> Vec<u64> {
        let jobs = self.pool.jobs.iter().filter(|(_, job)| job.cancelled_ms.is_some());
        jobs.map(|(number, _)| *number).collect()
    }

    fn refusal_reason(&self) -> Option<String> {
        self.pool.refusal(self.now, &self.definition, &self.tasks)
    }

    fn causes(&self) -> Vec<(String, JobEndCause)> {
        let ends = self.pool.explained_ends(&self.definition).into_iter();
        ends.map(|end| (end.job, end.cause)).collect()
    }
}
