//! `muster shell`: opens a shell in the directory of a task.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use clap::Args;
use muster_deploy::defaults::KEPT_SANDBOXES;
use muster_executor::{find_kept_sandbox, kept_variables_path, remove_expired};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::{MasterId, TaskId};
use muster_study::dirs;

use crate::args::{BadSelector, MasterAddressArgs, TaskSelector};

/// Open a shell in the directory of a running or failed task
///
/// Run this command on the host where the task is running or ran. A failed task's directory is kept
/// only if you submitted the task with --keep-failed.
#[derive(Args, Debug)]
pub struct ShellArgs {
    /// Task, such as 17
    task: String,
    /// Command to run in the task's directory instead of a shell
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// Runs the shell, and returns its exit code.
pub fn shell(args: &ShellArgs) -> Result<i32, CommandError> {
    let task = match TaskSelector::parse(&args.task)? {
        TaskSelector::Ranges(ranges) => match ranges[..] {
            [(first, last)] if first == last => first,
            _ => return Err(BadSelector::NotOne { text: args.task.clone() }.into()),
        },
        TaskSelector::All | TaskSelector::Last | TaskSelector::Here | TaskSelector::Study => {
            return Err(BadSelector::NotOne { text: args.task.clone() }.into());
        }
    };
    let master = args.master.with_runs();
    // Tolerate an unreachable master. A local `muster run` stops its master when it ends, but may
    // have kept the directories of its failed tasks.
    let status = master.with_client(async |client| Ok(client.status().await?));
    let running = status.ok().and_then(|status| find_running(status.master, task));
    let context = match running {
        Some(context) => context,
        None => find_kept(task)?.ok_or_else(|| args.no_directory_error(task))?,
    };
    let default_shell = env::var_os("SHELL").unwrap_or_else(|| "/bin/sh".into());
    let (program, arguments) = match args.command.split_first() {
        Some((program, arguments)) => (program.clone(), arguments),
        None => (default_shell, &[][..]),
    };
    let mut command = Command::new(program);
    command.args(arguments).current_dir(&context.directory);
    command.envs(context.variables);
    let status =
        command.status().map_err(|source| CannotStart { directory: context.directory, source })?;
    let signal = status.signal().map(|signal| 128 + signal);
    Ok(status.code().or(signal).unwrap_or(1))
}

/// A task's working directory and environment.
struct TaskContext {
    directory: PathBuf,
    variables: Vec<(OsString, OsString)>,
}

/// Finds a process of the task on this host.
fn find_running(master: MasterId, task: TaskId) -> Option<TaskContext> {
    let own_pid = std::process::id().cast_signed();
    let task = task.0.to_string();
    let master = format!("{:016x}", master.0);
    // Processes are listed by rising PID, and the task's main process starts before its children.
    let processes = procfs::process::all_processes().ok()?.flatten();
    processes.filter(|process| process.pid != own_pid).find_map(|process| {
        let variables = process.environ().ok()?;
        let has = |name: &str, value: &str| {
            variables.get(OsStr::new(name)).is_some_and(|found| found == value)
        };
        let is_task = has("MUSTER_TASK_ID", &task) && has("MUSTER_MASTER", &master);
        is_task.then(|| TaskContext {
            // `/proc/PID/cwd` resolves inside the task's mount namespace.
            directory: format!("/proc/{}/cwd", process.pid).into(),
            variables: variables.into_iter().collect(),
        })
    })
}

/// Reads variables in the format of `/proc/PID/environ`.
fn read_environment(file: &Path) -> Option<Vec<(OsString, OsString)>> {
    let bytes = fs::read(file).ok()?;
    let variables = bytes.split(|byte| *byte == 0).filter_map(|entry| {
        let separator = entry.iter().position(|byte| *byte == b'=')?;
        let text = |bytes: &[u8]| OsString::from_vec(bytes.to_vec());
        Some((text(&entry[..separator]), text(&entry[separator + 1..])))
    });
    Some(variables.collect())
}

fn find_kept(task: TaskId) -> Result<Option<TaskContext>, CommandError> {
    let dir = dirs::state()?.join(KEPT_SANDBOXES);
    remove_expired(&dir);
    let found = find_kept_sandbox(&dir, task.0);
    Ok(found.map(|directory| TaskContext {
        variables: read_environment(&kept_variables_path(&directory)).unwrap_or_default(),
        directory,
    }))
}

impl ShellArgs {
    /// Builds the error for a task without a directory here, naming its last host if known.
    fn no_directory_error(&self, task: TaskId) -> NoDirectory {
        let master = self.master.with_runs();
        let records = master.with_client(async |client| Ok(client.list_tasks(task, task).await?));
        let record = records.ok().and_then(|mut list| list.pop());
        let host = record.map(|record| record.host);
        NoDirectory { task, host: host.filter(|host| !host.is_empty()) }
    }
}

/// The task has no directory on this host.
#[derive(Debug, thiserror::Error)]
#[error("{task} does not run on this host, and its directory was not kept{}", ssh_hint(*task, host.as_deref()))]
struct NoDirectory {
    task: TaskId,
    host: Option<String>,
}

fn ssh_hint(task: TaskId, host: Option<&str>) -> String {
    host.map_or_else(String::new, |host| {
        format!("; it last ran on {host}: try ssh -t {host} muster shell {}", task.0)
    })
}

impl Diagnostic for NoDirectory {
    fn code(&self) -> &'static str {
        "MU0314"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

/// The shell cannot be started.
#[derive(Debug, thiserror::Error)]
#[error("cannot start a shell in {}: {source}", directory.display())]
struct CannotStart {
    directory: PathBuf,
    source: std::io::Error,
}

impl Diagnostic for CannotStart {
    fn code(&self) -> &'static str {
        "MU0107"
    }
}
