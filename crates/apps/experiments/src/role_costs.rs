//! Measures how much CPU time each role (master, foreman, worker) spends per connection, task, file
//! and byte. The simulator uses the master's costs as parameters.
//!
//! Each phase does one kind of work, and divides the CPU time by the number of items. The cost of
//! idle connections during the phase is subtracted. In per-role arrays, index 0 is the master.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use muster_host::clock::{Clock, wall_ms};
use muster_node::runtime::SystemError;
use muster_proto::diagnostic::CommandError;
use muster_proto::outcome::OutcomeKind;
use muster_proto::task::{Argv, FileRef, InputFile, InputKind, TaskBody};
use muster_proto::{Digest, RelPath, Span};
use muster_sim::scenario::Costs;
use muster_sim::validation::limit_cases::SlowMaster;
use muster_sim::validation::template;
use serde::Serialize;
use tokio::time::sleep;

use super::many_workers::{ByRole, ManyWorkers};
use super::real_run::await_successes;

/// The resources that one role (master, foreman or worker) has used. Fields that end in `_us` or
/// `_ns` are CPU time per item.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct RoleCosts {
    pub handshake_us: f64,
    /// CPU time to keep one idle worker connected for one second.
    pub connection_us: f64,
    pub idle_worker_bytes: f64,
    /// Memory per busy worker, including its running task and the waiting tasks.
    pub busy_worker_bytes: f64,
    /// Total CPU time during `measure_tasks`, including the cost of connections.
    pub seconds: f64,
    /// CPU time per task, when tasks finish one at a time.
    pub task_us: f64,
    /// CPU time per task, when every worker finishes a task at the same time.
    pub burst_task_us: f64,
    /// CPU time per task, when a single worker runs a large batch of tasks.
    pub batch_task_us: f64,
    pub waiting_task_bytes: f64,
    pub file_us: f64,
    pub byte_ns: f64,
}

/// A running federation and the costs that have been measured on it so far.
pub struct CostMeter {
    pub federation: ManyWorkers,
    /// The costs of the master, of all foremen, and of all workers.
    pub roles: [RoleCosts; 3],
    /// The seconds until all workers were connected.
    pub connect_s: f64,
    workers: u32,
    /// Each role's resident memory before the measured tasks or workers were added.
    baseline_bytes: ByRole,
    submit_count: u64,
}

/// The clock and each role's CPU seconds at the start of a phase.
struct Phase(Clock, ByRole);

impl CostMeter {
    /// Measures the costs of large batches and large files with one worker. Then starts all workers
    /// and measures the cost of their connections.
    pub async fn start(dir: &Path, foremen: u32, workers: u32) -> Result<CostMeter, CommandError> {
        let federation = ManyWorkers::start(dir, foremen.min(1)).await?;
        let mut meter = CostMeter {
            federation,
            roles: Default::default(),
            connect_s: 0.0,
            workers,
            baseline_bytes: [0.0; 3],
            submit_count: 0,
        };
        meter.measure_batches().await?;
        // Start fresh processes. The old ones could reuse freed memory, which would hide the memory
        // cost of connections.
        meter.federation = ManyWorkers::start(dir, foremen).await?;
        meter.baseline_bytes = meter.federation.resident_bytes();
        let connect_phase = meter.begin_phase();
        meter.connect_s = meter.federation.start_workers(workers).await?;
        // Wait for the bulk transfer connections, which workers open last.
        sleep(Duration::from_millis(1_000 + u64::from(workers))).await;
        let idle_phase = meter.begin_phase();
        sleep(IDLE_TIME).await;
        meter.end_phase(&idle_phase, f64::from(workers) * IDLE_TIME.as_secs_f64(), |role, us| {
            role.connection_us = us
        });
        meter.end_phase(&connect_phase, workers.into(), |role, us| role.handshake_us = us);
        meter.record_memory(workers, |role, bytes| role.idle_worker_bytes = bytes);
        Ok(meter)
    }

