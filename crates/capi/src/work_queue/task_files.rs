//! The functions of `work_queue.h` that add input and output files to a task.

use std::ffi::{c_char, c_int};

use muster_embedded::work_queue::{FileSpec, TaskFile, remote_name};
use muster_session::queue::CallError;

use super::constants::{
    WORK_QUEUE_INPUT, WORK_QUEUE_OUTPUT, work_queue_file_flags_t, work_queue_file_type_t,
};
use super::messages::checked;
use super::task_struct::work_queue_task;
use crate::boundary::{in_range, present};
use crate::text::{Text, array};

/// Adds a file or directory as an input or output. This and the following calls return 1, or 0 on an error.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_file(
    task: Option<&mut work_queue_task>,
    local: Text,
    remote: Text,
    kind: work_queue_file_type_t,
    flags: work_queue_file_flags_t,
) -> c_int {
    add_file("task_specify_file", task, &remote, || match kind {
        WORK_QUEUE_OUTPUT => Ok(FileSpec::Output(local.path()?, flags)),
        _ => require_input(kind, FileSpec::Input(local.path()?)),
    })
}

/// Adds a directory. Without `recursive`, an input directory is created empty.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_directory(
    task: Option<&mut work_queue_task>,
    local: Text,
    remote: Text,
    kind: work_queue_file_type_t,
    flags: work_queue_file_flags_t,
    recursive: c_int,
) -> c_int {
    if kind == WORK_QUEUE_INPUT && recursive == 0 {
        add_file("task_specify_directory", task, &remote, || Ok(FileSpec::EmptyDirectory))
    } else {
        work_queue_task_specify_file(task, local, remote, kind, flags)
    }
}

/// Adds the bytes of a file from `first` to `last` as an input.
#[allow(clippy::too_many_arguments, reason = "as in Work Queue")]
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_file_piece(
    task: Option<&mut work_queue_task>,
    local: Text,
    remote: Text,
    first: i64,
    last: i64,
    kind: work_queue_file_type_t,
    _flags: work_queue_file_flags_t,
) -> c_int {
    add_file("task_specify_file_piece", task, &remote, || {
        if last < first {
            return Err(CallError::invalid(
                "the last byte of a file piece is before its first byte",
            ));
        }
        require_input(
            kind,
            FileSpec::Piece(
                local.path()?,
                in_range("the first byte", first)?,
                Some(last.cast_unsigned()),
            ),
        )
    })
}

/// Adds an input with a copy of the `length` bytes at `data`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn work_queue_task_specify_buffer(
    task: Option<&mut work_queue_task>,
    data: *const c_char,
    length: c_int,
    remote: Text,
    _flags: work_queue_file_flags_t,
) -> c_int {
    add_file("task_specify_buffer", task, &remote, || {
        // SAFETY: the caller guarantees that `data` points to `length` readable bytes.
        Ok(FileSpec::Buffer(
            unsafe { array(data.cast(), in_range("the length", length)?) }?.to_vec(),
        ))
    })
}

/// Adds an input that `curl` downloads at the worker.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_url(
    task: Option<&mut work_queue_task>,
    url: Text,
    remote: Text,
    kind: work_queue_file_type_t,
    _flags: work_queue_file_flags_t,
) -> c_int {
    add_file("task_specify_url", task, &remote, || {
        require_input(kind, FileSpec::Url(url.required()?))
    })
}

/// Adds an input that a command creates on the worker. In the command, `%%` is the file's name.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_file_command(
    task: Option<&mut work_queue_task>,
    command: Text,
    remote: Text,
    kind: work_queue_file_type_t,
    _flags: work_queue_file_flags_t,
) -> c_int {
    add_file("task_specify_file_command", task, &remote, || {
        require_input(kind, FileSpec::Command(command.required()?))
    })
}

/// An older form of `work_queue_task_specify_buffer`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn work_queue_task_specify_input_buf(
    task: Option<&mut work_queue_task>,
    data: *const c_char,
    length: c_int,
    remote: Text,
) -> c_int {
    // SAFETY: the caller guarantees that `data` points to `length` readable bytes.
    unsafe { work_queue_task_specify_buffer(task, data, length, remote, 0) }
}

/// An older form of `work_queue_task_specify_file`.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_input_file(
    task: Option<&mut work_queue_task>,
    local: Text,
    remote: Text,
) -> c_int {
    work_queue_task_specify_file(task, local, remote, WORK_QUEUE_INPUT, 0)
}

/// An older form of `work_queue_task_specify_file`, with the remote name first.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_output_file(
    task: Option<&mut work_queue_task>,
    remote: Text,
    local: Text,
) -> c_int {
    work_queue_task_specify_file(task, local, remote, WORK_QUEUE_OUTPUT, 0)
}

fn add_file(
    name: &str,
    task: Option<&mut work_queue_task>,
    remote: &Text,
    spec: impl FnOnce() -> Result<FileSpec, CallError>,
) -> c_int {
    let result = checked(name, || {
        let file = TaskFile { remote: remote_name("", Some(&remote.required()?))?, spec: spec()? };
        present(task)?.muster.spec.files.push(file);
        Ok(())
    });
    result.is_some().into()
}

fn require_input(kind: work_queue_file_type_t, spec: FileSpec) -> Result<FileSpec, CallError> {
    match kind {
        WORK_QUEUE_INPUT => Ok(spec),
        _ => Err(CallError::invalid("the file type must be WORK_QUEUE_INPUT")),
    }
}
