//! Rewrites Makeflow options whose syntax clap cannot parse.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use muster_plan::arguments::plain_text;
use serde_json::Value;

/// Rewrites `-cTYPE` as `--clean=TYPE`, and replaces `--argv FILE` with the options in that file.
pub fn expand_arguments(args: Vec<OsString>) -> Vec<OsString> {
    let mut expanded = Vec::new();
    let mut args = args.into_iter();
    while let Some(arg) = args.next() {
        let text = arg.to_str().unwrap_or_default();
        // Copy these options' values unchanged, because the values may themselves look like
        // options.
        if ["-B", "--batch-options", "--docker-opt", "--singularity-opt"].contains(&text) {
            expanded.extend([arg].into_iter().chain(args.next()));
            continue;
        }
        let file = match text.strip_prefix("--argv") {
            Some("") => args.next(),
            Some(value) => value.strip_prefix('=').map(OsString::from),
            None => None,
        };
        match (file, text.strip_prefix("-c")) {
            (Some(file), _) => expanded.extend(read_options_file(&PathBuf::from(file), 0)),
            (None, Some("")) => expanded.push("--clean".into()),
            (None, Some(scope)) => expanded.push(format!("--clean={scope}").into()),
            (None, None) => expanded.push(arg),
        }
    }
    expanded
}

/// Reads options from a JSON file. For an unreadable file, returns an unknown option, so that clap
/// reports an error.
fn read_options_file(file: &PathBuf, depth: usize) -> Vec<OsString> {
    let unreadable = || vec![OsString::from(format!("--argv-of-{}", file.display()))];
    let contents = fs::read(file).ok().filter(|_| depth < ARGV_DEPTH_MAX);
    let value = contents.and_then(|text| serde_json::from_str::<Value>(&plain_text(&text)).ok());
    let Some(Value::Object(options)) = value else {
        return unreadable();
    };
    let mut args = Vec::new();
    for (name, value) in options {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match (name.as_str(), &value) {
            ("argv", _) => args.extend(read_options_file(&PathBuf::from(text), depth + 1)),
            ("MAKEFLOW", _) => args.push(text.into()),
            (name, Value::Null) => args.push(format!("--{name}").into()),
            (name, _) => args.push(format!("--{name}={text}").into()),
        }
    }
    args
}

/// Maximum nesting depth of `--argv` files.
const ARGV_DEPTH_MAX: usize = 8;
