//! The last submit to a master from this computer, and the end of the last `muster wait all`.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::numbering::{Numbering, TaskIdentity};
use muster_proto::submit::{RowRun, SubmitKey};
use muster_proto::task_set::{TaskSet, format_ranges};
use muster_proto::{MasterId, TaskId};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::records::dirs;
use crate::{Client, FileError, TaskRange};

/// The tasks that `last` selects.
#[derive(Clone, Debug)]
pub struct LastSubmit {
    /// Their numbers.
    pub ranges: Vec<TaskRange>,
    /// None if a release without incarnations has submitted them.
    origin: Option<Origin>,
}

/// The identity of a submit. It is in a file of its own, which earlier releases do not read.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Origin {
    tasks: String,
    master: MasterId,
    last: TaskIdentity,
}

impl LastSubmit {
    /// Remembers a submit of `client` to the master `name`. It also counts for the master's address,
    /// and for the other names by which tasks were submitted to it.
    ///
    /// # Errors
    /// The state directory cannot be written.
    pub fn write(
        client: &Client,
        name: &str,
        master: MasterId,
        ranges: &[TaskRange],
    ) -> Result<(), CommandError> {
        LastSubmit::write_numbers(client, name, master, ranges)?;
        LastSubmit::forget_key(client, name)
    }

    /// Remembers the key of a submit before its first task is sent. If the command is killed, the
    /// master knows its tasks.
    ///
    /// # Errors
    /// The state directory cannot be written.
    pub fn write_key(client: &Client, name: &str, key: SubmitKey) -> Result<(), CommandError> {
        for name in [name, &client.address().to_string()] {
            replace(&path_of(KEYS, name)?, &serde_json::json!(key).to_string())?;
        }
        Ok(())
    }

    /// Takes back [`LastSubmit::write_key`].
    ///
    /// # Errors
    /// There is no state directory.
    pub fn forget_key(client: &Client, name: &str) -> Result<(), CommandError> {
        for name in [name, &client.address().to_string()] {
            // Most have none.
            fs::remove_file(path_of(KEYS, name)?).ok();
        }
        Ok(())
    }

    /// Returns the key of the last submit to the master `name`, if that submit has not ended.
    ///
    /// # Errors
    /// There is no state directory.
    pub fn unfinished_key(name: &str) -> Result<Option<SubmitKey>, CommandError> {
        let key = fs::read(path_of(KEYS, name)?).unwrap_or_default();
        Ok(serde_json::from_slice(&key).ok())
    }

    /// Asks the master for the tasks of an unfinished submit. Returns whether it has any.
    ///
    /// # Errors
    /// The master cannot be reached, or the state directory cannot be written.
    pub async fn complete(
        client: &Client,
        name: &str,
        key: SubmitKey,
    ) -> Result<bool, CommandError> {
        let runs = client.submit_by_key(key).await?.map(|it| it.runs);
        let tasks: TaskSet = runs.iter().flatten().map(RowRun::range).collect();
        if !tasks.is_empty() {
            let id = client.numbering().await?.master;
            LastSubmit::write_numbers(client, name, id, &Vec::from_iter(tasks.ranges()))?;
        }
        Ok(!tasks.is_empty())
    }

    fn write_numbers(
        client: &Client,
        name: &str,
        master: MasterId,
        ranges: &[TaskRange],
    ) -> Result<(), CommandError> {
        let tasks = format_ranges(ranges);
        let last = ranges.last().and_then(|(_, last)| client.identify(*last));
        let origin = last.map(|last| Origin {
            tasks: tasks.clone(),
            master,
            last,
        });
        let mut names = BTreeSet::from([name.to_owned(), client.address().to_string()]);
        let known = fs::read_dir(path_of(ORIGINS, "")?)
            .into_iter()
            .flatten()
            .flatten();
        let known = known.filter_map(|entry| entry.file_name().into_string().ok());
        // Masters of wire version 1 tell no id.
        let is_same = |last: LastSubmit| last.master() == Some(master) && master != MasterId(0);
        names.extend(
            known.filter(|other| LastSubmit::read(other).ok().flatten().is_some_and(is_same)),
        );
        for name in names {
            replace(
                &path_of(ORIGINS, &name)?,
                &serde_json::json!(origin).to_string(),
            )?;
            replace(&path_of(NUMBERS, &name)?, &tasks)?;
        }
        Ok(())
    }

