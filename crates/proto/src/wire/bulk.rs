//! The file transfer protocol, which runs on a separate "bulk" connection. Each stream carries one
//! request and its reply.
//!
//! Large files are transferred in 16 KiB pieces, called *chunk groups*. A group's *proof* is the
//! part of the file's BLAKE3 hash tree that verifies the group against the file's digest.
//!
//! The side that opens a stream is its *requester*, and the other side is its *server*. The
//! requester sends a `u32` length and a [`BulkRequest`] in the postcard encoding. What follows
//! depends on the request. File sizes are sent as `u64`. If a file is missing, [`ABSENT`] is sent
//! in place of its size.
//!
//! Uploads:
//!
//! - `Put`: the requester sends the size and data of each file. The server answers with the byte 1
//!   once all files are verified and visible in its store.
//! - `Offer`: the server downloads the file from the requester with `Range` requests on other
//!   streams, and then answers with the byte 1.
//! - `Resume`: the server answers with the number of bytes that it kept from an interrupted upload,
//!   as `u64`. It then downloads the rest as for `Offer`. If it kept nothing, the answer 0 ends the
//!   request, and the requester must start a new upload.
//! - `Push`: the requester sends small files that the server has not asked for yet, each as its
//!   digest, size and data. There is no answer.
//!
//! Answers to downloads:
//!
//! - `Get`: the size and data of each file, in order. If a file was already sent on a `Push`
//!   stream, the answer is [`PUSHED`] and the sequence number of that push as `u64`.
//! - `Parts`: the size of the whole file, then the requested groups with their proofs. The format
//!   is bao (verified streaming with BLAKE3), with groups of [`GROUP_BYTES`].
//! - `Range`: the size of the whole file, then the part of the range that exists.
//!
//! Other answers:
//!
//! - `Have`: one byte for each digest, 1 or 0.
//! - `Verify`: the byte 1 if the file is intact, or 0 if it is lost.
//! - `SitePeers`: a length and the [`SitePeer`]s in postcard.
//! - `SourceUrl`: a length and the URL, or a length of 0.
//! - `PutSourceUrl`: the byte 1.
//! - `Proof`: a length and 64 bytes for each parent node on the hash tree's path to the groups, or
//!   a length of 0.

use core::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::limits::{
    DIGESTS_PER_REQUEST_MAX, FILE_BYTES_MAX, NAME_BYTES_MAX, PARTS_PER_REQUEST_MAX, SITE_PEERS_MAX,
};
use crate::origin::SourceUrl;
use crate::peer::is_name;
use crate::task::FileRef;
use crate::wire::bounded_decoder;

/// Sent instead of a file size if the file is missing.
pub const ABSENT: u64 = u64::MAX;

/// Sent instead of a file size if the file was already pushed.
pub const PUSHED: u64 = u64::MAX - 1;

/// The size of a chunk group: the smallest part of a file that can be requested and verified.
pub const GROUP_BYTES: u64 = 16 << 10;

const _: () = assert!(
    FILE_BYTES_MAX / GROUP_BYTES <= u32::MAX as u64,
    "every chunk group index must fit in a u32"
);
const _: () = assert!(
    // A range of groups encodes to at most 10 bytes, and a digest to 32.
    10 * PARTS_PER_REQUEST_MAX <= 32 * DIGESTS_PER_REQUEST_MAX,
    "a Parts request must fit in REQUEST_BYTES_MAX"
);

/// The maximum size of an encoded request.
pub const REQUEST_BYTES_MAX: usize = 16 + 32 * DIGESTS_PER_REQUEST_MAX;

/// A request on a bulk stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BulkRequest {
    /// Downloads these files.
    Get(Vec<Digest>),
    /// Uploads these files, whose data follows on the stream.
    Put(Vec<Digest>),
    /// Asks which of these files the server has.
    Have(Vec<Digest>),
    /// Downloads parts of a large file.
    Parts {
        /// The file to read.
        digest: Digest,
        /// The ranges of chunk groups to send with their proofs.
        groups: Vec<Groups>,
    },
    /// Asks which other workers at the site have a large file, or will have it soon.
    SitePeers {
        /// The file that the worker needs.
        digest: Digest,
        /// The UDP port at which the requester serves files to the other workers; 0 if it does not.
        port: u16,
    },
    /// Asks for a URL from which the file can be fetched.
    SourceUrl(Digest),
    /// Tells the server a URL from which the file can be fetched.
    PutSourceUrl(Digest, SourceUrl),
    /// Asks for a proof, to verify chunk groups that come from another source.
    Proof {
        /// The file to verify.
        digest: Digest,
        /// The groups, at most [`PROOF_GROUPS_MAX`].
        groups: Groups,
    },
    /// Opens a stream on which the requester uploads small files before the server asks for them.
    Push,
    /// Downloads a byte range of a large file without proofs. Used between a user and a master.
    Range {
        /// The file to read.
        digest: Digest,
        /// The offset of the first requested byte.
        offset: u64,
        /// The number of requested bytes.
        bytes: u32,
    },
    /// Offers a large file, which the server then downloads with `Range` requests.
    Offer(FileRef),
    /// Sets up a TCP stream. Another request follows, and its file data is sent over that stream.
    OverTcp,
    /// Resumes an interrupted upload of a large file.
    Resume(FileRef),
    /// Asks the server to check a file that has arrived damaged.
    Verify(Digest),
}

