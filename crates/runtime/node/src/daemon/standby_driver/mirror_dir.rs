//! A standby's state directory, which holds a mirror. All calls block.

use std::path::Path;
use std::{fs, io};

use muster_master::{DurableState, MasterEvent};
use muster_migrate::FORMAT_FILE;
use muster_migrate::journal::OpenedJournal;
use muster_proto::wire::copies::{CopyItem, MirrorPosition, MirrorStart, Progress};
use muster_proto::{Digest, Epoch, MasterId};
use muster_standby::LocalCopy;
use muster_store::journal::JOURNAL_DIR;
use tokio::sync::watch;

use super::copy_role::{CopyRole, RoleFile};
use super::items::{ItemReader, malformed};
use super::pipe::PipeReader;
use super::state_writer::StateWriter;
use crate::daemon::{DaemonError, event_log, state};

pub(super) struct MirrorDir {
    writer: StateWriter,
    /// Records whether the directory holds a mirror or a primary's own state.
    role: RoleFile,
    /// The master id and the epoch in the journal, or `None` if the journal is empty.
    journal_identity: Option<(MasterId, Epoch)>,
    /// Whether this process has verified the stored files, which a power cut may have damaged.
    is_verified: bool,
}

impl MirrorDir {
    pub fn open(dir: &Path, journal: OpenedJournal<MasterEvent>) -> Result<MirrorDir, DaemonError> {
        let writer = StateWriter::open(dir, journal.migration)?;
        let state = DurableState::of(&journal.events);
        let journal_identity = (state.epoch > Epoch(0)).then_some((state.master, state.epoch));
        Ok(MirrorDir { writer, role: RoleFile::load(dir)?, journal_identity, is_verified: false })
    }

    /// Records whether this process was started with `--take-over`.
    pub fn set_took_over(&mut self, took_over: bool) -> Result<(), DaemonError> {
        let path = self.writer.dir.clone();
        self.role.set_took_over(took_over).map_err(|source| DaemonError::State { path, source })
    }

    /// Returns the master whose state this directory holds.
    pub fn master(&self) -> Option<MasterId> {
        self.journal_identity.map(|(master, _)| master)
    }

    /// Describes the local copy of the state. Returns `None` if there is no copy from which this
    /// process could become the primary.
    pub fn local_copy(&self) -> Option<(MasterId, LocalCopy)> {
        let (master, epoch) = self.journal_identity?;
        let mirror = match self.role.role() {
            CopyRole::Replaced(_) => return None,
            CopyRole::Mirror(mirror) => *mirror,
            CopyRole::Alone | CopyRole::Paired => None,
        };
        Some((master, LocalCopy { id: self.role.copy_id(), epoch, mirror }))
    }

    /// Commits the journal, and returns how far the mirror has got. Returns `None` if the directory
    /// holds no mirror.
    pub fn position(&mut self) -> io::Result<Option<MirrorPosition>> {
        let durable = self.commit()?;
        Ok(self
            .local_copy()
            .and_then(|(_, copy)| copy.mirror)
            .map(|mirror| MirrorPosition { mirror, durable }))
    }

    /// Prepares to receive the primary's state, and returns the digests of the files that are
    /// already stored. Fails as soon as `should_continue` returns `false`.
    pub fn prepare(
        &mut self,
        start: MirrorStart,
        should_continue: impl Fn() -> bool,
    ) -> io::Result<Vec<Digest>> {
        self.writer.reset();
        if let Some((master, epoch)) = self.journal_identity {
            if master != start.master || epoch > start.epoch {
                return Err(io::Error::other(
                    "the standby's state directory is newer than the primary's, so it is not \
                     overwritten",
                ));
            }
            let is_mirror = matches!(self.role.role(), CopyRole::Mirror(_));
            // Archive the local state if it may have tasks that the primary lacks:
            // - In a later epoch (`copy_epoch`), the primary started from a backup or a mirror,
            //   which may have been older than the local state.
            // - This directory belonged to a second primary of the same epoch, which accepted its
            //   own tasks.
            if epoch < start.copy_epoch || epoch == start.epoch && !is_mirror {
                self.archive_state(epoch)?;
            }
        }
        let mut digests = Vec::new();
        for stored in self.writer.store.list() {
            if !should_continue() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let digest = stored?.digest;
            if self.is_verified || self.writer.store.verify(digest).unwrap_or(false) {
                digests.push(digest);
            }
        }
        self.is_verified = true;
        Ok(digests)
    }

