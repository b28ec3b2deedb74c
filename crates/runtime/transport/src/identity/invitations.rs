//! Invitations: permissions to get a certificate from the federation's certificate authority.
//!
//! The invited host receives a token with a 128-bit secret, and derives a one-time key from the
//! secret. The digest of that key is the invitation's ID.
//!
//! An invitation has a fixed number of uses. The authority's directory has one file for each
//! remaining use: `ID.0`, `ID.1` and so on. Redeeming the invitation renames one file to
//! `ID.for-KEY`, where `KEY` is the digest of the new member's own, permanent key.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use muster_proto::certificates::CertificateRefusal;
use muster_proto::peer::is_name;
use muster_proto::{Digest, Role};
use muster_store::entries;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use serde::{Deserialize, Serialize};

use super::credentials::public_key_of;
use super::key_files::{self, WriteMode};
use super::{Authority, ED25519_PREFIX, IdentityError, applicant_certificate};
use muster_host::clock::wall_ms;

/// An invitation token for `muster join`: a secret, the authority, and addresses. Anyone who holds
/// the token can join while the invitation has uses left.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    secret: [u8; SECRET_BYTES],
    /// The federation's id. The federation's name is this number in hexadecimal.
    federation: u64,
    /// A digest prefix with which the holder verifies the reply. In an invitation, it is the digest
    /// of the authority's key. A token from `for_text` is exchanged for ready-made credentials, and
    /// holds the digest of those credentials instead.
    authority_digest: [u8; AUTHORITY_BYTES],
    /// Addresses of processes that answer or forward certificate requests.
    pub addresses: Vec<String>,
    /// How many entries at the start of `addresses` are catalog replicas.
    pub replica_count: usize,
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Token").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

/// The reason why a token could not be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidToken {
    /// The text does not start with the token prefix and a version.
    #[error(
        "this is not an invitation token: `muster key invite` prints one, which begins with `muster1`"
    )]
    NoToken,
    /// The token was altered or truncated.
    #[error("this token is damaged: copy the whole token again")]
    Damaged,
    /// The token's format version is unknown to this release.
    #[error("this token was made by a later release of Muster: upgrade Muster on this host")]
    Later,
}

/// A token starts with this prefix, followed by the format version.
const PREFIX: &str = "muster";
const VERSION: &str = "1";
/// Length of the secret. 128 bits are too many to guess.
const SECRET_BYTES: usize = 16;
const AUTHORITY_BYTES: usize = 16;
/// The length of the checksum that detects typing errors.
const CHECKSUM_BYTES: usize = 4;

impl std::fmt::Display for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut bytes =
            [&self.secret[..], &self.federation.to_be_bytes(), &self.authority_digest].concat();
        // Mark the end of the catalog replicas by repeating the first address. For example, the
        // replicas A and B and another address C are written as `A,B,A,C`.
        let (replicas, others) = self.addresses.split_at(self.replica_count);
        let addresses = [replicas, &replicas[..self.replica_count.min(1)], others].concat();
        bytes.extend(addresses.join(",").as_bytes());
        let checksum = blake3::hash(&bytes);
        bytes.extend(&checksum.as_bytes()[..CHECKSUM_BYTES]);
        let text = data_encoding::BASE32_NOPAD.encode(&bytes).to_lowercase();
        write!(f, "{PREFIX}{VERSION}{text}")
    }
}

impl FromStr for Token {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Token, InvalidToken> {
        // Ignore whitespace, because email programs wrap long lines.
        let text: String = text.split_whitespace().collect::<String>().to_lowercase();
        let rest = text.strip_prefix(PREFIX).ok_or(InvalidToken::NoToken)?;
        let rest = match rest.strip_prefix(VERSION) {
            Some(rest) => rest.to_uppercase(),
            None if rest.starts_with(|c: char| c.is_ascii_digit()) => {
                return Err(InvalidToken::Later);
            }
            None => return Err(InvalidToken::NoToken),
        };
        let bytes = data_encoding::BASE32_NOPAD.decode(rest.as_bytes());
        let bytes = bytes.map_err(|_| InvalidToken::Damaged)?;
        let body = bytes.len().checked_sub(CHECKSUM_BYTES);
        let (body, checksum) = bytes.split_at(body.ok_or(InvalidToken::Damaged)?);
        if blake3::hash(body).as_bytes()[..CHECKSUM_BYTES] != *checksum {
            return Err(InvalidToken::Damaged);
        }
        let (secret, rest) = body.split_first_chunk().ok_or(InvalidToken::Damaged)?;
        let (federation, rest) = rest.split_first_chunk().ok_or(InvalidToken::Damaged)?;
        let (authority, rest) = rest.split_first_chunk().ok_or(InvalidToken::Damaged)?;
        let addresses = std::str::from_utf8(rest).map_err(|_| InvalidToken::Damaged)?;
        let mut addresses: Vec<String> = addresses.split(',').map(str::to_owned).collect();
        // The repeated first address marks the end of the replicas; see `Display`.
        let marker_index = (1..addresses.len()).find(|index| addresses[*index] == addresses[0]);
        marker_index.map(|index| addresses.remove(index));
        Ok(Token {
            replica_count: marker_index.unwrap_or(0),
            secret: *secret,
            federation: u64::from_be_bytes(*federation),
            authority_digest: *authority,
            addresses,
        })
    }
}

