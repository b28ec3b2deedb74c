//! `muster run --results`: saves each task's standard output and error, using GNU parallel's
//! directory layout.
//!
//! With `--results out`, a task whose first argument is `a` gets the directory `out/1/a`. It holds
//! the files `stdout`, `stderr` and `seq`, which contains the task's number.

use std::io;
use std::path::{Path, PathBuf};

use muster_plan::arguments::PlaceholderText;
use muster_plan::ensemble::Ensemble;
use muster_proto::os_text::local_path;
use muster_session::receive::download::TaskStreams;
use muster_session::{FileError, StreamContents};
use muster_store::publish::{self, Durability};

/// Writes the `--results` files.
#[derive(Debug)]
pub struct ResultFiles {
    /// The value of `--results`. Without placeholders, it names a directory. With placeholders, it
    /// names the file for each task's standard output.
    path_template: PlaceholderText,
}

impl ResultFiles {
    /// Prepares to write to `text`, a directory or a path with placeholders.
    pub fn new(text: &str, ensemble: &Ensemble) -> ResultFiles {
        ResultFiles { path_template: ensemble.parse_placeholders(text) }
    }

    /// Writes the streams of the task at `row`.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn write(
        &self,
        ensemble: &Ensemble,
        row: u64,
        streams: &TaskStreams,
        durability: Durability,
    ) -> Result<(), FileError> {
        let base_path = local_path(ensemble.fill(&self.path_template, row));
        let [stdout, stderr, seq] = if self.path_template.has_placeholders() {
            ["", ".err", ".seq"].map(|suffix| {
                let mut path = base_path.clone().into_os_string();
                path.push(suffix);
                PathBuf::from(path)
            })
        } else {
            let arguments = ensemble.named_arguments_of(row);
            let parts = arguments.iter().flat_map(|(name, value)| [name, value]);
            let number = ensemble.number_of(row);
            let dir = parts
                .fold(base_path, |dir, part| dir.join(local_path(escape_component(part, number))));
            ["stdout", "stderr", "seq"].map(|name| dir.join(name))
        };
        write_stream(&stdout, &streams.stdout, durability)?;
        write_stream(&stderr, &streams.stderr, durability)?;
        let text = StreamContents::Memory(ensemble.number_of(row).to_string().into_bytes());
        write_stream(&seq, &text, Durability::Unsynced)
    }
}

fn write_stream(
    path: &Path,
    stream: &StreamContents,
    durability: Durability,
) -> Result<(), FileError> {
    let write = || -> io::Result<()> {
        if let Some(dir) = path.parent() {
            publish::create_dirs(dir, durability)?;
        }
        publish::write_file(path, durability, |file| stream.write_to(file))
    };
    write().map_err(|source| FileError::new(path, source))
}

/// Escapes an argument as a single path component, as GNU parallel does. A long argument is
/// truncated, and the task `number` is appended.
fn escape_component(text: &str, number: u64) -> String {
    match text {
        _ if text.len() > ARGUMENT_BYTES_MAX => {
            let prefix: String = text.chars().take(ARGUMENT_BYTES_MAX / 8).collect();
            escape_component(&format!("{prefix}...{number}"), number)
        }
        // Unescaped, these names would refer to the directory itself or to its parent.
        "" | "." | ".." => format!("\\{text}"),
        _ => text.replace('\\', "\\\\").replace('\t', "\\t").replace('/', "\\_"),
    }
}

/// Longer arguments are truncated, so that an escaped and encoded file name fits in 255 bytes.
const ARGUMENT_BYTES_MAX: usize = 120;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn argument_becomes_one_path_component() {
        for (argument, name) in [("a/b c", "a\\_b c"), ("x\\y", "x\\\\y"), ("..", "\\..")] {
            assert_eq!(escape_component(argument, 1), name);
        }
        let long = "/".repeat(300);
        assert!(
            escape_component(&long, 7).len() <= 255 && escape_component(&long, 7).ends_with("...7")
        );
    }
}