/// A worker that, according to its foreman or master, has a file or is about to download it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SitePeer {
    /// The peer's name. It has the same role and site as the requester.
    pub name: String,
    /// The address at which the peer serves files to the other workers.
    pub address: SocketAddr,
}

impl SitePeer {
    /// Encodes an answer with a length prefix.
    ///
    /// # Panics
    /// Panics if there are more than [`SITE_PEERS_MAX`] peers, or their names are too long.
    pub fn encode(peers: &[SitePeer]) -> Vec<u8> {
        let bytes = postcard::to_vec(peers).expect("names and addresses always serialize");
        assert!(
            peers.len() <= SITE_PEERS_MAX && bytes.len() <= SITE_PEERS_BYTES_MAX,
            "the peer list exceeds its size limit"
        );
        with_length_prefix(&bytes)
    }

    /// Decodes an answer without its length prefix. Returns `None` for malformed input, trailing
    /// bytes or too many peers.
    pub fn decode(bytes: &[u8]) -> Option<Vec<SitePeer>> {
        let (peers, trailing_bytes) = bounded_decoder::take::<Vec<SitePeer>>(bytes).ok()?;
        let are_names_valid = peers.iter().all(|peer| is_name(&peer.name));
        (trailing_bytes == 0 && peers.len() <= SITE_PEERS_MAX && are_names_valid).then_some(peers)
    }
}

/// Maximum bytes in the reply to [`BulkRequest::SitePeers`]: a name, an address and their prefixes
/// for each peer.
pub const SITE_PEERS_BYTES_MAX: usize = 1 + SITE_PEERS_MAX * (NAME_BYTES_MAX + 24);

/// Maximum number of groups in one proof request: 256 MiB of data, which needs 1 MiB of proof.
pub const PROOF_GROUPS_MAX: u32 = 16 << 10;

/// Maximum bytes in a proof: at most one parent node for each group, plus the ancestors of all the
/// groups.
pub const PROOF_BYTES_MAX: usize = 64 * (PROOF_GROUPS_MAX as usize + 64);

/// A range of consecutive groups of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Groups {
    /// The index of the first group, counted from the start of the file.
    pub first: u32,
    /// The number of groups.
    pub count: u32,
}

impl BulkRequest {
    /// Decodes a request.
    ///
    /// Returns `None` for malformed input, trailing bytes, or a request that exceeds a limit such
    /// as [`DIGESTS_PER_REQUEST_MAX`] or [`PARTS_PER_REQUEST_MAX`].
    pub fn decode(bytes: &[u8]) -> Option<BulkRequest> {
        let (request, trailing_bytes) = bounded_decoder::take::<BulkRequest>(bytes).ok()?;
        let is_within_limits = match &request {
            BulkRequest::Get(digests) | BulkRequest::Put(digests) | BulkRequest::Have(digests) => {
                digests.len() <= DIGESTS_PER_REQUEST_MAX
            }
            BulkRequest::Parts { groups, .. } => groups.len() <= PARTS_PER_REQUEST_MAX,
            BulkRequest::Proof { groups, .. } => groups.count <= PROOF_GROUPS_MAX,
            BulkRequest::SitePeers { .. }
            | BulkRequest::SourceUrl(_)
            | BulkRequest::PutSourceUrl(..)
            | BulkRequest::Range { .. }
            | BulkRequest::OverTcp
            | BulkRequest::Verify(_)
            | BulkRequest::Push => true,
            BulkRequest::Offer(file) | BulkRequest::Resume(file) => file.bytes <= FILE_BYTES_MAX,
        };
        (trailing_bytes == 0 && is_within_limits).then_some(request)
    }

    /// Encodes a request with a length prefix.
    ///
    /// # Panics
    /// Panics if the encoding exceeds `REQUEST_BYTES_MAX`. Callers split requests at
    /// [`DIGESTS_PER_REQUEST_MAX`] or [`PARTS_PER_REQUEST_MAX`].
    pub fn encode(&self) -> Vec<u8> {
        let bytes = postcard::to_vec(self).expect("our own requests always serialize");
        assert!(
            bytes.len() <= REQUEST_BYTES_MAX,
            "the request is too large; the caller must split it"
        );
        with_length_prefix(&bytes)
    }
}

/// Encodes an answer to [`BulkRequest::SourceUrl`] with a length prefix.
pub fn encode_source_url(source_url: Option<&SourceUrl>) -> Vec<u8> {
    with_length_prefix(source_url.map_or("", SourceUrl::as_str).as_bytes())
}

/// Decodes an answer to [`BulkRequest::SourceUrl`] without its length prefix. Returns `None` if the
/// answer is empty or not a valid `SourceUrl`.
pub fn decode_source_url(bytes: &[u8]) -> Option<SourceUrl> {
    SourceUrl::new(std::str::from_utf8(bytes).ok()?)
}

/// Encodes an answer to [`BulkRequest::Proof`] with a length prefix.
///
/// # Panics
/// Panics if the proof is longer than [`PROOF_BYTES_MAX`].
pub fn encode_proof(proof: &[u8]) -> Vec<u8> {
    assert!(proof.len() <= PROOF_BYTES_MAX, "the proof exceeds PROOF_BYTES_MAX");
    with_length_prefix(proof)
}

/// Prefixes `bytes` with their length as a little-endian `u32`.
fn with_length_prefix(bytes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(bytes.len()).expect("callers limit the length");
    [length.to_le_bytes().as_slice(), bytes].concat()
}