    /// Stores the items that the primary sends, until the pipe closes or the disk fails. Calls
    /// `on_snapshot` once a snapshot is installed, before the primary is told about it.
    pub fn receive(
        &mut self,
        start: MirrorStart,
        input: PipeReader,
        progress: &watch::Sender<Progress>,
        on_snapshot: impl Fn((MasterId, LocalCopy)),
    ) -> io::Result<()> {
        let mut items = ItemReader::new(input);
        // Count each item in `progress`. The inner closure returns `false`, so that the task that
        // reports progress is not woken for every item.
        let count_item = || {
            progress.send_if_modified(|progress| {
                progress.items += 1;
                false
            });
        };
        let mut committed_items = 0;
        loop {
            let (item, payload) = items.next()?;
            let is_snapshot_end = matches!(item, CopyItem::SnapshotEnd(_));
            let is_large = matches!(item, CopyItem::File { bytes, .. } if bytes > LARGE_FILE_BYTES);
            if is_snapshot_end {
                // The whole snapshot has arrived, and now begins to replace the journal.
                self.role.begin_snapshot()?;
            } else if matches!(item, CopyItem::Record(_)) && !self.has_snapshot_for(start) {
                return Err(malformed("a record has come before the snapshot"));
            } else if is_large {
                self.commit_and_report(start, progress)?;
            }
            self.writer.apply(item, payload, &mut items, &count_item)?;
            count_item();
            if is_snapshot_end {
                self.journal_identity = Some((start.master, start.epoch));
                self.role.set(CopyRole::Mirror(Some(start.mirror)))?;
                self.local_copy().into_iter().for_each(&on_snapshot);
            }
            let count = progress.borrow().items;
            // Commit in batches: after a snapshot, when no input is waiting, or when a batch is
            // full.
            if is_snapshot_end
                || items.input.is_empty()
                || count - committed_items >= BATCH_ITEMS_MAX
            {
                self.commit_and_report(start, progress)?;
                committed_items = count;
            }
        }
    }

    fn has_snapshot_for(&self, start: MirrorStart) -> bool {
        *self.role.role() == CopyRole::Mirror(Some(start.mirror))
    }

    /// Makes the records durable, and tells the primary.
    fn commit_and_report(
        &mut self,
        start: MirrorStart,
        progress: &watch::Sender<Progress>,
    ) -> io::Result<()> {
        if self.has_snapshot_for(start) {
            let durable = Some(self.commit()?);
            progress.send_if_modified(|progress| {
                std::mem::replace(&mut progress.durable, durable) != durable
            });
        }
        Ok(())
    }

    fn commit(&mut self) -> io::Result<muster_proto::Lsn> {
        let durable = self.writer.commit()?;
        if self.role.is_in_place() {
            Ok(durable)
        } else {
            Err(io::Error::other(
                "the state directory was removed or replaced; restart the standby",
            ))
        }
    }

    /// Moves the current state to a subdirectory, because it may hold data that the primary lacks.
    fn archive_state(&mut self, epoch: Epoch) -> io::Result<()> {
        let dir = self.writer.dir.clone();
        let old_state_dir = tempfile::Builder::new()
            .prefix(&format!("replaced-{}-", epoch.0))
            .tempdir_in(&dir)?
            .keep();
        self.role.begin_snapshot()?;
        self.journal_identity = None;
        for name in [
            JOURNAL_DIR,
            FORMAT_FILE,
            crate::daemon::STORE_DIR,
            event_log::FILE_NAME,
            state::OWNER_FILE,
        ] {
            match fs::rename(dir.join(name), old_state_dir.join(name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        }
        tracing::warn!(kept = %old_state_dir.display(),
            "the primary started from a copy and may lack tasks that this standby has; the \
             standby's old state is kept until you delete it"
        );
        // If the old store was in a scratch directory, put the new store there too.
        let store = fs::read_link(old_state_dir.join(crate::daemon::STORE_DIR)).unwrap_or_default();
        if let Some(scratch) = store
            .parent()
            .filter(|parent| parent.ends_with(crate::daemon::STORES_DIR))
            .and_then(Path::parent)
        {
            crate::daemon::store_dir::relocate_store(
                &dir,
                scratch,
                &std::collections::BTreeSet::new(),
            )?;
        }
        let journal = state::open_journal(&dir).map_err(io::Error::other)?;
        *self = MirrorDir::open(&dir, journal).map_err(io::Error::other)?;
        Ok(())
    }
}

/// Maximum number of items received between two commits.
const BATCH_ITEMS_MAX: u64 = 256;
/// Pending records are committed before a file larger than this is received, so that the primary
/// need not wait for the whole transfer before it can acknowledge them.
const LARGE_FILE_BYTES: u64 = 1 << 20;
