//! Writes, verifies and restores backups of a running master.
//!
//! A backup file consists of a line with its format number, a snapshot of the master's state as
//! a sequence of `CopyItem`s, and a checksum.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use muster_master::{DurableState, MasterEvent};
use muster_migrate::journal::{convert_backup, encode};
use muster_migrate::{FORMAT, Format, MigrateError};
use muster_proto::diagnostic::Diagnostic;
use muster_proto::peer::is_name;
use muster_proto::wire::CloseCode;
use muster_proto::wire::copies::{CopyItem, CopyRequest};
use muster_proto::{Lsn, TaskId};
use muster_transfer::store_handle::blocking;
use muster_transport::identity::Credentials;
use serde::Serialize;

use super::items::{ItemReader, malformed};
use super::pipe;
use super::state_writer::StateWriter;
use crate::copy_request::{CopyRequestError, send_request};
use crate::daemon::state;

/// A summary of a backup's contents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct BackupContents {
    pub project: String,
    /// The time of the backup in milliseconds since 1970.
    pub at_ms: u64,
    pub epoch: u32,
    /// Number of submitted tasks.
    pub submitted: u64,
    /// The last task that was submitted.
    pub last_task: Option<TaskId>,
    /// Number of tasks without an outcome.
    pub open: u64,
    /// Number of outcomes not yet delivered to their users.
    pub undelivered: u64,
    pub files: u64,
    pub file_bytes: u64,
    /// Number of outputs that are stored at sites. The backup refers to them but does not contain
    /// them.
    pub site_outputs: u64,
    /// Number of needed input and result files that were missing, damaged or unreadable at the
    /// master.
    pub missing_files: u64,
    /// The names of the first missing files, such as `a.out of task 5`.
    pub missing_names: Vec<String>,
    /// Where an incomplete backup was written, because the requested file is a complete backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written_to: Option<PathBuf>,
}

/// The reason why a backup cannot be written or restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The request to the master failed.
    #[error(transparent)]
    Request(#[from] CopyRequestError),
    /// The transfer ended before the backup was complete.
    #[error("the backup was interrupted, and nothing was written; the master's log may say why")]
    Interrupted,
    /// A file or directory cannot be read or written.
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    /// The file is not in a known backup format.
    #[error(
        "{} is not a master's backup; the file was not changed", .0.display())]
    NotABackup(PathBuf),
    /// The backup has a newer format.
    #[error(transparent)]
    Format(#[from] MigrateError),
    /// The file is truncated or corrupt.
    #[error("the backup {} is damaged: {why}", path.display())]
    Damaged { path: PathBuf, why: String },
    /// The backup belongs to a different project than the one requested.
    #[error("this is a backup of the project {0}")]
    OtherProject(String),
    /// Restoring would overwrite a non-empty state directory.
    #[error("{} is not empty: move it away, or choose another --state-dir", .0.display())]
    NotEmpty(PathBuf),
}

impl Diagnostic for BackupError {
    fn code(&self) -> &'static str {
        "MU0210"
    }

    fn exit_code(&self) -> muster_proto::diagnostic::ExitCode {
        if let BackupError::Request(error) = self {
            error.exit_code()
        } else {
            muster_proto::diagnostic::ExitCode::Failed
        }
    }
}

/// Writes a backup of the master at `address` to `path`. An existing backup is replaced only once
/// the new backup is verified and durable. A complete backup is never replaced by an incomplete
/// one, which gets the suffix `.incomplete` instead.
///
/// # Errors
/// See [`BackupError`].
pub async fn write(
    address: SocketAddr,
    credentials: &Credentials,
    path: &Path,
) -> Result<BackupContents, BackupError> {
    // Never overwrite anything but an empty file or an earlier backup.
    match fs::symlink_metadata(path) {
        Ok(metadata) if !metadata.is_file() => {
            return Err(BackupError::NotABackup(path.to_owned()));
        }
        Ok(metadata) if metadata.len() > 0 => drop(open(path)?),
        Ok(_) | Err(_) => {}
    }
    let dir = parent_dir(path);
    let mut file = tempfile::Builder::new()
        .prefix(".muster-backup-")
        .tempfile_in(dir)
        .map_err(file_error(path))?;
    let mut accepted = send_request(address, credentials, &CopyRequest::Backup).await?;
    let (mut input, receive) = pipe::from_stream(&mut accepted.receiving);
    let written = blocking(move || {
        writeln!(file, "{MAGIC}{FORMAT}")?;
        io::copy(&mut input, &mut file)?;
        file.as_file().sync_all().map(|()| file)
    });
    let (written, ()) = tokio::join!(written, receive);
    accepted.link.finish(CloseCode::Done).await;
    let file = written.map_err(file_error(path))?;
    let mut contents = match inspect(file.path()) {
        Err(BackupError::Damaged { .. }) => return Err(BackupError::Interrupted),
        inspected => inspected?,
    };
    if contents.missing_files > 0 && inspect(path).is_ok_and(|old| old.missing_files == 0) {
        let mut other_path = path.as_os_str().to_owned();
        other_path.push(".incomplete");
        contents.written_to = Some(other_path.into());
    }
    let path = contents.written_to.as_deref().unwrap_or(path);
    file.persist(path)
        .map_err(|failure| failure.error)
        .and_then(|_| File::open(dir)?.sync_all())
        .map_err(file_error(path))?;
    Ok(contents)
}

