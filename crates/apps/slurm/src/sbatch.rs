//! Emulates `sbatch`: submits one Muster task for a job, or for each element of a job array. The
//! script and its environment are saved in a spool directory on the shared file system, where
//! workers read them.
//!
//! The tasks have consecutive IDs, given as a `TaskRange` of (first, last). The first ID serves as
//! the Slurm job number.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{self, Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use muster_plan::arguments::plain_text;
use muster_plan::in_place::{DirectoryMarker, MarkerLifetime};
use muster_proto::limits::BODY_BYTES_MAX;
use muster_proto::os_text;
use muster_proto::os_text::local_path;
use muster_proto::os_text::text_of;
use muster_proto::task::TaskBody;
use muster_proto::task_set::TaskRange;
use muster_proto::wire::KnownState;
use muster_session::connect::find_master::RECONNECT_TIMEOUT;
use muster_session::{Client, NewTasks, OutcomeWatch};

use crate::dependencies::Dependencies;
use crate::host::now_s;
use crate::job::{Element, SbatchJob, task_command};
use crate::listing::{RETENTION_S, State, list_from};
use crate::options::JobOptions;
use crate::project::{self, with_client, with_reconnect_timeout};
use crate::records;
use crate::spool::{self, Launch};
use crate::table::print;
use crate::values::{ArraySpec, TimeLimitSignal, parse_array, parse_time_limit_signal};

/// Submit a script as a job to a Muster master
#[derive(Parser, Debug)]
struct Args {
    /// The script and its arguments [default: standard input]
    #[arg(trailing_var_arg = true, conflicts_with = "wrap")]
    script: Vec<String>,
    /// Run this command with sh instead of a script
    #[arg(long, allow_hyphen_values = true)]
    wrap: Option<String>,
    /// Indexes of a job array, such as 1-100%10
    #[arg(short = 'a', long, value_parser = parse_array)]
    array: Option<ArraySpec>,
    /// Jobs to wait for: afterok, afternotok, afterany, aftercorr, singleton
    #[arg(short = 'd', long)]
    dependency: Option<String>,
    /// Ignored, because a job whose dependency cannot be met is always cancelled
    #[arg(long = "kill-on-invalid-dep", value_parser = ["yes"])]
    _kill_on_invalid_dep: Option<String>,
    /// Signal before the time limit: [B:]SIGNAL[@SECONDS]
    #[arg(long, value_parser = parse_time_limit_signal)]
    signal: Option<TimeLimitSignal>,
    /// Lower the job's priority by this amount
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "100")]
    nice: Option<i32>,
    /// Run again after the loss of a worker [default]
    #[arg(long = "requeue", overrides_with = "no_requeue")]
    _requeue: bool,
    /// Never requeue the job
    #[arg(long)]
    no_requeue: bool,
    /// Do not start the job before `scontrol release`
    #[arg(short = 'H', long)]
    hold: bool,
    /// Print only the job's number
    #[arg(long)]
    parsable: bool,
    /// Wait for the job, and exit with its exit status
    #[arg(short = 'W', long)]
    wait: bool,
    #[command(flatten)]
    options: JobOptions,
}

pub async fn sbatch(argv: &[String]) -> Result<u8> {
    let command_line: Args = crate::parse(argv)?;
    let script = read_script(&command_line)?;
    let directives =
        if command_line.wrap.is_some() { Vec::new() } else { read_directives(&script)? };
    // The last option wins: the command line overrides the environment, which overrides `#SBATCH`.
    let args: Args =
        crate::parse(&[&argv[..1], &directives, &options_from_environment(), &argv[1..]].concat())?;
    let tasks = with_client(async |client| submit(client, &args, &script).await)
        .await
        .context("Batch job submission failed")?;
    if !args.options.quiet {
        print(&format!(
            "{}{}\n",
            if args.parsable { "" } else { "Submitted batch job " },
            tasks.0.0
        ))?;
    }
    if args.wait {
        with_reconnect_timeout(RECONNECT_TIMEOUT, async |client| wait(client, tasks).await).await
    } else {
        Ok(0)
    }
}

