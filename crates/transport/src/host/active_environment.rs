//! Identifies the software environment of this process: its Python venv, its conda environment and
//! its loaded environment modules (`module load`).
//!
//! With every result, a worker sends a checksum of each of the three. The submitter compares them
//! with its own checksums to detect a different environment. Because only checksums are sent,
//! neither side learns the other's paths.

use std::collections::BTreeSet;
use std::sync::LazyLock;

/// The environment variables that identify an active environment, each paired with the label used
/// in messages.
pub const VARIABLES: [(&str, &str); 3] =
    [("VIRTUAL_ENV", "venv"), ("CONDA_PREFIX", "conda environment"), ("LOADEDMODULES", "modules")];

/// Checksums of this process's values of `VARIABLES`.
pub static CHECKSUMS: LazyLock<[u16; 3]> = LazyLock::new(|| values().map(|value| checksum(&value)));

/// Returns the values of [`VARIABLES`]. An unset variable yields an empty string.
pub fn values() -> [String; 3] {
    VARIABLES
        .map(|(name, _)| std::env::var_os(name).unwrap_or_default().to_string_lossy().into_owned())
}

/// Returns the checksum of a value, ignoring the order of modules. Only an empty value yields 0.
pub fn checksum(value: &str) -> u16 {
    let sorted = String::from_iter(BTreeSet::from_iter(value.split(':')));
    let [first, second, ..] = *blake3::hash(sorted.as_bytes()).as_bytes();
    if value.is_empty() { 0 } else { u16::from_le_bytes([first, second]).max(1) }
}
