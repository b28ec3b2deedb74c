//! Saves and restores checkpoints. A checkpoint is a snapshot of an interrupted task's files and
//! output streams, from which the task's next attempt continues.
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
pub(crate) use named_state::{CheckpointHashes, checkpoint_outputs};

/// The extra files that are saved for a snapshot. An interrupted attempt's result has only the
/// outputs that the user receives even on failure, which may not be enough to continue from.
#[derive(Debug, Default)]
pub(crate) struct SavedFiles {
    /// The files that were collected only for the snapshot: the outputs that the user receives only
    /// on success, and the files in `undeclared`.
    pub outputs: Vec<ReturnedFile>,
    /// What the files' contents do not show, such as permissions and symbolic links.
    pub layout: Layout,
    /// The paths of files that the next attempt needs although they are not declared as outputs,
    /// such as an input that the task has modified.
    pub undeclared: Vec<RelPath>,
}

/// Builds the snapshot of an attempt that has saved its state. `run` specifies the attempt, and
/// `finished` is its result.
///
/// # Errors
/// Fails if the snapshot cannot be written to the store.
pub(crate) fn build_snapshot(
    store: &ContentStore,
    run: &RunSpec,
    finished: &FinishedRun,
    saved: &SavedFiles,
) -> io::Result<Checkpoint> {
    let Some(spec) = run.checkpoint.as_ref().filter(|_| checkpoint_outputs(run).next().is_some())
    else {
        // Return an empty snapshot, because a task that declares no checkpoint files restarts from
        // the beginning.
        return Ok(Checkpoint::default());
    };
    let outputs = finished.outputs.iter().chain(&saved.outputs);
    let layout = postcard::to_stdvec(&saved.layout).map_err(io::Error::other)?;
    Ok(Checkpoint {
        files: outputs.map(ReturnedFile::to_input).collect(),
        // The number of entries at the end of `files` that are only for the next attempt, and are
        // not delivered to the user.
        withheld: saved.outputs.len() as u32,
        layout: store_bytes(store, &layout)?.map(|file| to_snapshot_input("layout", file)),
        stdout: store_stream(store, &finished.stdout)?
            .map(|file| to_snapshot_input("stdout", file)),
        stderr: store_stream(store, &finished.stderr)?
            .map(|file| to_snapshot_input("stderr", file)),
        // Add at least one time unit, because each checkpoint must have a higher run time.
        run_time: spec.previous.run_time + finished.wall.max(Span(1)),
        charged_time: Span::ZERO,
        empty_stops: 0,
        is_final: false,
    })
}

/// Returns a stream's stored file. A stream that is only in memory is stored first.
fn store_stream(store: &ContentStore, stream: &CapturedStream) -> io::Result<Option<FileRef>> {
    match stream.file {
        Some(digest) => Ok(Some(FileRef { digest, bytes: stream.bytes })),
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

/// Wraps the encoded `Layout` (file metadata) or an output stream as an input of the next attempt.
/// `name` only appears in messages.
fn to_snapshot_input(name: &str, file: FileRef) -> InputFile {
    let name =
        RelPath::new(&format!("(checkpoint's {name})")).expect("the fixed name is a valid path");
    InputFile { name, file, kind: InputKind::Data }
}