/// Verifies every byte of a backup, and returns a summary. This call blocks.
///
/// # Errors
/// See [`BackupError`].
pub fn inspect(path: &Path) -> Result<BackupContents, BackupError> {
    let (mut items, format) = open(path)?;
    read_contents(path, format, &mut items).map_err(|error| {
        let reason = if error.kind() == io::ErrorKind::UnexpectedEof {
            "the file is incomplete".to_owned()
        } else {
            error.to_string()
        };
        BackupError::Damaged { path: path.to_owned(), why: reason }
    })
}

/// Restores a backup into a missing or empty directory, either completely or not at all. This call
/// blocks.
///
/// # Errors
/// See [`BackupError`].
pub fn restore(path: &Path, state_dir: &Path) -> Result<(), BackupError> {
    if fs::read_dir(state_dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(BackupError::NotEmpty(state_dir.to_owned()));
    }
    let (mut items, format) = open(path)?;
    let mut unpack = || {
        // Unpack into a subdirectory and move the entries up, because `state_dir` may be a mount
        // point, which a rename cannot replace.
        state::create_dir(state_dir).map_err(io::Error::other)?;
        let temporary = tempfile::Builder::new().prefix(".restore-").tempdir_in(state_dir)?;
        let journal = state::open_journal::<MasterEvent>(temporary.path());
        let writer =
            journal.and_then(|journal| StateWriter::open(temporary.path(), journal.migration));
        let mut writer = writer.map_err(io::Error::other)?;
        let mut records = Vec::new();
        loop {
            match items.next()? {
                (CopyItem::Backup { .. }, _) => {}
                (CopyItem::End(_), _) => break,
                (CopyItem::SnapshotRecord, record) => records.push(record),
                (CopyItem::SnapshotEnd(last), _) => {
                    let records = std::mem::take(&mut records);
                    let (events, last) = convert_backup::<MasterEvent>(path, format, records, last)
                        .map_err(io::Error::other)?;
                    writer.install_snapshot(events.iter().map(encode).collect(), last)?;
                }
                (item, payload) => writer.apply(item, payload, &mut items, &|| {})?,
            }
        }
        drop(writer);
        rustix::fs::syncfs(File::open(state_dir)?)?;
        move_entries(temporary.path(), state_dir)
    };
    unpack().map_err(file_error(state_dir))
}

/// Moves all entries of `from` into `to`. The journal moves last, so that an interrupted move does
/// not look like a valid state.
fn move_entries(from: &Path, to: &Path) -> io::Result<()> {
    let mut names =
        fs::read_dir(from)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    names.sort_by_key(|name| name == muster_store::journal::JOURNAL_DIR);
    names.iter().try_for_each(|name| fs::rename(from.join(name), to.join(name)))?;
    File::open(to)?.sync_all()
}

fn open(path: &Path) -> Result<(ItemReader<BufReader<File>>, Format), BackupError> {
    let mut input = BufReader::new(File::open(path).map_err(file_error(path))?);
    let mut line = String::new();
    let read = input.by_ref().take(FIRST_LINE_BYTES_MAX).read_line(&mut line);
    let number = read.ok().and_then(|_| line.strip_prefix(MAGIC)?.strip_suffix('\n')?.parse().ok());
    let number = number.ok_or_else(|| BackupError::NotABackup(path.to_owned()))?;
    Ok((ItemReader::hashing(input), Format::of_number(path, number)?))
}

fn read_contents(
    path: &Path,
    format: Format,
    items: &mut ItemReader<impl Read>,
) -> io::Result<BackupContents> {
    let mut contents = BackupContents::default();
    let mut files = BTreeSet::new();
    let mut records = Vec::new();
    loop {
        let (item, payload) = items.next()?;
        if let CopyItem::Backup { project, at_ms } = item {
            (contents.project, contents.at_ms) = (project, at_ms);
        } else if let CopyItem::File { digest, bytes } = item {
            let mut hasher = blake3::Hasher::new();
            items.read_file(bytes, |part| hasher.write_all(part))?;
            if *hasher.finalize().as_bytes() == digest.0 && files.insert(digest) {
                contents.file_bytes += bytes;
            }
        } else if item == CopyItem::SnapshotRecord {
            records.push(payload);
        } else if matches!(item, CopyItem::End(_)) {
            break;
        }
    }
    if !is_name(&contents.project) || items.input.read(&mut [0])? > 0 {
        return Err(malformed("the project name is invalid, or data follows the end marker"));
    }
    // Decode the records only after the checksum has been verified.
    let (events, _) = convert_backup(path, format, records, Lsn(0)).map_err(io::Error::other)?;
    let state = DurableState::of(&events);
    let missing = state.needed_files().filter(|needed| !files.contains(&needed.digest));
    let mut missing = Vec::from_iter(missing);
    missing.sort_by_key(|needed| needed.digest);
    missing.dedup_by_key(|needed| needed.digest);
    missing.sort_by_key(|needed| needed.task);
    Ok(BackupContents {
        epoch: state.epoch.0,
        submitted: state.submitted,
        last_task: state.numbering.last_task(),
        open: state.open.len() as u64,
        undelivered: state.undelivered.len() as u64,
        files: files.len() as u64,
        site_outputs: state.site_outputs.len() as u64,
        missing_files: missing.len() as u64,
        missing_names: missing.iter().take(NAMES_MAX).map(ToString::to_string).collect(),
        ..contents
    })
}

fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn file_error(path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    let path = path.to_owned();
    |source| BackupError::File { path, source }
}

const NAMES_MAX: usize = 20;

/// The start of the first line of a backup file. The format number follows.
const MAGIC: &str = "muster backup ";
const FIRST_LINE_BYTES_MAX: u64 = 32;
