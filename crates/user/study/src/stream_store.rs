//! Stores what recorded tasks have printed. Output is appended to *segment* files, and a run's
//! record refers to each task's output with a [`StreamPlace`].
//!
//! Whole streams are in the data directory. Each of their segments belongs to one run, and is
//! deleted with the run's record.
//!
//! A local `muster run` keeps only tails, in the state directory and within a size limit that all
//! runs share. Their segments are deleted oldest first, beginning with those of successful tasks.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use muster_host::clock::wall_ms;
use muster_proto::os_text::{local_path, text_of};
use serde::{Deserialize, Serialize};

use crate::dirs;

/// The location of a task's streams in a segment: standard output, followed by standard error. The
/// default location has no segment, and stands for streams that could not be stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamPlace {
    /// The name of a segment of tails, or empty.
    segment: String,
    /// The path of a segment of whole streams. A relative path starts at the state directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) path: Option<String>,
    offset: u64,
    /// The number of bytes that the task wrote to standard output and to standard error.
    pub written: [u64; 2],
    /// The number of bytes stored from the end of each stream. The records of release 0.7 and
    /// earlier lack it, because they always have up to [`TAIL_BYTES_MAX`] bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stored: Option<[u64; 2]>,
}

/// The stored part of one stream.
#[derive(Debug)]
pub struct StoredStream {
    pub path: PathBuf,
    /// The stream's place in the file.
    pub range: Range<u64>,
}

/// How much of a task's streams is stored, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Retention {
    /// All of it, as long as the record of the run exists.
    Whole { run: u64 },
    /// The last [`TAIL_BYTES_MAX`] bytes, until later tasks need the space.
    Tail { has_succeeded: bool },
}

/// Appends the streams of one command's tasks.
#[derive(Debug)]
pub struct StreamWriter {
    state: PathBuf,
    tails_bytes_max: u64,
    segments: BTreeMap<Retention, Segment>,
}

#[derive(Debug)]
struct Segment {
    file: File,
    /// The location of the next task's streams.
    end: StreamPlace,
}

impl StreamWriter {
    /// Creates a writer for the records in the state directory `state`.
    pub fn new(state: &Path) -> StreamWriter {
        StreamWriter {
            state: state.to_owned(),
            tails_bytes_max: TAILS_BYTES_MAX,
            segments: BTreeMap::new(),
        }
    }

    /// Stores the streams of a task that has `written` these numbers of bytes. `copy` is called
    /// with 0 for standard output and 1 for standard error, and writes what `retention` asks for.
    ///
    /// # Errors
    /// Fails if the segment cannot be written.
    pub fn add(
        &mut self,
        retention: Retention,
        written: [u64; 2],
        copy: impl Fn(usize, &mut File) -> io::Result<()>,
    ) -> io::Result<StreamPlace> {
        let has_room = |segment: &Segment| {
            matches!(retention, Retention::Whole { .. })
                || segment.end.offset + 2 * TAIL_BYTES_MAX
                    <= self.tails_bytes_max / FULL_SEGMENTS_MAX
        };
        let current = self.segments.remove(&retention).filter(has_room);
        let mut segment = current.map_or_else(|| self.begin_segment(retention), Ok)?;
        let start = segment.end.offset;
        let mut append = |index| {
            copy(index, &mut segment.file)?;
            segment.file.stream_position()
        };
        let (middle, end) = match append(0).and_then(|middle| Ok((middle, append(1)?))) {
            Ok(ends) => ends,
            Err(error) => {
                // Free the space of the incomplete copy, because the disk may be full.
                segment.file.set_len(start).ok();
                return Err(error);
            }
        };
        let stored = [middle - start, end - middle];
        let written = [0, 1].map(|index| written[index].max(stored[index]));
        let location = StreamPlace { written, stored: Some(stored), ..segment.end.clone() };
        segment.end.offset = end;
        if self.segments.len() >= OPEN_SEGMENTS_MAX {
            self.segments.pop_first();
        }
        self.segments.insert(retention, segment);
        Ok(location)
    }

    fn begin_segment(&self, retention: Retention) -> io::Result<Segment> {
        let (dir, prefix, suffix) = match retention {
            Retention::Whole { run } => {
                let data = dirs::data().map_err(|error| io::Error::other(error.to_string()))?;
                (data.join(PRINTED_DIR), format!("{run}-"), "")
            }
            Retention::Tail { has_succeeded } => {
                let suffix = SEGMENT_SUFFIXES[usize::from(!has_succeeded)];
                (self.state.join(TAILS_DIR), String::new(), suffix)
            }
        };
        dirs::create_private(&dir)?;
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        let mut ms = wall_ms();
        let (name, file) = loop {
            let name = format!("{prefix}{ms:015}{suffix}");
            match options.open(dir.join(&name)) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => ms += 1,
                opened => break (name, opened?),
            }
        };
        let mut end = StreamPlace::default();
        if matches!(retention, Retention::Whole { .. }) {
            let path = dir.join(name);
            end.path = Some(text_of(path.strip_prefix(&self.state).unwrap_or(&path)));
        } else {
            self.evict_tails(&name)?;
            end.segment = name;
        }
        Ok(Segment { file, end })
    }

    /// Deletes old segments of tails until two more full segments fit within the limit. Spares the
    /// segment `newest`.
    fn evict_tails(&self, newest: &str) -> io::Result<()> {
        let dir = self.state.join(TAILS_DIR);
        let entries = fs::read_dir(&dir)?.flatten().filter_map(|entry| {
            let name = entry.file_name().into_string().ok().filter(|name| name != newest)?;
            let bytes = entry.metadata().ok()?.len().max(SEGMENT_BYTES_MIN);
            Some((name.ends_with(SEGMENT_SUFFIXES[1]), name, bytes))
        });
        let mut segments = Vec::from_iter(entries);
        // Each entry is `(is_failed, name, bytes)`, so successes sort first, and oldest first.
        segments.sort();
        let mut total: u64 = segments.iter().map(|(.., bytes)| bytes).sum();
        for (_, name, bytes) in segments {
            if total + 2 * self.tails_bytes_max / FULL_SEGMENTS_MAX <= self.tails_bytes_max {
                break;
            }
            // Ignore errors, because another command may be removing it too.
            drop(fs::remove_file(dir.join(name)));
            total -= bytes;
        }
        Ok(())
    }
}

