//! Tails the event log, and sends each line once its journal record has been sent.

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
    lsn: Lsn,
}

impl LogTail {
    pub fn new(state_dir: &Path) -> LogTail {
        LogTail {
            path: state_dir.join(event_log::FILE_NAME),
            file: None,
        }
    }

    /// Sends the log from its start, up to the record `last`. The caller sends the end marker.
    pub fn send_whole(&mut self, last: Lsn, items: &mut ItemWriter<impl Write>) -> io::Result<()> {
        self.file = match File::open(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            opened => Some((opened?, 0)),
        };
        items.write(&CopyItem::LogStart, &[])?;
        self.send_lines(last, items)
    }

    /// Sends what has changed, up to the record `last`.
    pub fn send_new(&mut self, last: Lsn, items: &mut ItemWriter<impl Write>) -> io::Result<()> {
        let open = self
            .file
            .as_ref()
            .map(|(file, _)| file.metadata())
            .transpose()?;
        if open.map(|found| found.ino()) == fs::metadata(&self.path).ok().map(|found| found.ino()) {
            return self.send_lines(last, items);
        }
        self.send_whole(last, items)?;
        items.write(&CopyItem::LogEnd, &[])
    }

    /// Sends lines up to the record `last` only. After a take-over, a later line would describe a
    /// record that the standby lacks.
    fn send_lines(&mut self, last: Lsn, items: &mut ItemWriter<impl Write>) -> io::Result<()> {
        let Some((file, sent)) = &mut self.file else {
            return Ok(());
        };
        file.seek(SeekFrom::Start(*sent))?;
        let mut reader = BufReader::new(file);
        let (mut part, mut line) = (Vec::new(), Vec::new());
        loop {
            line.clear();
            reader.read_until(b'\n', &mut line)?;
            let is_due = line.ends_with(b"\n")
                && serde_json::from_slice(&line).is_ok_and(|line: NumberedLine| line.lsn <= last);
            if is_due {
                part.extend_from_slice(&line);
            }
            if !part.is_empty() && (!is_due || part.len() >= CHUNK_BYTES) {
                items.write(&CopyItem::LogPart, &part)?;
                *sent += part.len() as u64;
                part.clear();
            }
            if !is_due {
                return Ok(());
            }
        }
    }
}
