//! Hashes the inputs of a task and prepares their upload.
//!
//! The application describes each input with a *spec* (`NewInput`). A spec becomes one or more
//! *files* (`InputFile`), each a name and a digest in the task's body. A file whose contents are on
//! this host also has an *upload* (`QueueInput`), which holds its local path.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use muster_proto::limits::{LISTED_BYTES_MAX, LISTED_FILES_MAX};
use muster_proto::sync::Locked as _;
use muster_proto::task::{FileRef, InputFile, InputKind, TaskBody};
use muster_proto::{Digest, HERE, RelPath};
use muster_store::FileError;
use muster_store::glob::ExcludedPaths;

use super::{InputSource, InvalidTask, NewInput, QueueInput, QueueInputs, parse_name};
use crate::ensemble::directory_files::{ArchiveEntry, DirectoryFiles, LocalFile};
use crate::sandbox_name::outside_relative_name;
use crate::url_inputs::{UrlInputs, parse_url};

/// Prepares the inputs of all tasks of one queue.
#[derive(Debug)]
pub struct TaskInputs {
    /// Caches the digests of local files, and holds in-memory data until it is uploaded.
    inputs: Mutex<QueueInputs>,
    /// Downloads the inputs that are URLs.
    pub url_inputs: UrlInputs,
}

impl TaskInputs {
    /// Keeps data from memory in `buffers_dir`, and downloads of URLs in `web_dir`.
    pub fn new(buffers_dir: PathBuf, web_dir: PathBuf) -> TaskInputs {
        TaskInputs {
            inputs: Mutex::new(QueueInputs::new(buffers_dir)),
            url_inputs: UrlInputs::new(web_dir),
        }
    }

    /// Hashes a task's inputs. Returns a task body that lists the files, and the task's uploads.
    ///
    /// # Errors
    /// Fails if an input cannot be read, or a name or kind is invalid.
    pub fn add(
        &self,
        mut specs: Vec<NewInput>,
        excluded: &ExcludedPaths,
    ) -> Result<(TaskBody, Vec<QueueInput>), InvalidTask> {
        // Download each URL, and continue with the path of the local copy.
        for NewInput { source, .. } in &mut specs {
            if let InputSource::Path(path) | InputSource::Software(path) = source
                && let Some(url) = path.to_str().and_then(parse_url)
            {
                let fetched = self.url_inputs.fetch(url);
                *path = fetched.map_err(|error| FileError::new(&*path, error))?.path;
            }
        }
        let archived = take_archived(&mut specs);
        let mut cache = self.inputs.locked();
        let mut files = Vec::with_capacity(specs.len());
        let mut body = TaskBody::default();
        let mut uploads: Vec<QueueInput> = Vec::with_capacity(specs.len());
        let result = specs.into_iter().try_for_each(|spec| {
            let added = match &spec {
                NewInput {
                    source: InputSource::Path(path) | InputSource::Named(path),
                    kind: None,
                    ..
                } if path.is_dir() => add_directory(&mut cache, path, name_of(&spec)?, excluded)?,
                NewInput { source: InputSource::Software(_), .. } => {
                    let (file, upload) = add_input(&mut cache, spec)?;
                    body.software = Some(Box::new(file));
                    uploads.extend(upload);
                    Vec::new()
                }
                _ => vec![add_input(&mut cache, spec)?],
            };
            for (file, upload) in added {
                files.push(file);
                uploads.extend(upload);
            }
            Ok(())
        });
        let result = result.and_then(|()| {
            archived.iter().try_for_each(|entries| {
                let name = root_path();
                let archive = cache.add_archive(entries)?;
                let file = archive.file;
                let kind = archive.kind;
                files.push(InputFile { name, file, kind });
                uploads.push(archive);
                Ok(())
            })
        });
        let result = result.and_then(|()| check_names(&mut files));
        if let Err(error) = result {
            cache.release_buffers(buffers(&uploads));
            return Err(error);
        }
        body.inputs = files.into();
        Ok((body, uploads))
    }

    /// Releases the in-memory buffers of a task that is not submitted.
    pub fn release_buffers(&self, buffers: Vec<Digest>) {
        self.inputs.locked().release_buffers(buffers);
    }
}

/// Returns the digests of the uploads that came from memory.
pub fn buffers(uploads: &[QueueInput]) -> Vec<Digest> {
    let buffers = uploads.iter().filter(|upload| upload.is_buffer);
    buffers.map(|upload| upload.file.digest).collect()
}

