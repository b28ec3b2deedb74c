//! A serde adapter that encodes file contents as byte strings. By default, serde would process a
//! `Vec<u8>` one byte at a time, which is much slower.

use muster_proto::Digest;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

struct Contents<'a>(&'a [u8]);

impl Serialize for Contents<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

pub(super) fn serialize<S: Serializer>(
    files: &[(Digest, Vec<u8>)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(files.iter().map(|(digest, contents)| (digest, Contents(contents))))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<(Digest, Vec<u8>)>, D::Error> {
    let files = Vec::<(Digest, &[u8])>::deserialize(deserializer)?;
    Ok(files.into_iter().map(|(digest, contents)| (digest, contents.to_vec())).collect())
}
