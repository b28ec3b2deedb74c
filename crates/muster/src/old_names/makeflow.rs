//! Rewrites the options of Makeflow that clap cannot read.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use muster_frontend::describe::arguments::plain_text;
use serde_json::Value;

/// Rewrites `-cTYPE` into a form that `muster` can parse, and expands `--argv` into the options in
/// its file.
pub fn expand_arguments(words: Vec<OsString>) -> Vec<OsString> {
    let mut expanded = Vec::new();
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        let text = word.to_str().unwrap_or_default();
        // The values of these options may themselves look like options.
        if ["-B", "--batch-options", "--docker-opt", "--singularity-opt"].contains(&text) {
            expanded.extend([word].into_iter().chain(words.next()));
            continue;
        }
        let file = match text.strip_prefix("--argv") {
            Some("") => words.next(),
            Some(value) => value.strip_prefix('=').map(OsString::from),
            None => None,
        };
        match (file, text.strip_prefix("-c")) {
            (Some(file), _) => expanded.extend(options_of_file(&PathBuf::from(file), 0)),
            (None, Some("")) => expanded.push("--clean".into()),
            (None, Some(what)) => expanded.push(format!("--clean={what}").into()),
            (None, None) => expanded.push(word),
        }
    }
    expanded
}

/// Reads options from a JSON file. For an unreadable file, returns an unknown option, so that clap
/// reports an error.
fn options_of_file(file: &PathBuf, depth: usize) -> Vec<OsString> {
    let unreadable = || vec![OsString::from(format!("--argv-of-{}", file.display()))];
    let read = fs::read(file).ok().filter(|_| depth < ARGV_DEPTH_MAX);
    let value = read.and_then(|text| serde_json::from_str::<Value>(&plain_text(&text)).ok());
    let Some(Value::Object(options)) = value else {
        return unreadable();
    };
    let mut words = Vec::new();
    for (name, value) in options {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        match (name.as_str(), &value) {
            ("argv", _) => words.extend(options_of_file(&PathBuf::from(text), depth + 1)),
            ("MAKEFLOW", _) => words.push(text.into()),
            (name, Value::Null) => words.push(format!("--{name}").into()),
            (name, _) => words.push(format!("--{name}={text}").into()),
        }
    }
    words
}

/// Maximum nesting depth of `--argv` files.
const ARGV_DEPTH_MAX: usize = 8;
