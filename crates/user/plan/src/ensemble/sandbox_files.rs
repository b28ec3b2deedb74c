//! Collects the input files for a task's sandbox and detects name conflicts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_proto::task::{FileRef, InputFile, InputKind};
use muster_proto::{HERE, RelPath, os_text};
use muster_store::glob::ExcludedPaths;

use super::direct_inputs::is_within;
use super::directory_files::{ArchiveEntry, DirectoryFiles, LocalFile, group_into_archives};
use super::input_files::PackedDirectory;
use super::{EnsembleError, InputFiles};
use crate::sandbox_name::InvalidName;

/// The input files of one task, keyed by their names in the sandbox.
pub(super) struct SandboxFiles {
    task_number: u64,
    /// The paths to exclude from input directories and patterns.
    pub excluded: Arc<ExcludedPaths>,
    files: BTreeMap<RelPath, SandboxFile>,
    /// The directories that were added, some of which may have been removed from `files` since.
    directories: BTreeMap<RelPath, Arc<PackedDirectory>>,
    /// The names of recently added inputs, without the files inside directories. `add_explicit`
    /// uses this list to learn what its callback has added.
    added_names: Vec<RelPath>,
    /// The inputs named by options such as `--input`, rather than found in the command's arguments.
    explicit: Vec<RelPath>,
    /// The `--software` package, which is not placed in the sandbox.
    pub software: Option<Box<InputFile>>,
}

/// A file or directory in the sandbox.
struct SandboxFile {
    /// The path on this host.
    path: PathBuf,
    contents: Contents,
}

enum Contents {
    /// The local file at `path`, which is read once all files are known.
    Local,
    /// Contents that are already hashed: one file, or several archives that form one directory.
    Stored(Vec<FileRef>, InputKind),
}

impl SandboxFile {
    /// Returns references to the contents, hashing a local file if necessary.
    fn digests(&self, input_files: &mut InputFiles) -> Result<Vec<FileRef>, EnsembleError> {
        match &self.contents {
            Contents::Local => Ok(vec![input_files.add_file(&self.path)?.0]),
            Contents::Stored(files, _) => Ok(files.clone()),
        }
    }
}

impl SandboxFiles {
    pub(super) fn new(number: u64, excluded: &Arc<ExcludedPaths>) -> SandboxFiles {
        SandboxFiles {
            excluded: Arc::clone(excluded),
            task_number: number,
            files: BTreeMap::new(),
            directories: BTreeMap::new(),
            added_names: Vec::new(),
            explicit: Vec::new(),
            software: None,
        }
    }

    /// Calls `add`, and marks the added files as explicit: an option such as `--input` has named
    /// them.
    pub(super) fn add_explicit(
        &mut self,
        add: impl FnOnce(&mut SandboxFiles) -> Result<(), EnsembleError>,
    ) -> Result<(), EnsembleError> {
        self.added_names.clear();
        add(self)?;
        self.explicit.append(&mut self.added_names);
        Ok(())
    }

    /// Returns the names of the inputs that come from options.
    pub(super) fn explicit_names(&self) -> &[RelPath] {
        &self.explicit
    }

    /// Returns the sandbox name and local path of each local file.
    pub(super) fn local_files(&self) -> Vec<(RelPath, PathBuf)> {
        let local_entries =
            self.files.iter().filter(|(_, file)| matches!(file.contents, Contents::Local));
        local_entries.map(|(name, file)| (name.clone(), file.path.clone())).collect()
    }

    /// Returns the names and paths of the local files that are not part of an input directory.
    /// Returns nothing if the task has so many files that they are archived.
    pub(super) fn standalone_files(&self) -> Vec<(RelPath, PathBuf)> {
        if self.files.len() > SEPARATE_FILES_MAX {
            return Vec::new();
        }
        let stored =
            self.files.iter().filter(|(_, file)| matches!(file.contents, Contents::Stored(..)));
        let directories = Vec::from_iter(stored.map(|(name, _)| name));
        let mut files = self.local_files();
        files.retain(|(name, _)| {
            name.levels_up() == 0 && !directories.iter().any(|root| is_within(name, root))
        });
        files
    }

    pub(super) fn remove_file(&mut self, name: &RelPath) {
        self.files.remove(name);
    }

    /// Removes `root` and everything below it.
    pub(super) fn remove(&mut self, root: &RelPath) {
        self.files.retain(|name, _| name.below(root).is_none());
    }

    /// Adds the file or directory `path`.
    pub(super) fn add_path(
        &mut self,
        input_files: &mut InputFiles,
        name: &RelPath,
        path: &Path,
    ) -> Result<(), EnsembleError> {
        let to_error = |source| EnsembleError::file(path, source);
        if !fs::metadata(path).map_err(to_error)?.is_dir() {
            self.added_names.push(name.clone());
            return self.add_file(input_files, name.clone(), path);
        }
        let packed = input_files.add_directory(path, &self.excluded).map_err(to_error)?;
        for file in &packed.separate {
            let relative_name = os_text::encode_except(&file.name, char::is_control);
            let text = format!("{name}/{relative_name}");
            let file_name =
                RelPath::new(&text).map_err(|source| InvalidName { name: text, source })?;
            self.add_file(input_files, file_name, &file.path)?;
        }
        let archives = packed.archives.clone();
        self.directories.insert(name.clone(), packed);
        self.insert(input_files, name.clone(), path, archives, InputKind::Archive)
    }

