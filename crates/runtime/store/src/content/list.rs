//! Lists the objects in a content store, for the scan at worker startup.

use std::collections::BTreeMap;
use std::fs::{self, ReadDir};
use std::io;
use std::path::PathBuf;

use muster_proto::Digest;

use super::segments::Segments;
use super::{ContentStore, FileUse, Stamp};

/// A listed object, whose contents have not been verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredFile {
    /// The digest under which the object is stored.
    pub digest: Digest,
    /// Length in bytes.
    pub size: u64,
    /// Modification time in nanoseconds since 1970, or 0 for an object in a segment.
    pub mtime_ns: i128,
}

/// Iterates over a store's objects: first the separate files, then the objects in segments. An
/// object that is stored in both ways is listed once.
#[derive(Debug)]
pub struct Listing<'a> {
    store: &'a ContentStore,
    /// The lengths of the objects in segments.
    segment_objects: BTreeMap<Digest, u64>,
    objects: PathBuf,
    /// The subdirectories that remain to be read, each named by one hex digit.
    dirs: std::ops::RangeInclusive<u8>,
    current_dir: Option<ReadDir>,
}

impl ContentStore {
    /// Lists the stored files without reading them. Files not named by a digest are skipped.
    pub fn list(&self) -> Listing<'_> {
        Listing {
            store: self,
            segment_objects: self.segments.as_ref().map(Segments::list).unwrap_or_default(),
            objects: self.objects(FileUse::Data),
            dirs: 0..=0xf,
            current_dir: None,
        }
    }
}

impl Iterator for Listing<'_> {
    type Item = io::Result<StoredFile>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.current_dir.as_mut().and_then(Iterator::next) {
                Some(entry) => match entry.and_then(|entry| read_stored_file(&entry)).transpose() {
                    Some(result) => {
                        return Some(result.inspect(|file| {
                            self.store.record_separate_file(file.digest);
                            self.segment_objects.remove(&file.digest);
                        }));
                    }
                    None => continue,
                },
                None => self.current_dir = None,
            }
            let Some(digit) = self.dirs.next() else {
                let (digest, size) = self.segment_objects.pop_first()?;
                return Some(Ok(StoredFile { digest, size, mtime_ns: 0 }));
            };
            let dir = self.objects.join(format!("{digit:x}"));
            match fs::read_dir(dir) {
                Ok(entries) => self.current_dir = Some(entries),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

fn read_stored_file(entry: &fs::DirEntry) -> io::Result<Option<StoredFile>> {
    let Some(Ok(digest)) = entry.file_name().to_str().map(str::parse) else {
        return Ok(None);
    };
    match entry.metadata() {
        Ok(metadata) if metadata.is_file() => {
            let Stamp { size, mtime_ns, .. } = Stamp::of(&metadata);
            Ok(Some(StoredFile { digest, size, mtime_ns }))
        }
        Ok(_) => Ok(None),
        // The file was removed after the directory was read.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