async fn submit(client: &Client, args: &Args, script: &[u8]) -> Result<TaskRange> {
    let environment = environment(args)?;
    let path = args.script.first().map(|path| path::absolute(local_path(path))).transpose()?;
    if let Some(directory) = &args.options.chdir {
        env::set_current_dir(local_path(directory))
            .with_context(|| format!("--chdir {directory}"))?;
    }
    // The job must run on a worker that shares this file system. Workers check that by looking for
    // a private marker directory, which also holds the spool directories. `place` tells them the
    // paths of the marker and of the working directory.
    let (_marker, place) = DirectoryMarker::create(MarkerLifetime::Queue)
        .context("no private directory can be made beside the working directory")?;
    let spool_root = local_path(&place.marker).join(format!("jobs-{}", project::name()?));
    remove_expired_spools(client, &spool_root).await?;
    let launch =
        Launch { arguments: args.script.iter().skip(1).cloned().collect(), environment, place };
    let spool = spool::save(&spool_root, script, &launch)
        .with_context(|| format!("cannot write to {}", spool_root.display()))?;
    let default_name = if args.wrap.is_some() { "wrap" } else { "sbatch" };
    let job = SbatchJob {
        spool: text_of(spool.path()),
        command: path.map(text_of).unwrap_or_default(),
        warning: args.signal,
        nice: args.nice.unwrap_or(0),
        is_never_requeued: args.no_requeue,
        dependency: args
            .dependency
            .as_ref()
            .map(|text| text.chars().take(DEPENDENCY_SHOWN_MAX).collect()),
        running_max: args.array.as_ref().and_then(|array| array.running_max),
        ..args.options.job(args.script.first().map_or(default_name, String::as_str))?
    };
    let template = job.template(launch.place)?;
    let dependencies =
        Dependencies::find(client, args.dependency.as_deref().unwrap_or_default(), &job).await?;
    let bodies = task_bodies(args, &dependencies, template.weight())?;
    // Keep the spool even if submitting fails, because the master may have accepted the job.
    let _kept = spool.keep();
    let tasks = NewTasks { bodies, is_held: args.hold, ..NewTasks::default() };
    records::submit(client, &template, tasks).await
}

/// Returns the tasks of a job. They must fit in one message, so that their IDs are consecutive.
fn task_bodies(
    args: &Args,
    dependencies: &Dependencies,
    template_bytes: usize,
) -> Result<Vec<TaskBody>> {
    let elements = match &args.array {
        Some(array) => (0..)
            .zip(&array.indexes)
            .map(|(position, &index)| Some(Element { position, index }))
            .collect(),
        None => vec![None],
    };
    let mut bodies = Vec::new();
    let mut bytes = template_bytes;
    for element in elements {
        let body = TaskBody {
            argv: task_command(element)?,
            dependencies: dependencies.of_element(element)?,
            ..TaskBody::default()
        };
        bytes += body.weight();
        ensure!(
            bytes <= BODY_BYTES_MAX,
            "with these dependencies an array can have at most {} jobs",
            bodies.len()
        );
        bodies.push(body);
    }
    Ok(bodies)
}

/// Waits for the jobs, and returns their highest exit code.
async fn wait(client: &Client, tasks: TaskRange) -> Result<u8> {
    records::check_not_lost(client, [tasks.0.0].into_iter()).await?;
    let mut watch = OutcomeWatch::of(client, [tasks]);
    while watch.next_outcomes().await?.is_some() {}
    let jobs =
        list_from(client, tasks.0.0).await?.into_iter().filter(|job| job.record.task <= tasks.1);
    // A job that did not complete counts as at least 1, even if it has no exit code.
    let codes = jobs.map(|job| (job.exit().0 as u8).max((job.state() != State::COMPLETED).into()));
    // Also check the task states, because the listing omits jobs that have been dropped from the
    // master's event log.
    let states = client.task_states(&[tasks].into_iter().collect()).await?;
    let have_all_succeeded = states.iter().all(|entry| entry.state == KnownState::Done);
    Ok(codes.fold(u8::from(!have_all_succeeded), u8::max))
}

/// Removes the spool directories of jobs that are too old to be listed.
async fn remove_expired_spools(client: &Client, spool_root: &Path) -> Result<()> {
    let old_spools = spool::find_unchanged(spool_root, now_s().saturating_sub(RETENTION_S));
    if !old_spools.is_empty() {
        let jobs = list_from(client, 1).await?;
        let spools_in_use: BTreeSet<&String> = jobs.iter().map(|job| &job.job().spool).collect();
        for path in old_spools.iter().filter(|path| !spools_in_use.contains(&text_of(path))) {
            // A failed removal is retried at the next daily cleanup.
            fs::remove_dir_all(path).ok();
        }
    }
    Ok(())
}

/// Returns the environment for the submitted jobs, without the `SLURM*` variables of an enclosing
/// job.
fn environment(args: &Args) -> Result<BTreeMap<String, String>> {
    let mut variables = args.options.environment();
    variables.retain(|name, _| !name.starts_with("SLURM") || name == "SLURM_CONF");
    variables.insert("MUSTER_PROJECT".to_owned(), project::name()?);
    variables.insert("SLURM_SUBMIT_DIR".to_owned(), text_of(env::current_dir()?));
    if args.options.node_count()? > 1 {
        variables.extend(args.options.rank_variables(&args.options.job("")?));
    } else {
        variables.extend(args.options.variables());
    }
    let indexes: Vec<u32> = args.array.iter().flat_map(|array| &array.indexes).copied().collect();
    if let (Some(&first), Some(&last)) = (indexes.first(), indexes.last()) {
        let steps: BTreeSet<u32> = indexes.windows(2).map(|pair| pair[1] - pair[0]).collect();
        let step = steps.first().filter(|_| steps.len() == 1).copied().unwrap_or(1);
        for (name, value) in
            [("MIN", first), ("MAX", last), ("STEP", step), ("COUNT", indexes.len() as u32)]
        {
            variables.insert(format!("SLURM_ARRAY_TASK_{name}"), value.to_string());
        }
    }
    Ok(variables)
}