    async fn measure_batches(&mut self) -> Result<(), CommandError> {
        self.baseline_bytes = self.federation.resident_bytes();
        let phase = self.begin_phase();
        let count = (200 * self.workers).min(BATCH_TASKS_MAX);
        let submitted = self.submit(vec![TaskBody::default(); count as usize]).await?;
        self.record_memory(count, |role, bytes| role.waiting_task_bytes = bytes);
        self.federation.start_workers(1).await?;
        await_successes(&self.federation.client, submitted).await?;
        self.end_phase(&phase, count.into(), |role, us| role.batch_task_us = us);
        let files = self.workers.div_ceil(50).min(LARGE_FILES_MAX);
        let bodies = self.tasks_with_inputs(files, LARGE_FILE_BYTES).await?;
        let phase = self.begin_phase();
        self.run(bodies).await?;
        self.end_phase(&phase, f64::from(files) * LARGE_FILE_BYTES as f64, |role, us| {
            role.byte_ns = 1e3 * us
        });
        Ok(())
    }

    /// Measures the cost per task when tasks finish one at a time. A first round of tasks staggers
    /// the workers' end times. In the following rounds, each task sleeps for `run_time`.
    ///
    /// Returns the slot utilisation from the submit until the last task started.
    pub async fn measure_tasks(&mut self, run_time: Span) -> Result<f64, CommandError> {
        let phase = self.begin_phase();
        let start_ms = wall_ms();
        let workers = u64::from(self.workers);
        let rounds = (TASK_PHASE_MIN.0 / run_time.0).min(TASKS_MAX / workers).max(2);
        let mut submitted = self
            .submit((1..=workers).map(|n| sleep_task(Span(run_time.0 * n / workers))).collect())
            .await?;
        submitted
            .extend(self.submit(vec![sleep_task(run_time); (rounds * workers) as usize]).await?);
        // Each task's `start..end`, in milliseconds since 1970.
        let mut task_intervals = Vec::new();
        let mut peak_bytes = [0.0_f64; 3];
        let watch_memory = async {
            loop {
                let current_bytes = self.federation.resident_bytes();
                peak_bytes = std::array::from_fn(|role| peak_bytes[role].max(current_bytes[role]));
                sleep(Duration::from_secs(1)).await;
            }
        };
        let outcomes = tokio::select! {
            outcomes = await_successes(&self.federation.client, submitted) => outcomes?,
            never = watch_memory => never,
        };
        for outcome in outcomes {
            if let OutcomeKind::Ran { ran, .. } = outcome.kind {
                task_intervals.push(
                    ran.measured.ended_ms.saturating_sub(ran.measured.wall.0 / 1_000)
                        ..ran.measured.ended_ms,
                );
            }
        }
        self.end_phase(&phase, task_intervals.len() as f64, |role, us| role.task_us = us);
        for (role, seconds) in self.federation.cpu_seconds().into_iter().enumerate() {
            self.roles[role].seconds = seconds - phase.1[role];
            self.roles[role].busy_worker_bytes =
                (peak_bytes[role] - self.baseline_bytes[role]) / workers as f64;
        }
        let last_start = task_intervals.iter().map(|run| run.start).max().unwrap_or(0);
        let busy_ms: u64 =
            task_intervals.iter().map(|run| run.end.min(last_start) - run.start).sum();
        Ok(busy_ms as f64 / (workers * last_start.saturating_sub(start_ms).max(1)) as f64)
    }

    /// Measures the cost per task in bursts. Each burst has one zero-length task per worker.
    pub async fn measure_bursts(&mut self) -> Result<(), CommandError> {
        let phase = self.begin_phase();
        let rounds = BURST_TASKS_MIN.div_ceil(self.workers).min(10);
        for _ in 0..rounds {
            self.run(vec![sleep_task(Span::ZERO); self.workers as usize]).await?;
        }
        self.end_phase(&phase, (rounds * self.workers).into(), |role, us| role.burst_task_us = us);
        Ok(())
    }

