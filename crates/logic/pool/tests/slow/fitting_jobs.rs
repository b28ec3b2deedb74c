//! Tests that a pool submits only jobs whose workers can run the waiting task (guarantee B1). The
//! tests derive a worker from the job's script, and offer it to a real scheduler.

use std::collections::{BTreeMap, BTreeSet};

use muster_pool::{
    BatchSystem, Definition, JobFiles, JobListing, ListedJob, ListedState, Pool, WorkerUse,
    job_script,
};
use muster_proto::counted::{Counted, CountedWorker};
use muster_proto::fit::{Request, WorkerLimits, usable_time};
use muster_proto::limits::WORKER_DISK_BYTES;
use muster_proto::rng::Rng;
use muster_proto::task::{FileRef, Policy};
use muster_proto::{MasterId, Resources, Span, TaskId, TaskKey, Time};
use muster_sched::{ChildId, ChildKind, ClassSpec, Scheduler, TaskInputs};

/// A node's defaults, which apply unless the job script overrides them. The pool does not know
/// them.
#[derive(Debug)]
struct Node {
    shape: Resources,
    time_limit: Option<Span>,
}

struct NoInputs;

impl TaskInputs for NoInputs {
    fn for_each_input(&self, _: TaskKey, _: &mut dyn FnMut(FileRef)) {}
}

fn random_definition(rng: &mut Rng) -> Definition {
    let ssh = BatchSystem::Ssh { hosts: vec!["node".to_owned()] };
    let systems = [
        BatchSystem::Slurm,
        BatchSystem::Slurm,
        BatchSystem::Pbs,
        BatchSystem::GridEngine,
        BatchSystem::HtCondor,
        BatchSystem::Local,
        ssh,
    ];
    let system = rng.pick(&systems).clone();
    let is_slurm = system == BatchSystem::Slurm;
    let options = ["--mem=2G", "--exclusive", "--gres=gpu:1", "--time=30"];
    let options = options.into_iter().filter(|_| is_slurm && rng.permille(150));
    Definition {
        options: options.map(str::to_owned).collect(),
        nodes: (is_slurm && rng.permille(300)).then_some(2),
        cores_milli: *rng.pick(&[None, None, Some(1_000), Some(4_000)]),
        memory_bytes: *rng.pick(&[None, None, Some(1_000_000_000), Some(4 << 30)]),
        gpus: *rng.pick(&[None, None, Some(0), Some(2)]),
        time_limit_ms: *rng.pick(&[None, Some(60_000), Some(600_000), Some(3_600_000)]),
        counted: Counted::from_iter([("port", *rng.pick(&[0, 2]))]),
        no_memory: rng.permille(100),
        ..Definition::new("p", "0a", system)
    }
}

/// Returns a random class: the resources and limits that a group of tasks shares.
fn random_task_class(rng: &mut Rng) -> ClassSpec {
    let gpus = *rng.pick(&[0, 0, 0, 1, 2]);
    let resources = Resources {
        cores_milli: *rng.pick(&[500, 1_000, 1_000, 1_500, 4_000]),
        gpus,
        memory_bytes: *rng.pick(&[0, 0, 1_000_000_000, 1_000 << 20, (4 << 30) + 1]),
        disk_bytes: *rng.pick(&[0, 0, 0, 3 << 30, 200 << 30]),
    };
    let seconds = rng.pick(&[None, None, Some(30), Some(60), Some(570), Some(600), Some(3_590)]);
    ClassSpec {
        owner: MasterId(1),
        request: Request {
            resources,
            gpu_share_milli: if gpus == 1 { *rng.pick(&[0, 250]) } else { 0 },
            counted: Counted::from_iter([("port", *rng.pick(&[0, 0, 0, 1, 3]))]),
        },
        project_resources: Counted::NONE,
        policy: Policy { wall_max: seconds.map(Span::secs), ..Policy::default() },
        category: String::new(),
        place: String::new(),
        features: String::new(),
        server: 0,
        has_speculation: false,
        leased_max: None,
        submitter: String::new(),
        needs_permits: false,
        excluded: Vec::new(),
        time_need: None,
        start_interval: None,
        template: None,
        group: None,
        trust: muster_proto::protection::TrustFacts::default(),
    }
}

