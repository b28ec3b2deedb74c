//! Converts stored command lines, and the files of pools.
//!
//! These files are converted when they are read, and stored in the current format when they next
//! change. A daemon of an earlier release may still run, and must be able to restart from them.

use serde_json::Value;

/// Converts the arguments of a service's `muster` command.
pub fn convert_command(words: &mut Vec<String>) {
    match words.first().map(String::as_str) {
        Some("foreman" | "worker") => convert_options(words),
        // A tunnel of release 0.5 has no kind, and used `ssh -R`.
        Some("__site") => {
            if words.len() >= TUNNEL_OPTIONS_START
                && words[1] == "tunnel"
                && !words.iter().any(|word| word.starts_with("--kind"))
            {
                words.insert(TUNNEL_OPTIONS_START, "--kind=site".to_owned());
            }
        }
        Some(_) | None => {}
    }
}

/// Replaces the former names among the options of a foreman or worker.
pub fn convert_options(words: &mut [String]) {
    let mut is_file_source = false;
    for word in words {
        let (name, value) = word.split_at(word.find('=').unwrap_or(word.len()));
        let name = match name {
            "--superior" => "--parent",
            "--files-from" => "--file-source",
            "superior" if is_file_source => "parent",
            other => other,
        };
        let value = if (name, value) == ("--file-source", "=superior") { "=parent" } else { value };
        *word = format!("{name}{value}");
        is_file_source = word == "--file-source";
    }
}

/// Makes the definition of a service with converted state unreadable for the releases up to 0.7.
/// They check no format number, so their `muster up` would restart the service with their own code.
pub fn close_service(definition: &mut Value) {
    rename(definition, "words", "arguments");
}

/// Renames the fields of a pool's state that release 0.2 wrote.
pub fn convert_pool_state(state: &mut Value) {
    rename(state, "ended_hours", "ended_time");
    rename(state, "silence", "list_error");
    let jobs = state.get_mut("jobs").and_then(Value::as_object_mut);
    for job in jobs.into_iter().flat_map(|jobs| jobs.values_mut()) {
        rename(job, "hours", "time");
    }
}

fn rename(object: &mut Value, old: &str, new: &str) {
    if let Some(value) = object.as_object_mut().and_then(|fields| fields.remove(old)) {
        object[new] = value;
    }
}

/// The options follow `__site tunnel SITE HOST`.
const TUNNEL_OPTIONS_START: usize = 4;
