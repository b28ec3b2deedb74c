//! The venv, conda environment and modules that are active in this process.
//!
//! A worker returns checksums of them with each result, and the submitter compares these with its
//! own. Neither learns the other's paths.

use std::collections::BTreeSet;
use std::sync::LazyLock;

/// The variables that name an active environment, each with its name in messages.
pub const VARIABLES: [(&str, &str); 3] = [
    ("VIRTUAL_ENV", "venv"),
    ("CONDA_PREFIX", "conda environment"),
    ("LOADEDMODULES", "modules"),
];

/// The checksums of this process.
pub(crate) static CHECKSUMS: LazyLock<[u16; 3]> =
    LazyLock::new(|| values().map(|value| checksum(&value)));

/// Returns the values of [`VARIABLES`]. An unset variable yields an empty string.
pub fn values() -> [String; 3] {
    VARIABLES.map(|(name, _)| {
        std::env::var_os(name)
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    })
}

/// Returns the checksum of a value, ignoring the order of modules. Only an empty value yields 0.
pub fn checksum(value: &str) -> u16 {
    let sorted = String::from_iter(BTreeSet::from_iter(value.split(':')));
    let [first, second, ..] = *blake3::hash(sorted.as_bytes()).as_bytes();
    if value.is_empty() {
        0
    } else {
        u16::from_le_bytes([first, second]).max(1)
    }
}
