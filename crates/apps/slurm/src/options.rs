//! The options shared by Muster's replacements for Slurm's `sbatch` and `srun`.

use std::collections::BTreeMap;
use std::env;

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use muster_plan::task_options::values::parse_nodes;
use muster_proto::nodes::NODES_MAX;
use muster_proto::os_text::text_of;
use serde::Serialize;

use crate::harmless_options::harmless_options;
use crate::host::{host_name, user_id, user_name};
use crate::job::SbatchJob;
use crate::size_args::SizeArgs;
use crate::values::parse_minutes;

#[derive(Args, Debug)]
#[command(args = harmless_options())]
pub struct JobOptions {
    /// Name of the job
    #[arg(short = 'J', long)]
    pub job_name: Option<String>,
    /// File for standard output, with %j %J %A %a %x %t %u %N
    #[arg(short = 'o', long)]
    pub output: Option<String>,
    /// File for standard error [default: same as --output]
    #[arg(short = 'e', long)]
    pub error: Option<String>,
    /// File for standard input
    #[arg(short = 'i', long)]
    pub input: Option<String>,
    /// Whether to append to the output files or truncate them
    #[arg(long, value_parser = ["append", "truncate"])]
    pub open_mode: Option<String>,
    /// Working directory
    #[arg(short = 'D', long, alias = "workdir")]
    pub chdir: Option<String>,
    /// Environment variables to pass on: ALL, NONE, NAME, NAME=VALUE
    #[arg(long)]
    pub export: Option<String>,
    /// Number of nodes; more than one needs sbatch, and a Slurm or PBS pool
    #[arg(short = 'N', long)]
    pub nodes: Option<String>,
    #[command(flatten)]
    pub size: SizeArgs,
    /// Only sets the corresponding environment variable
    #[arg(long, hide = true)]
    ntasks_per_core: Option<u32>,
    /// Only sets the corresponding environment variable
    #[arg(long, hide = true)]
    threads_per_core: Option<u32>,
    /// Time limit
    #[arg(short = 't', long, value_parser = parse_minutes)]
    pub time: Option<u64>,
    /// Print errors only
    #[arg(short = 'Q', long)]
    pub quiet: bool,
    #[command(flatten)]
    labels: Labels,
}

#[derive(Args, Debug, Serialize)]
#[command(next_help_heading = "Kept and shown, without an effect")]
struct Labels {
    /// Partition
    #[arg(short = 'p', long)]
    pub partition: Option<String>,
    /// Account
    #[arg(short = 'A', long)]
    pub account: Option<String>,
    /// Quality of service
    #[arg(short = 'q', long)]
    pub qos: Option<String>,
    /// Features of nodes
    #[arg(short = 'C', long)]
    pub constraint: Option<String>,
    /// Clusters
    #[arg(short = 'M', long, alias = "cluster")]
    pub clusters: Option<String>,
    /// Reservation
    #[arg(long)]
    pub reservation: Option<String>,
    /// Nodes to avoid. Unlike the other options here, this one has an effect for sbatch
    #[arg(short = 'x', long)]
    pub exclude: Option<String>,
    /// Exclusive use of a node
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "yes")]
    pub exclusive: Option<String>,
    /// Events for mail
    #[arg(long)]
    pub mail_type: Option<String>,
    /// Address for mail
    #[arg(long)]
    pub mail_user: Option<String>,
    /// Key for accounting
    #[arg(long)]
    pub wckey: Option<String>,
    /// Comment
    #[arg(long)]
    pub comment: Option<String>,
}

impl JobOptions {
    /// Builds a job in the current directory from these options. The job's name defaults to the
    /// base name of `command`.
    pub fn job(&self, command: &str) -> Result<SbatchJob> {
        let size = &self.size.0;
        let nodes = self.node_count()?;
        // Convert `self.labels` to a map from option name to value, by way of JSON.
        let labels: BTreeMap<String, Option<String>> =
            serde_json::from_value(serde_json::to_value(&self.labels)?)?;
        let mut job = SbatchJob {
            name: self
                .job_name
                .as_deref()
                .or(command.rsplit('/').next())
                .unwrap_or(command)
                .to_owned(),
            user: user_name(),
            uid: user_id(),
            submit_host: host_name(),
            directory: text_of(env::current_dir()?),
            output: self.output.clone(),
            error: self.error.clone(),
            input: self.input.clone(),
            appends: self.open_mode.as_deref() == Some("append"),
            nodes: if nodes > 1 { nodes } else { 0 },
            tasks: size.ntasks.map(|tasks| tasks.div_ceil(nodes)).or(size.tasks_on_node(nodes)),
            cpus_per_task: size.cpus_of_task(nodes),
            gpus: size.gpus_on_node(nodes).unwrap_or(0),
            cores_min: size.mincpus.unwrap_or(0),
            limit_minutes: self.time.filter(|minutes| *minutes > 0),
            labels: labels
                .into_iter()
                .filter_map(|(name, value)| Some((name, value.filter(|value| !value.is_empty())?)))
                .collect(),
            ..SbatchJob::default()
        };
        ensure!(job.cores() <= CORES_MAX, "a job can have at most {CORES_MAX} cores");
        job.memory_mib = size
            .mem_mib
            .unwrap_or(size.mem_per_cpu_mib.unwrap_or(0).saturating_mul(job.cores().into()));
        Ok(job)
    }