impl Token {
    /// Creates a token that is exchanged for `text`, such as a worker's ready-made credentials,
    /// instead of a new certificate. Its `authority_digest` is the digest of `text`, so that the
    /// holder can check that it has received the right text.
    pub(super) fn for_text(federation: &str, text: &str) -> Result<Token, IdentityError> {
        let mut secret = [0; SECRET_BYTES];
        key_files::fill_random(&mut secret)?;
        let mut authority = [0; AUTHORITY_BYTES];
        authority.copy_from_slice(&blake3::hash(text.as_bytes()).as_bytes()[..AUTHORITY_BYTES]);
        let federation =
            u64::from_str_radix(federation, 16).map_err(|_| IdentityError::OtherAuthority)?;
        Ok(Token {
            secret,
            federation,
            authority_digest: authority,
            addresses: Vec::new(),
            replica_count: 0,
        })
    }

    /// Returns whether this token was created for `text`.
    pub(crate) fn is_for_text(&self, text: &str) -> bool {
        blake3::hash(text.as_bytes()).as_bytes()[..AUTHORITY_BYTES] == self.authority_digest
    }

    /// The federation's name.
    pub(crate) fn federation(&self) -> String {
        format!("{:016x}", self.federation)
    }

    /// Returns whether `authority` issued this token.
    pub(crate) fn is_issued_by(&self, authority: &CertificateDer<'_>) -> bool {
        key_digest(authority).is_some_and(|key| key.0[..AUTHORITY_BYTES] == self.authority_digest)
    }

    /// Derives the one-time key and its self-signed certificate.
    pub(crate) fn key(
        &self,
    ) -> Result<(PrivateKeyDer<'static>, CertificateDer<'static>), IdentityError> {
        one_time_key(&self.secret)
    }
}

fn one_time_key(
    secret: &[u8; SECRET_BYTES],
) -> Result<(PrivateKeyDer<'static>, CertificateDer<'static>), IdentityError> {
    let key = blake3::derive_key("muster 2026 invitation", secret);
    let key = PrivatePkcs8KeyDer::from([ED25519_PREFIX, &key].concat());
    let key = PrivateKeyDer::from(key);
    let certificate = applicant_certificate(&key)?;
    Ok((key, certificate))
}

/// The digest of the key in a certificate.
pub(super) fn key_digest(certificate: &CertificateDer<'_>) -> Option<Digest> {
    let key = public_key_of(certificate).ok()?;
    Some(Digest(*blake3::hash(&key).as_bytes()))
}

/// The permissions that an invitation grants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitation {
    /// The new member's role.
    pub role: Role,
    /// The new member's site.
    pub site: String,
    /// The new member's name, or `None` if the member may choose a name.
    pub name: Option<String>,
    /// The projects for which the role holds. Without any, the role `Master` holds for the member's
    /// own projects, and other roles hold for all projects.
    pub projects: Vec<String>,
    /// When the invitation expires, in milliseconds since 1970.
    pub expires_ms: u64,
}

/// The on-disk form of an invitation.
#[derive(Debug, Serialize, Deserialize)]
struct InvitationFile {
    role: String,
    site: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    projects: Vec<String>,
    expires_ms: u64,
}

