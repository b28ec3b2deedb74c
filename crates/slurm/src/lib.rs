//! Emulates Slurm's commands on top of a Muster master, for workflow systems that support Slurm.
//!
//! A job is a task that runs in the user's directory, and has the task's number. `sbatch` saves the script in the `spool`, and submits
//! a task with the job's description (`job`). At a worker the task is `batch`, which starts the script and passes signals on.
//! The other commands read the master's records of tasks (`listing`), and print their `fields`.

mod accounts;
mod allocation;
mod batch;
mod dependencies;
mod fields;
mod harmless_options;
mod host;
mod job;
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

pub use muster_node::host::SLURM_COMMANDS as NAMES;
use muster_proto::text::escape::escape_lines;
pub use sbatch::read_directives;

/// The hidden subcommand with which Muster invokes its own Slurm commands: `muster __slurm NAME`.
const INTERNAL: &str = "__slurm";

/// Runs the Slurm command that this process's arguments name, and returns its exit status. Returns
/// `None` if they do not name a Slurm command.
pub fn run(mut words: Vec<OsString>) -> Option<u8> {
    let is_internal = words.get(1).is_some_and(|word| word == INTERNAL);
    if is_internal {
        words.drain(..2);
    }
    let name = Path::new(words.first()?).file_name()?.to_str()?.to_owned();
    if !is_internal && !NAMES.contains(&name.as_str()) {
        return None;
    }
    let words: Vec<String> = words.iter().map(host::text_of).collect();
    Some(dispatch(&name, &words).unwrap_or_else(|error| report(&name, &error)))
}

fn dispatch(name: &str, words: &[String]) -> Result<u8> {
    if words
        .get(1)
        .is_some_and(|word| word == "-V" || word == "--version")
    {
        return table::print(&format!("slurm {SLURM_VERSION}\n"));
    }
    let runtime = muster_transport::runtime::Runtime::new()?;
    runtime.block_on(async {
        match name {
            "sbatch" => sbatch::sbatch(words).await,
            "squeue" => squeue::squeue(parse(words)?).await,
            "scancel" => scancel::scancel(parse(words)?).await,
            "sacct" => sacct::sacct(parse(words)?).await,
            "srun" => srun::srun(words).await,
            "sinfo" => sinfo::sinfo(parse(words)?).await,
            "scontrol" => scontrol::scontrol(parse(words)?).await,
            "sacctmgr" => accounts::sacctmgr(&parse(words)?),
            "sshare" => accounts::sshare(&parse(words)?),
            batch::NAME => batch::run(words).await,
            _ => bail!("there is no such command"),
        }
    })
}

/// Parses options as Slurm does: the last occurrence wins, long options may be abbreviated, and
/// `-h` is not help.
fn parse<T: Parser>(words: &[String]) -> Result<T, clap::Error> {
    let help = clap::Arg::new("help")
        .long("help")
        .action(clap::ArgAction::Help)
        .help("Print help");
    let command = T::command()
        .args_override_self(true)
        .infer_long_args(true)
        .disable_help_flag(true)
        .arg(help);
    T::from_arg_matches(&command.try_get_matches_from(words)?)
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
    if matches!(name, "sbatch" | "srun") {
        255
    } else {
        1
    }
}

/// The release of Slurm whose formats the commands have.
const SLURM_VERSION: &str = "22.05.8";
/// The name of the cluster, and of its partition.
const CLUSTER: &str = "muster";