    /// Measures the cost per file with a burst in which each task has one small input.
    pub async fn measure_files(&mut self) -> Result<(), CommandError> {
        let bodies = self.tasks_with_inputs(self.workers, 1_000).await?;
        let phase = self.begin_phase();
        self.run(bodies).await?;
        self.end_phase(&phase, self.workers.into(), |role, us| {
            role.file_us = (us - role.burst_task_us).max(0.0)
        });
        Ok(())
    }

    /// Gives each worker a task that outlasts the benchmark.
    pub async fn occupy_workers(&mut self) -> Result<(), CommandError> {
        self.submit(vec![sleep_task(Span::secs(3_600)); self.workers as usize]).await?;
        sleep(Duration::from_millis(500 + u64::from(self.workers))).await;
        Ok(())
    }

    /// Derives the simulator's cost parameters. The federation must have been measured without
    /// foremen.
    ///
    /// A task of a large batch shares its messages with many others, so its cost is the base cost.
    /// A task in a burst adds three messages: lease, report and acknowledgement. For example, 10 us
    /// in a batch and 40 us in a burst give 10 us per message.
    pub fn costs(&self) -> Result<Costs, SystemError> {
        let master = &self.roles[0];
        self.costs_with(((master.burst_task_us - master.batch_task_us) / 3.0).max(0.0))
    }

    /// Derives the parameters from the cost of one message.
    ///
    /// The cost of waking the master is solved from the cost of a task that finishes alone:
    /// `task_us = batch_task_us + 5 * message + 2 * wake_up`. Three of the messages are exchanged
    /// with the worker, and two with the client.
    fn costs_with(&self, message_us: f64) -> Result<Costs, SystemError> {
        let master = &self.roles[0];
        let span = |us: f64| Span(us.round() as u64);
        Ok(Costs {
            handshake: span(master.handshake_us),
            connection: span(master.connection_us),
            wake_up: span((master.task_us - master.batch_task_us - 5.0 * message_us) / 2.0),
            message: span(message_us),
            task: span(master.batch_task_us),
            file: span(master.file_us),
            transfer_bytes_per_s: (1e9 / master.byte_ns.max(0.01)) as u64,
            disk_bytes_per_s: disk_bytes_per_s(self.federation.dir()).map_err(SystemError)?,
        })
    }

    /// Submits tasks in a new category. The scheduler knows no run times for a new category, so
    /// workers do not prefetch tasks at first.
    async fn submit(
        &mut self,
        bodies: Vec<TaskBody>,
    ) -> Result<Vec<muster_proto::task_set::TaskRange>, CommandError> {
        self.submit_count += 1;
        Ok(self
            .federation
            .client
            .submit(&template(format!("phase{}", self.submit_count)), bodies)
            .await?)
    }

    async fn run(&mut self, bodies: Vec<TaskBody>) -> Result<(), CommandError> {
        let submitted = self.submit(bodies).await?;
        await_successes(&self.federation.client, submitted).await.map(drop)
    }

    /// Uploads `count` distinct files to the master and returns one task per file.
    async fn tasks_with_inputs(
        &self,
        count: u32,
        bytes: u64,
    ) -> Result<Vec<TaskBody>, CommandError> {
        let mut bodies = Vec::new();
        let mut files = Vec::new();
        let mut contents = vec![7; bytes as usize];
        for number in 0..count {
            contents[..4].copy_from_slice(&number.to_le_bytes());
            let digest = Digest(*blake3::hash(&contents).as_bytes());
            let path = self.federation.dir().join(format!("input{number}"));
            fs::write(&path, &contents).map_err(SystemError)?;
            files.push((digest, path));
            let input = InputFile {
                name: RelPath::new("input").expect("a word is a path"),
                file: FileRef { digest, bytes },
                kind: InputKind::Data,
            };
            bodies.push(TaskBody { inputs: vec![input].into(), ..sleep_task(Span::ZERO) });
        }
        self.federation.client.put_files(&files).await?;
        Ok(bodies)
    }

