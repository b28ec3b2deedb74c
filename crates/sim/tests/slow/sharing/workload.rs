//! Generates a mixed workload and its workers from a seed, and writes them as a scenario.

use muster_proto::rng::Rng;

/// Cores, megabytes of memory and GPUs.
pub(super) type Size = [u64; 3];

/// Tasks that one person submits together.
#[derive(Debug)]
pub(super) struct Submit {
    pub project: usize,
    pub person: usize,
    pub priority: u64,
    pub size: Size,
    pub at_s: u64,
    pub run_times_s: Vec<u64>,
    /// The number of tasks in each stage of a pipeline. With 10, tasks 0 to 9 are independent, task
    /// 10 depends on task 0, task 11 on task 1, and so on.
    pub stage_width: usize,
    has_time_limit: bool,
    /// The memory in megabytes and the time limit in seconds of each task. Empty if all tasks
    /// request the same.
    per_task_requests: Vec<(u64, u64)>,
    output_mb: u64,
}

/// A set of identical workers at one site.
#[derive(Debug)]
pub(super) struct Cluster {
    pub workers: usize,
    pub size: Size,
    site: u64,
    /// Whether a pool starts the workers through a batch queue.
    has_queue: bool,
}

#[derive(Debug)]
pub(super) struct Workload {
    /// The weight of each project.
    pub weights: Vec<u64>,
    /// The submits, in chronological order.
    pub submits: Vec<Submit>,
    pub clusters: Vec<Cluster>,
    /// TOML for extra sites that contribute little. The list scheduler, with which the tests
    /// compare Muster's schedule, ignores them.
    extra_sites_toml: String,
    has_foremen: bool,
    /// Whether batch jobs end after three hours.
    has_wall_times: bool,
}

impl Workload {
    pub fn generate(seed: u64) -> Workload {
        let mut rng = Rng::new(seed);
        let weights = Vec::from_iter((0..=rng.below(2)).map(|_| 1 + rng.below(3)));
        let sites = 1 + rng.below(3);
        let mut clusters = Vec::from_iter((0..sites).map(|site| Cluster {
            workers: 6 / sites as usize,
            size: [8, 32_000, 0],
            site,
            has_queue: rng.below(3) == 0,
        }));
        // Add one worker with much memory and one with GPUs.
        for size in [[8, 256_000, 0], [8, 32_000, 4]] {
            clusters.push(Cluster { workers: 1, size, site: rng.below(sites), has_queue: false });
        }
        let mut at_s = 60;
        let submits = Vec::from_iter((0..3 + rng.below(4)).map(|number| {
            at_s += 1 + rng.below(900);
            // The first submit fills all workers for hours, so that later submits have to compete.
            Submit::generate(&mut rng, weights.len(), at_s, number == 0)
        }));
        Workload {
            extra_sites_toml: [SLOW_SITE, BUSY_SITE]
                .into_iter()
                .filter(|_| rng.below(3) == 0)
                .collect(),
            has_foremen: weights.len() > 1 || rng.below(3) > 0,
            has_wall_times: false,
            weights,
            submits,
            clusters,
        }
    }

    /// Generates a workload in which each task requests its own memory and time limit. Adds one
    /// site that differs from the others, for example by a slow link.
    pub fn generate_unequal(seed: u64) -> Workload {
        let mut workload = Workload::generate(seed);
        let mut rng = Rng::new(!seed);
        let extra_site =
            [SLOW_SITE, SLOW_WORKER, SLOW_UPLOADS, SLOW_CPUS, SIZED_POOL][seed as usize % 5];
        // `SLOW_WORKER` needs a single project, because a worker without a foreman serves only one.
        let is_possible = extra_site != SLOW_WORKER || workload.weights.len() == 1;
        workload.extra_sites_toml = if is_possible { extra_site } else { SLOW_SITE }.to_owned();
        workload.has_wall_times = rng.below(2) == 0;
        for submit in &mut workload.submits {
            submit.run_times_s.truncate(400);
            // Slow CPUs would make the tasks exceed their time limits.
            submit.has_time_limit &= extra_site != SLOW_CPUS;
            submit.output_mb = if extra_site == SLOW_UPLOADS { 500 } else { 0 };
            for run_s in &submit.run_times_s {
                let memory = submit.size[1] + rng.below(12_000);
                submit.per_task_requests.push((memory, run_s + rng.between(60, RUN_MAX_S)));
            }
            // In half of the submits, make the memory requests rise from task to task.
            if rng.below(2) == 0 {
                let mut sorted =
                    Vec::from_iter(submit.per_task_requests.iter().map(|request| request.0));
                sorted.sort_unstable();
                (submit.per_task_requests.iter_mut().zip(sorted))
                    .for_each(|(request, memory)| request.0 = memory);
            }
        }
        workload
    }

    /// Returns the scenario as TOML. Tasks of the `N`-th submit have the category `submitN`.
    pub fn to_toml(&self) -> String {
        let mut text = String::new();
        for (project, weight) in self.weights.iter().enumerate() {
            text += &format!("[[master]]\nname = 'project{project}'\nweight = {weight}\n");
        }
        for (number, cluster) in (0..).zip(&self.clusters) {
            let Cluster { workers, size: [cores, memory, gpus], site, .. } = cluster;
            // Declare each site once, with its first cluster. That is cluster 0 for site 0, cluster
            // 1 for site 1, and so on.
            if self.has_foremen && number == *site {
                text += &format!("[[site]]\nname = 'site{site}'\n");
            }
            text += &format!("[[pool]]\nname = 'pool{number}'\nmachines = {workers}\n");
            text += &format!("cores = {cores}\nmemory = '{memory}MB'\ngpus = {gpus}\n");
            if self.has_foremen {
                text += &format!("site = 'site{site}'\n");
            }
            if cluster.has_queue && self.has_wall_times {
                text += "walltime = '3h'\n";
            }
            text += &if cluster.has_queue {
                format!("max_workers = {workers}\nqueue = '1min'\n")
            } else {
                format!("at_once = {workers}\n")
            };
        }
        text += &self.extra_sites_toml;
        text.extend(self.submits.iter().enumerate().map(|(number, submit)| submit.to_toml(number)));
        text
    }
}

