//! Options that name the event log of a project or run, and the code that finds or downloads that
//! log.

use std::fs::File;
use std::io::{BufReader, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use muster_proto::TaskId;
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_proto::wire::LogPosition;
use muster_report::history::History;
use muster_session::connect::find_master::state_dir_here;
use muster_session::{Client, FileError};
use muster_study::dirs;
use tempfile::NamedTempFile;

use super::MasterAddressArgs;
use crate::task_list::TaskFilter;

/// Options that select an event log.
#[derive(Args, Clone, Debug)]
pub struct EventSource {
    /// A project name, a master's state directory, or `last` for the latest `muster run` on this
    /// host [default: your project on this host if there is exactly one, otherwise `last`]
    #[arg(value_name = "PROJECT|last|DIR")]
    of: Option<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
}

impl EventSource {
    /// Selects the event log of a running master.
    pub fn of(master: MasterAddressArgs) -> EventSource {
        EventSource { of: None, master }
    }

    /// Selects an event log by project name, by path, or with `last`.
    pub fn named(name: String, master: MasterAddressArgs) -> EventSource {
        EventSource { of: Some(name), master }
    }

    /// Returns the name of the project or run, and the location of its event log.
    ///
    /// If the master's address or a catalog is known, the master is tried first, because a log on
    /// this host may be a stale copy.
    ///
    /// # Errors
    /// Fails if no project was given and this host has several.
    pub fn find(&self) -> Result<(String, LogLocation), CommandError> {
        let state = dirs::state()?;
        let last_run = || ("last run".to_owned(), LogLocation::File(state.join(LAST_RUN)));
        let mut master = self.master.clone();
        let name = match self.of.as_deref() {
            Some("last") => return Ok(last_run()),
            // A directory without a log, which `find_log` returns unchanged, may just happen to
            // have a project's name. The next arm treats it as that name.
            Some(path) if Path::new(path).exists() && !find_log(Path::new(path)).is_dir() => {
                return Ok((path.to_owned(), LogLocation::File(find_log(Path::new(path)))));
            }
            Some(project) => master.project.insert(project.to_owned()).clone(),
            None => match master.name() {
                Ok(name) => name,
                Err(_) if state.join(LAST_RUN).exists() => return Ok(last_run()),
                Err(error) => return Err(error),
            },
        };
        let default_dir = || state.join("masters").join(&name);
        let log = find_log(&state_dir_here(&name).unwrap_or_else(default_dir));
        let has_catalog = master.catalog.replicas_or_joined(master.keys.as_deref()).is_some();
        if !log.is_file() {
            return Ok((name, LogLocation::Master(master)));
        }
        if master.master.is_some() || has_catalog {
            if master.with_client(async |_: &Client| Ok(())).is_ok() {
                return Ok((name, LogLocation::Master(master)));
            }
            eprintln!(" the master does not answer; this is the event log on this host");
        }
        Ok((name, LogLocation::File(log)))
    }

    /// Returns the event log, or a copy of it if it is on another host.
    ///
    /// # Errors
    /// Fails if the log is not found, or its master is unreachable or does not send it.
    pub fn log(&self) -> Result<LogFile, CommandError> {
        match self.find()? {
            (_, LogLocation::File(path)) => Ok(LogFile::Original(path)),
            (name, LogLocation::Master(master)) => {
                let copy = master.with_client(download)?;
                Ok(LogFile::Copy(copy.ok_or(NoEvents { name })?))
            }
        }
    }

    /// Reads the project's history. Falls back to the task list if the master serves no event log.
    ///
    /// # Errors
    /// Fails if neither a log nor a master is available.
    pub fn history(&self) -> Result<(String, History), CommandError> {
        let (name, master) = match self.find()? {
            (name, LogLocation::File(path)) => return Ok((name, read_history(&path)?)),
            (name, LogLocation::Master(master)) => (name, master),
        };
        let history = master.with_client(async |client| {
            if let Some(copy) = download(client).await? {
                return Ok(read_history(copy.path())?);
            }
            let mut history = History::default();
            history.submitted = client.status().await?.tasks.submitted;
            let all = TaskFilter::of(vec![(TaskId(1), TaskId(u64::MAX))]);
            let add = |record: &_| {
                history.add_ended(record);
                Ok(())
            };
            all.for_each(client, add).await?;
            Ok(history)
        })?;
        Ok((name, history))
    }
}

#[derive(Debug)]
pub enum LogLocation {
    File(PathBuf),
    Master(MasterAddressArgs),
}

/// An event log that can be read on this host.
#[derive(Debug)]
pub enum LogFile {
    /// The original log file.
    Original(PathBuf),
    /// A downloaded copy, which is deleted on drop.
    Copy(NamedTempFile),
}

impl LogFile {
    pub fn path(&self) -> &Path {
        match self {
            LogFile::Original(path) => path,
            LogFile::Copy(file) => file.path(),
        }
    }
}

/// Downloads a snapshot of the master's event log. Returns `None` if the master serves no log.
async fn download(client: &Client) -> Result<Option<NamedTempFile>, CommandError> {
    let to_file_error = |source| FileError::new(std::env::temp_dir(), source);
    let mut copy = NamedTempFile::new().map_err(to_file_error)?;
    let mut position = LogPosition::default();
    loop {
        let Some(lines) = client.events(position).await? else {
            return Ok(None);
        };
        // If the master sends the log from its beginning again, discard the partial copy.
        if lines.is_restart {
            copy = NamedTempFile::new().map_err(to_file_error)?;
        }
        copy.write_all(lines.text.as_bytes()).map_err(to_file_error)?;
        if lines.is_last {
            return Ok(Some(copy));
        }
        position = lines.end;
    }
}

/// Reads an event log into a `History`.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn read_history(path: &Path) -> Result<History, FileError> {
    let read = File::open(path).and_then(|file| History::read(BufReader::new(file)));
    read.map_err(|source| FileError::new(path, source))
}

/// Finds the log in a state directory or a directory printed by `run --keep`. Falls back to `path`
/// itself.
fn find_log(path: &Path) -> PathBuf {
    let candidate = ["events.jsonl", "federation/master/events.jsonl"];
    let mut candidate = candidate.iter().map(|candidate| path.join(candidate));
    candidate.find(|candidate| candidate.exists()).unwrap_or_else(|| path.to_owned())
}

/// The master sends no events.
#[derive(Debug, thiserror::Error)]
#[error("the master of {name} sends no events: it has no event log; run this command on its host")]
pub struct NoEvents {
    /// The project.
    pub name: String,
}

impl Diagnostic for NoEvents {
    fn code(&self) -> &'static str {
        "MU0318"
    }
}

/// Name of the file in the state directory that holds the last `muster run`'s events.
pub const LAST_RUN: &str = "last-run.jsonl";
