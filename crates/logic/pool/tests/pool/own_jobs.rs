//! Tests that a pool cancels only its own batch jobs, and counts each job towards `max_workers`
//! until Slurm no longer lists the job.
//!
//! In these tests, the pool names its first job `muster-p-0a-1`, and Slurm gives it the id 7. The
//! job `thesis` has the same id, but does not belong to the pool.

use std::collections::BTreeMap;

use muster_pool::{
    BatchSystem, Definition, Desired, JobListing, ListedJob, ListedState, Pool, WorkerUse,
};
use muster_proto::Resources;
use muster_proto::wire::WaitingTasks;

/// A Slurm pool with a limit of one worker, and many waiting tasks.
struct PoolFixture {
    definition: Definition,
    pool: Pool,
    now: u64,
}

impl PoolFixture {
    fn new(options: &[&str]) -> PoolFixture {
        let definition = Definition {
            options: options.iter().map(|option| (*option).to_owned()).collect(),
            max_workers: 1,
            ..Definition::new("p", "0a", BatchSystem::Slurm)
        };
        PoolFixture { definition, pool: Pool::default(), now: 1_700_000_000_000 }
    }

    /// Advances time by five seconds and plans. Returns the jobs to submit and the cancel commands.
    fn step(&mut self) -> (Vec<u64>, Vec<String>) {
        self.now += 5_000;
        let tasks =
            WaitingTasks { resources: Resources::cores(1), count: 99, ..WaitingTasks::default() };
        let plan = self.pool.plan(self.now, &self.definition, &[tasks]);
        let jobs = plan
            .cancel
            .iter()
            .map(|number| (self.definition.job_name(*number), &self.pool.jobs[number]));
        let commands =
            self.definition.system.cancel(&self.definition, &Vec::from_iter(jobs), false);
        (plan.submit, commands.iter().map(|line| line.words.join(" ")).collect())
    }

    /// Submits the next job, for which `sbatch` prints `stdout`. Returns the job's number.
    fn submit(&mut self, stdout: &str) -> u64 {
        let number = self.step().0[0];
        let id = self.definition.system.job_id(stdout);
        self.pool.record_submission(number, id.ok_or_else(String::new));
        number
    }

    /// Feeds the pool a listing of queued jobs, each given as `(cluster, id, name)`.
    fn list(&mut self, jobs: &[(Option<&str>, &str, &str)]) {
        let jobs = jobs.iter().map(|(cluster, id, name)| ListedJob {
            granted: None,
            name: (*name).to_owned(),
            id: (*id).to_owned(),
            cluster: cluster.map(str::to_owned),
            state: ListedState::Waiting,
            reason: String::new(),
        });
        let listing = JobListing { jobs: jobs.collect(), ..JobListing::default() };
        self.pool.apply_listing(self.now, &self.definition, Ok(listing));
    }

    /// Asks for the pool's removal, and returns the resulting cancel commands.
    fn remove(&mut self) -> Vec<String> {
        self.definition.desired = Desired::Removed;
        self.step().1
    }
}

#[test]
fn b1_a_job_is_cancelled_at_its_own_cluster_and_under_its_name() {
    let mut fixture = PoolFixture::new(&["-M", "other"]);
    // `sbatch` prints the job id and the cluster.
    fixture.submit("7;other\n");
    let list_commands =
        fixture.definition.system.list(&fixture.definition, &fixture.pool.jobs, 1_000);
    assert_eq!(
        Vec::from_iter(list_commands.iter().map(|command| command.cluster.as_deref())),
        [Some("other")]
    );
    fixture.list(&[(None, "7", "thesis")]);
    assert!(fixture.remove().is_empty(), "job 7 on the local cluster is not the pool's job");
    fixture.list(&[(Some("other"), "7", "muster-p-0a-1")]);
    assert_eq!(fixture.remove(), ["scancel --clusters=other --name=muster-p-0a-1 7"]);
}

#[test]
fn b1_reused_job_id_is_not_cancelled() {
    let mut fixture = PoolFixture::new(&[]);
    fixture.submit("7\n");
    fixture.list(&[(None, "7", "muster-p-0a-1")]);
    fixture.pool.restart();
    for _ in 0..10 {
        assert!(fixture.remove().is_empty());
        fixture.list(&[(None, "7", "thesis")]);
    }
    assert!(fixture.pool.is_gone());
}

#[test]
fn b1_job_is_still_tracked_when_renamed_or_when_listings_fail() {
    let mut fixture = PoolFixture::new(&[]);
    fixture.submit("7\n");
    for round in 0..200 {
        if round < 100 {
            fixture.list(&[(None, "7", "renamed-by-the-site")]);
        } else {
            fixture.pool.apply_listing(
                fixture.now,
                &fixture.definition,
                Err("no answer".to_owned()),
            );
        }
        assert_eq!(fixture.step(), (Vec::new(), Vec::new()));
    }
    assert_eq!(fixture.remove(), ["scancel --name=renamed-by-the-site 7"]);
}