    fn begin_phase(&self) -> Phase {
        Phase(Clock::start(), self.federation.cpu_seconds())
    }

    /// Ends a phase and calls `record` with each role's CPU microseconds per item.
    fn end_phase(&mut self, phase: &Phase, items: f64, record: fn(&mut RoleCosts, f64)) {
        let Phase(clock, cpu_s_at_start) = phase;
        let connection_s = Span(clock.now().0).as_secs_f64() * f64::from(self.workers);
        for ((role, cpu_s), cpu_s_before) in
            self.roles.iter_mut().zip(self.federation.cpu_seconds()).zip(*cpu_s_at_start)
        {
            record(
                role,
                (1e6 * (cpu_s - cpu_s_before) - connection_s * role.connection_us).max(0.0) / items,
            );
        }
    }

    fn record_memory(&mut self, items: u32, record: fn(&mut RoleCosts, f64)) {
        for ((role, bytes), bytes_before) in
            self.roles.iter_mut().zip(self.federation.resident_bytes()).zip(self.baseline_bytes)
        {
            record(role, (bytes - bytes_before).max(0.0) / f64::from(items));
        }
    }
}

/// Measures the costs of a deliberately slowed master with few workers. Also measures the share of
/// a core that this master gets.
///
/// The cost of a message is measured while the master is saturated. Each task then needs two
/// messages: its report and the next lease. This cost also covers keep-alives. They get no separate
/// `connection` cost, because that is measured on an idle master, where they cost far more.
pub async fn measure_slow_master(dir: &Path) -> Result<SlowMaster, CommandError> {
    let mut meter = CostMeter::start(dir, 0, 200).await?;
    meter.measure_tasks(Span::secs(3)).await?;
    meter.federation.slow_master_down().map_err(SystemError)?;
    let Phase(clock, before) = meter.begin_phase();
    let run_times = (0..SATURATING_TASKS).map(|n| Span::millis(250 + n % 100));
    meter.run(run_times.map(sleep_task).collect()).await?;
    let used_us = 1e6 * (meter.federation.cpu_seconds()[0] - before[0]);
    let speed = (used_us / clock.now().0 as f64).max(0.01);
    let message_us = (used_us / SATURATING_TASKS as f64 - meter.roles[0].batch_task_us) / 2.0;
    let costs = Costs {
        connection: Span::ZERO,
        file: Costs::MEASURED.file,
        ..meter.costs_with(message_us)?
    };
    Ok(SlowMaster { costs, speed })
}

fn sleep_task(run_time: Span) -> TaskBody {
    TaskBody {
        argv: Argv::new(&["/bin/sleep", &run_time.as_secs_f64().to_string()]).unwrap_or_default(),
        ..TaskBody::default()
    }
}

fn disk_bytes_per_s(dir: &Path) -> io::Result<u64> {
    let contents = vec![7; 8 * LARGE_FILE_BYTES as usize];
    let mut file = File::create(dir.join("disk"))?;
    let clock = Clock::start();
    file.write_all(&contents)?;
    file.sync_data()?;
    Ok(contents.len() as u64 * 1_000_000 / clock.now().0.max(1))
}

/// Length of the idle phase: two keep-alive intervals.
const IDLE_TIME: Duration = Duration::from_secs(4);
/// Short tasks get extra rounds until the phase lasts this long or reaches `TASKS_MAX` tasks.
const TASK_PHASE_MIN: Span = Span::secs(8);
const TASKS_MAX: u64 = 40_000;
const BATCH_TASKS_MAX: u32 = 40_000;
const BURST_TASKS_MIN: u32 = 4_000;
const SATURATING_TASKS: u64 = 4_000;
const LARGE_FILES_MAX: u32 = 16;
const LARGE_FILE_BYTES: u64 = 16 << 20;
