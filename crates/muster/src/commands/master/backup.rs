//! `muster master backup` and `restore`: save a running master's state to a file, and create a
//! state directory from that file.

use std::path::{Path, PathBuf};

use clap::Args;
use muster_node::daemon::backup::{self, BackupContents};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::quantity::counted;
use muster_report::amounts::bytes;
use muster_report::escape::escape_control;
use serde_json::json;

use crate::args::MasterAddressArgs;
use crate::error::JsonError;
use crate::output::{print, shell_quote};

/// Back up a running master's queue, results and files
#[derive(Args, Debug)]
pub struct BackupArgs {
    /// Backup file to write; an existing backup is replaced only when the new backup is complete
    file: PathBuf,
    #[command(flatten)]
    master: MasterAddressArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Restore a master's state directory from a backup, and summarize its contents
#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// Backup file to restore
    file: PathBuf,
    /// Fail unless the backup belongs to this project
    #[arg(long, alias = "on", value_name = "NAME")]
    project: Option<String>,
    /// State directory to restore into; it must be empty or not exist [default: the project's usual
    /// state directory]
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Check the backup and summarize its contents, without restoring it
    #[arg(long)]
    dry_run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Writes a backup. The exit code is 1 if the master lacks files that its tasks need.
pub fn backup(args: &BackupArgs) -> Result<ExitCode, CommandError> {
    let contents = args.master.with_address(async |address, credentials| {
        Ok(backup::write(address, credentials, &args.file).await?)
    })?;
    let exit_code =
        print(&if args.json { as_json(&contents, None)? } else { describe(&contents) })?;
    Ok(if contents.missing_files > 0 { ExitCode::Failed } else { exit_code })
}

/// Restores a backup, and prints the command that starts the master from it.
pub fn restore(args: &RestoreArgs) -> Result<ExitCode, CommandError> {
    let contents = backup::inspect(&args.file)?;
    if args.project.as_ref().is_some_and(|project| *project != contents.project) {
        return Err(backup::BackupError::OtherProject(contents.project).into());
    }
    if args.dry_run {
        return print(&if args.json { as_json(&contents, None)? } else { describe(&contents) });
    }
    let dir =
        args.state_dir.clone().map_or_else(|| super::default_state_dir(&contents.project), Ok)?;
    backup::restore(&args.file, &dir)?;
    if args.json {
        return print(&as_json(&contents, Some(&dir))?);
    }
    let dir = dir.display().to_string();
    let mut start_command = ["muster", "master", "--project", &contents.project, "--take-over"]
        .map(str::to_owned)
        .to_vec();
    start_command
        .extend(args.state_dir.iter().flat_map(|_| ["--state-dir".to_owned(), dir.clone()]));
    let replicas = muster_session::queue::catalog_addresses(None);
    if !replicas.is_empty() {
        start_command.extend(["--catalog".to_owned(), replicas.join(",")]);
    }
    print(&format!(
        "{}Tasks that were submitted after the backup are lost. Tasks that ended after the backup \
         run again, and results that were delivered after it are delivered again.\nOn a new host, \
         first run `muster key restore` or `muster join`. Give --take-over only at the first \
         start, and --catalog if the federation has one.\nThe state is in {}. Start it with: {}\n",
        describe(&contents),
        escape_control(&dir),
        escape_control(&shell_quote(&start_command))
    ))
}

fn describe(contents: &BackupContents) -> String {
    let BackupContents {
        project,
        epoch,
        submitted,
        open,
        undelivered,
        files,
        site_outputs,
        missing_files,
        ..
    } = contents;
    let created_at = i64::try_from(contents.at_ms)
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok())
        .unwrap_or_default();
    let last_task_text =
        contents.last_task.map_or_else(String::new, |task| format!(", the last is {}", task.0));
    let mut text = format!(
        "backup of {project} at {}, epoch {epoch}\ntasks  {submitted} submitted{last_task_text}; {open} \
         open, {} ended, {undelivered} with undelivered results\nfiles  {files}, {}\n",
        created_at.strftime("%Y-%m-%d %H:%M:%S UTC"),
        submitted.saturating_sub(*open),
        bytes(contents.file_bytes as f64),
    );
    if *site_outputs > 0 {
        text += &format!(
            "note   not in the backup: {outputs} kept at sites\n",
            outputs = counted(site_outputs, "output")
        );
    }
    if *missing_files > 0 {
        text += &format!(
            "warning: {files} missing or damaged at the master, or unreadable: {names}{more}\n",
            files = counted(missing_files, "input or result file"),
            names = escape_control(&contents.missing_names.join(", ")),
            more = if *missing_files > contents.missing_names.len() as u64 { ", ..." } else { "" }
        );
    }
    if let Some(path) = &contents.written_to {
        text += &format!(
            "warning: the earlier backup is complete and was kept; this one is {}\n",
            escape_control(&path.display().to_string())
        );
    }
    text
}

fn as_json(contents: &BackupContents, state_dir: Option<&Path>) -> Result<String, CommandError> {
    let mut line = serde_json::to_value(contents).map_err(JsonError)?;
    line["schema"] = json!("muster.backup/1");
    line["state_dir"] = json!(state_dir.map(|dir| dir.display().to_string()));
    Ok(format!("{line}\n"))
}
