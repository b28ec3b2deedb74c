//! Rebuilds a master's state directory from the `CopyItem`s in a backup, or from those that the
//! primary master sends to its standby. All calls block.
//!
//! The directory holds a journal of records, a store with the files that the records refer to, and
//! an event log of text lines. A snapshot is a series of records that replaces the whole journal.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_master::{DurableState, MasterEvent};
use muster_migrate::journal::Migration;
use muster_proto::machine::Record;
use muster_proto::wire::copies::CopyItem;
use muster_proto::{Digest, Lsn};
use muster_store::content::CompactionNeed;
use muster_store::content::SmallFiles;
use muster_store::{ContentError, ContentStore};

use super::items::{ItemReader, malformed};
use super::settings;
use crate::daemon::compacting_journal::CompactingJournal;
use crate::daemon::store_dir::open_store;
use crate::daemon::{DaemonError, event_log};
use crate::driver::JournalBackend;

/// Writes to a locked state directory. At any moment, the directory holds either a complete state
/// or no state.
pub(super) struct StateWriter {
    pub dir: PathBuf,
    pub store: Arc<ContentStore>,
    journal: CompactingJournal<DurableState>,
    /// The last record that was appended.
    last_record: Lsn,
    /// The records received so far for an incomplete snapshot.
    snapshot: Vec<Vec<u8>>,
    /// A replacement event log that is still being received.
    new_log: Option<File>,
    /// The files referenced by records appended since the last commit.
    unsynced_files: BTreeSet<Digest>,
}

impl StateWriter {
    /// Opens the store of a state directory, and finishes the directory's migration.
    pub fn open(dir: &Path, migration: Migration) -> Result<StateWriter, DaemonError> {
        let (store, _) = open_store(dir, muster_store::Durability::Synced, SmallFiles::InSegments)?;
        let journal = migration.finish()?;
        Ok(StateWriter {
            dir: dir.to_owned(),
            store,
            unsynced_files: BTreeSet::new(),
            last_record: journal.durable(),
            journal: CompactingJournal::new(journal, Some(dir.join(event_log::FILE_NAME))),
            snapshot: Vec::new(),
            new_log: None,
        })
    }

    /// Discards any incomplete snapshot or event log from an earlier connection.
    pub fn reset(&mut self) {
        (self.snapshot, self.new_log) = (Vec::new(), None);
    }

    /// Stores an item. For a file, reads its chunks from `items` and calls `on_chunk` for each.
    pub fn apply(
        &mut self,
        item: CopyItem,
        payload: Vec<u8>,
        items: &mut ItemReader<impl Read>,
        on_chunk: &dyn Fn(),
    ) -> io::Result<()> {
        match item {
            CopyItem::Deputies(keys) => settings::save_deputies(&self.dir, &keys),
            CopyItem::Settings(settings) => settings::save(&self.dir, &settings),
            CopyItem::File { digest, bytes } => self.store_file(digest, bytes, items, on_chunk),
            CopyItem::Forget(digest) if self.store.remove_small(digest) => Ok(()),
            CopyItem::Forget(digest) => {
                self.store.remove(digest).map(drop).map_err(io::Error::other)
            }
            CopyItem::LogStart => {
                self.new_log = Some(File::create(self.dir.join(NEW_LOG))?);
                Ok(())
            }
            CopyItem::LogPart => match &mut self.new_log {
                Some(file) => file.write_all(&payload),
                None => {
                    // Commit first, because a log line must not reach the disk before its journal
                    // record.
                    self.commit()?;
                    OpenOptions::new()
                        .append(true)
                        .open(self.dir.join(event_log::FILE_NAME))?
                        .write_all(&payload)
                }
            },
            CopyItem::LogEnd => self.commit().and_then(|_| self.replace_log()),
            CopyItem::SnapshotRecord => {
                decode_record(&payload)?;
                self.snapshot.push(payload);
                Ok(())
            }
            CopyItem::SnapshotEnd(last) => {
                let records = std::mem::take(&mut self.snapshot);
                self.install_snapshot(records, last)
            }
            CopyItem::Record(lsn) if lsn.0 == self.last_record.0 + 1 => {
                self.unsynced_files.extend(decode_record(&payload)?.files());
                self.journal.append(&payload);
                self.last_record = lsn;
                Ok(())
            }
            CopyItem::Record(_)
            | CopyItem::FilePart
            | CopyItem::Backup { .. }
            | CopyItem::End(_) => Err(malformed("an item is out of order")),
        }
    }

    /// Makes all records durable, and returns the number of the last record.
    pub fn commit(&mut self) -> io::Result<Lsn> {
        self.store.make_durable(&self.unsynced_files)?;
        self.unsynced_files.clear();
        self.journal.commit().map_err(io::Error::other)?;
        self.journal.maintain();
        // If compaction fails, the next commit tries again.
        self.store.compact(CompactionNeed::Periodic).ok();
        Ok(self.journal.durable())
    }

    fn store_file(
        &self,
        digest: Digest,
        bytes: u64,
        items: &mut ItemReader<impl Read>,
        on_chunk: &dyn Fn(),
    ) -> io::Result<()> {
        let mut writer = self.store.writer(bytes).map_err(io::Error::other)?;
        items.read_file(bytes, |part| {
            on_chunk();
            writer.write_all(part).map_err(io::Error::other)
        })?;
        match writer.finish(Some(digest)) {
            Err(ContentError::WrongDigest { .. }) => {
                tracing::warn!(%digest, "a file is damaged at the primary, and is not copied");
                Ok(())
            }
            finished => finished.map(drop).map_err(io::Error::other),
        }
    }

    /// Replaces the journal with the received snapshot. The old event log is emptied first, because
    /// it does not match the new journal.
    pub fn install_snapshot(&mut self, records: Vec<Vec<u8>>, last: Lsn) -> io::Result<()> {
        let stored: io::Result<BTreeSet<Digest>> =
            self.store.list().map(|object| Ok(object?.digest)).collect();
        self.store.make_durable(&stored?)?;
        File::create(self.dir.join(event_log::FILE_NAME))?.sync_all()?;
        let replaced = self.journal.replace(records, last);
        self.last_record = self.journal.durable();
        replaced.map_err(io::Error::other)?;
        self.replace_log()
    }

    fn replace_log(&mut self) -> io::Result<()> {
        self.new_log.take().ok_or_else(|| malformed("the event log is missing"))?.sync_all()?;
        fs::rename(self.dir.join(NEW_LOG), self.dir.join(event_log::FILE_NAME))
    }
}

/// Decodes a record. A record that cannot be decoded must not be stored, because a master of this
/// release could not start from the resulting journal.
fn decode_record(bytes: &[u8]) -> io::Result<MasterEvent> {
    MasterEvent::decode(bytes).map_err(io::Error::other)
}

const NEW_LOG: &str = "events.arriving";
