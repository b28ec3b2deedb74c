//! Hashes input files and collects them for upload.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_proto::task::{FileAttributes, FileRef, InputKind};
use muster_proto::{Digest, SourceUrl};
use muster_store::glob::ExcludedPaths;
use muster_store::{DiskHashCache, Stamp};
use muster_study::dirs;

use super::EnsembleError;
use super::directory_files::{ArchiveEntry, LocalFile, attributes_of, list_directory};
use super::generated_files::GeneratedFiles;
use crate::site_storage::{SiteStorage, find_site_input};
use crate::url_inputs::UrlInputs;

/// Collects the input files of a run, one batch of tasks at a time.
///
/// A file is hashed once unless it changes. It is queued for upload in every batch that needs it,
/// because the master may delete it once the tasks of earlier batches have ended.
#[derive(Debug, Default)]
pub struct InputFiles {
    /// The on-disk cache of digests, which outlives this command.
    hash_cache: DiskHashCache,
    /// Digests that were just computed to find out which inputs changed since an earlier run. They
    /// are reused here to avoid hashing the files twice.
    pub just_hashed: muster_study::fingerprint::HashedFiles,
    /// Cache of the files that this or an earlier batch has added.
    added_files: BTreeMap<PathBuf, HashedFile>,
    /// Cache of packed directories, so that each is read once however many tasks name it.
    directories: BTreeMap<PathBuf, Arc<PackedDirectory>>,
    /// The number of files listed in `directories`.
    directory_file_count: usize,
    queued_digests: BTreeSet<Digest>,
    pending_uploads: Vec<(Digest, PathBuf)>,
    /// Files fetched from URLs, stored in a subdirectory of `generated`.
    url_inputs: Option<UrlInputs>,
    /// Snapshots of files that were still being written, keyed by the original path.
    snapshots: BTreeMap<PathBuf, PathBuf>,
    /// Looks up files in site storage.
    finder: Option<Box<dyn SiteStorage>>,
    /// Cache of the files found in site storage.
    site_files: BTreeMap<String, (FileRef, InputKind)>,
    /// The path and digest of each recent addition to `site_files`, until the caller takes them.
    pub(super) new_site_files: Vec<(String, Digest)>,
    /// The temporary directory that holds archives, `--piece` byte ranges and snapshots until they
    /// are sent.
    generated: GeneratedFiles,
}

/// An input directory after its archives have been written.
#[derive(Debug)]
pub(super) struct PackedDirectory {
    /// The files that are uploaded individually.
    pub separate: Vec<LocalFile>,
    pub archives: Vec<FileRef>,
    archive_paths: Vec<PathBuf>,
    /// The contents of the only archive, or `None` if there are several archives.
    pub entries: Option<Vec<ArchiveEntry>>,
}

#[derive(Debug)]
struct HashedFile {
    /// The file's metadata when it was hashed. A different stamp means that the file changed.
    stamp: Stamp,
    file: FileRef,
}

impl InputFiles {
    /// Creates a collector that uses the user's on-disk hash cache.
    pub fn with_hash_cache() -> InputFiles {
        InputFiles { hash_cache: dirs::digests(), ..InputFiles::default() }
    }

    /// Enables looking up inputs in site storage.
    #[must_use]
    pub fn with_site_data(self, finder: impl SiteStorage + 'static) -> InputFiles {
        InputFiles { finder: Some(Box::new(finder)), ..self }
    }

    /// Looks up `SITE:NAME/PATH` in site storage. Returns `None` if `text` has another form or
    /// names a local file.
    pub(super) fn find_at_site(&mut self, text: &str) -> Option<io::Result<(FileRef, InputKind)>> {
        let place = crate::site_storage::parse_site_path(text)?;
        if let Some(cached) = self.site_files.get(text) {
            return Some(Ok(*cached));
        }
        let finder = self.finder.as_ref()?;
        let lookup =
            find_site_input(&place, |place| finder.request_file(&place.site, place.path.as_str()))
                .and_then(|answer| answer.map_err(io::Error::other));
        if let Ok(input) = &lookup {
            self.site_files.insert(text.to_owned(), *input);
            self.new_site_files.push((text.to_owned(), input.0.digest));
        }
        Some(lookup)
    }

    /// Hashes `path` and queues it for upload. Returns its digest and size, and its attributes.
    pub(super) fn add_file(
        &mut self,
        path: &Path,
    ) -> Result<(FileRef, FileAttributes), EnsembleError> {
        let to_error = |source| EnsembleError::file(path, source);
        let metadata = fs::metadata(path).map_err(to_error)?;
        let attributes = attributes_of(&metadata);
        if let Some(copy) = self.snapshots.get(path).cloned() {
            let snapshot = self.add_generated(&copy).map_err(to_error)?;
            return Ok((snapshot, attributes));
        }
        let has_changed =
            || fs::metadata(path).is_ok_and(|current| Stamp::of(&current) != Stamp::of(&metadata));
        let file = match self.hash_file(path, &metadata) {
            // Another process is writing to the file, so upload a snapshot instead.
            Err(_) if has_changed() => {
                let copy = self.take_snapshot(path, metadata.len()).map_err(to_error)?;
                self.add_generated(&copy).map_err(to_error)?
            }
            result => result.map_err(to_error)?,
        };
        Ok((file, attributes))
    }

