//! Sends a running master's state to a standby or backup as a stream of `CopyItem`s: first a
//! snapshot and then, for a standby, each change. All calls block.
//!
//! The state consists of the journal, the stored files, the event log and the project's settings.
//! The running master announces its new journal records and file deletions in `context.feed`. The
//! *peer* is the standby or backup that receives the state.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::time::Duration;

use muster_host::clock::wall_ms;
use muster_proto::wire::copies::{CopyItem, ProjectSettings};
use muster_proto::{Digest, Lsn, Span};
use muster_standby::{Cursor, Step};
use muster_store::journal::JOURNAL_DIR;
use muster_store::{ContentError, journal};
use muster_transfer::CHUNK_BYTES;

use super::items::ItemWriter;
use super::log_tail::LogTail;
use super::pipe::PipeWriter;
use super::primary::PrimaryContext;

/// Sends a backup. The caller must prevent file deletions until this returns.
pub(super) fn send_backup(context: &PrimaryContext, output: PipeWriter) -> io::Result<()> {
    let mut sender = Sender::new(context, ItemWriter::hashing(output));
    sender
        .items
        .write(&CopyItem::Backup { project: context.project.clone(), at_ms: wall_ms() }, &[])?;
    sender.send_snapshot(BTreeSet::new())?;
    sender.items.finish()
}

/// Mirrors the state to a standby until the pipe closes. `peer_digests` lists the files that the
/// standby already has. Continues after the record `resume_after`, or starts with a snapshot if
/// that is `None`.
pub(super) fn send_mirror(
    context: &PrimaryContext,
    resume_after: Option<Lsn>,
    peer_digests: BTreeSet<Digest>,
    output: PipeWriter,
) -> io::Result<()> {
    let mut sender = Sender::new(context, ItemWriter::new(output));
    let (last_record, peer_digests) = match resume_after {
        Some(last_record) => (last_record, peer_digests),
        None => sender.send_snapshot(peer_digests)?,
    };
    sender.send_changes(Cursor::new(last_record, peer_digests), last_record)
}

struct Sender<'a> {
    context: &'a PrimaryContext,
    items: ItemWriter<PipeWriter>,
    log: LogTail,
    /// The settings that were sent last.
    settings: Option<ProjectSettings>,
    /// The files that were not sent because they could not be read.
    unread: BTreeSet<Digest>,
}

