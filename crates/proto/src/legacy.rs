//! The formats of earlier releases, and their conversions to and from the current types.
//!
//! - Wire versions 1 and 8 encode fields without tags, so they need their own, legacy types.
//! - Versions 2 to 7 were never released.
//! - From version 9 on, fields carry tags, so a reader can skip fields that it does not know. These
//!   versions use the current types, with a few conversions in `v9`, `v11` and `sentences`.
//!
//! Journal records have their own format versions, called schemas. The legacy types also read
//! schemas up to 7. One set of types suffices, because each schema only appended enum variants.
//!
//! The legacy types must not change. They reuse current types only where the encoding is unchanged,
//! for example for paths, resources and failures. Golden-file tests check those encodings.

pub mod frames;
pub mod outcome;
pub mod outputs;
pub mod sentences;
pub mod task;
pub(crate) mod v11;
pub(crate) mod v12;
pub(crate) mod v9;

use crate::Capabilities;
use crate::wire::VERSIONS;

/// The wire version of the first release.
pub const FIRST_VERSION: u16 = 1;
/// The last wire version without tagged fields.
pub const LAST_VERSION: u16 = 8;
/// The first wire version with tagged fields.
const TAGGED_VERSION: u16 = 9;
/// The wire version of release 0.5.
pub(crate) const ELEVENTH_VERSION: u16 = 11;
/// The wire version of release 0.6.
pub(crate) const TWELFTH_VERSION: u16 = 12;

/// Returns the wire version of a worker that has these capabilities.
pub fn version_of(capabilities: Capabilities) -> u16 {
    let mut versions = (LAST_VERSION..=VERSIONS.1).rev();
    versions
        .find(|version| capabilities.contains(capabilities_of(*version)))
        .unwrap_or(FIRST_VERSION)
}

/// Returns the capabilities that a wire version implies. Later releases announce their
/// capabilities.
pub fn capabilities_of(version: u16) -> Capabilities {
    match version {
        ..LAST_VERSION => Capabilities::NONE,
        LAST_VERSION => {
            Capabilities::IN_PLACE
                | Capabilities::STREAMS
                | Capabilities::GRACE
                | Capabilities::CHECKPOINT
                | Capabilities::SOFTWARE
                | Capabilities::FEATURES
                | Capabilities::ESCAPED_TEXT
                | Capabilities::OUTER_PATHS
                | Capabilities::PACING
                | Capabilities::DEPENDENCIES
        }
        TAGGED_VERSION => Capabilities::ALL.without(
            Capabilities::EXCLUDE
                | Capabilities::LARGE_TASKS
                | Capabilities::DESTINATIONS
                | Capabilities::WHOLE_DIRECTORY
                | Capabilities::OVERLAYS
                | Capabilities::FETCH_REPORTS
                | Capabilities::NODES,
        ),
        crate::wire::TENTH_VERSION => Capabilities::ALL.without(
            Capabilities::WHOLE_DIRECTORY
                | Capabilities::OVERLAYS
                | Capabilities::FETCH_REPORTS
                | Capabilities::NODES,
        ),
        ELEVENTH_VERSION => Capabilities::ALL
            .without(Capabilities::OVERLAYS | Capabilities::FETCH_REPORTS | Capabilities::NODES),
        TWELFTH_VERSION => Capabilities::ALL.without(Capabilities::NODES),
        _ => Capabilities::ALL,
    }
}
