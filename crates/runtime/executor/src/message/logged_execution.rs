//! The serialized form of a finished attempt. The format must stay compatible, because result logs
//! outlive the worker that wrote them.

use muster_proto::outcome::output_list::{self as outputs, OutputEntry};
use muster_proto::outcome::{CapturedStream, Interruption, OutputModes};
use muster_proto::{Digest, Span};
use serde::{Deserialize, Serialize, Serializer};

use super::{ExitReason, FinishedExecution, MissingOutput};

/// The serialized layout of [`FinishedExecution`], in which `outputs`, `dropped_files` and
/// `lower_limits` are merged into one list.
#[derive(Deserialize)]
pub(super) struct LoggedExecution {
    execution_id: u64,
    reason: ExitReason,
    wall: Span,
    user: Span,
    system: Span,
    rss_bytes_max: u64,
    read_bytes: u64,
    written_bytes: u64,
    disk_bytes: u64,
    stdout: CapturedStream,
    stderr: CapturedStream,
    outputs: Vec<OutputEntry>,
    missing: Vec<MissingOutput>,
    corrupted_inputs: Vec<Digest>,
    #[serde(deserialize_with = "default_at_end")]
    interruption: Option<Box<Interruption>>,
    #[serde(deserialize_with = "default_at_end")]
    ran_in_bash: bool,
    #[serde(deserialize_with = "default_at_end")]
    killed_processes: Vec<String>,
    #[serde(deserialize_with = "default_at_end")]
    output_modes: OutputModes,
}

impl From<LoggedExecution> for FinishedExecution {
    fn from(logged: LoggedExecution) -> Self {
        let list = outputs::split(logged.outputs);
        Self {
            execution_id: logged.execution_id,
            reason: logged.reason,
            wall: logged.wall,
            user: logged.user,
            system: logged.system,
            rss_bytes_max: logged.rss_bytes_max,
            read_bytes: logged.read_bytes,
            written_bytes: logged.written_bytes,
            disk_bytes: logged.disk_bytes,
            stdout: logged.stdout,
            stderr: logged.stderr,
            outputs: list.outputs,
            dropped_files: list.dropped_files.into(),
            lower_limits: list.lower_limits.into(),
            missing: logged.missing,
            corrupted_inputs: logged.corrupted_inputs,
            interruption: logged.interruption,
            ran_in_bash: logged.ran_in_bash,
            killed_processes: logged.killed_processes,
            output_modes: logged.output_modes,
        }
    }
}

/// Serializes in the layout of `LoggedExecution` without building one. This works because postcard
/// encodes nested tuples exactly like a flat struct.
impl Serialize for FinishedExecution {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self {
            execution_id,
            reason,
            wall,
            user,
            system,
            rss_bytes_max,
            read_bytes,
            written_bytes,
            disk_bytes,
            stdout,
            stderr,
            outputs,
            dropped_files,
            lower_limits,
            missing,
            corrupted_inputs,
            interruption,
            ran_in_bash,
            killed_processes,
            output_modes,
        } = self;
        let list = outputs::join(outputs, dropped_files, lower_limits);
        let leading_fields = (
            execution_id,
            reason,
            wall,
            user,
            system,
            rss_bytes_max,
            read_bytes,
            written_bytes,
            disk_bytes,
            stdout,
            stderr,
        );
        let trailing_fields =
            (missing, corrupted_inputs, interruption, ran_in_bash, killed_processes, output_modes);
        (leading_fields, list, trailing_fields).serialize(serializer)
    }
}

/// Deserializes a trailing field that a stored entry may lack, using the default on any
/// error. A malformed field is still detected: it leaves unread bytes, so the decoder rejects the
/// whole entry.
#[allow(clippy::unnecessary_wraps, reason = "serde calls it")]
fn default_at_end<'de, D: serde::Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(deserializer).unwrap_or_default())
}
