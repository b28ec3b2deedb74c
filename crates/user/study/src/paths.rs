//! Paths as text, in which [`os_text`] has escaped any bytes that are not UTF-8.

use muster_proto::os_text;

/// Removes `.` components, repeated and trailing slashes, and unnecessary `os_text` escapes.
pub fn normalize(path: &str) -> String {
    let parts = path.split('/').filter(|part| !matches!(*part, "" | "."));
    let root = if path.starts_with('/') { "/" } else { "" };
    let joined = format!("{root}{}", Vec::from_iter(parts).join("/"));
    os_text::encode(&os_text::decode(&joined)).into_owned()
}

/// Iterates over the ancestors of `path`, followed by `path` itself.
pub fn with_directories(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(offset, _)| &path[..offset]).chain([path])
}
