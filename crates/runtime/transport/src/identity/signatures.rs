//! Signs and verifies certificate requests, trust lists and successor authorities.

use rcgen::{KeyPair, SigningKey as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::IdentityError;
use super::credentials::public_key_of;
use crate::endpoint::tls;

/// Domain separation: a signature made for one purpose is invalid for any other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A request for a certificate.
    Request,
    /// The federation's list of trusted authorities and revoked keys.
    TrustList,
    /// The certificate of the authority that replaces the signer in a key rotation.
    Successor,
}

impl Purpose {
    fn domain_prefix(self) -> &'static [u8] {
        match self {
            Purpose::Request => b"muster 2026 certificate request\0",
            Purpose::TrustList => b"muster 2026 trust list\0",
            Purpose::Successor => b"muster 2026 next authority\0",
        }
    }
}

/// Signs `bytes` with a private key.
pub(super) fn sign(
    key: &PrivateKeyDer<'_>,
    purpose: Purpose,
    bytes: &[u8],
) -> Result<Vec<u8>, IdentityError> {
    let key = KeyPair::try_from(key)?;
    Ok(key.sign(&[purpose.domain_prefix(), bytes].concat())?)
}

/// Returns whether `signature` is a valid signature of `bytes` by the key in `certificate`.
pub(super) fn is_signed(
    certificate: &CertificateDer<'_>,
    purpose: Purpose,
    bytes: &[u8],
    signature: &[u8],
) -> bool {
    let Ok(key) = public_key_of(certificate) else {
        return false;
    };
    let message = [purpose.domain_prefix(), bytes].concat();
    let algorithms = tls::provider().signature_verification_algorithms;
    // Trying every algorithm is safe, because only the algorithm for the key's type can succeed.
    let mut algorithms = algorithms.all.iter();
    algorithms.any(|algorithm| algorithm.verify_signature(&key, &message, signature).is_ok())
}
