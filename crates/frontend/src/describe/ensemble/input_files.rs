//! Hashes input files and collects them for upload.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_executor::glob::ExcludedPaths;
use muster_proto::task::{FileAttributes, FileRef, InputKind};
use muster_proto::{Digest, SourceUrl};
use muster_store::{DiskHashCache, Stamp};

use super::EnsembleError;
use super::directory_files::{ArchiveEntry, LocalFile, attributes_of, list_directory};
use super::generated_files::GeneratedFiles;
use crate::connect::client::DataFinder;
use crate::describe::url_inputs::UrlInputs;
use crate::records::dirs;

/// The input files of an ensemble. Each is hashed once unless it changes, and returned to be sent once for each
/// part that needs it: the master deletes files when the tasks of earlier parts have ended.
#[derive(Debug, Default)]
pub struct InputFiles {
    digests: DiskHashCache,
    /// The digests of files that were read for their fingerprints a moment ago.
    pub(crate) just_hashed: crate::records::fingerprint::HashedFiles,
    hashed: BTreeMap<PathBuf, HashedFile>,
    /// Each directory is read once, however many tasks name it.
    directories: BTreeMap<PathBuf, Arc<PackedDirectory>>,
    /// The number of files listed in `directories`.
    listed_count: usize,
    handed_out: BTreeSet<Digest>,
    files: Vec<(Digest, PathBuf)>,
    /// Files fetched from URLs, in a directory of `generated`.
    url_inputs: Option<UrlInputs>,
    /// Copies of files to which others write, by their paths.
    copies: BTreeMap<PathBuf, PathBuf>,
    /// Finds files at sites.
    finder: Option<DataFinder>,
    /// The files that were found at sites.
    at_sites: BTreeMap<String, (FileRef, InputKind)>,
    /// The entries of `at_sites` that the ensemble has not recorded yet.
    pub(super) new_at_sites: Vec<(String, Digest)>,
    /// Archives, pieces and copies, kept until they are sent.
    generated: GeneratedFiles,
}

/// A directory whose archives are written.
#[derive(Debug)]
pub(super) struct PackedDirectory {
    /// The files that are sent by themselves.
    pub separate: Vec<LocalFile>,
    pub archives: Vec<FileRef>,
    archive_paths: Vec<PathBuf>,
}

#[derive(Debug)]
struct HashedFile {
    stamp: Stamp,
    file: FileRef,
}

impl InputFiles {
    /// Creates a set that uses the user's cache of digests, which outlives the command.
    pub fn with_hash_cache() -> InputFiles {
        InputFiles {
            digests: dirs::digests(),
            ..InputFiles::default()
        }
    }

    /// Finds inputs that lie at sites.
    #[must_use]
    pub fn with_site_data(self, finder: DataFinder) -> InputFiles {
        InputFiles {
            finder: Some(finder),
            ..self
        }
    }

    /// Returns the contents that `SITE:NAME/PATH` names; none if the text has another form, or if there is such a file here.
    pub(super) fn site_data(&mut self, text: &str) -> Option<io::Result<(FileRef, InputKind)>> {
        let place = super::site_inputs::place_of(text)?;
        if let Some(known) = self.at_sites.get(text) {
            return Some(Ok(*known));
        }
        let found = self.finder.as_ref()?.find_input(&place);
        if let Ok(input) = &found {
            self.at_sites.insert(text.to_owned(), *input);
            self.new_at_sites.push((text.to_owned(), input.0.digest));
        }
        Some(found)
    }

    /// Adds the file `path`; returns its contents, its permissions and its time.
    pub(super) fn add_file(
        &mut self,
        path: &Path,
    ) -> Result<(FileRef, FileAttributes), EnsembleError> {
        let failed = |source| EnsembleError::file(path, source);
        let metadata = fs::metadata(path).map_err(failed)?;
        let attributes = attributes_of(&metadata);
        if let Some(copy) = self.copies.get(path).cloned() {
            let copied = self.add_generated(&copy).map_err(failed)?;
            return Ok((copied, attributes));
        }
        let has_changed =
            || fs::metadata(path).is_ok_and(|now| Stamp::of(&now) != Stamp::of(&metadata));
        let file = match self.hash_file(path, &metadata) {
            // Another process is writing to the file.
            Err(_) if has_changed() => {
                let copy = self.copy_changing(path, metadata.len()).map_err(failed)?;
                self.add_generated(&copy).map_err(failed)?
            }
            hashed => hashed.map_err(failed)?,
        };
        Ok((file, attributes))
    }

