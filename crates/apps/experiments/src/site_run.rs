//! Runs a validation scenario (`SiteCase`) with real processes, using the commands that a user
//! would type, so that the result can be compared with the simulator's.
//!
//! The times come from the master's event log.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::reports::validation::RunSummary;
use muster_host::clock::Clock;
use muster_proto::logs::event::Event;
use muster_proto::logs::task_record::TaskState;
use muster_sim::scenario::{PoolSpec, Scenario, WorkSpec};
use muster_sim::validation::mean_completion_times_s;
use tokio::time::sleep;

use super::bench_commands::{BenchCommands, BenchDaemon};

/// Runs the scenario in the new directory `dir`.
///
/// # Errors
/// Fails if a daemon does not start, or if a command or a task fails.
pub async fn run(scenario: &Scenario, dir: &Path) -> io::Result<RunSummary> {
    fs::create_dir(dir)?;
    let commands = BenchCommands::new(dir)?;
    let (master, address) =
        commands.listen("master --project validation --state-dir master --share none", LOOPBACK)?;
    let mut sites = Sites { commands: &commands, daemons: Vec::new(), queue_script: None };
    sites.start(scenario, address)?;
    let people =
        BTreeSet::from_iter(scenario.work.iter().filter_map(|work| work.submitter.as_ref()));
    for person in people {
        let arguments = format!("key invite --role submitter --name {person} --address {address}");
        fs::write(commands.work().join("token"), output_of(&mut commands.command(&arguments))?)?;
        output_of(&mut command_as(&commands, Some(person), "join --token-file token")?)?;
    }
    let submits = scenario.work.iter().map(|work| submit_command(&commands, work, address));
    let submits = submits.collect::<io::Result<Vec<_>>>()?;
    let log = commands.work().join("master/events.jsonl");
    await_slots(&log, scenario.pools.iter().map(|pool| pool.initial_workers * pool.cores).sum())
        .await?;
    let clock = Clock::start();
    for (work, mut submit) in scenario.work.iter().zip(submits) {
        let delay = work.at.0 - scenario.work[0].at.0;
        sleep(Duration::from_micros(delay.0.saturating_sub(clock.now().0))).await;
        output_of(&mut submit)?;
    }
    for work in &scenario.work {
        let arguments = format!("wait all --master {address}");
        output_of(&mut command_as(&commands, work.submitter.as_ref(), &arguments)?)?;
    }
    // Stop the daemons before reading the log, which is complete only after the master has exited.
    drop((sites, master));
    Ok(summarise(&read_events(&log)?))
}

/// The foremen, workers and batch jobs, which are stopped when this is dropped.
struct Sites<'a> {
    commands: &'a BenchCommands,
    daemons: Vec<BenchDaemon>,
    /// The shell script that emulates a batch system, if a pool needs it.
    queue_script: Option<PathBuf>,
}

impl Sites<'_> {
    fn start(&mut self, scenario: &Scenario, master: SocketAddr) -> io::Result<()> {
        // The `(site name, address)` of each daemon that accepts workers. The master has no site.
        let mut parents = vec![(None, master)];
        for site in &scenario.sites {
            let name = &site.name;
            let rate = site.link.bandwidth.0;
            let arguments = format!(
                "foreman --site {name} --name {name} --parent {master} --share none --link-rate {rate}"
            );
            let (foreman, address) = self.commands.listen(&arguments, LOOPBACK)?;
            self.daemons.push(foreman);
            parents.push((Some(name), address));
        }
        for (site, parent) in parents {
            for pool in scenario.pools.iter().filter(|pool| pool.site.as_ref() == site) {
                self.start_pool(pool, parent)?;
            }
        }
        Ok(())
    }

    fn start_pool(&mut self, pool: &PoolSpec, parent: SocketAddr) -> io::Result<()> {
        let site = pool.site.as_ref().unwrap_or(&pool.name);
        let size = format!("--cores {} --memory {}B", pool.cores, pool.memory.0);
        for number in 1..=pool.initial_workers {
            let name = format!("{}-{number}", pool.name);
            self.daemons.push(self.commands.start(&format!(
                "worker {parent} --site {site} --name {name} --state-dir {name} --share none --listen {LOOPBACK} {size}"
            ))?);
        }
        let Some(managed_pool) = &pool.on_demand else {
            return Ok(());
        };
        let script = self.queue_script.insert(self.commands.work().join("queue.sh"));
        fs::write(&script, include_str!("batch_queue.sh"))?;
        let queue = format!("sh {}", muster_proto::text::shell::quote(&script.to_string_lossy()));
        let wait_s = pool.queue_wait.as_ref().map_or(0.0, |wait| wait.mean().as_secs_f64());
        let mut add = self.commands.command(&format!(
            "pool add command --site {site} --address {parent} --max-workers {} {}",
            managed_pool.max_workers,
            if managed_pool.sizes_jobs { "" } else { &size }
        ));
        add.args([
            format!("--submit={queue} submit {wait_s} {{script}}"),
            format!("--list={queue} list"),
            format!("--cancel={queue} cancel {{id}}"),
        ]);
        output_of(&mut add).map(drop)
    }
}

