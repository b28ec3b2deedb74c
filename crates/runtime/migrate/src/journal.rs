//! Opens and reads the journals of daemons, whichever release wrote them.
//!
//! A migration has two steps. [`open`] locks the journal and converts its records in memory. The
//! daemon calls [`Migration::finish`] when nothing else can keep it from starting. Until then, the
//! release that wrote the journal can still use it.
//!
//! Records have version numbers of their own, called schemas. Releases 0.1 and 0.2 wrote tasks and
//! results in the schemas 1 to 7, whose fields have no tags. One set of types reads them all,
//! because each schema only appended enum variants. These types must not change. They reuse current
//! types only where the encoding is unchanged, for example for paths, resources and failures.

mod foreman;
mod master;
mod outcome;
mod task;

use std::path::{Path, PathBuf};

use muster_catalog::CatalogRecord;
use muster_proto::Lsn;
use muster_proto::machine::{InvalidRecord, Record};
use muster_store::journal::{self, JOURNAL_DIR};
use muster_store::{Journal, Limits, LockWatch, Torn};

use crate::format::write_number;
use crate::{Format, MigrateError, redo_log};

/// A journal record that can also be read in its earlier formats.
pub trait StoredRecord: Record {
    /// What a conversion remembers about the records before it.
    type Context: Default;

    /// Converts a record in any format to one or more current records, and appends them to
    /// `events`, which holds the converted records before it.
    ///
    /// # Errors
    /// Fails if the record is malformed, or from a newer release.
    fn convert(
        _context: &mut Self::Context,
        bytes: &[u8],
        events: &mut Vec<Self>,
    ) -> Result<(), InvalidRecord> {
        Self::decode(bytes).map(|event| events.push(event))
    }

    /// Replaces converted records with a snapshot of their state. It is called if a record has
    /// become several, because the records then cannot keep their numbers.
    fn compact(events: Vec<Self>) -> Vec<Self> {
        events
    }
}

impl StoredRecord for CatalogRecord {
    type Context = ();
}

/// A daemon's locked journal, and its records in the current format.
#[derive(Debug)]
pub struct OpenedJournal<E> {
    pub migration: Migration,
    pub events: Vec<E>,
    /// The number of the record just before `events`. Compaction has replaced all records up to
    /// this one.
    pub last_compacted: Lsn,
    /// The number of the next record.
    pub next: Lsn,
    /// The incomplete write that was removed from the end, if any.
    pub torn: Option<Torn>,
}

/// A locked journal that cannot be written yet. Dropping it leaves the directory in its format.
#[derive(Debug)]
pub struct Migration {
    journal: Journal,
    dir: PathBuf,
    /// The converted records and the number of the last one, unless the format is current.
    converted: Option<(Vec<Vec<u8>>, Lsn)>,
}

/// Opens the journal in the state directory `dir`, or creates it.
///
/// # Errors
/// Fails if the format is newer, or the journal is in use, damaged or unreadable.
pub fn open<E: StoredRecord>(dir: &Path) -> Result<OpenedJournal<E>, MigrateError> {
    let path = dir.join(JOURNAL_DIR);
    let format = Format::of_dir(dir)?;
    let mut reader = Reader::new(&path, format);
    let mut result = Ok(());
    let (journal, recovery) = Journal::open(&path, Limits::default(), |lsn, bytes| {
        if result.is_ok() {
            result = reader.add(lsn, bytes);
        }
    })?;
    // A newer release may have migrated the directory before the lock was taken.
    Format::of_dir(dir)?;
    result?;
    let (events, last) = reader.into_numbered(recovery.last);
    let mut converted = None;
    if format == Format::Older {
        redo_log::replay(dir)?;
        converted = Some((events.iter().map(encode).collect(), last));
    }
    let migration = Migration { journal, dir: dir.to_owned(), converted };
    let last_compacted = Lsn(last.0 - events.len() as u64);
    Ok(OpenedJournal {
        migration,
        events,
        last_compacted,
        next: Lsn(last.0 + 1),
        torn: recovery.torn,
    })
}

