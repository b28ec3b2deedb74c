//! The result of a task.

use std::ffi::c_int;

use muster_frontend::StreamContents;
use muster_frontend::queue::{EndedTask, TaskError};
use muster_proto::outcome::Failure;

use crate::text::OwnedText;

/// What a task has written to a stream. A NUL follows the bytes.
#[repr(C)]
pub struct muster_bytes {
    pub data: OwnedText,
    pub length: usize,
}

/// The result of a task, for reading only. Later releases may add fields at the end.
#[repr(C)]
pub struct muster_result {
    /// The number that `muster_submit` returned.
    pub id: i64,
    /// 1 if the command has ended with 0 and all its outputs are in place.
    pub ok: c_int,
    /// The exit code; 128 plus the number of a signal; -1 if the task has failed otherwise.
    pub exit_code: c_int,
    /// The end in one word: done, exit, signal, cancelled, time_limit, exhausted, not_found, input_missing, output_missing, ...
    pub kind: OwnedText,
    /// The file or resource concerned, or "".
    pub detail: OwnedText,
    /// Its tag, or NULL.
    pub tag: OwnedText,
    /// Standard output.
    pub output: muster_bytes,
    /// Standard error.
    pub errors: muster_bytes,
    /// The site that ran it, or "".
    pub site: OwnedText,
    /// The worker there.
    pub worker: OwnedText,
    /// The number of attempts.
    pub attempts: i64,
    /// The run time of the last one.
    pub seconds: f64,
    /// Its processor time.
    pub cpu_seconds: f64,
    /// The most memory that it had.
    pub memory_bytes: i64,
}

/// Frees a result with its texts.
#[unsafe(no_mangle)]
pub extern "C" fn muster_result_free(result: Option<Box<muster_result>>) {
    drop(result);
}

impl muster_result {
    pub fn new(mut ended: EndedTask, tag: OwnedText) -> muster_result {
        let read = |stream: &StreamContents| {
            let bytes = stream.read().unwrap_or_else(|error| {
                ended.error = Some(TaskError::NotDownloaded {
                    cause: error.to_string(),
                    code: 0,
                });
                Vec::new()
            });
            muster_bytes {
                length: bytes.len(),
                data: OwnedText::new(bytes),
            }
        };
        let [output, errors] = [&ended.downloaded.stdout, &ended.downloaded.stderr].map(read);
        muster_result {
            id: ended.record.number.cast_signed(),
            ok: ended.error.is_none().into(),
            exit_code: match &ended.error {
                None => 0,
                Some(TaskError::Failed(Failure::Signal(signal))) => signal.saturating_add(128),
                Some(error) => error.exit_code().unwrap_or(-1),
            },
            kind: OwnedText::new(ended.status_word()),
            detail: OwnedText::new(
                ended
                    .error
                    .as_ref()
                    .map(TaskError::detail)
                    .unwrap_or_default(),
            ),
            tag,
            output,
            errors,
            site: OwnedText::new(&ended.site),
            worker: OwnedText::new(&ended.worker),
            attempts: ended.attempts.into(),
            seconds: ended.usage.wall.as_secs_f64(),
            cpu_seconds: ended.usage.cpu.as_secs_f64(),
            memory_bytes: ended.usage.rss_bytes_max.cast_signed(),
        }
    }
}
