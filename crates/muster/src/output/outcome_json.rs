//! Formats a finished task as a line of JSON, for `muster run` and `muster wait`.

use std::collections::BTreeMap;
use std::io;

use muster_proto::os_text;
use muster_proto::outcome::{Outcome, OutcomeKind, ReturnedFile};
use muster_report::outcome::describe_outcome;
use muster_session::receive::download::TaskStreams;
use serde_json::json;

/// Converts a task's outcome, output streams and optional command line to JSON.
///
/// # Errors
/// Fails if a stream that is stored in a file cannot be read.
pub fn outcome_json(
    outcome: &Outcome,
    streams: &TaskStreams,
    command: Option<&str>,
) -> io::Result<serde_json::Value> {
    let stdout = streams.stdout.read()?;
    let stderr = streams.stderr.read()?;
    let mut line = json!({
        "schema": "muster.outcome/1",
        "task": outcome.task.0,
        "task_at_master": outcome.task.0,
        "ok": outcome.is_done(),
        "attempts": outcome.attempts,
        "site": outcome.site,
        "fate": describe_outcome(outcome),
        "stdout": String::from_utf8_lossy(&stdout),
        "stderr": String::from_utf8_lossy(&stderr),
    });
    if let Some(warning) = &outcome.mixed_input {
        line["warning"] = json!(warning.to_string());
    }
    if let Some(command) = command {
        line["command"] = json!(command);
    }
    if let OutcomeKind::Ran { ran, .. } = &outcome.kind {
        line["worker"] = json!(ran.worker);
        line["seconds"] = json!(ran.measured.wall.as_secs_f64());
        line["cpu_seconds"] = json!(ran.measured.cpu.as_secs_f64());
        line["rss_bytes_max"] = json!(ran.measured.rss_bytes_max);
        line["read_bytes"] = json!(ran.measured.read_bytes);
        line["written_bytes"] = json!(ran.measured.written_bytes);
        if ran.measured.disk_bytes > 0 {
            line["disk_bytes_max"] = json!(ran.measured.disk_bytes);
        }
        let is_plain_file = |output: &&ReturnedFile| output.is_written_file();
        let outputs = ran.outputs.iter().filter(is_plain_file);
        // `packed` holds the outputs that arrived together in an archive.
        let names =
            outputs.map(|output| &output.name).chain(streams.packed.iter().map(|file| &file.name));
        line["outputs"] = json!(Vec::from_iter(names.map(|name| os_text::display(name.as_str()))));
        // Outputs that stay at the task's site instead of being downloaded.
        let site_outputs = ran.outputs.iter().filter(|output| output.location.is_at_site());
        let site_outputs =
            site_outputs.map(|output| (output.name.as_str(), output.file.reference()));
        line["staying"] = json!(site_outputs.collect::<BTreeMap<_, _>>());
        // Outputs that were written to a destination path at a site.
        if !ran.stored_at.is_empty() {
            let stored = ran.stored().map(|(output, location)| {
                json!({
                    "name": os_text::display(output.name.as_str()),
                    "place": location.to_string(),
                    "bytes": output.file.bytes,
                    "digest": output.file.digest.to_string(),
                })
            });
            line["stored"] = stored.collect();
        }
    }
    Ok(line)
}