impl Authority {
    /// Creates an invitation that can be used `uses` times. The invited host sends its request to
    /// the catalog `replicas` and to the addresses in `others`.
    ///
    /// # Errors
    /// Fails if a name is not valid. Also fails on an IO error.
    pub fn invite(
        &self,
        invitation: &Invitation,
        uses: u32,
        replicas: &[String],
        others: &[String],
    ) -> Result<Token, IdentityError> {
        let names = [Some(&invitation.site), invitation.name.as_ref()];
        if let Some(name) =
            names.into_iter().flatten().chain(&invitation.projects).find(|name| !is_name(name))
        {
            return Err(IdentityError::BadName { name: name.clone() });
        }
        let mut secret = [0; SECRET_BYTES];
        key_files::fill_random(&mut secret)?;
        let (_, certificate) = one_time_key(&secret)?;
        let id = key_digest(&certificate).ok_or(IdentityError::NoRandom)?;
        let file = InvitationFile {
            role: invitation.role.to_string(),
            site: invitation.site.clone(),
            name: invitation.name.clone(),
            projects: invitation.projects.clone(),
            expires_ms: invitation.expires_ms,
        };
        let text = serde_json::to_string(&file).unwrap_or_default() + "\n";
        let dir = self.invitations_dir()?;
        remove_expired(&dir);
        for number in 0..uses {
            let path = dir.join(format!("{id}.{number}"));
            key_files::write_atomically(&path, &text, WriteMode::Replace)?;
        }
        let key = key_digest(&self.certificate).ok_or(IdentityError::NoRandom)?;
        let mut authority = [0; AUTHORITY_BYTES];
        authority.copy_from_slice(&key.0[..AUTHORITY_BYTES]);
        let mut addresses: Vec<String> = Vec::new();
        for address in replicas.iter().chain(others) {
            addresses.extend((!addresses.contains(address)).then(|| address.clone()));
        }
        self.remember_addresses(&addresses)?;
        Ok(Token {
            replica_count: addresses.iter().filter(|address| replicas.contains(address)).count(),
            secret,
            federation: u64::from_str_radix(&self.federation, 16).unwrap_or(0),
            authority_digest: authority,
            addresses,
        })
    }

    /// Returns the addresses in the authority's latest tokens, newest first.
    pub fn invited_addresses(&self) -> Vec<String> {
        let text = self.dir().and_then(|dir| key_files::read(&dir.join(ADDRESSES_FILE)));
        let text = text.ok().flatten().unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    fn remember_addresses(&self, addresses: &[String]) -> Result<(), IdentityError> {
        let previous = self.invited_addresses();
        let all =
            addresses.iter().chain(previous.iter().filter(|address| !addresses.contains(address)));
        let text: String =
            all.take(ADDRESSES_KEPT_MAX).map(|address| format!("{address}\n")).collect();
        key_files::write_atomically(&self.dir()?.join(ADDRESSES_FILE), &text, WriteMode::Replace)
    }

    /// Consumes one use of an invitation on behalf of the key `applicant`. The same applicant may
    /// repeat the request in case the reply was lost.
    ///
    /// `check` may refuse the request first, in which case no use is consumed. The inner result is
    /// the invitation or the refusal, and the outer error is a failure on the authority's side.
    pub(super) fn redeem(
        &self,
        token_certificate: &CertificateDer<'_>,
        applicant: &Digest,
        check: impl Fn(&Invitation) -> Result<Option<CertificateRefusal>, IdentityError>,
    ) -> Result<Result<Invitation, CertificateRefusal>, IdentityError> {
        let dir = self.invitations_dir()?;
        let Some(id) = key_digest(token_certificate) else {
            return Ok(Err(CertificateRefusal::Malformed));
        };
        let redeemed_path = dir.join(format!("{id}.for-{applicant}"));
        if let Some(invitation) = read(&redeemed_path)? {
            return Ok(Ok(invitation));
        }
        for path in entries(&dir).filter(|path| is_remaining_use_of(path, &id)) {
            let Some(invitation) = read(&path)? else {
                continue;
            };
            if invitation.expires_ms < wall_ms() {
                return Ok(Err(CertificateRefusal::ExpiredInvitation));
            }
            if let Some(refusal) = check(&invitation)? {
                return Ok(Err(refusal));
            }
            match fs::rename(&path, &redeemed_path) {
                Ok(()) => return Ok(Ok(invitation)),
                // Another host took this use first, so try the next.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(source) => return Err(IdentityError::Disk { path, source }),
            }
        }
        Ok(Err(CertificateRefusal::UnknownInvitation))
    }

    /// Cancels a token's remaining uses.
    ///
    /// # Errors
    /// Fails if the authority's directory cannot be updated.
    pub fn withdraw(&self, token: &Token) -> Result<(), IdentityError> {
        let (_, certificate) = one_time_key(&token.secret)?;
        let id = key_digest(&certificate).ok_or(IdentityError::NoRandom)?.to_string();
        let is_open = |path: &Path| {
            !is_used_or_temporary(path) && path.file_stem().is_some_and(|stem| *stem == *id)
        };
        for path in entries(&self.invitations_dir()?).filter(|path| is_open(path)) {
            fs::remove_file(&path).map_err(|source| IdentityError::Disk { path, source })?;
        }
        Ok(())
    }

    /// Cancels the remaining uses of the tokens that the member with `key` has redeemed. Otherwise
    /// the member could use a saved token to join again.
    pub(super) fn close_invitations_of(&self, key: &Digest) -> Result<(), IdentityError> {
        let dir = self.invitations_dir()?;
        let suffix = format!(".for-{key}");
        let name =
            |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let ids = Vec::from_iter(
            entries(&dir).filter_map(|path| name(&path).strip_suffix(&suffix).map(str::to_owned)),
        );
        for path in entries(&dir).filter(|path| {
            !is_used_or_temporary(path) && ids.iter().any(|id| name(path).starts_with(id))
        }) {
            fs::remove_file(&path).map_err(|source| IdentityError::Disk { path, source })?;
        }
        Ok(())
    }

    /// Returns the invitations that have uses left, each with its number of remaining uses.
    ///
    /// # Errors
    /// Fails if the authority's directory cannot be read.
    pub fn invitations(&self) -> Result<Vec<(Invitation, u32)>, IdentityError> {
        let dir = self.invitations_dir()?;
        remove_expired(&dir);
        let mut open: Vec<(Invitation, u32)> = Vec::new();
        for path in entries(&dir).filter(|path| !is_used_or_temporary(path)) {
            let Some(invitation) = read(&path)? else {
                continue;
            };
            match open.iter_mut().find(|(known, _)| *known == invitation) {
                Some((_, uses)) => *uses += 1,
                None => open.push((invitation, 1)),
            }
        }
        open.sort_by_key(|(invitation, _)| invitation.expires_ms);
        Ok(open)
    }

    fn invitations_dir(&self) -> Result<PathBuf, IdentityError> {
        let dir = self.dir()?.join("invitations");
        key_files::ensure_private_dir(&dir)?;
        Ok(dir)
    }
}

fn is_used_or_temporary(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.contains(".for-") || name.ends_with(".tmp")
}

fn is_remaining_use_of(path: &Path, id: &Digest) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    !is_used_or_temporary(path) && name.starts_with(&id.to_string())
}

