//! Converts the inputs that an application specifies (`NewInput`) into a task's hashed input files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_executor::glob::ExcludedPaths;
use muster_proto::limits::{LISTED_BYTES_MAX, LISTED_FILES_MAX};
use muster_proto::task::{FileRef, InputFile, InputKind, TaskBody};
use muster_proto::{Digest, HERE, RelPath};

use super::{CallError, InputSource, NewInput, QueueInput, QueueInputs, parse_name};
use crate::FileError;
use crate::describe::ensemble::directory_files::{ArchiveEntry, DirectoryFiles, LocalFile};
use crate::describe::sandbox_name::outside_relative_name;
use crate::describe::url_inputs::{UrlInputs, parse_url};
use crate::local::scratch::Scratch;

/// The inputs of a queue's tasks.
#[derive(Debug)]
pub struct TaskInputs {
    /// Inputs from files and memory.
    pub inputs: Arc<Mutex<QueueInputs>>,
    /// Inputs from URLs.
    pub url_inputs: Arc<UrlInputs>,
}

impl TaskInputs {
    /// Creates directories in `scratch` for in-memory buffers and for URL downloads.
    ///
    /// # Errors
    /// Fails if the directories cannot be created.
    pub fn new(scratch: &Scratch) -> io::Result<TaskInputs> {
        let inputs = QueueInputs::new(scratch.create_dir("buffers")?);
        Ok(TaskInputs {
            inputs: Arc::new(Mutex::new(inputs)),
            url_inputs: Arc::new(UrlInputs::new(scratch.create_dir("web")?)),
        })
    }

    /// Hashes a task's inputs. Returns a task body with these inputs, and the inputs whose data is
    /// on this host.
    ///
    /// # Errors
    /// Fails if an input cannot be read, or a name or kind is invalid.
    pub fn add(
        &self,
        mut task_inputs: Vec<NewInput>,
        excluded: &ExcludedPaths,
    ) -> Result<(TaskBody, Vec<QueueInput>), CallError> {
        // Download each URL, and continue with the path of the local copy.
        for NewInput { source, .. } in &mut task_inputs {
            if let InputSource::Path(path) | InputSource::Software(path) = source
                && let Some(url) = path.to_str().and_then(parse_url)
            {
                let fetched = self.url_inputs.fetch(url);
                *path = fetched.map_err(|error| FileError::new(&*path, error))?.path;
            }
        }
        let archived = take_archived(&mut task_inputs);
        let mut inputs = self.lock();
        let mut files = Vec::with_capacity(task_inputs.len());
        let mut body = TaskBody::default();
        let mut local_inputs: Vec<QueueInput> = Vec::with_capacity(task_inputs.len());
        let result = task_inputs.into_iter().try_for_each(|input| {
            let new_files = match &input {
                NewInput {
                    source: InputSource::Path(path) | InputSource::Named(path),
                    kind: None,
                    ..
                } if path.is_dir() => add_directory(&mut inputs, path, name_of(&input)?, excluded)?,
                NewInput {
                    source: InputSource::Software(_),
                    ..
                } => {
                    let (file, input) = add_input(&mut inputs, input)?;
                    body.software = Some(Box::new(file));
                    local_inputs.extend(input);
                    Vec::new()
                }
                _ => vec![add_input(&mut inputs, input)?],
            };
            for (file, input) in new_files {
                files.push(file);
                local_inputs.extend(input);
            }
            Ok(())
        });
        let result = result.and_then(|()| {
            archived.iter().try_for_each(|entries| {
                let (name, archive) = (root_path(), inputs.add_archive(entries)?);
                let (file, kind) = (archive.file, archive.kind);
                files.push(InputFile { name, file, kind });
                local_inputs.push(archive);
                Ok(())
            })
        });
        let result = result.and_then(|()| check_names(&mut files));
        if let Err(error) = result {
            inputs.release_buffers(buffers(&local_inputs));
            return Err(error);
        }
        body.inputs = files.into();
        Ok((body, local_inputs))
    }

    /// Releases the in-memory buffers of a task that is not submitted.
    pub fn release_buffers(&self, buffers: Vec<Digest>) {
        self.lock().release_buffers(buffers);
    }