impl Drop for Sites<'_> {
    fn drop(&mut self) {
        // Stop the daemons in reverse order, because workers exit promptly while their foremen are
        // still up.
        while self.daemons.pop().is_some() {}
        if let Some(script) = &self.queue_script {
            // Ignore errors, because any remaining workers exit after their idle timeout.
            output_of(Command::new("sh").arg(script).arg("clear")).ok();
        }
    }
}

/// Writes the task table and input files for `work`, and returns the command that submits them.
fn submit_command(
    commands: &BenchCommands,
    work: &WorkSpec,
    master: SocketAddr,
) -> io::Result<Command> {
    let name = &work.category;
    let kinds = work.kinds();
    let input_bytes = work.own_input_bytes.0;
    let mut table = "seconds,cores,memory,file\n".to_owned();
    for job in work.listed() {
        let kind = &kinds[job.kind];
        let file = format!("{name}-{}", job.id);
        table += &format!(
            "{},{},{}B,{file}\n",
            job.run_time.as_secs_f64(),
            kind.cores,
            kind.memory_bytes
        );
        if input_bytes > 0 {
            let random_bytes = blake3::Hasher::new().update(file.as_bytes()).finalize_xof();
            io::copy(
                &mut io::Read::take(random_bytes, input_bytes),
                &mut File::create(commands.work().join(file))?,
            )?;
        }
    }
    fs::write(commands.work().join(format!("{name}.csv")), table)?;
    let arguments = format!(
        "submit --master {master} --from-csv {name}.csv --category {name} --priority {} \
         --cores {{cores}} --memory {{memory}} {} -- sleep {{seconds}}",
        work.priority,
        if input_bytes > 0 { "--input {file}" } else { "" }
    );
    command_as(commands, work.submitter.as_ref(), &arguments)
}

/// Builds a command that runs as `person`, with a separate home directory. With `None`, it runs as
/// the project's owner.
fn command_as(
    commands: &BenchCommands,
    person: Option<&String>,
    arguments: &str,
) -> io::Result<Command> {
    let mut command = commands.command(arguments);
    if let Some(person) = person {
        let home = commands.work().with_file_name(person);
        fs::create_dir_all(&home)?;
        command.env("HOME", home);
    }
    Ok(command)
}

/// Runs a command, and returns its standard output. If the command fails, the returned error
/// contains its stderr.
fn output_of(command: &mut Command) -> io::Result<Vec<u8>> {
    let output = command.stdin(Stdio::null()).output()?;
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()))
    }
}

/// Waits until the master's event log shows that its foremen and workers offer at least
/// `min_slots` task slots in total.
async fn await_slots(log: &Path, min_slots: u32) -> io::Result<()> {
    for _ in 0..START_POLLS_MAX {
        let mut by_child = std::collections::BTreeMap::new();
        for event in read_events(log)? {
            if let Event::SlotsChanged { name, slots, .. } = event {
                by_child.insert(name, slots);
            }
        }
        if by_child.values().sum::<u32>() >= min_slots {
            return Ok(());
        }
        sleep(Duration::from_millis(100)).await;
    }
    Err(io::Error::other("the workers have not connected within a minute"))
}

fn read_events(log: &Path) -> io::Result<Vec<Event>> {
    let text = fs::read_to_string(log)?;
    Ok(text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect())
}

fn summarise(events: &[Event]) -> RunSummary {
    let mut summary = RunSummary::default();
    let mut first_submit_s = None;
    let mut ends = Vec::new();
    for event in events {
        let at_s = event.at_ms().unwrap_or(0) as f64 / 1e3;
        if let Event::TasksSubmitted { count, .. } = event {
            summary.tasks += count;
            first_submit_s.get_or_insert(at_s);
        } else if let Event::TasksStarted { ids, .. } = event {
            summary.attempts += ids.len() as u64;
        } else if let (Event::TaskEnded(record), Some(first_submit_s)) = (event, first_submit_s) {
            summary.results += u64::from(record.state == TaskState::Done);
            summary.makespan_s = at_s - first_submit_s;
            ends.push((&*record.category, first_submit_s..at_s));
        }
    }
    summary.failed = summary.tasks - summary.results;
    summary.losses = summary.attempts.saturating_sub(summary.tasks);
    summary.mean_ends_s = mean_completion_times_s(ends.into_iter());
    summary
}

const LOOPBACK: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);
/// Maximum number of polls for the workers to connect: one minute at ten polls per second.
const START_POLLS_MAX: u32 = 600;
