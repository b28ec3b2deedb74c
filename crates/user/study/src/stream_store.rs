//! Stores the tail of each recorded task's standard output and error, within a size limit that all
//! runs share.
//!
//! Output is appended to segment files, which are deleted whole, oldest first. Successful and
//! unsuccessful tasks use separate segments, and those of successful tasks are deleted first. A
//! run's record refers to each task's output with a `StreamPlace`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use muster_host::clock::wall_ms;
use serde::{Deserialize, Serialize};

use crate::dirs;

/// The location of a task's streams in a segment: standard output, followed by standard error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamPlace {
    segment: String,
    offset: u64,
    /// The number of bytes that the task wrote to standard output and to standard error. Only the
    /// last `STREAM_BYTES_MAX` bytes of each are stored.
    pub written: [u64; 2],
}

/// Appends the streams of one command's tasks.
#[derive(Debug)]
pub struct StreamWriter {
    dir: PathBuf,
    bytes_max: u64,
    /// The open segments for successful and for unsuccessful tasks.
    segments: [Option<Segment>; 2],
}

#[derive(Debug)]
struct Segment {
    name: String,
    file: File,
    bytes: u64,
}

impl StreamWriter {
    /// Creates a writer for the state directory `state`.
    pub fn new(state: &Path) -> StreamWriter {
        StreamWriter {
            dir: state.join(STREAMS_DIR),
            bytes_max: STREAMS_BYTES_MAX,
            segments: [None, None],
        }
    }

    /// Stores the tails of a task's standard output and error, each given with the length of the
    /// whole stream. Returns `None` if both are empty.
    ///
    /// # Errors
    /// Fails if the segment cannot be written.
    pub fn add(
        &mut self,
        tails: [(Vec<u8>, u64); 2],
        has_succeeded: bool,
    ) -> io::Result<Option<StreamPlace>> {
        let [(mut bytes, stdout_len), (stderr_tail, stderr_len)] = tails;
        bytes.extend(stderr_tail);
        if bytes.is_empty() {
            return Ok(None);
        }
        let kind = usize::from(!has_succeeded);
        let segment_bytes_max = self.bytes_max / FULL_SEGMENTS_MAX;
        // Take the segment out while writing, so that it is not reused after an error leaves its
        // length unknown.
        let current = self.segments[kind]
            .take()
            .filter(|segment| segment.bytes + bytes.len() as u64 <= segment_bytes_max);
        let mut segment = current.map_or_else(|| self.begin_segment(SEGMENT_SUFFIXES[kind]), Ok)?;
        segment.file.write_all(&bytes)?;
        let location = StreamPlace {
            segment: segment.name.clone(),
            offset: segment.bytes,
            written: [stdout_len, stderr_len],
        };
        segment.bytes += bytes.len() as u64;
        self.segments[kind] = Some(segment);
        Ok(Some(location))
    }

    fn begin_segment(&self, suffix: &str) -> io::Result<Segment> {
        dirs::create_private(&self.dir)?;
        self.evict_segments()?;
        let mut options = OpenOptions::new();
        options.append(true).create_new(true).mode(0o600);
        let mut ms = wall_ms();
        loop {
            let name = format!("{ms:015}{suffix}");
            match options.open(self.dir.join(&name)) {
                Ok(file) => {
                    return Ok(Segment { name, file, bytes: 0 });
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => ms += 1,
                Err(error) => return Err(error),
            }
        }
    }

    /// Deletes old segments until two more full segments fit within `bytes_max`.
    fn evict_segments(&self) -> io::Result<()> {
        let entries = fs::read_dir(&self.dir)?.flatten().filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let bytes = entry.metadata().ok()?.len().max(SEGMENT_BYTES_MIN);
            Some((name.ends_with(SEGMENT_SUFFIXES[1]), name, bytes))
        });
        let mut segments = Vec::from_iter(entries);
        // Each entry is `(is_failed, name, bytes)`, so successes sort first, and oldest first.
        segments.sort();
        let mut total: u64 = segments.iter().map(|(.., bytes)| bytes).sum();
        for (_, name, bytes) in segments {
            if total + 2 * self.bytes_max / FULL_SEGMENTS_MAX <= self.bytes_max {
                break;
            }
            // Ignore errors, because another command may be removing it too.
            drop(fs::remove_file(self.dir.join(name)));
            total -= bytes;
        }
        Ok(())
    }
}

impl StreamPlace {
    /// Reads the stored tails of stdout and stderr. Returns `None` if their segment has been
    /// deleted.
    pub fn read(&self, state: &Path) -> Option<[Vec<u8>; 2]> {
        let file = File::open(state.join(STREAMS_DIR).join(&self.segment)).ok()?;
        let [stdout, stderr] = self.written.map(|bytes| bytes.min(STREAM_BYTES_MAX) as usize);
        let mut bytes = vec![0; stdout + stderr];
        file.read_exact_at(&mut bytes, self.offset).ok()?;
        let stderr = bytes.split_off(stdout);
        Some([bytes, stderr])
    }
}

/// Maximum number of bytes kept from the end of each stream.
pub const STREAM_BYTES_MAX: u64 = 64 << 10;
/// Maximum total size of all stored streams.
pub const STREAMS_BYTES_MAX: u64 = 256 << 20;
/// The number of full segments that fit in `STREAMS_BYTES_MAX`.
const FULL_SEGMENTS_MAX: u64 = 64;
/// The minimum size charged for a segment, which bounds the number of segments.
const SEGMENT_BYTES_MIN: u64 = 32 << 10;
/// The file name suffixes of segments for successful and for unsuccessful tasks.
const SEGMENT_SUFFIXES: [&str; 2] = [".ok", ".failed"];
/// The directory of the segments, below the state directory.
const STREAMS_DIR: &str = "streams";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_keeps_the_size_limit_and_spares_failures() {
        let state = tempfile::tempdir().expect("a temporary directory is created");
        let mut writer = StreamWriter::new(state.path());
        writer.bytes_max = 8 << 20;
        let mut add = |n: u8, has_succeeded| {
            let stdout = [vec![0; STREAM_BYTES_MAX as usize - 1], vec![n]].concat();
            writer
                .add([(stdout, 70_001), (vec![n], 1)], has_succeeded)
                .expect("the segment is written")
                .expect("the streams are not empty")
        };
        let failed = add(0, false);
        // 200 tails of 64 KiB take 12.5 MiB, which exceeds the limit of 8 MiB.
        let done = Vec::from_iter((1..=200).map(|n| add(n, true)));

        let [stdout, stderr] =
            failed.read(state.path()).expect("the failed task's streams are not evicted");
        assert_eq!((stdout.len(), stderr, failed.written), (64 << 10, vec![0], [70_001, 1]));
        assert_eq!(done[0].read(state.path()), None);
        let [stdout, stderr] =
            done[199].read(state.path()).expect("the newest streams are not evicted");
        assert_eq!((stdout.last(), stderr), (Some(&200), vec![200]));
        let segments = fs::read_dir(state.path().join(STREAMS_DIR))
            .expect("the segment directory exists")
            .flatten();
        let bytes: u64 =
            segments.map(|entry| entry.metadata().expect("the segment has metadata").len()).sum();
        assert!((6 << 20..=8 << 20).contains(&bytes), "{bytes}");
    }
}
