//! Saves and restores checkpoints.
//!
//! `named_state` decides whether an attempt has saved anything, `restore` copies a snapshot into a
//! sandbox, and this module builds a snapshot from the collected files.

mod layout;
mod named_state;
mod restore;

use std::io;

use muster_proto::outcome::{CapturedStream, ReturnedFile};
use muster_proto::task::{Checkpoint, FileRef, InputFile, InputKind, ReturnWhen};
use muster_proto::{RelPath, Span};
use muster_store::content::ContentStore;

use crate::message::{ExecutionSpec, ExitReason, FinishedExecution};

pub(crate) use layout::Layout;
pub(crate) use named_state::{CheckpointHashes, checkpoint_outputs};

/// The extra files that are saved for a snapshot. An interrupted attempt's result has only the
/// outputs that the user receives even on failure, which may not be enough to continue from.
#[derive(Debug, Default)]
pub(crate) struct SavedFiles {
    /// Whether the execution has ended by itself, so that the snapshot will probably be dropped.
    pub is_provisional: bool,
    /// Whether a signal may have killed a filter such as `tee` before it had written everything.
    pub has_lost_output: bool,
    /// The outputs that a successful execution lacks, because the user receives them only on
    /// failure.
    pub returned: Vec<ReturnedFile>,
    /// The files that the user does not receive: the outputs that are returned only on success, and
    /// the files in `undeclared`.
    pub withheld: Vec<ReturnedFile>,
    /// What the files' contents do not show, such as permissions and symbolic links.
    pub layout: Layout,
    /// The paths of files that the next attempt needs although they are not declared as outputs,
    /// such as an input that the task has modified.
    pub undeclared: Vec<RelPath>,
}

/// Builds the snapshot of an attempt that has saved its state. `execution` specifies the attempt,
/// and `finished` is its result.
///
/// # Errors
/// Fails if the snapshot cannot be written to the store.
pub(crate) fn build_snapshot(
    store: &ContentStore,
    execution: &ExecutionSpec,
    finished: &FinishedExecution,
    saved: &SavedFiles,
) -> io::Result<Checkpoint> {
    let Some(spec) =
        execution.checkpoint.as_ref().filter(|_| checkpoint_outputs(execution).next().is_some())
    else {
        // Return an empty snapshot, because a task that declares no checkpoint files restarts from
        // the beginning.
        return Ok(Checkpoint::default());
    };
    let outputs = finished.outputs.iter().filter(|output| !output.is_unchanged);
    let outputs = outputs.chain(&saved.returned).chain(&saved.withheld);
    let files = Vec::from_iter(outputs.map(ReturnedFile::to_input));
    // The outputs of a success may include files that the user must not get after an interruption.
    let mixes_outputs = finished.reason == ExitReason::Exited(0)
        && execution.outputs.iter().any(|output| output.when == ReturnWhen::Success);
    let layout = postcard::to_vec(&saved.layout).map_err(io::Error::other)?;
    Ok(Checkpoint {
        withheld: if mixes_outputs { files.len() } else { saved.withheld.len() } as u32,
        files,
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
        has_lost_output: saved.has_lost_output || spec.previous.has_lost_output,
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
