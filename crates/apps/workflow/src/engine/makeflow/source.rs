//! Reads a workflow file, written either in Makeflow's Make-like syntax or in JX (JSON with
//! expressions).

use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::makeflow::jx::{self, Decimals, External, Variables};
use crate::makeflow::{Graph, Makeflow, from_json, limits, parse};
use muster_plan::arguments::plain_text;
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text;
use muster_proto::os_text::local_path;
use muster_session::FileError;
use serde_json::Value;

use super::file_log::decimals_of;
use super::{build_graph, invalid};

/// Options that control how a workflow file is parsed.
#[derive(Clone, Debug, Default)]
pub struct Language {
    /// Forces parsing as JX or JSON, instead of detecting the language.
    pub is_jx: bool,
    /// Files with variables for JX.
    pub jx_args: Vec<PathBuf>,
    /// Variables for JX, each as `NAME=VALUE`.
    pub jx_define: Vec<String>,
}

/// Reads a workflow, detecting the language from its first character unless `language` forces JX.
/// The workflow's `log` says how earlier runs formatted decimal numbers. JX must keep that format,
/// because file names may contain these numbers.
pub fn read_workflow(
    file: &Path,
    language: &Language,
    log: &Path,
) -> Result<(Makeflow, Graph), CommandError> {
    let bytes = read_file(file).map_err(|source| FileError::new(file, source))?;
    // Accept a last line without a newline.
    let text = plain_text(&bytes) + "\n";
    let is_json = text.trim_start().starts_with('{');
    // JX is a superset of JSON, so one evaluator handles both.
    let makeflow = if language.is_jx || is_json {
        let decimals = decimals_of(log);
        let value = jx::evaluate(&text, &variables(language, decimals)?, &LocalFiles, decimals);
        let value = value.map_err(|error| invalid(file, &error))?;
        from_json(&value).map_err(|error| invalid(file, &error))?
    } else {
        parse(&text, &process_variable).map_err(|error| invalid(file, &error))?
    };
    let graph = build_graph(file, &makeflow)?;
    Ok((makeflow, graph))
}

/// Returns an environment variable of this process.
pub fn process_variable(name: &str) -> Option<String> {
    Some(os_text::encode(env::var_os(name)?.as_bytes()).into_owned())
}

/// Reads a file, and fails if it exceeds `limits::FILE_BYTES`. The limit is also enforced while
/// reading, because a pipe or device may never end.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = fs::File::open(path)?;
    let limit = limits::FILE_BYTES;
    limit.check(file.metadata()?.len()).map_err(io::Error::other)?;
    let mut bytes = Vec::new();
    let length = file.by_ref().take(limit.max).read_to_end(&mut bytes)?;
    let excess = file.take(1).read_to_end(&mut Vec::new())?;
    limit.check(length + excess).map_err(io::Error::other)?;
    Ok(bytes)
}

fn read_text(path: &Path) -> io::Result<String> {
    Ok(plain_text(&read_file(path)?))
}

/// Returns the JX variables from `--jx-args` and `--jx-define`.
fn variables(language: &Language, decimals: Decimals) -> Result<Variables, CommandError> {
    let mut variables = Variables::new();
    for file in &language.jx_args {
        let text = read_text(file).map_err(|source| FileError::new(file, source))?;
        let value = jx::evaluate(&text, &variables, &LocalFiles, decimals);
        match value.map_err(|error| invalid(file, &error))? {
            Value::Object(fields) => variables.extend(fields),
            Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::String(_)
            | Value::Array(_) => {
                return Err(
                    invalid(file, &"expected an object of variables, such as {\"N\": 10}").into()
                );
            }
        }
    }
    for definition in &language.jx_define {
        let option_name = Path::new("--jx-define");
        let (name, value) = definition
            .split_once('=')
            .ok_or_else(|| invalid(option_name, &"expected NAME=VALUE"))?;
        // A value that is not valid JX, such as an unquoted word, is a string.
        let value = match jx::evaluate(value, &variables, &LocalFiles, decimals) {
            Ok(value) => value,
            Err(error) if error.is_over_limit => {
                return Err(invalid(option_name, &error).into());
            }
            Err(_) => value.into(),
        };
        variables.insert(name.to_owned(), value);
    }
    Ok(variables)
}

/// Gives JX expressions access to the local file system.
struct LocalFiles;

impl External for LocalFiles {
    fn read(&self, file: &str) -> Result<String, String> {
        read_text(&local_path(file)).map_err(|error| error.to_string())
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, String> {
        let entries = fs::read_dir(local_path(directory)).map_err(|error| error.to_string())?;
        let names = entries.flatten().map(|entry| {
            let name = entry.file_name();
            os_text::encode(name.as_bytes()).into_owned()
        });
        let mut names: Vec<String> = names.collect();
        names.sort();
        Ok(names)
    }
}
