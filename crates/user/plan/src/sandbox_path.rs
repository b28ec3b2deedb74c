//! Parses user-supplied paths in the sandbox. Paths are strings in which [`os_text`] has escaped
//! any bytes that are not UTF-8.

use muster_proto::{InvalidPath, RelPath, os_text};

/// Parses a name in the sandbox. Empty and `.` components are dropped; absolute paths and `..` are
/// errors.
///
/// # Errors
/// Fails if the name leads out of the sandbox, or is not valid.
pub fn parse_sandbox_path(text: &str) -> Result<RelPath, InvalidPath> {
    if text.starts_with('/') {
        // `RelPath::new` supplies the error for an absolute path.
        return RelPath::new(text);
    }
    let parts = text.split('/').filter(|part| !matches!(*part, "" | "."));
    let parts: Vec<&str> = parts.collect();
    if parts.contains(&"..") {
        return Err(InvalidPath::Component);
    }
    let normalized = parts.join("/");
    if normalized.contains(char::is_control) {
        // Unlike `new`, `of_bytes` escapes control characters.
        RelPath::of_bytes(&os_text::decode(&normalized))
    } else {
        RelPath::new(&normalized)
    }
}

/// Splits the `OUTPUT[=NAME]` of `--input-from` at the last `=`. `NAME` defaults to `OUTPUT`.
pub fn split_input_from(text: &str) -> (&str, &str) {
    let (output, name) = text.rsplit_once('=').unwrap_or((text, text));
    (output.trim_end_matches('/'), name.trim_end_matches('/'))
}

/// Returns whether a path is `.`, in any spelling.
pub fn is_current_dir(text: &str) -> bool {
    text.starts_with('.') && text.split('/').all(|part| matches!(part, "" | "."))
}
