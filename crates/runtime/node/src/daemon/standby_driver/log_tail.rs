//! Tails the primary's event log for a standby or backup. Each line is sent only after the journal
//! record that it describes.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use muster_proto::Lsn;
use muster_proto::wire::copies::CopyItem;
use muster_transfer::CHUNK_BYTES;
use serde::Deserialize;

use super::items::ItemWriter;
use crate::daemon::event_log;

/// Tracks how much of the event log has been sent.
pub(super) struct LogTail {
    path: PathBuf,
    /// The open file and the number of bytes sent. The master replaces the file when it drops old
    /// lines.
    file: Option<(File, u64)>,
}

#[derive(Deserialize)]
struct NumberedLine {
    /// The sequence number of the journal record that the log line describes.
    lsn: Lsn,
}

impl LogTail {
    pub fn new(state_dir: &Path) -> LogTail {
        LogTail { path: state_dir.join(event_log::FILE_NAME), file: None }
    }

    /// Sends the log from the beginning, up to the journal record `last_record`. The caller must
    /// then send `CopyItem::LogEnd`.
    pub fn send_whole(
        &mut self,
        last_record: Lsn,
        items: &mut ItemWriter<impl Write>,
    ) -> io::Result<()> {
        self.file = match File::open(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            opened => Some((opened?, 0)),
        };
        items.write(&CopyItem::LogStart, &[])?;
        self.send_lines(last_record, items)
    }

    /// Sends the lines added since the last call, up to the journal record `last_record`. Resends
    /// the whole log if the file was replaced.
    pub fn send_new(
        &mut self,
        last_record: Lsn,
        items: &mut ItemWriter<impl Write>,
    ) -> io::Result<()> {
        let open_metadata = self.file.as_ref().map(|(file, _)| file.metadata()).transpose()?;
        if open_metadata.map(|metadata| metadata.ino())
            == fs::metadata(&self.path).ok().map(|metadata| metadata.ino())
        {
            return self.send_lines(last_record, items);
        }
        self.send_whole(last_record, items)?;
        items.write(&CopyItem::LogEnd, &[])
    }

    /// Sends the unsent lines up to the journal record `last_record`. Later lines are held back.
    /// Otherwise, a standby that takes over could have log lines for journal records that it never
    /// received.
    fn send_lines(
        &mut self,
        last_record: Lsn,
        items: &mut ItemWriter<impl Write>,
    ) -> io::Result<()> {
        let Some((file, sent_bytes)) = &mut self.file else {
            return Ok(());
        };
        file.seek(SeekFrom::Start(*sent_bytes))?;
        let mut reader = BufReader::new(file);
        let mut chunk = Vec::new();
        let mut line = Vec::new();
        loop {
            line.clear();
            reader.read_until(b'\n', &mut line)?;
            let should_send = line.ends_with(b"\n")
                && serde_json::from_slice(&line)
                    .is_ok_and(|line: NumberedLine| line.lsn <= last_record);
            if should_send {
                chunk.extend_from_slice(&line);
            }
            if !chunk.is_empty() && (!should_send || chunk.len() >= CHUNK_BYTES) {
                items.write(&CopyItem::LogPart, &chunk)?;
                *sent_bytes += chunk.len() as u64;
                chunk.clear();
            }
            if !should_send {
                return Ok(());
            }
        }
    }
}