/// Returns what the worker started by `script` would offer on `node`, two seconds after it starts.
fn worker_from_script(script: &str, node: &Node) -> WorkerLimits {
    let line = script.lines().last().expect("the worker's command");
    let explicit_option = |name: &str| {
        let value = line.split([' ', '\'']).find_map(|word| word.strip_prefix(name))?;
        value.trim_end_matches(['M', 's']).parse::<u32>().ok()
    };
    // Model a batch system that grants what was requested, and the node's default for everything
    // else. The script has `--requested=CORES,MEMORY,GPUS`, where 0 means not requested.
    let requested = |position: usize| {
        let (_, amounts) = line.split_once("--requested=")?;
        amounts.split([',', ' ']).nth(position)?.parse::<u32>().ok().filter(|amount| *amount > 0)
    };
    let option = |name: &str| {
        explicit_option(name).or_else(|| {
            requested(["--cores=", "--memory=", "--gpus="].iter().position(|known| *known == name)?)
        })
    };
    let bytes = |name: &str| option(name).map(|mib| u64::from(mib) << 20);
    let time_limit = option("--time-limit=").map(|seconds| Span::secs(seconds.into()));
    WorkerLimits {
        shape: Resources {
            cores_milli: option("--cores=").map_or(node.shape.cores_milli, |cores| cores * 1_000),
            gpus: option("--gpus=").unwrap_or(node.shape.gpus),
            memory_bytes: bytes("--memory=").unwrap_or(node.shape.memory_bytes),
            disk_bytes: bytes("--disk=").unwrap_or(WORKER_DISK_BYTES),
        },
        counted: Counted::from_iter(option("--resource=port=").map(|amount| ("port", amount))),
        time: time_limit.or(node.time_limit).map(|limit| usable_time(limit) - Span::secs(2)),
        features: BTreeSet::new(),
        unseen_places: BTreeSet::new(),
        protection: None,
    }
}

fn takes_task(sched: &mut Scheduler, worker: &WorkerLimits) -> bool {
    let child = ChildId(0);
    sched.add_child(child, ChildKind::Worker, "site", "node");
    let counted = CountedWorker { shape: worker.shape, counted: worker.counted.clone() };
    sched.set_counted_workers(child, &[(counted, 1)]);
    sched.set_offer(child, &[(worker.shape, 1)]);
    if let Some(time_left) = worker.time {
        sched.set_end(child, Time(0), time_left);
    }
    let mut placed = Vec::new();
    sched.place(100, &NoInputs, &mut placed);
    !placed.is_empty()
}

fn scheduler_with_task(class: &ClassSpec) -> Scheduler {
    let mut sched = Scheduler::new(1);
    let class = sched.acquire_class(class.clone());
    sched.enqueue(TaskKey { master: MasterId(1), task: TaskId(1) }, class, None);
    sched
}

/// Submits jobs until a worker takes the task or the pool refuses it. Returns whether the task was
/// taken, and the number of jobs whose workers stayed idle (`u32::MAX` if the pool never stops).
fn submit_until_served(definition: &Definition, class: &ClassSpec, node: &Node) -> (bool, u32) {
    let mut pool = Pool::default();
    let mut now = 1_700_000_000_000;
    let waiting = scheduler_with_task(class).waiting_tasks(None);
    for idle_jobs in 0..10 {
        let plan = pool.plan(now, definition, &waiting);
        let Some(&number) = plan.submit.first() else {
            assert!(
                pool.refusal(now, definition, &waiting[0]).is_some(),
                "a pool that submits no job must give a reason"
            );
            return (false, idle_jobs);
        };
        assert_eq!(plan.submit.len(), 1, "one task needs one job");
        let name = definition.job_name(number);
        let files = JobFiles {
            installed_program: None,
            name: name.clone(),
            site: "site".to_owned(),
            parent: "head:9124".to_owned(),
            directory: "/d".to_owned(),
            program: "/muster".to_owned(),
            identity: "/d/identity".to_owned(),
            hidden: Vec::new(),
        };
        let worker = worker_from_script(&job_script(definition, &pool.jobs[&number], &files), node);
        if takes_task(&mut scheduler_with_task(class), &worker) {
            return (true, idle_jobs);
        }
        // The worker cannot run the task. Let the pool see it connect, stay idle and exit.
        pool.record_submission(number, Ok(number.to_string().into()));
        let connected = BTreeMap::from([(name.clone(), WorkerUse { slots: 1, tasks: 0 })]);
        pool.observe(now, definition, &connected);
        pool.record_samples(now, definition, &[(name.clone(), worker)]);
        now += 300_000;
        pool.observe(now, definition, &BTreeMap::new());
        let ended = ListedJob {
            granted: None,
            name,
            id: number.to_string(),
            cluster: None,
            state: ListedState::Ended,
            reason: String::new(),
        };
        pool.apply_listing(
            now,
            definition,
            Ok(JobListing { jobs: vec![ended], ..JobListing::default() }),
        );
    }
    (false, u32::MAX)
}