    /// Returns the number of nodes that the options ask for.
    pub fn node_count(&self) -> Result<u32> {
        let size = &self.size.0;
        // `--nodes` has the form `MIN[-MAX]`.
        let min_nodes = self.nodes.as_deref().and_then(|nodes| nodes.split('-').next());
        let min_nodes = min_nodes.map(parse_nodes).transpose();
        let min_nodes = min_nodes.map_err(|reason| anyhow!("--nodes: {reason}"))?;
        let for_tasks = size.ntasks.zip(size.ntasks_per_node).map(|(all, each)| all.div_ceil(each));
        let nodes = min_nodes.max(for_tasks).unwrap_or(1).max(1);
        ensure!(nodes <= NODES_MAX, "a job can have at most {NODES_MAX} nodes");
        Ok(nodes)
    }

    /// Returns the variables that make `srun` start the requested ranks in the real job of `job`,
    /// which has one rank for each core.
    pub fn rank_variables(&self, job: &SbatchJob) -> Vec<(String, String)> {
        let nodes = job.node_count();
        let each = job.tasks.unwrap_or(1);
        let all = self.size.0.ntasks.unwrap_or(nodes.saturating_mul(each)).max(nodes);
        if all == job.total_cores() {
            return Vec::new();
        }
        let on_nodes =
            (0..nodes).map(|node| (all / nodes + u32::from(node < all % nodes)).to_string());
        let variables = [
            ("NTASKS", all.to_string()),
            ("NPROCS", all.to_string()),
            ("NTASKS_PER_NODE", each.to_string()),
            ("TASKS_PER_NODE", Vec::from_iter(on_nodes).join(",")),
        ];
        let cpus = job.cpus_per_task.map(|cpus| ("CPUS_PER_TASK", cpus.to_string()));
        variables
            .into_iter()
            .chain(cpus)
            .map(|(name, value)| (format!("SLURM_{name}"), value))
            .collect()
    }

    /// Returns the `SLURM_*` variables that mirror the given options.
    pub fn variables(&self) -> impl Iterator<Item = (String, String)> {
        let size = &self.size.0;
        let explicit = [
            ("NTASKS_PER_NODE", size.ntasks_per_node),
            ("NTASKS_PER_CORE", self.ntasks_per_core),
            ("NTASKS_PER_GPU", size.ntasks_per_gpu),
            ("THREADS_PER_CORE", self.threads_per_core),
            ("CPUS_PER_GPU", size.cpus_per_gpu),
            ("GPUS_PER_TASK", size.gpus_per_task),
        ];
        let explicit = explicit
            .map(|(name, value)| (name, value.map(u64::from)))
            .into_iter()
            .chain([("MEM_PER_CPU", size.mem_per_cpu_mib)]);
        explicit.filter_map(|(name, value)| Some((format!("SLURM_{name}"), value?.to_string())))
    }

    /// Returns the variables that `--export` selects. The variables needed to find programs and the
    /// master are always passed on.
    pub fn environment(&self) -> BTreeMap<String, String> {
        let items = split_unquoted(self.export.as_deref().unwrap_or("ALL"));
        let is_selected = |name: &str| {
            ["PATH", "HOME", "USER", "LOGNAME"].contains(&name)
                || ["MUSTER_", "XDG_", "SLURM_"].iter().any(|prefix| name.starts_with(prefix))
                || items.iter().any(|item| item == name || item.eq_ignore_ascii_case("ALL"))
        };
        let inherited = env::vars_os().map(|(name, value)| (text_of(name), text_of(value)));
        let explicit = items.iter().filter_map(|item| item.split_once('='));
        let explicit = explicit.map(|(name, value)| (name.to_owned(), value.to_owned()));
        inherited.filter(|(name, _)| is_selected(name)).chain(explicit).collect()
    }
}

/// Splits a list at commas that are not within quotes, and removes the quotes.
fn split_unquoted(list: &str) -> Vec<String> {
    let mut items = Vec::new();
    let mut item = String::new();
    let mut quote = None;
    for character in list.chars() {
        match (character, quote) {
            (',', None) => items.push(std::mem::take(&mut item)),
            ('"' | '\'', None) if item.is_empty() || item.ends_with('=') => quote = Some(character),
            _ if quote == Some(character) => quote = None,
            _ => item.push(character),
        }
    }
    items.push(item);
    items
}

const CORES_MAX: u32 = 1_000_000;
