//! Helpers for the files in a daemon's state directory: its identity, journal, owner and last port.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use muster_host::machine::host_name;
use muster_host::random_number;
use muster_migrate::Format;
use muster_migrate::journal::{OpenedJournal, StoredRecord};
use muster_proto::limits::NAME_BYTES_MAX;
use muster_proto::rng::mix;
use muster_proto::served_people::OWNER;
use muster_proto::{Peer, Role};
use muster_store::journal::JOURNAL_DIR;
use muster_store::publish::{Durability, write_bytes};
use muster_transport::identity::Credentials;
use muster_transport::keys::{Keys, recover};
use rustix::fs::StatVfsMountFlags;

use super::{DaemonError, DaemonOptions};

/// The file that names the owner of a master's project.
pub(super) const OWNER_FILE: &str = "owner";

/// Creates a private state directory. Refuses a directory that has a newer format.
pub(super) fn create_dir(dir: &Path) -> Result<(), DaemonError> {
    if let Err(error @ muster_migrate::MigrateError::Newer { .. }) = Format::of_dir(dir) {
        return Err(error.into());
    }
    muster_store::create_private(dir)
        .map_err(|source| DaemonError::State { path: dir.into(), source })
}

/// Warns if a worker's state directory is on a file system mounted `noexec`.
pub(super) fn warn_if_noexec(dir: &Path) {
    if rustix::fs::statvfs(dir).is_ok_and(|stats| stats.f_flag.contains(StatVfsMountFlags::NOEXEC))
    {
        tracing::warn!(
            "the file system of the state directory {} forbids execution (noexec), so tasks cannot run programs that are their \
             inputs; choose another directory with --state-dir",
            dir.display()
        );
    }
}

/// Loads the daemon's certificate and key, or obtains new ones if they do not match `wanted`. A
/// host that does not hold the certificate authority's key requests the certificate through
/// `parents`, the masters or foremen that the daemon connects to.
pub(super) fn load_or_issue_identity(
    common: &DaemonOptions,
    wanted: &WantedIdentity<'_>,
    parents: &[SocketAddr],
) -> Result<Credentials, DaemonError> {
    let keys = Keys::open(&common.keys_dir)?;
    let with_renewal = |credentials: Credentials| {
        let credentials = keys.configure_renewal(&common.keys_dir, credentials);
        parents.iter().for_each(|address| credentials.add_parent(*address));
        credentials
    };
    if let Some(existing) = Credentials::load(&common.state_dir)?
        && existing.federation() == keys.federation()
        && wanted.matches(existing.peer())
    {
        let existing = with_renewal(existing);
        if let Err(error) = recover(&existing) {
            tracing::warn!(%error,
                "peers refuse this process's certificate, and a new one could not be obtained; \
                 trying again"
            );
        }
        return Ok(existing);
    }
    let name = wanted.name.map_or_else(|| unique_name(&host_name()), ToOwned::to_owned);
    let peer = Peer { role: wanted.role, site: wanted.site.to_owned(), name };
    let credentials = keys.issue(&peer, parents)?;
    credentials.save(&common.state_dir)?;
    Ok(with_renewal(credentials))
}

/// Returns the owner of a master's project. The first start records the person who owns the local
/// keys, so that the owner stays the same when the state is copied to another host.
pub(super) fn project_owner(common: &DaemonOptions) -> Result<String, DaemonError> {
    let path = common.state_dir.join(OWNER_FILE);
    if let Ok(text) = fs::read_to_string(&path)
        && muster_proto::peer::is_name(text.trim())
    {
        return Ok(text.trim().to_owned());
    }
    let owner = Keys::open(&common.keys_dir)?.person().unwrap_or(OWNER).to_owned();
    // Ignore errors such as a full disk, because the next start tries again.
    write_atomically(&path, &format!("{owner}\n")).ok();
    Ok(owner)
}

/// Returns `name` with a random suffix, shortened to fit the length limit.
pub(super) fn unique_name(name: &str) -> String {
    // Leave room for a hyphen and four hex digits.
    let prefix: String = name.chars().take(NAME_BYTES_MAX - 5).collect();
    format!("{prefix}-{:04x}", random_number() & 0xffff)
}

/// The identity that a daemon should have.
pub(super) struct WantedIdentity<'a> {
    pub(super) role: Role,
    pub(super) site: &'a str,
    /// `None` accepts any name.
    pub(super) name: Option<&'a str>,
}

impl WantedIdentity<'_> {
    fn matches(&self, peer: &Peer) -> bool {
        peer.role == self.role
            && peer.site == self.site
            && self.name.is_none_or(|name| name == peer.name)
    }
}

/// Returns how long ago the journal was last written, or zero if that is unknown.
pub(super) fn time_since_last_record(dir: &Path) -> muster_proto::Span {
    let files = std::fs::read_dir(dir.join(JOURNAL_DIR)).into_iter().flatten().flatten();
    let written = files.filter_map(|file| file.metadata().ok()?.modified().ok()).max();
    let written_ms = written.and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    let now_ms = muster_host::clock::wall_ms();
    muster_proto::Span::millis(
        written_ms.map_or(0, |time| now_ms.saturating_sub(time.as_millis() as u64)),
    )
}

/// Locks and reads the journal of a daemon. The daemon finishes the journal's migration just before
/// it reports that it is ready, so that a failed start leaves the directory in its format.
pub(super) fn open_journal<E: StoredRecord>(dir: &Path) -> Result<OpenedJournal<E>, DaemonError> {
    let opened = muster_migrate::journal::open(dir)?;
    if let Some(torn) = &opened.torn {
        tracing::warn!(file = %torn.file.display(), at = torn.at, bytes = torn.bytes, "removed an incomplete write at the end of the journal");
    }
    Ok(opened)
}

/// Returns the port that the daemon used in its previous run.
pub(super) fn last_port(dir: &Path) -> Option<u16> {
    fs::read_to_string(dir.join("port")).ok()?.trim().parse().ok()
}

/// Remembers the port for the next start, so that others find the daemon at the same address.
pub(super) fn remember_port(dir: &Path, port: u16) -> Result<(), DaemonError> {
    // Skip the write if nothing has changed, so that a daemon can restart on a full disk.
    if last_port(dir) == Some(port) {
        return Ok(());
    }
    write_atomically(&dir.join("port"), &format!("{port}\n"))
}

/// Writes a small file atomically: readers find the old text or the new one.
pub(super) fn write_atomically(path: &Path, text: &str) -> Result<(), DaemonError> {
    let result = write_bytes(path, Durability::Unsynced, text);
    result.map_err(|source| DaemonError::State { path: path.to_owned(), source })
}

/// Writes a small file atomically, and syncs it so that it survives a power cut.
pub(super) fn write_durably(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    write_bytes(&dir.join(name), Durability::Synced, text)
}

/// Returns a number that identifies the journal directory's location on disk, based on its inode
/// and creation time. Copying the directory changes the number; renaming it does not.
pub(super) fn journal_location(dir: &Path) -> Result<u64, DaemonError> {
    let path = dir.join(JOURNAL_DIR);
    let metadata = fs::metadata(&path).map_err(|source| DaemonError::State { path, source })?;
    // Use the inode alone if the file system does not record creation times.
    let created = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    Ok(mix(metadata.ino()) ^ created.unwrap_or_default().as_nanos() as u64)
}
