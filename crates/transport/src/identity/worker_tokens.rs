//! One-time tokens with which a worker gets its identity from its foreman when the two share no
//! file system.
//!
//! The identity is stored in `POOL/tokens/KEY`, where `KEY` is the digest of the key derived from
//! the token's secret. The first request renames the file after the sender's key, so only that
//! sender can repeat the request. The token contains a digest of the identity, so the worker
//! accepts no other identity.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_proto::certificates::{
    CertificateRefusal, CertificateReply, CertificateRequest, WantedCertificate,
};
use rustls::pki_types::CertificateDer;

use super::invitations::key_digest;
use super::key_files::{self, WriteMode};
use super::signatures::{Purpose, is_signed};
use super::{Credentials, IdentityError, Token, is_applicant};
use crate::clock::wall_ms;

/// A token's lifetime, longer than an instance takes to start.
const TOKEN_LIFE: Duration = Duration::from_secs(3_600);
const TOKENS: &str = "tokens";

/// Stores a worker's identity in its pool's directory, and returns the token that redeems it.
///
/// # Errors
/// Fails if the token's file cannot be written.
pub fn issue_worker_token(pool: &Path, identity: &Credentials) -> Result<Token, IdentityError> {
    let dir = pool.join(TOKENS);
    fs::create_dir_all(&dir).map_err(|source| IdentityError::Disk {
        path: dir.clone(),
        source,
    })?;
    let files = fs::read_dir(&dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    // If a removal fails, the expired token is still refused.
    files
        .filter(|path| is_expired(path))
        .for_each(|path| drop(fs::remove_file(path)));
    let pem = identity.to_pem();
    let token = Token::for_text(identity.federation(), &pem)?;
    let id = key_digest(&token.key()?.1).ok_or(IdentityError::NoRandom)?;
    key_files::write_atomically(&dir.join(id.to_string()), &pem, WriteMode::Replace)?;
    Ok(token)
}

/// Answers a request signed with the token of a pool below `pools`.
///
/// `shown` is the certificate that the peer presented. It is checked so that a process that
/// forwards the request cannot read the key.
pub(crate) fn redeem(
    pools: &Path,
    request: &CertificateRequest,
    shown: &CertificateDer<'_>,
) -> Option<CertificateReply> {
    let signer = CertificateDer::from(request.signer.clone());
    if !is_applicant(&signer)
        || !is_signed(
            &signer,
            Purpose::Request,
            &request.wanted,
            &request.signature,
        )
    {
        return None;
    }
    let wanted = WantedCertificate::decode(&request.wanted)?;
    let unused = find_file(pools, &key_digest(&signer)?.to_string())?;
    let used = unused.with_extension(key_digest(shown)?.to_string());
    if wanted.applicant == shown.to_vec() {
        // The rename fails if the token was already used.
        fs::rename(unused.with_extension(""), &used).ok();
    }
    Some(match fs::read_to_string(&used) {
        Ok(_) if is_expired(&used) => {
            CertificateReply::Refused(CertificateRefusal::ExpiredInvitation)
        }
        Ok(pem) => CertificateReply::Reserve(pem, None),
        Err(_) => CertificateReply::Refused(CertificateRefusal::UnknownInvitation),
    })
}

/// Returns the file of a token, whether it was used or not.
fn find_file(pools: &Path, id: &str) -> Option<PathBuf> {
    let pools = fs::read_dir(pools).ok()?.flatten();
    let files = pools
        .filter_map(|pool| fs::read_dir(pool.path().join(TOKENS)).ok())
        .flatten()
        .flatten();
    files
        .map(|entry| entry.path())
        .find(|path| path.file_stem().is_some_and(|stem| stem == id))
}

fn is_expired(path: &Path) -> bool {
    let written = fs::metadata(path).and_then(|file| file.modified()).ok();
    let written = written.and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    written.is_some_and(|written| written + TOKEN_LIFE < Duration::from_millis(wall_ms()))
}