    /// Copies a file that has changed since it was added, up to its current length. The copy is
    /// uploaded instead of the original.
    pub(crate) fn copy_changed(&mut self, path: &Path) -> io::Result<()> {
        let bytes = fs::metadata(path)?.len();
        self.copy_changing(path, bytes).map(drop)
    }

    fn copy_changing(&mut self, path: &Path, bytes: u64) -> io::Result<PathBuf> {
        let copy = self.generated.copy_start(path, bytes)?;
        self.copies.insert(path.to_owned(), copy.clone());
        Ok(copy)
    }

    fn hash_file(&mut self, path: &Path, metadata: &Metadata) -> io::Result<FileRef> {
        let stamp = Stamp::of(metadata);
        if let Some(hashed) = self.hashed.get(path)
            && hashed.stamp == stamp
        {
            return Ok(self.hand_out(hashed.file, path));
        }
        if !metadata.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let (digest, bytes) = match self.just_hashed.get(path) {
            Some((hashed, digest)) if *hashed == stamp => (*digest, stamp.size),
            Some(_) | None => self.digests.hash(path)?,
        };
        let file = self.hand_out(FileRef { digest, bytes }, path);
        if self.hashed.len() >= HASHED_FILES_MAX {
            self.hashed.clear();
        }
        self.hashed
            .insert(path.to_owned(), HashedFile { stamp, file });
        Ok(file)
    }

    /// Adds the archives of a directory. It is listed and packed when the first task names it.
    pub(super) fn add_directory(
        &mut self,
        path: &Path,
        excluded: &ExcludedPaths,
    ) -> io::Result<Arc<PackedDirectory>> {
        if let Some(known) = self.directories.get(path).cloned() {
            for (file, path) in known.archives.iter().zip(&known.archive_paths) {
                self.hand_out(*file, path);
            }
            return Ok(known);
        }
        let listed = list_directory(path, excluded)?;
        let paths = (listed.archived.iter()).map(|group| self.generated.write_archive(group));
        let archive_paths: Vec<PathBuf> = paths.collect::<io::Result<_>>()?;
        let archives = archive_paths.iter().map(|path| self.add_generated(path));
        let packed = Arc::new(PackedDirectory {
            archives: archives.collect::<io::Result<_>>()?,
            separate: listed.separate,
            archive_paths,
        });
        if self.listed_count >= HASHED_FILES_MAX {
            self.directories.clear();
            self.listed_count = 0;
        }
        self.listed_count += packed.separate.len() + packed.archives.len();
        self.directories
            .insert(path.to_owned(), Arc::clone(&packed));
        Ok(packed)
    }

    /// Adds an archive. The same entries give the same contents.
    pub(super) fn add_archive(&mut self, entries: &[ArchiveEntry]) -> io::Result<FileRef> {
        let archive = self.generated.write_archive(entries)?;
        self.add_generated(&archive)
    }

    /// Adds the file that `url` names. Each URL is fetched once.
    pub(super) fn add_url(&mut self, url: &str) -> io::Result<FileRef> {
        let url_inputs = match &mut self.url_inputs {
            Some(url_inputs) => url_inputs,
            none => none.insert(UrlInputs::new(self.generated.create_dir("urls")?)),
        };
        let fetched = url_inputs.fetch(url)?;
        Ok(self.hand_out(fetched.file, &fetched.path))
    }

    /// Adds a file to the current part, and returns it.
    fn hand_out(&mut self, file: FileRef, path: &Path) -> FileRef {
        if self.handed_out.insert(file.digest) {
            self.files.push((file.digest, path.to_owned()));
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
        self.handed_out.clear();
        std::mem::take(&mut self.files)
    }

    /// Returns the URLs of files fetched since the last call, if other sites may use them.
    pub(super) fn take_source_urls(&mut self) -> Vec<(FileRef, SourceUrl)> {
        let url_inputs = self.url_inputs.as_ref();
        url_inputs.map_or_else(Vec::new, UrlInputs::take_source_urls)
    }
}

/// Files whose digests are kept in memory; beyond that, all are hashed again.
const HASHED_FILES_MAX: usize = 100_000;
