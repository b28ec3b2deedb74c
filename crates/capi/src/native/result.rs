//! `muster_result`, the C struct in which `muster_wait` returns a finished task.

use std::ffi::c_int;

use muster_proto::os_text;
use muster_proto::outcome::Failure;
use muster_session::StreamContents;
use muster_session::queue::{EndedTask, TaskError};

use crate::text::OwnedText;

/// The bytes that a task wrote to a stream, followed by a NUL.
#[repr(C)]
pub struct muster_bytes {
    pub data: OwnedText,
    pub length: usize,
}

/// The read-only result of a task. Later releases may add fields at the end.
#[repr(C)]
pub struct muster_result {
    /// The number that `muster_submit` returned.
    pub id: i64,
    /// 1 if the command exited with status 0 and all its outputs were delivered.
    pub ok: c_int,
    /// The exit status, 128 plus the signal number, or -1 if the task failed for another reason.
    pub exit_code: c_int,
    /// How the task ended: done, exit, signal, cancelled, time_limit, exhausted, not_found,
    /// input_missing, output_missing, ...
    pub kind: OwnedText,
    /// The file or resource concerned, or "".
    pub detail: OwnedText,
    /// The task's tag, or NULL.
    pub tag: OwnedText,
    /// Standard output.
    pub output: muster_bytes,
    /// Standard error.
    pub errors: muster_bytes,
    /// The site that ran the task, or "".
    pub site: OwnedText,
    /// The worker that ran the task.
    pub worker: OwnedText,
    /// The number of attempts.
    pub attempts: i64,
    /// The run time of the last attempt.
    pub seconds: f64,
    /// The CPU time of the last attempt.
    pub cpu_seconds: f64,
    /// The peak memory use of the last attempt.
    pub memory_bytes: i64,
    /// The name and the actual path of each downloaded file, each followed by a NUL. An output that
    /// may not replace an existing file has a suffix in its path.
    pub files: muster_bytes,
}

/// Frees a result and its strings.
#[unsafe(no_mangle)]
pub extern "C" fn muster_result_free(result: Option<Box<muster_result>>) {
    drop(result);
}

impl muster_result {
    pub fn new(mut ended: EndedTask, tag: OwnedText) -> muster_result {
        let read = |stream: &StreamContents| {
            let bytes = stream.read().unwrap_or_else(|error| {
                ended.error = Some(TaskError::NotDownloaded { cause: error.to_string(), code: 0 });
                Vec::new()
            });
            muster_bytes { length: bytes.len(), data: OwnedText::new(bytes) }
        };
        let [output, errors] = [&ended.downloaded.stdout, &ended.downloaded.stderr].map(read);
        let files = ended.downloaded.outputs.iter().filter_map(|output| {
            let path = output.path.as_ref()?.as_os_str().as_encoded_bytes();
            Some([&*os_text::decode(&output.name), b"\0", path, b"\0"].concat())
        });
        let files = Vec::from_iter(files.flatten());
        muster_result {
            id: ended.record.number.cast_signed(),
            ok: ended.error.is_none().into(),
            exit_code: match &ended.error {
                None => 0,
                Some(TaskError::Failed(Failure::Signal(signal))) => signal.saturating_add(128),
                Some(error) => error.exit_code().unwrap_or(-1),
            },
            kind: OwnedText::new(ended.status_word()),
            detail: OwnedText::new(ended.error.as_ref().map(TaskError::detail).unwrap_or_default()),
            tag,
            output,
            errors,
            site: OwnedText::new(&ended.site),
            worker: OwnedText::new(&ended.worker),
            attempts: ended.attempts.into(),
            seconds: ended.usage.wall.as_secs_f64(),
            cpu_seconds: ended.usage.cpu.as_secs_f64(),
            memory_bytes: ended.usage.rss_bytes_max.cast_signed(),
            files: muster_bytes { length: files.len(), data: OwnedText::new(files) },
        }
    }
}