fn read_script(args: &Args) -> Result<Vec<u8>> {
    let source: Box<dyn Read> = match (&args.wrap, args.script.first()) {
        (Some(line), _) => return Ok(os_text::decode(&format!("#!/bin/sh\n{line}\n")).into_owned()),
        (None, Some(path)) => Box::new(
            File::open(find_script(path)).with_context(|| format!("Unable to open file {path}"))?,
        ),
        (None, None) => Box::new(io::stdin()),
    };
    let mut script = Vec::new();
    source.take(SCRIPT_BYTES_MAX + 1).read_to_end(&mut script)?;
    ensure!(
        script.len() as u64 <= SCRIPT_BYTES_MAX,
        "the script is larger than the limit of {SCRIPT_BYTES_MAX} bytes"
    );
    // Convert a script in another encoding, or with bare carriage returns, to plain text. An
    // otherwise normal script with DOS line breaks is rejected below, as in Slurm.
    let first_break = script.iter().position(|byte| b"\r\n".contains(byte));
    if !script.starts_with(b"#!")
        || first_break
            .is_some_and(|index| script[index] == b'\r' && script.get(index + 1) != Some(&b'\n'))
    {
        script = os_text::decode(&(plain_text(&script) + "\n")).into_owned();
    }
    ensure!(
        script.starts_with(b"#!"),
        "This does not look like a batch script. Its first line must name an interpreter, such as #!/bin/sh"
    );
    ensure!(
        !script.windows(2).any(|pair| pair == b"\r\n"),
        "Batch script contains DOS line breaks: convert it with dos2unix"
    );
    Ok(script)
}

/// Looks for a script in the working directory, and then in `PATH`.
fn find_script(name: &str) -> PathBuf {
    let path = local_path(name);
    if name.contains('/') || path.exists() && !path.is_dir() {
        return path;
    }
    // A script need not be executable.
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates = std::env::split_paths(&search_path).map(|dir| dir.join(&path));
    candidates.find(|script| script.is_file()).unwrap_or(path)
}

/// Returns the options from a script's `#SBATCH` lines, after validating them.
///
/// # Errors
/// Fails if the lines are not valid `sbatch` options.
pub fn read_directives(script: &[u8]) -> Result<Vec<String>> {
    let directives = directives(&os_text::encode(script))?;
    let script_args: Args = crate::parse(&[&["sbatch".to_owned()], &directives[..]].concat())?;
    ensure!(
        script_args.script.is_empty(),
        "Invalid directive found in batch script: {}",
        script_args.script[0]
    );
    Ok(directives)
}

/// Splits the `#SBATCH` lines before the script's first command into arguments.
fn directives(script: &str) -> Result<Vec<String>> {
    // Avoid `str::lines`, because it would keep a carriage return at the end of the last line.
    let lines = script.split('\n').map(|line| line.trim_end_matches('\r'));
    let head =
        lines.take_while(|line| line.trim_start().chars().next().is_none_or(|first| first == '#'));
    let mut argv = Vec::new();
    for line in head.filter_map(|line| line.strip_prefix("#SBATCH")) {
        argv.extend(
            shlex::split(without_comment(line))
                .with_context(|| format!("a quote is not closed in #SBATCH{line}"))?,
        );
    }
    Ok(argv)
}

/// Strips the comment from a directive. A comment starts at a `#` that is neither quoted nor
/// escaped.
fn without_comment(line: &str) -> &str {
    let mut quote = None;
    let mut is_escaped = false;
    let end = line.find(|character: char| {
        let was_escaped = std::mem::replace(&mut is_escaped, false);
        match character {
            _ if was_escaped => {}
            '\\' => is_escaped = true,
            '"' | '\'' if quote.is_none() => quote = Some(character),
            _ if quote == Some(character) => quote = None,
            _ => return character == '#' && quote.is_none(),
        }
        false
    });
    &line[..end.unwrap_or(line.len())]
}

/// Returns the options that are set through variables such as `SBATCH_ACCOUNT`.
fn options_from_environment() -> Vec<String> {
    let same_name = [
        "account",
        "partition",
        "qos",
        "constraint",
        "job-name",
        "export",
        "gres",
        "mem-per-cpu",
        "output",
        "error",
    ];
    let same_name = same_name.map(|option| (option.to_uppercase().replace('-', "_"), option));
    let renamed = [("TIMELIMIT".to_owned(), "time"), ("MEM_PER_NODE".to_owned(), "mem")];
    let options = same_name.into_iter().chain(renamed).filter_map(|(name, option)| {
        let value = env::var(format!("SBATCH_{name}")).ok().filter(|value| !value.is_empty())?;
        Some(format!("--{option}={value}"))
    });
    options.collect()
}

/// The maximum script size, which is the same as Slurm's.
const SCRIPT_BYTES_MAX: u64 = 4 << 20;
/// The maximum number of characters of `--dependency` that job listings show.
const DEPENDENCY_SHOWN_MAX: usize = 200;
