//! Reads the event log in chunks, so that users on other hosts can download it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek, SeekFrom};
use std::os::unix::fs::FileExt;

use muster_proto::wire::{EventLines, LogPosition};

use super::EventLog;

impl EventLog {
    /// Returns the next chunk of lines after `position`, which identifies the last line that the
    /// reader has seen.
    ///
    /// That line may have moved, because the file was rewritten or a standby master took over with
    /// its own copy. If the line no longer exists, reading restarts from the beginning.
    pub(super) fn read_lines(&self, position: LogPosition) -> io::Result<EventLines> {
        let start = self.locate(position)?;
        let mut lines = EventLines {
            text: String::new(),
            end: start.unwrap_or_default(),
            is_restart: start.is_none(),
            is_last: true,
        };
        let mut reader = BufReader::new(File::open(&self.path)?);
        reader.seek(SeekFrom::Start(lines.end.offset))?;
        let mut line = Vec::new();
        while lines.end.offset < self.bytes && reader.read_until(b'\n', &mut line)? > 0 {
            let text = String::from_utf8_lossy(&line);
            let text = text.trim_end_matches('\n').replace(char::is_control, "\u{fffd}");
            if lines.text.len() + text.len() > CHUNK_BYTES_MAX && !lines.text.is_empty() {
                lines.is_last = false;
                break;
            }
            // Skip a line that is larger than a whole chunk. A master never writes one.
            if text.len() <= CHUNK_BYTES_MAX {
                lines.text.extend([&text, "\n"]);
            }
            lines.end = position_after(lines.end.offset, &line);
            line.clear();
        }
        Ok(lines)
    }

    /// Finds the line that `position` refers to by its length and hash, and returns its current
    /// position. Returns `None` if the line was dropped.
    fn locate(&self, position: LogPosition) -> io::Result<Option<LogPosition>> {
        if position.offset == 0 {
            return Ok(Some(position));
        }
        let mut line = vec![0; CHUNK_BYTES_MAX.min(position.line_bytes as usize)];
        if let Some(start) = position.offset.checked_sub(line.len() as u64)
            && position.offset <= self.bytes
            && self.file.read_exact_at(&mut line, start).is_ok()
            && position_after(start, &line) == position
        {
            return Ok(Some(position));
        }
        // The line is no longer at its old offset, so search the whole file.
        let mut reader = BufReader::new(File::open(&self.path)?);
        let mut offset = 0;
        line.clear();
        while reader.read_until(b'\n', &mut line)? > 0 {
            if line.len() == position.line_bytes as usize {
                let candidate = position_after(offset, &line);
                if candidate.line_hash == position.line_hash {
                    return Ok(Some(candidate));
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

/// Maximum total size of the lines in one response.
const CHUNK_BYTES_MAX: usize = 512 << 10;
