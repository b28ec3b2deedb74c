//! Options that name the event log of a project or run.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

use clap::Args;
use muster_client::find_master::state_dir_here;
use muster_client::{FileError, dirs};
use muster_proto::TaskId;
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_report::history::History;

use super::MasterAddressArgs;
use crate::task_list::TaskFilter;

/// Where the events of a project are.
#[derive(Args, Clone, Debug)]
pub struct EventSource {
    /// A project, `last` for the last `muster run` on this host, or the state directory of a master [default: the only project of yours
    /// on this host, or else `last`]
    #[arg(value_name = "PROJECT|last|DIR")]
    of: Option<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
}

impl EventSource {
    /// The events of a running master.
    pub fn of(master: MasterAddressArgs) -> EventSource {
        EventSource { of: None, master }
    }

    /// The events of a project, of `last`, or in a directory or file.
    pub fn named(name: String, master: MasterAddressArgs) -> EventSource {
        EventSource {
            of: Some(name),
            master,
        }
    }

    /// Returns the name of the project or run, and its event log if that is on this host.
    ///
    /// # Errors
    /// Nothing was named, and this host has several projects.
    fn find(&self) -> Result<(String, Option<PathBuf>), CommandError> {
        let state = dirs::state()?;
        let last = || ("last run".to_owned(), Some(state.join(LAST_RUN)));
        let name = match self.of.as_deref() {
            Some("last") => return Ok(last()),
            Some(path) if Path::new(path).exists() => {
                return Ok((path.to_owned(), Some(log_in(Path::new(path)))));
            }
            Some(project) => project.to_owned(),
            None => match self.master.name() {
                Ok(name) => name,
                Err(_) if state.join(LAST_RUN).exists() => return Ok(last()),
                Err(error) => return Err(error),
            },
        };
        let usual = || state.join("masters").join(&name);
        let log = log_in(&state_dir_here(&name).unwrap_or_else(usual));
        Ok((name, Some(log).filter(|log| log.is_file())))
    }

    /// Returns the event log.
    ///
    /// # Errors
    /// It is at another host, or not known.
    pub fn log(&self) -> Result<PathBuf, CommandError> {
        let (name, path) = self.find()?;
        Ok(path.ok_or(NoEvents { name })?)
    }

    /// Reads the history of the project. Without its log, asks the master for its tasks.
    ///
    /// # Errors
    /// There is neither a log nor a master.
    pub fn history(&self) -> Result<(String, History), CommandError> {
        let (name, path) = self.find()?;
        if let Some(path) = path {
            return Ok((name, read_history(&path)?));
        }
        let master = MasterAddressArgs {
            project: Some(name.clone()),
            ..self.master.clone()
        };
        let mut history = History::default();
        master.with_client(async |client| {
            history.submitted = client.status().await?.tasks.submitted;
            let all = TaskFilter::of(vec![(TaskId(1), TaskId(u64::MAX))]);
            let add = |record: &_| {
                history.add_ended(record);
                Ok(())
            };
            all.for_each(client, add).await
        })?;
        Ok((name, history))
    }
}

/// Reads a log.
///
/// # Errors
/// It cannot be read.
pub fn read_history(path: &Path) -> Result<History, FileError> {
    let read = File::open(path).and_then(|file| History::read(BufReader::new(file)));
    read.map_err(|source| FileError::new(path, source))
}

/// Returns the log in a state directory, or in a directory that `run --keep` has printed, or `path` itself.
fn log_in(path: &Path) -> PathBuf {
    let inner = ["events.jsonl", "federation/master/events.jsonl"];
    let mut inner = inner.iter().map(|inner| path.join(inner));
    inner
        .find(|inner| inner.exists())
        .unwrap_or_else(|| path.to_owned())
}

/// The log is at the host of the master.
#[derive(Debug, thiserror::Error)]
#[error("the events of {name} are at the host of its master: run this command there")]
struct NoEvents {
    name: String,
}

impl Diagnostic for NoEvents {
    fn code(&self) -> &'static str {
        "MU0318"
    }
}

/// The events of the last `muster run`, in the state directory.
pub const LAST_RUN: &str = "last-run.jsonl";