/// If a task has too many inputs to list individually, removes the smaller files from `specs` and
/// returns them grouped into archives.
fn take_archived(specs: &mut Vec<NewInput>) -> Vec<Vec<ArchiveEntry>> {
    let total_name_bytes: usize = specs.iter().map(|spec| spec.name.len()).sum();
    if specs.len() <= LISTED_FILES_MAX && total_name_bytes <= LISTED_BYTES_MAX {
        return Vec::new();
    }
    // Two inputs with the same name are not archived, so that `check_names` can compare their
    // contents. Their name maps to `None`.
    let mut by_name: BTreeMap<Vec<u8>, Option<LocalFile>> = BTreeMap::new();
    let name_bytes = |spec: &NewInput| Some(name_of(spec).ok()?.as_bytes().into_owned());
    for spec in specs.iter() {
        let Some(name) = name_bytes(spec) else {
            continue;
        };
        let file = local_file(spec, &name);
        by_name.entry(name).and_modify(|existing| *existing = None).or_insert(file);
    }
    let archived =
        DirectoryFiles::split_by_size(by_name.into_values().flatten().collect()).archived;
    let packed = BTreeSet::from_iter(archived.iter().flatten().map(ArchiveEntry::name));
    specs.retain(|spec| !name_bytes(spec).is_some_and(|name| packed.contains(&name[..])));
    archived
}

/// Returns the input as a `LocalFile` if it can be archived: a regular local file whose name is
/// inside the task's directory.
fn local_file(spec: &NewInput, name: &[u8]) -> Option<LocalFile> {
    let (InputSource::Path(path) | InputSource::Named(path)) = &spec.source else {
        return None;
    };
    let metadata = path.metadata().ok()?;
    (metadata.is_file() && spec.kind.is_none() && !name.starts_with(b"../")).then(|| LocalFile {
        name: name.to_vec(),
        path: path.clone(),
        bytes: metadata.len(),
    })
}

fn root_path() -> RelPath {
    RelPath::new(HERE).expect("the directory itself is a path")
}

/// Hashes the contents of the directory `path`, which the task sees as `dir_name`. Returns each
/// file with its upload.
fn add_directory(
    cache: &mut QueueInputs,
    path: &Path,
    dir_name: RelPath,
    excluded: &ExcludedPaths,
) -> Result<Vec<(InputFile, Option<QueueInput>)>, InvalidTask> {
    let entries = cache.add_directory(path, excluded);
    let entries = entries.map_err(|error| FileError::new(path, error))?;
    let files = entries.into_iter().map(|(relative_name, upload)| {
        let name = match relative_name.as_str() {
            "" => dir_name.clone(),
            relative_name => {
                let name = format!("{dir_name}/{relative_name}");
                RelPath::new(&name)
                    .map_err(|reason| InvalidTask::invalid(format!("{name:?}: {reason}")))?
            }
        };
        let file = upload.file;
        let kind = upload.kind;
        Ok((InputFile { name, file, kind }, Some(upload)))
    });
    files.collect()
}

/// Drops duplicate inputs, and fails if different files have the same name. Archives may share a
/// name, which is the directory that they are unpacked into.
fn check_names(files: &mut Vec<InputFile>) -> Result<(), InvalidTask> {
    let mut seen = BTreeMap::new();
    let mut clash = None;
    files.retain(|input| {
        if input.kind == InputKind::Archive {
            return true;
        }
        match seen.insert(input.name.clone(), input.file) {
            Some(previous) if previous != input.file => {
                clash = Some(input.name.clone());
                true
            }
            previous => previous.is_none(),
        }
    });
    match clash {
        Some(name) => Err(InvalidTask::invalid(format!("two inputs are called {name}"))),
        None => Ok(()),
    }
}

/// Returns an input's path relative to the task's directory. Only a file that the command names
/// (`InputSource::Named`) may have a path that starts with `..`.
fn name_of(spec: &NewInput) -> Result<RelPath, InvalidTask> {
    let is_named = matches!(spec.source, InputSource::Named(_));
    let outside_name = is_named.then(|| outside_relative_name(&spec.name)).flatten();
    outside_name.map_or_else(|| parse_name(&spec.name), Ok)
}

/// Hashes one input, and returns its file and its upload. A reference to a file at a site has no
/// upload.
fn add_input(
    cache: &mut QueueInputs,
    spec: NewInput,
) -> Result<(InputFile, Option<QueueInput>), InvalidTask> {
    let name = name_of(&spec)?;
    let NewInput { source, kind, .. } = spec;
    let upload = match source {
        InputSource::Piece(path, (first, last)) => {
            let added = cache.add_piece(&path, first, last);
            added.map_err(|error| FileError::new(&path, error))?
        }
        InputSource::Bytes(bytes) => cache.add_bytes(&bytes)?,
        InputSource::Path(path) | InputSource::Named(path) | InputSource::Software(path) => {
            // The path may really be a reference to another task's output that is kept at a site.
            if let Some(file) = path.to_str().and_then(FileRef::of_reference) {
                let kind = kind.unwrap_or(InputKind::Data);
                return Ok((InputFile { name, file, kind }, None));
            }
            cache.add_file(&path).map_err(|error| FileError::new(&path, error))?
        }
    };
    let file = upload.file;
    let kind = kind.unwrap_or(upload.kind);
    Ok((InputFile { name, file, kind }, Some(upload)))
}