/// Reads an invitation file. Returns `None` if the file is missing or malformed.
fn read(path: &Path) -> Result<Option<Invitation>, IdentityError> {
    let text = key_files::read(path)?;
    let file = text.and_then(|text| serde_json::from_str::<InvitationFile>(&text).ok());
    Ok(file.and_then(|file| {
        Some(Invitation {
            role: file.role.parse().ok()?,
            site: file.site,
            name: file.name,
            projects: file.projects,
            expires_ms: file.expires_ms,
        })
    }))
}

/// Removes invitations that expired more than `EXPIRED_RETENTION_MS` ago. They are kept that long
/// so that a host can be told that its invitation has expired.
fn remove_expired(dir: &Path) {
    for path in entries(dir) {
        let expires_ms = read(&path).ok().flatten().map(|known| known.expires_ms);
        if expires_ms.is_some_and(|expires_ms| expires_ms + EXPIRED_RETENTION_MS < wall_ms()) {
            // Ignore errors, because the next call tries again.
            fs::remove_file(&path).ok();
        }
    }
}

const ADDRESSES_FILE: &str = "invited-addresses";
const ADDRESSES_KEPT_MAX: usize = 16;
/// How long an expired invitation is kept: 30 days.
const EXPIRED_RETENTION_MS: u64 = 30 * 86_400_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_and_corruption_is_detected() {
        let token = Token {
            secret: [7; 16],
            replica_count: 1,
            federation: 0x0123_4567_89ab_cdef,
            authority_digest: [9; 16],
            addresses: vec!["a.example.org:9123".to_owned(), "[2001:db8::1]:9123".to_owned()],
        };
        let text = token.to_string();
        assert_eq!(text.parse(), Ok(token.clone()));
        let (start, end) = text.split_at(60);
        assert_eq!(format!(" {start}\r\n  {end}\n").parse(), Ok(token));
        assert!(!text.contains(char::is_whitespace) && !text.contains(char::is_uppercase));
        // Change one character at a time, leaving the prefix `muster1` intact.
        for position in 8..text.len() {
            let mut changed = text.clone();
            let other = if &text[position..=position] == "a" { "b" } else { "a" };
            changed.replace_range(position..=position, other);
            assert_eq!(changed.parse::<Token>(), Err(InvalidToken::Damaged), "{position}");
        }
        assert_eq!("muster2xyz".parse::<Token>(), Err(InvalidToken::Later));
        for text in ["", "hello", "muster", "musterx"] {
            assert_eq!(text.parse::<Token>(), Err(InvalidToken::NoToken), "{text}");
        }
        assert_eq!("muster1".parse::<Token>(), Err(InvalidToken::Damaged));
    }
}