    fn lock(&self) -> MutexGuard<'_, QueueInputs> {
        self.inputs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the digests of inputs that came from memory.
pub fn buffers(inputs: &[QueueInput]) -> Vec<Digest> {
    let buffers = inputs.iter().filter(|input| input.is_buffer);
    buffers.map(|input| input.file.digest).collect()
}

/// If a task has too many inputs to list individually, removes the smaller files and returns them
/// grouped into archives.
fn take_archived(inputs: &mut Vec<NewInput>) -> Vec<Vec<ArchiveEntry>> {
    let total_name_bytes: usize = inputs.iter().map(|input| input.name.len()).sum();
    if inputs.len() <= LISTED_FILES_MAX && total_name_bytes <= LISTED_BYTES_MAX {
        return Vec::new();
    }
    // Two inputs with the same name are not archived, so that `check_names` can compare their
    // contents. Their name maps to `None`.
    let mut by_name: BTreeMap<Vec<u8>, Option<LocalFile>> = BTreeMap::new();
    let name_bytes = |input: &NewInput| Some(name_of(input).ok()?.as_bytes().into_owned());
    for input in inputs.iter() {
        let Some(name) = name_bytes(input) else {
            continue;
        };
        let file = local_file(input, &name);
        by_name
            .entry(name)
            .and_modify(|existing| *existing = None)
            .or_insert(file);
    }
    let archived =
        DirectoryFiles::split_by_size(by_name.into_values().flatten().collect()).archived;
    let packed = BTreeSet::from_iter(archived.iter().flatten().map(ArchiveEntry::name));
    inputs.retain(|input| !name_bytes(input).is_some_and(|name| packed.contains(&name[..])));
    archived
}

/// Returns the input as a `LocalFile` if it can be archived: a regular local file whose name is
/// inside the task's directory.
fn local_file(input: &NewInput, name: &[u8]) -> Option<LocalFile> {
    let (InputSource::Path(path) | InputSource::Named(path)) = &input.source else {
        return None;
    };
    let metadata = path.metadata().ok()?;
    (metadata.is_file() && input.kind.is_none() && !name.starts_with(b"../")).then(|| LocalFile {
        name: name.to_vec(),
        path: path.clone(),
        bytes: metadata.len(),
    })
}

fn root_path() -> RelPath {
    RelPath::new(HERE).expect("the directory itself is a path")
}

/// Adds the contents of the directory `path` under the name `dir_name`.
fn add_directory(
    inputs: &mut QueueInputs,
    path: &Path,
    dir_name: RelPath,
    excluded: &ExcludedPaths,
) -> Result<Vec<(InputFile, Option<QueueInput>)>, CallError> {
    let entries = inputs.add_directory(path, excluded);
    let entries = entries.map_err(|error| FileError::new(path, error))?;
    let files = entries.into_iter().map(|(relative_name, input)| {
        let name = match relative_name.as_str() {
            "" => dir_name.clone(),
            relative_name => {
                let name = format!("{dir_name}/{relative_name}");
                RelPath::new(&name)
                    .map_err(|reason| CallError::invalid(format!("{name:?}: {reason}")))?
            }
        };
        let (file, kind) = (input.file, input.kind);
        Ok((InputFile { name, file, kind }, Some(input)))
    });
    files.collect()
}

/// Drops duplicate inputs, and fails if different files have the same name. Archives may share a
/// name, which is the directory that they are unpacked into.
fn check_names(files: &mut Vec<InputFile>) -> Result<(), CallError> {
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
        Some(name) => Err(CallError::invalid(format!("two inputs are called {name}"))),
        None => Ok(()),
    }
}

/// Returns an input's path relative to the task's directory. Only a file that the command names
/// (`InputSource::Named`) may have a path that starts with `..`.
fn name_of(input: &NewInput) -> Result<RelPath, CallError> {
    let is_named = matches!(input.source, InputSource::Named(_));
    let outside_name = is_named
        .then(|| outside_relative_name(&input.name))
        .flatten();
    outside_name.map_or_else(|| parse_name(&input.name), Ok)
}

/// Adds an input. The second value is `None` if its contents are not on this host.
fn add_input(
    inputs: &mut QueueInputs,
    input: NewInput,
) -> Result<(InputFile, Option<QueueInput>), CallError> {
    let (name, NewInput { source, kind, .. }) = (name_of(&input)?, input);
    let input = match source {
        InputSource::Piece(path, (first, last)) => {
            let added = inputs.add_piece(&path, first, last);
            added.map_err(|error| FileError::new(&path, error))?
        }
        InputSource::Bytes(bytes) => inputs.add_bytes(&bytes)?,
        InputSource::Path(path) | InputSource::Named(path) | InputSource::Software(path) => {
            // The path may really be a reference to another task's output that is kept at a site.
            if let Some(file) = path.to_str().and_then(FileRef::of_reference) {
                let kind = kind.unwrap_or(InputKind::Data);
                return Ok((InputFile { name, file, kind }, None));
            }
            inputs
                .add_file(&path)
                .map_err(|error| FileError::new(&path, error))?
        }
    };
    let (file, kind) = (input.file, kind.unwrap_or(input.kind));
    Ok((InputFile { name, file, kind }, Some(input)))
}
