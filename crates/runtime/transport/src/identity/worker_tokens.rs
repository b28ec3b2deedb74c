//! One-time tokens for workers that share no file system with their foreman, such as cloud
//! instances. A worker exchanges the token for its credentials.
//!
//! The worker derives a key from the token's secret, and signs its request with that key. The
//! foreman keeps the credentials in `POOL/tokens/ID`, where `POOL` is the worker pool's directory
//! and `ID` is the key's digest.
//!
//! The first request renames the file to `ID.WORKER`, where `WORKER` is the digest of the
//! requesting worker's TLS key. That worker can repeat the request, but no other worker can use the
//! token.
//!
//! The token also contains a digest of the credentials, so the worker can verify what it receives.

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
use muster_host::clock::wall_ms;

/// A token's lifetime, longer than a cloud instance takes to start.
const TOKEN_LIFETIME: Duration = Duration::from_secs(3_600);
const TOKENS_DIR: &str = "tokens";

/// Stores a worker's credentials in the directory `pool`, and returns a token for fetching them.
///
/// # Errors
/// Fails if the token's file cannot be written.
pub fn issue_worker_token(pool: &Path, credentials: &Credentials) -> Result<Token, IdentityError> {
    let dir = pool.join(TOKENS_DIR);
    super::key_files::ensure_private_dir(&dir)?;
    let files = fs::read_dir(&dir).into_iter().flatten().flatten().map(|entry| entry.path());
    // Clean up expired tokens. Errors are ignored, because an expired token is refused anyway.
    files.filter(|path| is_expired(path)).for_each(|path| drop(fs::remove_file(path)));
    let pem = credentials.to_pem();
    let token = Token::for_text(credentials.federation(), &pem)?;
    let id = key_digest(&token.key()?.1).ok_or(IdentityError::NoRandom)?;
    key_files::write_atomically(&dir.join(id.to_string()), &pem, WriteMode::Replace)?;
    Ok(token)
}

/// Exchanges a token for the stored credentials. `pools` contains one directory per worker pool.
/// Returns `None` unless the request is signed with a token of one of these pools.
///
/// `presented` is the certificate from the TLS handshake. It must match the certificate inside the
/// request, so that a process that only forwards the request cannot obtain the credentials.
pub(crate) fn redeem(
    pools: &Path,
    request: &CertificateRequest,
    presented: &CertificateDer<'_>,
) -> Option<CertificateReply> {
    let signer = CertificateDer::from(request.signer.clone());
    if !is_applicant(&signer)
        || !is_signed(&signer, Purpose::Request, &request.wanted, &request.signature)
    {
        return None;
    }
    let wanted = WantedCertificate::decode(&request.wanted)?;
    let token_path = find_file(pools, &key_digest(&signer)?.to_string())?;
    let redeemed_path = token_path.with_extension(key_digest(presented)?.to_string());
    if wanted.applicant == presented.to_vec() {
        // Ignore the error: if the token was already used, the read below succeeds only for the
        // same sender.
        fs::rename(token_path.with_extension(""), &redeemed_path).ok();
    }
    Some(match fs::read_to_string(&redeemed_path) {
        Ok(_) if is_expired(&redeemed_path) => {
            CertificateReply::Refused(CertificateRefusal::ExpiredInvitation)
        }
        // `Reserve` is the reply that carries complete credentials, including the private key.
        Ok(pem) => CertificateReply::Reserve(pem, None),
        Err(_) => CertificateReply::Refused(CertificateRefusal::UnknownInvitation),
    })
}

/// Finds a token's file, whether or not it has been used.
fn find_file(pools: &Path, id: &str) -> Option<PathBuf> {
    let pools = fs::read_dir(pools).ok()?.flatten();
    let files = pools
        .filter_map(|pool| fs::read_dir(pool.path().join(TOKENS_DIR)).ok())
        .flatten()
        .flatten();
    files.map(|entry| entry.path()).find(|path| path.file_stem().is_some_and(|stem| stem == id))
}

fn is_expired(path: &Path) -> bool {
    let modified = fs::metadata(path).and_then(|file| file.modified()).ok();
    let modified = modified.and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    modified.is_some_and(|modified| modified + TOKEN_LIFETIME < Duration::from_millis(wall_ms()))
}
