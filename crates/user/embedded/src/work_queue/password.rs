//! Derives a certificate authority from a Work Queue password.
//!
//! Work Queue programs authenticate with a shared password, whereas Muster uses certificates. Hosts
//! that know the same password derive the same authority, and therefore trust each other.

use std::path::PathBuf;

use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_study::dirs;
use muster_transport::identity::{Authority, SECRET_BYTES};

/// The password is empty.
#[derive(Debug, thiserror::Error)]
#[error(
    "the password is empty: generate a long random password, for example with openssl rand -hex 32"
)]
pub struct InvalidPassword;

impl Diagnostic for InvalidPassword {
    fn code(&self) -> &'static str {
        "MU0101"
    }
}

/// Returns the directory of the certificate authority derived from a password.
///
/// The password is not stored. Anyone who sees a certificate can test passwords against it, at the
/// cost of one scrypt computation per guess.
///
/// # Errors
/// Fails if the password is empty, or the authority cannot be written.
pub fn keys_of_password(password: &[u8]) -> Result<PathBuf, CommandError> {
    let password = password.trim_ascii();
    if password.is_empty() {
        return Err(InvalidPassword.into());
    }
    let mut derived = [0; DERIVED_BYTES];
    let cost = scrypt::Params::new(COST_LOG_N, COST_R, COST_P).expect("the parameters are valid");
    // Fails only for an output length that scrypt does not support.
    scrypt::scrypt(password, SALT, &cost, &mut derived).map_err(|_| InvalidPassword)?;
    let (secret, name) = derived.split_at(SECRET_BYTES);
    let name = data_encoding::HEXLOWER.encode(&name[..NAME_BYTES]);
    let dir = dirs::state()?.join("passwords").join(name);
    let secret = secret.try_into().map_err(|_| InvalidPassword)?;
    Authority::from_secret(&dir, secret)?;
    Ok(dir)
}

/// Separates these keys from other keys derived from the same password.
const SALT: &[u8] = b"muster: password of work_queue";
/// Length of the scrypt output: enough for the secret and the directory name.
const DERIVED_BYTES: usize = 48;
const NAME_BYTES: usize = 8;
/// The scrypt cost parameters (RFC 7914). One guess takes 64 MiB and about a quarter of a second.
const COST_LOG_N: u8 = 16;
const COST_R: u32 = 8;
const COST_P: u32 = 1;
