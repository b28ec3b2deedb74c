//! Formats a finished task as a line of JSON, for `muster run` and `muster wait`.

use std::collections::BTreeMap;
use std::io;

use muster_frontend::receive::download::TaskStreams;
use muster_proto::os_text;
use muster_proto::outcome::{Outcome, OutcomeKind, ReturnedFile};
use muster_report::outcome::describe_outcome;
use serde_json::json;

/// Returns the outcome of a task with what it has written, and its command line if that is known.
///
/// # Errors
/// A long stream cannot be read from its file.
pub fn outcome_json(
    outcome: &Outcome,
    written: &TaskStreams,
    command: Option<&str>,
) -> io::Result<serde_json::Value> {
    let (stdout, stderr) = (written.stdout.read()?, written.stderr.read()?);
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
    if let Some(mixed) = &outcome.mixed_input {
        line["warning"] = json!(mixed.to_string());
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
        let is_single = |output: &&ReturnedFile| output.is_written_file();
        let outputs = ran.outputs.iter().filter(is_single);
        let names = outputs
            .map(|output| &output.name)
            .chain(written.packed.iter().map(|file| &file.name));
        line["outputs"] = json!(Vec::from_iter(
            names.map(|name| os_text::display(name.as_str()))
        ));
        let staying = ran
            .outputs
            .iter()
            .filter(|output| output.location.is_at_site());
        let staying = staying.map(|output| (output.name.as_str(), output.file.reference()));
        line["staying"] = json!(staying.collect::<BTreeMap<_, _>>());
        if !ran.stored_at.is_empty() {
            let stored = ran.stored().map(|(output, place)| {
                json!({
                    "name": os_text::display(output.name.as_str()),
                    "place": place.to_string(),
                    "bytes": output.file.bytes,
                    "digest": output.file.digest.to_string(),
                })
            });
            line["stored"] = stored.collect();
        }
    }
    Ok(line)
}