impl StreamPlace {
    /// Finds standard output (`index` 0) or standard error (1). Returns `None` if the stream was
    /// not stored, or its segment has been deleted or truncated.
    pub fn locate(&self, state: &Path, index: usize) -> Option<StoredStream> {
        let path = match &self.path {
            Some(path) => state.join(local_path(path)),
            None => state.join(TAILS_DIR).join(&self.segment),
        };
        let stored = self.stored.unwrap_or(self.written.map(|bytes| bytes.min(TAIL_BYTES_MAX)));
        let start = self.offset + stored[..index].iter().sum::<u64>();
        let range = start..start + stored[index];
        let metadata = path.metadata().ok()?;
        (metadata.is_file() && metadata.len() >= range.end).then_some(StoredStream { path, range })
    }
}

impl StoredStream {
    /// Opens the stream for reading.
    ///
    /// # Errors
    /// Fails if the segment cannot be opened.
    pub fn open(&self) -> io::Result<io::Take<File>> {
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(self.range.start))?;
        Ok(file.take(self.range.end - self.range.start))
    }
}

/// The directory of the segments of whole streams, below the data directory.
pub const PRINTED_DIR: &str = "printed";
/// Maximum length of a tail.
pub const TAIL_BYTES_MAX: u64 = 64 << 10;
/// Maximum total size of all tails.
const TAILS_BYTES_MAX: u64 = 256 << 20;
/// The number of full segments that fit in `TAILS_BYTES_MAX`.
const FULL_SEGMENTS_MAX: u64 = 64;
/// Maximum number of segments that a writer keeps open.
const OPEN_SEGMENTS_MAX: usize = 64;
/// The minimum size charged for a segment, which bounds the number of segments.
const SEGMENT_BYTES_MIN: u64 = 32 << 10;
/// The file name suffixes of segments for successful and for unsuccessful tasks.
const SEGMENT_SUFFIXES: [&str; 2] = [".ok", ".failed"];
/// The directory of the segments of tails, below the state directory.
const TAILS_DIR: &str = "streams";

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn eviction_keeps_the_size_limit_and_spares_failures() {
        let state = tempfile::tempdir().expect("a temporary directory is created");
        let mut writer = StreamWriter::new(state.path());
        writer.tails_bytes_max = 8 << 20;
        let mut add = |n: u8, has_succeeded| {
            let tails = [[vec![0; TAIL_BYTES_MAX as usize - 1], vec![n]].concat(), vec![n]];
            let copy = |index: usize, file: &mut File| file.write_all(&tails[index]);
            writer
                .add(Retention::Tail { has_succeeded }, [70_001, 1], copy)
                .expect("the segment is written")
        };
        let failed = add(0, false);
        // 200 tails of 64 KiB take 12.5 MiB, which exceeds the limit of 8 MiB.
        let done = Vec::from_iter((1..=200).map(|n| add(n, true)));

        let [stdout, stderr] =
            read(&failed, state.path()).expect("the failed task's streams are not evicted");
        assert_eq!((stdout.len(), stderr, failed.written), (64 << 10, vec![0], [70_001, 1]));
        assert_eq!(read(&done[0], state.path()), None);
        let [stdout, stderr] =
            read(&done[199], state.path()).expect("the newest streams are not evicted");
        assert_eq!((stdout.last(), stderr), (Some(&200), vec![200]));
        let segments = fs::read_dir(state.path().join(TAILS_DIR))
            .expect("the segment directory exists")
            .flatten();
        let bytes: u64 =
            segments.map(|entry| entry.metadata().expect("the segment has metadata").len()).sum();
        assert!((6 << 20..=8 << 20).contains(&bytes), "{bytes}");
    }

    #[test]
    fn tails_of_earlier_releases_are_readable() {
        let state = tempfile::tempdir().expect("a temporary directory is created");
        let stdout = vec![b'o'; 64 << 10];
        fs::create_dir(state.path().join("streams")).expect("the directory is created");
        fs::write(state.path().join("streams/1.ok"), [b"xx", &stdout[..], b"e"].concat())
            .expect("the segment is written");

        let place = serde_json::from_str(r#"{"segment":"1.ok","offset":2,"written":[70000,1]}"#);

        let place = place.expect("the location is valid");
        assert_eq!(read(&place, state.path()), Some([stdout, b"e".to_vec()]));
    }

    fn read(place: &StreamPlace, state: &Path) -> Option<[Vec<u8>; 2]> {
        let read = |index| {
            let mut bytes = Vec::new();
            place.locate(state, index)?.open().ok()?.read_to_end(&mut bytes).ok()?;
            Some(bytes)
        };
        Some([read(0)?, read(1)?])
    }
}
