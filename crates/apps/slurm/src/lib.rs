//! Emulates Slurm's commands on top of a Muster master, for workflow systems that support Slurm.
//!
//! Each Slurm job is a Muster task that runs in the user's directory, and the job number is the
//! task's ID. `sbatch` saves the script in a spool directory (module `spool`) and submits a task
//! that carries the job's settings (`job`). On the worker, a wrapper (`batch`) starts the script
//! and forwards signals. The other commands read the master's task records (`listing`) and print
//! them in Slurm's formats (`fields`).
//!
//! A *step* is a job's batch script, or one `srun` call within the job.

mod accounts;
mod allocation;
mod batch;
mod dependencies;
mod fields;
mod harmless_options;
mod host;
mod job;
mod job_updates;
mod json;
mod listing;
mod options;
mod project;
mod records;
mod sacct;
mod sbatch;
mod scancel;
mod scontrol;
mod selection;
mod sinfo;
mod size_args;
mod spool;
mod squeue;
mod srun;
mod step_cores;
mod step_input;
mod table;
mod values;

use std::ffi::OsString;
use std::path::Path;

use anyhow::{Result, bail};
use clap::Parser;
use clap::error::{ContextKind, ErrorKind};
use muster_proto::os_text::text_of;

pub use muster_node::host::SLURM_COMMANDS as NAMES;
use muster_proto::text::escape::escape_lines;
pub use sbatch::read_directives;

/// The hidden subcommand with which Muster invokes its own Slurm commands: `muster __slurm NAME`.
const INTERNAL: &str = "__slurm";

/// Runs the Slurm command that this process's arguments name, and returns its exit status. Returns
/// `None` if they do not name a Slurm command.
pub fn run(mut arguments: Vec<OsString>) -> Option<u8> {
    let is_internal = arguments.get(1).is_some_and(|argument| argument == INTERNAL);
    if is_internal {
        arguments.drain(..2);
    }
    let name = Path::new(arguments.first()?).file_name()?.to_str()?.to_owned();
    if !is_internal && !NAMES.contains(&name.as_str()) {
        return None;
    }
    let arguments: Vec<String> = arguments.iter().map(text_of).collect();
    Some(dispatch(&name, &arguments).unwrap_or_else(|error| report(&name, &error)))
}

fn dispatch(name: &str, arguments: &[String]) -> Result<u8> {
    if arguments.get(1).is_some_and(|argument| argument == "-V" || argument == "--version") {
        return table::print(&format!("slurm {SLURM_VERSION}\n"));
    }
    let runtime = muster_host::runtime::Runtime::new()?;
    runtime.block_on(async {
        match name {
            "sbatch" => sbatch::sbatch(arguments).await,
            "squeue" => squeue::squeue(parse(arguments)?).await,
            "scancel" => scancel::scancel(parse(arguments)?).await,
            "sacct" => sacct::sacct(parse(arguments)?).await,
            "srun" => srun::srun(arguments).await,
            "sinfo" => sinfo::sinfo(parse(arguments)?).await,
            "scontrol" => scontrol::scontrol(parse(arguments)?).await,
            "sacctmgr" => accounts::sacctmgr(&parse(arguments)?),
            "sshare" => accounts::sshare(&parse(arguments)?),
            batch::NAME => batch::run(arguments).await,
            _ => bail!("there is no such command"),
        }
    })
}

/// Parses options as Slurm does: the last occurrence wins, long options may be abbreviated, and
/// `-h` is not help.
fn parse<T: Parser>(arguments: &[String]) -> Result<T, clap::Error> {
    let help = clap::Arg::new("help").long("help").action(clap::ArgAction::Help).help("Print help");
    let command = T::command()
        .args_override_self(true)
        .infer_long_args(true)
        .disable_help_flag(true)
        .arg(help);
    T::from_arg_matches(&command.try_get_matches_from(arguments)?)
}

/// Prints an error, and returns Slurm's exit code for it.
fn report(name: &str, error: &anyhow::Error) -> u8 {
    let Some(usage) = error.downcast_ref::<clap::Error>() else {
        eprint!("{name}: error: {}", escape_lines(&format!("{error:#}")));
        return 1;
    };
    match usage.get(ContextKind::InvalidArg) {
        _ if !usage.use_stderr() => return usage.print().is_err().into(),
        Some(option) if usage.kind() == ErrorKind::UnknownArgument => {
            let option = option.to_string().escape_debug().to_string();
            eprintln!(
                "{name}: unrecognized option '{option}'\nThis {name} is Muster's. \"{name} --help\" lists the options that it has."
            );
        }
        _ => eprint!("{name}: {}", escape_lines(&usage.to_string())),
    }
    if matches!(name, "sbatch" | "srun") { 255 } else { 1 }
}

/// The Slurm release whose output formats are emulated.
const SLURM_VERSION: &str = "22.05.8";
/// The name of the emulated cluster and of its only partition.
const CLUSTER: &str = "muster";