#[test]
fn b1_submitted_job_can_run_its_task() {
    // Counts the seeds by `(is_served, idle_jobs)`. The last assertion checks that the random cases
    // cover all four combinations: served or not, after 0 or 1 idle jobs.
    let mut outcomes = BTreeMap::new();
    for seed in 0..20_000 {
        let rng = &mut Rng::new(seed);
        let definition = random_definition(rng);
        let class = random_task_class(rng);
        let has_queue = definition.system.hosts().is_none();
        let node = Node {
            shape: Resources {
                cores_milli: *rng.pick(&[1_000, 8_000]),
                gpus: *rng.pick(&[0, 1, 4]),
                memory_bytes: *rng.pick(&[500 << 20, 64 << 30]),
                disk_bytes: 0,
            },
            time_limit: rng.pick(&[None, Some(Span::secs(300))]).filter(|_| has_queue),
        };
        let (is_served, idle_jobs) = submit_until_served(&definition, &class, &node);
        let is_fully_configured = definition.cores_milli.is_some()
            && definition.memory_bytes.is_some()
            && definition.gpus.is_some()
            && definition.time_limit_ms.is_some();
        // Allow one idle job unless all limits are configured, because the pool learns the rest
        // from its first worker.
        assert!(
            idle_jobs <= u32::from(!is_fully_configured),
            "seed {seed}: {idle_jobs} idle jobs\n{definition:?}\n{class:?}\n{node:?}"
        );
        *outcomes.entry((is_served, idle_jobs)).or_insert(0) += 1;
    }
    assert!(outcomes.len() == 4 && outcomes[&(true, 0)] > 4_000, "{outcomes:?}");
}

#[test]
fn a_pool_learns_the_size_of_exclusive_nodes_and_halves_a_refused_request() {
    let definition = Definition { backlog: 1, ..Definition::new("p", "0a", BatchSystem::Slurm) };
    let resources = Resources { memory_bytes: 1 << 30, ..Resources::cores(1) };
    let waiting = [muster_proto::wire::WaitingTasks { resources, count: 8, ..Default::default() }];
    let mut pool = Pool::default();
    let now = 1_700_000_000_000;
    let name = definition.job_name(1);
    assert_eq!(pool.plan(now, &definition, &waiting).submit, [1]);
    let node = Node { shape: Resources { cores_milli: 8_000, ..resources }, time_limit: None };
    pool.record_submission(1, Ok("1".to_owned().into()));
    pool.observe(
        now,
        &definition,
        &BTreeMap::from([(name.clone(), WorkerUse { slots: 8, tasks: 1 })]),
    );
    pool.record_samples(now, &definition, &[(name, worker_from_script("worker", &node))]);

    // Job 1 asked for one core and got 8, so job 2 requests memory for 8 tasks of 1 GiB.
    assert_eq!(pool.plan(now + 60_000, &definition, &waiting).submit, [2]);
    assert_eq!(pool.jobs[&2].shape.memory_bytes, 8 << 30);
    pool.record_refusal(now + 60_000, &definition, 2, "Memory specification can not be satisfied");
    pool.plan(now + 61_000, &definition, &waiting);
    assert_eq!(pool.jobs[&3].shape.memory_bytes, 4 << 30);
}