    /// Returns the last submit to the master `name`, as far as its tasks are known here.
    ///
    /// # Errors
    /// Its file cannot be read.
    pub fn read(name: &str) -> Result<Option<LastSubmit>, CommandError> {
        let path = path_of(NUMBERS, name)?;
        let tasks = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read.map_err(|source| FileError::new(&path, source))?,
        };
        let parse = |range: &str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            Some((TaskId(first.parse().ok()?), TaskId(last.parse().ok()?)))
        };
        let ranges: Option<Vec<TaskRange>> = tasks.split(',').map(parse).collect();
        let origin = fs::read(path_of(ORIGINS, name)?).unwrap_or_default();
        let origin: Option<Origin> = serde_json::from_slice(&origin).ok();
        let origin = origin.filter(|origin| origin.tasks == tasks);
        Ok(ranges.map(|ranges| LastSubmit { ranges, origin }))
    }

    /// Returns the master that has accepted it.
    fn master(&self) -> Option<MasterId> {
        self.origin.as_ref().map(|origin| origin.master)
    }

    /// Whether a master has these very tasks.
    pub fn is_in(&self, numbering: &Numbering) -> bool {
        self.origin
            .as_ref()
            .is_none_or(|origin| numbering.contains(origin.last))
            && self
                .ranges
                .iter()
                .all(|(_, last)| numbering.is_issued(*last))
    }
}

/// The end of the last `muster wait all`. The next one does not see the results that it has taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastWait {
    /// The exit code for the tasks that had ended.
    pub exit: ExitCode,
    /// Whether all tasks had ended.
    pub is_complete: bool,
}

impl LastWait {
    /// Returns the last one at a master. Earlier releases have stored it by the master's `name`.
    pub fn read(master: MasterId, name: &str) -> LastWait {
        let read =
            |key: &str| fs::read_to_string(path_of(NUMBERS, &format!("{key}.wait")).ok()?).ok();
        let text = read(&master.to_string())
            .or_else(|| read(name))
            .unwrap_or_default();
        let exit = match text.trim_end_matches(INCOMPLETE) {
            "1" => ExitCode::Failed,
            "5" => ExitCode::Cancelled,
            _ => ExitCode::Success,
        };
        LastWait {
            exit,
            is_complete: !text.ends_with(INCOMPLETE),
        }
    }

    /// Remembers it, or warns that it cannot.
    pub fn write(self, master: MasterId) {
        let rest = if self.is_complete { "" } else { INCOMPLETE };
        let text = format!("{}{rest}", self.exit as u8);
        let path = path_of(NUMBERS, &format!("{master}.wait"));
        if let Err(error) = path.and_then(|path| Ok(replace(&path, &text)?)) {
            tracing::warn!(%error, "the next `muster wait all` will not know how these tasks have ended");
        }
    }
}

fn path_of(dir: &str, name: &str) -> Result<PathBuf, CommandError> {
    Ok(dirs::state()?.join(dir).join(name.replace('/', "_")))
}

/// Replaces a file as a whole.
fn replace(path: &Path, text: &str) -> Result<(), FileError> {
    let dir = path.parent().unwrap_or(path);
    let write = || {
        fs::create_dir_all(dir)?;
        let mut draft = NamedTempFile::new_in(dir)?;
        draft.write_all(text.as_bytes())?;
        draft.persist(path).map(drop).map_err(io::Error::from)
    };
    write().map_err(|source| FileError::new(path, source))
}

/// The directory with the numbers of the last submit to each master.
const NUMBERS: &str = "last";
/// The directory with the key of a last submit that has not ended.
const KEYS: &str = "last-key";
/// The directory with their origins.
const ORIGINS: &str = "last-origin";
/// Follows the exit code of a wait that has not seen the end of all tasks.
const INCOMPLETE: &str = " incomplete";