impl Sender<'_> {
    fn new(context: &PrimaryContext, items: ItemWriter<PipeWriter>) -> Sender<'_> {
        Sender {
            context,
            items,
            log: LogTail::new(&context.dir),
            settings: None,
            unread: BTreeSet::new(),
        }
    }

    /// Sends the store, the event log and the journal. Returns the number of the last record, and
    /// the digests of the files that the peer now has.
    fn send_snapshot(
        &mut self,
        peer_digests: BTreeSet<Digest>,
    ) -> io::Result<(Lsn, BTreeSet<Digest>)> {
        let (records, last_record) = self.read_journal()?;
        self.send_settings()?;
        // A file may have been deleted since the journal was read. Skipping it is safe, because the
        // master only deletes a file after a newer journal record has made the file unnecessary.
        let mut sent = BTreeSet::new();
        for stored in self.context.store.list() {
            let digest = match stored {
                // The peer finds out from the journal which files it lacks.
                Err(_) => continue,
                Ok(stored) => stored.digest,
            };
            if peer_digests.contains(&digest) || self.send_file(digest)? {
                sent.insert(digest);
            }
        }
        self.log.send_whole(last_record, &mut self.items)?;
        for record in records {
            self.items.write(&CopyItem::SnapshotRecord, &record)?;
        }
        self.items.write(&CopyItem::SnapshotEnd(last_record), &[])?;
        // Let the peer delete the files that the master no longer has.
        for digest in peer_digests.difference(&sent) {
            self.items.write(&CopyItem::Forget(*digest), &[])?;
        }
        Ok((last_record, sent))
    }

    /// Returns the journal's records, at least up to its current end, and the number of the last
    /// record. Retries, because a concurrent compaction or write can make a read fail.
    fn read_journal(&self) -> io::Result<(Vec<Vec<u8>>, Lsn)> {
        let feed = &self.context.feed;
        let mut state = feed.lock();
        let required_lsn = state.last_record.max(self.context.start_record);
        while state.durable < required_lsn {
            self.items.output.check_open()?;
            state = feed.wait(state, POLL_INTERVAL);
        }
        drop(state);
        let mut error = io::Error::other("the journal ends too early");
        for _ in 0..READ_TRIES {
            let read = journal::read(&self.context.dir.join(JOURNAL_DIR))
                .and_then(Iterator::collect::<Result<Vec<_>, _>>);
            match read.map(|records| (records.last().map(|(lsn, _)| *lsn), records)) {
                Ok((Some(last_record), records)) if last_record >= required_lsn => {
                    return Ok((
                        records.into_iter().map(|(_, bytes)| bytes).collect(),
                        last_record,
                    ));
                }
                Ok(_) => {}
                Err(read_error) => error = io::Error::other(read_error),
            }
        }
        Err(error)
    }

    /// Sends the journal records after `last_record`, and their files, until the pipe closes.
    fn send_changes(&mut self, mut cursor: Cursor, mut last_record: Lsn) -> io::Result<()> {
        let feed = &self.context.feed;
        let clock = self.context.clock;
        let mut next_poll = clock.now();
        loop {
            if clock.now() >= next_poll {
                self.items.output.check_open()?;
                self.send_settings()?;
                self.log.send_new(last_record, &mut self.items)?;
                self.send_recovered_files()?;
                next_poll = clock.now() + Span(POLL_INTERVAL.as_micros() as u64);
            }
            self.items.output.flush()?;
            let state = feed.lock();
            let backlog = state
                .backlog
                .as_ref()
                .ok_or_else(|| io::Error::other("the standby is too far behind"))?;
            let steps = cursor.next_steps(backlog);
            // Release the lock before sending. If there is nothing to send, first wait for a
            // change.
            drop(if steps.is_empty() { feed.wait(state, POLL_INTERVAL) } else { state });
            for step in steps {
                match step {
                    Step::File(digest) => {
                        if !self.send_file(digest)? {
                            cursor.mark_absent(digest);
                        }
                    }
                    Step::Record(lsn, bytes) => {
                        self.items.write(&CopyItem::Record(lsn), &bytes)?;
                        last_record = lsn;
                    }
                    Step::Forget(digest) => self.items.write(&CopyItem::Forget(digest), &[])?,
                }
            }
        }
    }

    fn send_settings(&mut self) -> io::Result<()> {
        let settings = self.context.settings_for_copies();
        if self.settings.as_ref() != Some(&settings) {
            self.items.write(&CopyItem::Settings(settings.clone()), &[])?;
            // `Settings` is encoded without the deputies, who therefore need an item of their own.
            if !settings.deputies.is_empty() {
                self.items.write(&CopyItem::Deputies(settings.deputies.clone()), &[])?;
            }
            self.settings = Some(settings);
        }
        Ok(())
    }

    /// Sends the files that can be read again.
    fn send_recovered_files(&mut self) -> io::Result<()> {
        if !self.unread.is_empty() {
            let unreadable = self.context.store.unreadable_objects();
            let is_recovered = |digest: &Digest| unreadable.binary_search(digest).is_err();
            for digest in Vec::from_iter(self.unread.extract_if(.., is_recovered)) {
                self.send_file(digest)?;
            }
        }
        Ok(())
    }

    fn note_unread(&mut self, digest: Digest, error: &io::Error) {
        self.context.store.note_unreadable(digest, Some(error));
        self.unread.insert(digest);
    }

    /// Sends a stored file. Returns `false` if the peer will not have it, because the file is
    /// missing, damaged or unreadable. That may show only after the file has been announced; the
    /// peer then discards the file.
    fn send_file(&mut self, digest: Digest) -> io::Result<bool> {
        let opened = self.context.store.open_object(digest);
        let (mut remaining, mut file) =
            match opened.and_then(|file| Ok((file.metadata()?.len(), Some(file)))) {
                Ok(opened) => opened,
                Err(ContentError::Absent { .. }) => return Ok(false),
                Err(error) => {
                    self.note_unread(digest, &error.into());
                    return Ok(false);
                }
            };
        self.items.write(&CopyItem::File { digest, bytes: remaining }, &[])?;
        let mut hasher = blake3::Hasher::new();
        let mut buffer = vec![0; remaining.min(CHUNK_BYTES as u64) as usize];
        while remaining > 0 {
            let part = &mut buffer[..remaining.min(CHUNK_BYTES as u64) as usize];
            if let Some(Err(error)) = file.as_mut().map(|file| file.read_exact(part)) {
                self.note_unread(digest, &error);
                file = None;
            }
            hasher.update(part);
            self.items.write(&CopyItem::FilePart, part)?;
            remaining -= part.len() as u64;
        }
        Ok(*hasher.finalize().as_bytes() == digest.0)
    }
}

/// How often to send event log and settings updates, and to check for a closed pipe.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const READ_TRIES: u32 = 5;
