//! Buffers output on disk until `--keep-order` can print it, because any number of tasks may end
//! while an earlier task is still running.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use muster_session::StreamContents;

use super::streams::TaggedStreams;

/// An on-disk map from a task's row to its output.
#[derive(Debug)]
pub struct SpilledStreams {
    dir: PathBuf,
    /// `None` while the map is empty.
    files: Option<SpillFiles>,
}

#[derive(Debug)]
struct SpillFiles {
    /// A sparse file with eight bytes for each row: the offset of its record, or 0.
    index: File,
    /// One record per row, with three length-prefixed fields: the tag that precedes each printed
    /// line (0), standard output (1) and standard error (2).
    records: File,
    /// The offset of the next record.
    end: u64,
    row_count: u64,
}

impl SpilledStreams {
    /// Creates an empty map whose files are in `dir`.
    pub fn new(dir: &Path) -> SpilledStreams {
        SpilledStreams { dir: dir.to_owned(), files: None }
    }

    /// Returns whether no row is stored.
    pub fn is_empty(&self) -> bool {
        self.files.is_none()
    }

    /// Stores the streams of a row.
    pub fn insert(&mut self, row: u64, streams: TaggedStreams) -> io::Result<()> {
        let mut record = Vec::new();
        let tag = StreamContents::Memory(streams.tag.into_bytes());
        for (field, contents) in
            [tag, streams.written.stdout, streams.written.stderr].iter().enumerate()
        {
            if let StreamContents::File(path) = contents {
                fs::rename(path, field_path(&self.dir, row, field))?;
                record.extend(IN_OWN_FILE.to_le_bytes());
            } else {
                let bytes = contents.read()?;
                record.extend((bytes.len() as u64).to_le_bytes());
                record.extend(bytes);
            }
        }
        let files = match &mut self.files {
            Some(files) => files,
            none => none.insert(SpillFiles {
                index: tempfile::tempfile_in(&self.dir)?,
                records: tempfile::tempfile_in(&self.dir)?,
                // Start at 1, because offset 0 in the index means that a row is absent.
                end: 1,
                row_count: 0,
            }),
        };
        files.records.write_all_at(&record, files.end)?;
        files.index.write_all_at(&files.end.to_le_bytes(), row.saturating_mul(8))?;
        files.end += record.len() as u64;
        files.row_count += 1;
        Ok(())
    }

    /// Removes and returns a row's output, if stored. Rows must be taken in ascending order.
    pub fn take(&mut self, row: u64) -> io::Result<Option<TaggedStreams>> {
        let Some(files) = &mut self.files else {
            return Ok(None);
        };
        let mut offset = read_number(&files.index, row * 8)?;
        if offset == 0 {
            return Ok(None);
        }
        let mut read_field = |field| -> io::Result<StreamContents> {
            let length = read_number(&files.records, offset)?;
            offset += 8;
            if length == IN_OWN_FILE {
                return Ok(StreamContents::File(field_path(&self.dir, row, field)));
            }
            let mut bytes = vec![0; length as usize];
            files.records.read_exact_at(&mut bytes, offset)?;
            offset += length;
            Ok(StreamContents::Memory(bytes))
        };
        let tag = String::from_utf8(read_field(0)?.read()?).map_err(io::Error::other)?;
        let mut streams = TaggedStreams { tag, ..TaggedStreams::default() };
        streams.written.stdout = read_field(1)?;
        streams.written.stderr = read_field(2)?;
        files.row_count -= 1;
        if files.row_count == 0 {
            self.files = None;
        }
        Ok(Some(streams))
    }
}

fn read_number(file: &File, offset: u64) -> io::Result<u64> {
    let mut bytes = [0; 8];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(u64::from_le_bytes(bytes))
}

fn field_path(dir: &Path, row: u64, field: usize) -> PathBuf {
    dir.join(format!("row-{row}.{field}"))
}

/// Stored in place of a field's length if the field is in a separate file. Long streams are kept in
/// separate files.
const IN_OWN_FILE: u64 = u64::MAX;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_round_trip_and_leave_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let mut spilled = SpilledStreams::new(dir.path());
        for row in [9_u8, 2] {
            let long = dir.path().join("long");
            fs::write(&long, [row; 5_000]).unwrap();
            let mut streams = TaggedStreams { tag: row.to_string(), ..TaggedStreams::default() };
            streams.written.stdout = StreamContents::File(long);
            streams.written.stderr = StreamContents::Memory(vec![row]);
            spilled.insert(row.into(), streams).unwrap();
        }
        for row in 0..12_u8 {
            let taken = spilled.take(row.into()).unwrap().map(|TaggedStreams { written, tag }| {
                (tag, written.stdout.read().unwrap(), written.stderr.read().unwrap())
            });
            let expected = (row.to_string(), vec![row; 5_000], vec![row]);
            assert_eq!(taken, [2, 9].contains(&row).then_some(expected));
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