impl Submit {
    fn generate(rng: &mut Rng, projects: usize, at_s: u64, is_large: bool) -> Submit {
        // `[cores, memory, GPUs]`. Large submits use only the first three sizes.
        let sizes = [
            [1, 1_000, 0],
            [2, 4_000, 0],
            [4, 8_000, 0],
            [8, 8_000, 0],
            [1, 1_000, 0],
            [2, 100_000, 0],
            [1, 4_000, 1],
        ];
        let size = sizes[rng.below(if is_large { 3 } else { 7 }) as usize];
        // Scale the count by the cores per task. Generate only a few tasks that need much memory or
        // a GPU, because only one worker can run them.
        let count = if is_large {
            1_000 / size[0]
        } else if size[1] > 32_000 || size[2] > 0 {
            4 + rng.below(12)
        } else {
            (24 + rng.below(200)) / size[0]
        };
        let stages = if is_large || rng.below(3) > 0 { 1 } else { 3 };
        Submit {
            project: rng.below(projects as u64) as usize,
            person: rng.below(PEOPLE as u64) as usize,
            priority: u64::from(!is_large && rng.below(3) == 0),
            size,
            at_s,
            run_times_s: (0..count).map(|_| rng.between(RUN_MAX_S / 2, RUN_MAX_S)).collect(),
            stage_width: count.div_ceil(stages) as usize,
            has_time_limit: rng.below(2) == 0,
            per_task_requests: Vec::new(),
            output_mb: 0,
        }
    }

    pub fn size_of(&self, task: usize) -> Size {
        let [cores, memory, gpus] = self.size;
        [cores, self.per_task_requests.get(task).map_or(memory, |request| request.0), gpus]
    }

    fn to_toml(&self, number: usize) -> String {
        let Submit { project, person, priority, size: [cores, memory, gpus], at_s, .. } = self;
        let mut text = format!(
            "[[work]]\ncategory = 'submit{number}'\nmaster = 'project{project}'\n\
             submitter = 'person{person}'\npriority = {priority}\nat = '{at_s}s'\n\
             cores = {cores}\nmemory = '{memory}MB'\ngpus = {gpus}\nown_input = '{INPUT_MB}MB'\n"
        );
        text += &format!("output = '{}MB'\n", self.output_mb);
        text += "list = '''\nid,run_time,after,memory,task_time_limit\n";
        for (task, run_s) in self.run_times_s.iter().enumerate() {
            let after =
                task.checked_sub(self.stage_width).map(|predecessor| predecessor.to_string());
            let task_request = self.per_task_requests.get(task).copied();
            let (memory, limit) = task_request.unwrap_or((*memory, RUN_MAX_S + 60));
            // A limit of 0 means no limit.
            let limit = limit * u64::from(self.has_time_limit);
            text += &format!("{task},{run_s},{},{memory}MB,{limit}\n", after.unwrap_or_default());
        }
        text + "'''\n"
    }
}

/// The number of people per project.
pub(super) const PEOPLE: usize = 3;
/// The longest run time.
pub(super) const RUN_MAX_S: u64 = 800;
/// A site that needs hours to fetch the inputs for its slots.
const SLOW_SITE: &str = "[[site]]\nname = 'slow'\nlink = { bandwidth = '50kbit/s' }\n\
    [[pool]]\nname = 'slow'\nsite = 'slow'\nmachines = 1\nat_once = 1\ncores = 8\nmemory = '32GB'\n";
/// A large site whose batch queue takes half a day.
const BUSY_SITE: &str = "[[site]]\nname = 'busy'\n[[pool]]\nname = 'busy'\nsite = 'busy'\n\
    machines = 200\nmax_workers = 200\nqueue = '12h'\ncores = 8\nmemory = '32GB'\n";
/// A worker without a foreman, whose link is as slow as the link of [`SLOW_SITE`].
const SLOW_WORKER: &str = "[[pool]]\nname = 'slow'\nlink = { bandwidth = '50kbit/s' }\n\
    machines = 1\nat_once = 1\ncores = 8\nmemory = '32GB'\n";
/// A site that needs longer to upload a large output than to compute it.
const SLOW_UPLOADS: &str = "[[site]]\nname = 'slow'\nlink = { bandwidth = '5Mbit/s' }\n\
    [[pool]]\nname = 'slow'\nsite = 'slow'\nmachines = 1\nat_once = 1\ncores = 4\nmemory = '32GB'\n";
const SLOW_CPUS: &str = "[[site]]\nname = 'slow'\n[[pool]]\nname = 'slow'\nsite = 'slow'\n\
    machines = 1\nat_once = 1\ncores = 4\nmemory = '32GB'\nspeed = { mean = 0.1 }\n";
/// A small pool whose jobs request what the waiting tasks need.
const SIZED_POOL: &str = "[[site]]\nname = 'sized'\n[[pool]]\nname = 'sized'\nsite = 'sized'\n\
    machines = 4\nmax_workers = 4\nqueue = '1min'\nsize_jobs = true\ncores = 8\nmemory = '32GB'\n";
/// The size of each task's own input.
pub(super) const INPUT_MB: u64 = 20;
