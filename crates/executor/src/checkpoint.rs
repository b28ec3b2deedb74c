//! Saves and restores the snapshots of tasks with checkpoints.
//!
//! `named_state` decides whether an attempt has saved anything, `restore` copies a snapshot into a
//! sandbox, and this module builds a snapshot from the collected files.

mod layout;
mod named_state;
mod restore;

use std::io;

use muster_proto::outcome::{CapturedStream, ReturnedFile};
use muster_proto::task::{Checkpoint, FileRef, InputFile, InputKind};
use muster_proto::{RelPath, Span};
use muster_store::content::ContentStore;

use crate::message::{FinishedRun, RunSpec};

pub(crate) use layout::Layout;
pub(crate) use named_state::{NamedState, named_outputs};

/// What a sandbox contributes to a snapshot besides the outputs of its result.
#[derive(Debug, Default)]
pub(crate) struct SavedFiles {
    /// Outputs that are returned only after a success, and files that no option names.
    pub outputs: Vec<ReturnedFile>,
    pub layout: Layout,
    /// The paths of the files that no option names, until they are collected.
    pub undeclared: Vec<RelPath>,
}

/// Returns the snapshot of a run that has saved its state.
///
/// # Errors
/// Fails if the snapshot cannot be written to the store.
pub(crate) fn snapshot(
    store: &ContentStore,
    run: &RunSpec,
    finished: &FinishedRun,
    saved: &SavedFiles,
) -> io::Result<Checkpoint> {
    let Some(spec) = run
        .checkpoint
        .as_ref()
        .filter(|_| named_outputs(run).next().is_some())
    else {
        // A batch job declares no checkpoint files and restarts from the beginning.
        return Ok(Checkpoint::default());
    };
    let outputs = finished.outputs.iter().chain(&saved.outputs);
    let layout = postcard::to_stdvec(&saved.layout).map_err(io::Error::other)?;
    Ok(Checkpoint {
        files: outputs.map(ReturnedFile::to_input).collect(),
        withheld: saved.outputs.len() as u32,
        layout: store_bytes(store, &layout)?.map(|file| part("layout", file)),
        stdout: stream_file(store, &finished.stdout)?.map(|file| part("stdout", file)),
        stderr: stream_file(store, &finished.stderr)?.map(|file| part("stderr", file)),
        run_time: spec.previous.run_time + finished.wall.max(Span(1)),
        charged_time: Span::ZERO,
        empty_stops: 0,
        is_final: false,
    })
}

fn stream_file(store: &ContentStore, stream: &CapturedStream) -> io::Result<Option<FileRef>> {
    match stream.file {
        Some(digest) => Ok(Some(FileRef {
            digest,
            bytes: stream.bytes,
        })),
        None => store_bytes(store, &stream.tail),
    }
}

fn store_bytes(store: &ContentStore, bytes: &[u8]) -> io::Result<Option<FileRef>> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let mut writer = store.writer(bytes.len() as u64)?;
    writer.write_all(bytes)?;
    let (digest, bytes) = writer.finish(None)?;
    Ok(Some(FileRef { digest, bytes }))
}

/// Describes a part of a snapshot that is not a sandbox file. `name` only appears in messages.
fn part(name: &str, file: FileRef) -> InputFile {
    let name = RelPath::new(&format!("(checkpoint's {name})")).expect("plain words are a path");
    InputFile {
        name,
        file,
        kind: InputKind::Data,
    }
}