    /// Copies a file that has changed since it was added, up to its current length. The copy is
    /// uploaded instead of the original.
    pub fn snapshot_changed_file(&mut self, path: &Path) -> io::Result<()> {
        let bytes = fs::metadata(path)?.len();
        self.take_snapshot(path, bytes).map(drop)
    }

    fn take_snapshot(&mut self, path: &Path, bytes: u64) -> io::Result<PathBuf> {
        let copy = self.generated.copy_prefix(path, bytes)?;
        self.snapshots.insert(path.to_owned(), copy.clone());
        Ok(copy)
    }

    fn hash_file(&mut self, path: &Path, metadata: &Metadata) -> io::Result<FileRef> {
        let stamp = Stamp::of(metadata);
        if let Some(added) = self.added_files.get(path)
            && added.stamp == stamp
        {
            return Ok(self.queue_upload(added.file, path));
        }
        if !metadata.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let (digest, bytes) = match self.just_hashed.get(path) {
            Some((stamp_when_hashed, digest)) if *stamp_when_hashed == stamp => {
                (*digest, stamp.size)
            }
            Some(_) | None => self.hash_cache.hash(path)?,
        };
        let file = self.queue_upload(FileRef { digest, bytes }, path);
        if self.added_files.len() >= HASHED_FILES_MAX {
            self.added_files.clear();
        }
        self.added_files.insert(path.to_owned(), HashedFile { stamp, file });
        Ok(file)
    }

    /// Adds the archives of a directory. It is listed and packed when the first task names it.
    pub(super) fn add_directory(
        &mut self,
        path: &Path,
        excluded: &ExcludedPaths,
    ) -> io::Result<Arc<PackedDirectory>> {
        if let Some(cached) = self.directories.get(path).cloned() {
            for (file, path) in cached.archives.iter().zip(&cached.archive_paths) {
                self.queue_upload(*file, path);
            }
            return Ok(cached);
        }
        let contents = list_directory(path, excluded)?;
        let paths = (contents.archived.iter()).map(|group| self.generated.write_archive(group));
        let archive_paths: Vec<PathBuf> = paths.collect::<io::Result<_>>()?;
        let archives = archive_paths.iter().map(|path| self.add_generated(path));
        let packed = Arc::new(PackedDirectory {
            archives: archives.collect::<io::Result<_>>()?,
            separate: contents.separate,
            archive_paths,
            entries: <[_; 1]>::try_from(contents.archived).ok().map(|[entries]| entries),
        });
        if self.directory_file_count >= HASHED_FILES_MAX {
            self.directories.clear();
            self.directory_file_count = 0;
        }
        self.directory_file_count += packed.separate.len() + packed.archives.len();
        self.directories.insert(path.to_owned(), Arc::clone(&packed));
        Ok(packed)
    }

    /// Writes an archive of `entries` and queues it for upload.
    pub(super) fn add_archive(&mut self, entries: &[ArchiveEntry]) -> io::Result<FileRef> {
        let archive = self.generated.write_archive(entries)?;
        self.add_generated(&archive)
    }

    /// Adds the file that `url` names. Each URL is fetched once.
    pub(super) fn add_url(&mut self, url: &str) -> io::Result<FileRef> {
        let url_inputs = match &mut self.url_inputs {
            Some(url_inputs) => url_inputs,
            slot => slot.insert(UrlInputs::new(self.generated.create_dir("urls")?)),
        };
        let fetched = url_inputs.fetch(url)?;
        Ok(self.queue_upload(fetched.file, &fetched.path))
    }

    /// Queues a file for upload with the current batch, unless it is already queued.
    fn queue_upload(&mut self, file: FileRef, path: &Path) -> FileRef {
        if self.queued_digests.insert(file.digest) {
            self.pending_uploads.push((file.digest, path.to_owned()));
        }
        file
    }

    /// Adds the bytes from `first` to `last` of a file, inclusive.
    pub(super) fn add_piece(&mut self, path: &Path, first: u64, last: u64) -> io::Result<FileRef> {
        let piece = self.generated.write_piece(path, first, last)?;
        self.add_generated(&piece)
    }

    fn add_generated(&mut self, path: &Path) -> io::Result<FileRef> {
        self.hash_file(path, &fs::metadata(path)?)
    }

    /// Returns the files added since the last call.
    pub(super) fn take_files(&mut self) -> Vec<(Digest, PathBuf)> {
        self.queued_digests.clear();
        std::mem::take(&mut self.pending_uploads)
    }

    /// Returns the files fetched since the last call that sites may download directly, each with
    /// its URL.
    pub(super) fn take_source_urls(&mut self) -> Vec<(FileRef, SourceUrl)> {
        let url_inputs = self.url_inputs.as_ref();
        url_inputs.map_or_else(Vec::new, UrlInputs::take_source_urls)
    }
}

/// Maximum number of entries in the in-memory caches. A full cache is cleared.
const HASHED_FILES_MAX: usize = 100_000;
