//! Reads the event log in parts, for users on other hosts.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek, SeekFrom};
use std::os::unix::fs::FileExt;

use muster_proto::wire::{EventLines, LogPosition};

use super::EventLog;

impl EventLog {
    /// Returns the lines after `position`, which may refer to an earlier version of the file or to
    /// the primary's copy.
    pub(super) fn read_lines(&self, position: LogPosition) -> io::Result<EventLines> {
        let found = self.locate(position)?;
        let mut lines = EventLines {
            text: String::new(),
            end: found.unwrap_or_default(),
            is_restart: found.is_none(),
            is_last: true,
        };
        let mut reader = BufReader::new(File::open(&self.path)?);
        reader.seek(SeekFrom::Start(lines.end.offset))?;
        let mut line = Vec::new();
        while lines.end.offset < self.bytes && reader.read_until(b'\n', &mut line)? > 0 {
            let text = String::from_utf8_lossy(&line);
            let text = text
                .trim_end_matches('\n')
                .replace(char::is_control, "\u{fffd}");
            if lines.text.len() + text.len() > PART_BYTES_MAX && !lines.text.is_empty() {
                lines.is_last = false;
                break;
            }
            // No line that a master writes is longer than a part.
            if text.len() <= PART_BYTES_MAX {
                lines.text.extend([&text, "\n"]);
            }
            lines.end = position_after(lines.end.offset, &line);
            line.clear();
        }
        Ok(lines)
    }

    /// Returns where the line of a position is now, if the log still has it.
    fn locate(&self, wanted: LogPosition) -> io::Result<Option<LogPosition>> {
        if wanted.offset == 0 {
            return Ok(Some(wanted));
        }
        let mut line = vec![0; PART_BYTES_MAX.min(wanted.line_bytes as usize)];
        if let Some(start) = wanted.offset.checked_sub(line.len() as u64)
            && wanted.offset <= self.bytes
            && self.file.read_exact_at(&mut line, start).is_ok()
            && position_after(start, &line) == wanted
        {
            return Ok(Some(wanted));
        }
        let (mut reader, mut offset) = (BufReader::new(File::open(&self.path)?), 0);
        line.clear();
        while reader.read_until(b'\n', &mut line)? > 0 {
            if line.len() == wanted.line_bytes as usize {
                let found = position_after(offset, &line);
                if found.line_hash == wanted.line_hash {
                    return Ok(Some(found));
                }
            }
            offset += line.len() as u64;
            line.clear();
        }
        Ok(None)
    }
}

/// Returns the position just after a line that begins at `start`.
fn position_after(start: u64, line: &[u8]) -> LogPosition {
    let mut hash = [0; 8];
    hash.copy_from_slice(&blake3::hash(line).as_bytes()[..8]);
    LogPosition {
        offset: start + line.len() as u64,
        line_bytes: u32::try_from(line.len()).unwrap_or(u32::MAX),
        line_hash: u64::from_le_bytes(hash),
    }
}

/// Bytes of the lines in one answer.
const PART_BYTES_MAX: usize = 512 << 10;