impl Migration {
    /// Returns a watch that detects whether another process has taken over the directory.
    pub fn lock_watch(&self) -> LockWatch {
        self.journal.lock_watch()
    }

    /// Replaces the old records atomically, writes the format number, and returns the journal.
    ///
    /// # Errors
    /// Fails if the disk does. The journal then holds either all old or all new records.
    pub fn finish(mut self) -> Result<Journal, MigrateError> {
        if let Some((records, last)) = self.converted {
            if !records.is_empty() {
                self.journal.replace(records, last)?;
            }
            write_number(&self.dir)?;
        }
        Ok(self.journal)
    }
}

/// Visits the records of the journal in `journal_dir` in the current format. Takes no lock and
/// changes nothing. If a record has become several, they all have its number.
///
/// # Errors
/// Fails like [`open`], after visiting the records before the fault, and if `visit` fails.
pub fn read<E: StoredRecord, Error: From<MigrateError>>(
    journal_dir: &Path,
    mut visit: impl FnMut(Lsn, &E) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut reader = Reader::new(journal_dir, format_of(journal_dir)?);
    for record in journal::read(journal_dir).map_err(MigrateError::from)? {
        let (lsn, bytes) = record.map_err(MigrateError::from)?;
        let visited = reader.events.len();
        reader.add(lsn, &bytes)?;
        reader.events[visited..].iter().try_for_each(|event| visit(lsn, event))?;
        // Only a conversion needs the earlier records.
        if reader.format == Format::Current {
            reader.events.clear();
        }
    }
    Ok(())
}

/// Returns the format of the state directory that contains `journal_dir`.
///
/// # Errors
/// Fails like [`Format::of_dir`].
pub fn format_of(journal_dir: &Path) -> Result<Format, MigrateError> {
    let path = journal_dir.canonicalize().unwrap_or_else(|_| journal_dir.to_owned());
    match path.parent() {
        Some(dir) if path.ends_with(JOURNAL_DIR) => Format::of_dir(dir),
        // The journal was copied out of its state directory.
        Some(_) | None => Ok(Format::Older),
    }
}

/// Converts the records of the backup at `path`, the last of which has the number `last`. Returns
/// the current records, and the number of the last one.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn convert_backup<E: StoredRecord>(
    path: &Path,
    format: Format,
    records: Vec<Vec<u8>>,
    last: Lsn,
) -> Result<(Vec<E>, Lsn), MigrateError> {
    let mut reader = Reader::new(path, format);
    for (number, bytes) in (1..).zip(records) {
        reader.add(Lsn(number), &bytes)?;
    }
    Ok(reader.into_numbered(last))
}

/// Encodes a record in the current format.
pub fn encode(record: &impl Record) -> Vec<u8> {
    let mut bytes = Vec::new();
    record.encode(&mut bytes);
    bytes
}

/// Decodes the records of one journal in order.
struct Reader<'a, E: StoredRecord> {
    path: &'a Path,
    format: Format,
    context: E::Context,
    stored_count: usize,
    events: Vec<E>,
}

impl<'a, E: StoredRecord> Reader<'a, E> {
    fn new(path: &'a Path, format: Format) -> Self {
        Reader { path, format, context: E::Context::default(), stored_count: 0, events: Vec::new() }
    }

    fn add(&mut self, lsn: Lsn, bytes: &[u8]) -> Result<(), MigrateError> {
        self.stored_count += 1;
        let result = match self.format {
            Format::Older => E::convert(&mut self.context, bytes, &mut self.events),
            Format::Current => E::decode(bytes).map(|event| self.events.push(event)),
        };
        result.map_err(|source| MigrateError::Record {
            path: self.path.to_owned(),
            record: lsn.0,
            source,
        })
    }

    /// Returns the records, and the number of the last one. That number stays `last` if possible,
    /// because a master's event log refers to it.
    fn into_numbered(self, last: Lsn) -> (Vec<E>, Lsn) {
        if self.events.len() == self.stored_count {
            return (self.events, last);
        }
        let snapshot = E::compact(self.events);
        let last = last.max(Lsn(snapshot.len() as u64));
        (snapshot, last)
    }
}

#[cfg(test)]
mod tests;