#[test]
fn b1_the_back_off_grows_while_accepted_jobs_fail_and_ends_when_a_worker_connects() {
    let mut fixture = PoolFixture::new(&[]);
    let mut submitted = 0;
    // One hour in steps of 5 s. Each job is accepted, but never appears in a listing.
    for _ in 0..720 {
        for number in fixture.step().0 {
            fixture.pool.record_submission(number, Ok(number.to_string().into()));
            submitted += 1;
        }
        fixture.list(&[]);
    }
    assert_eq!(submitted, 6, "3 failed jobs, then retries after 1, 15 and 30 minutes");
    // Skip to the end of the back-off.
    fixture.now = fixture.pool.hold.until_ms;
    let number = fixture.submit("7\n");
    let worker = (fixture.definition.job_name(number), WorkerUse { slots: 1, tasks: 1 });
    fixture.pool.observe(fixture.now, &fixture.definition, &BTreeMap::from([worker]));
    assert_eq!(fixture.pool.hold, muster_pool::SubmitBackoff::default());
}

#[test]
fn multi_node_job_is_cancelled_once_all_workers_are_idle() {
    let mut fixture = PoolFixture::new(&[]);
    (fixture.definition.nodes, fixture.definition.max_workers) = (Some(2), 2);
    fixture.submit("7\n");
    fixture.list(&[(None, "7", "muster-p-0a-1")]);
    // Returns the cancel commands, given the number of tasks on each of the two nodes.
    let mut cancelled_while = |tasks: [u32; 2]| {
        let worker = |node: usize| {
            (format!("muster-p-0a-1.{node}"), WorkerUse { slots: 1, tasks: tasks[node] })
        };
        // 65 steps of 5 s exceed the idle timeout of 300 s.
        Vec::from_iter((0..65).flat_map(|_| {
            fixture.pool.observe(fixture.now, &fixture.definition, &[0, 1].map(worker).into());
            fixture.step().1
        }))
    };
    assert!(cancelled_while([0, 1]).is_empty());
    assert_eq!(cancelled_while([0, 0]), ["scancel --name=muster-p-0a-1 --signal=TERM 7"]);
}

#[test]
fn options_that_break_job_tracking_are_refused() {
    let check = |options: &[&str]| PoolFixture::new(options).definition.check_options();
    for options in [
        &["--array=1-9"][..],
        &["-a1-9"],
        &["--arr=1-9"],
        &["-va1-9"],
        &["-N", "4"],
        &["-M", "all"],
        &["--wrap", "x"],
    ] {
        assert!(check(options).is_err(), "{options:?}");
    }
    assert_eq!(check(&["-N1", "--job-name", "mine", "--account=a"]), Ok(()));
}

#[test]
fn full_pool_cancels_an_undersized_idle_worker() {
    // The worker has one core, so it is cancelled only if the waiting tasks need two.
    for (cores, cancelled) in [(1, 0), (2, 1)] {
        let mut fixture = PoolFixture::new(&[]);
        fixture.submit("7\n");
        fixture.list(&[(None, "7", "muster-p-0a-1")]);
        let idle = BTreeMap::from([("muster-p-0a-1".to_owned(), WorkerUse { slots: 1, tasks: 0 })]);
        let tasks = [WaitingTasks {
            resources: Resources::cores(cores),
            count: 9,
            ..WaitingTasks::default()
        }];
        let mut count = 0;
        for _ in 0..8 {
            fixture.now += 2_000;
            fixture.pool.observe(fixture.now, &fixture.definition, &idle);
            count += fixture.pool.plan(fixture.now, &fixture.definition, &tasks).cancel.len();
        }
        assert_eq!(count, cancelled, "{cores} cores");
    }
}

#[test]
fn a_spent_budget_cancels_pending_jobs_at_once() {
    let mut fixture = PoolFixture::new(&[]);
    fixture.submit("7\n");
    fixture.list(&[(None, "7", "muster-p-0a-1")]);
    fixture.definition.max_workers = 5;
    fixture.pool.is_spent = true;
    assert_eq!(fixture.step(), (vec![], vec!["scancel --name=muster-p-0a-1 7".to_owned()]));
}

#[test]
fn charged_time_follows_the_slurm_listing() {
    let mut fixture = PoolFixture::new(&["--exclusive"]);
    fixture.submit("7\n");
    let PoolFixture { definition, mut pool, now } = fixture;
    // The 4-core job is requeued after 15 s, and Slurm then counts `run_time` from zero again.
    // `seconds` is the expected total of both runs: in the last row, 15 s + 25 h + 1 s.
    for (state, run_time, seconds) in [
        ("RUNNING", "0:15", 15),
        ("RUNNING", "0:15", 15),
        ("PENDING", "0:00", 15),
        ("RUNNING", "0:05", 20),
        ("COMPLETED", "1-01:00:01", 90_016),
    ] {
        let line = format!("7|{state}|muster-p-0a-1|None|4|{run_time}");
        let jobs = definition.system.listed(&definition, &pool.jobs, &line).expect("a list");
        pool.apply_listing(
            now + seconds * 1_000,
            &definition,
            Ok(JobListing { jobs, ..JobListing::default() }),
        );
        pool.observe(now + seconds * 1_000 + 900, &definition, &BTreeMap::new());
        assert_eq!(pool.paid.core_time, muster_proto::Span::secs(4 * seconds));
    }
}