    fn add_file(
        &mut self,
        input_files: &mut InputFiles,
        name: RelPath,
        path: &Path,
    ) -> Result<(), EnsembleError> {
        if let Some(existing) = self.files.get(&name)
            && existing.path != path
            && existing.digests(input_files)? != [input_files.add_file(path)?.0]
        {
            return Err(self.name_conflict_error(name, path));
        }
        let file = SandboxFile { path: path.to_owned(), contents: Contents::Local };
        self.files.entry(name).or_insert(file);
        Ok(())
    }

    /// Adds contents that are already hashed, such as an archive, a byte range or a file at a site.
    pub(super) fn insert(
        &mut self,
        input_files: &mut InputFiles,
        name: RelPath,
        path: &Path,
        files: Vec<FileRef>,
        kind: InputKind,
    ) -> Result<(), EnsembleError> {
        if let Some(existing) = self.files.get(&name)
            && existing.digests(input_files)? != files
        {
            return Err(self.name_conflict_error(name, path));
        }
        let path = path.to_owned();
        let contents = Contents::Stored(files, kind);
        self.added_names.push(name.clone());
        self.files.insert(name, SandboxFile { path, contents });
        Ok(())
    }

    /// Adds an empty directory with the attributes of `path`, unless there is already an input at
    /// or below `name`.
    pub(super) fn add_empty_directory(
        &mut self,
        input_files: &mut InputFiles,
        name: &RelPath,
        path: &Path,
    ) -> Result<(), EnsembleError> {
        let prefix = format!("{name}/");
        let is_inside =
            |existing: &RelPath| existing == name || existing.as_str().starts_with(&prefix);
        if self.files.keys().any(is_inside) {
            return Ok(());
        }
        let to_error = |source| EnsembleError::file(path, source);
        let root = [ArchiveEntry::root(path).map_err(to_error)?];
        let archive = input_files.add_archive(&root).map_err(to_error)?;
        self.insert(input_files, name.clone(), path, vec![archive], InputKind::Archive)
    }

    /// Hashes the files and returns the task's inputs. If there are many, all but the largest are
    /// packed into archives.
    pub(super) fn into_inputs(
        mut self,
        input_files: &mut InputFiles,
    ) -> Result<Vec<InputFile>, EnsembleError> {
        let mut archived = self.take_archived();
        archived.extend(self.take_small_directories());
        let mut inputs = Vec::new();
        for (name, SandboxFile { path, contents }) in self.files {
            let (files, kind) = match contents {
                Contents::Stored(files, kind) => (files, kind),
                Contents::Local => {
                    let (file, attributes) = input_files.add_file(&path)?;
                    (vec![file], InputKind::File(attributes))
                }
            };
            let input = |file| InputFile { name: name.clone(), file, kind };
            inputs.extend(files.into_iter().map(input));
        }
        for group in archived {
            let archive = input_files.add_archive(&group);
            let file = archive.map_err(|source| EnsembleError::file(Path::new("."), source))?;
            inputs.push(InputFile {
                name: RelPath::new(HERE).expect("the directory itself is a path"),
                file,
                kind: InputKind::Archive,
            });
        }
        Ok(inputs)
    }

    /// If there are too many files to upload individually, removes the smaller ones and returns
    /// them grouped into archives.
    fn take_archived(&mut self) -> Vec<Vec<ArchiveEntry>> {
        if self.files.len() <= SEPARATE_FILES_MAX {
            return Vec::new();
        }
        let local_entries = self.files.iter().filter_map(|(name, file)| {
            let may_pack = matches!(file.contents, Contents::Local) && name.levels_up() == 0;
            let bytes = may_pack.then(|| fs::metadata(&file.path).ok())??.len();
            let name = name.as_bytes().into_owned();
            let path = file.path.clone();
            Some(LocalFile { name, path, bytes })
        });
        let DirectoryFiles { archived, .. } =
            DirectoryFiles::split_by_size(local_entries.collect());
        let packed = BTreeSet::from_iter(archived.iter().flatten().map(ArchiveEntry::name));
        self.files.retain(|name, _| !packed.contains(&*name.as_bytes()));
        archived
    }

    /// If there are too many directories for an archive each, removes the small ones and returns
    /// their entries grouped into common archives.
    fn take_small_directories(&mut self) -> Vec<Vec<ArchiveEntry>> {
        if self.directories.len() <= SEPARATE_FILES_MAX {
            return Vec::new();
        }
        let mut merged = Vec::new();
        for (name, packed) in self.directories.iter().filter(|(name, _)| name.levels_up() == 0) {
            if let Some(entries) = &packed.entries
                && self.files.remove(name).is_some()
            {
                merged.extend(entries.iter().map(|entry| entry.below(&name.as_bytes())));
            }
        }
        group_into_archives(&merged)
    }

    fn name_conflict_error(&self, name: RelPath, other: &Path) -> EnsembleError {
        let one = self.files.get(&name).map(|existing| existing.path.clone());
        EnsembleError::SameName {
            number: self.task_number,
            name,
            one: one.unwrap_or_default(),
            other: other.to_owned(),
        }
    }
}

/// Maximum number of files, and of directories, per task that are uploaded individually.
const SEPARATE_FILES_MAX: usize = 1_024;
