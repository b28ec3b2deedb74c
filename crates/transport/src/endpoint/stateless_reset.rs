//! Stateless resets that work across a restart, so that peers detect the restart quickly.
//!
//! The peers of a killed process would send packets in vain until their idle timeout. If its
//! successor at the same port recognises that a packet belongs to an unknown connection, it answers
//! with a stateless reset (RFC 9000, section 10.3), and the peer dials again after its next
//! keep-alive. For that both must use the same reset key, so it is derived from the private key
//! that the process keeps.

use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::{CryptoError, HmacKey};
use quinn::{ConnectionId, ConnectionIdGenerator, EndpointConfig};

use crate::identity::Credentials;

/// Configures an endpoint whose resets are valid for the peers of an earlier process with the same credentials.
pub(super) fn endpoint_config(credentials: &Credentials) -> EndpointConfig {
    // The certificate changes, the key stays.
    let certificate = credentials.certificate();
    let secret = certificate.key().secret_der();
    let resets = blake3::derive_key("muster 2026 quic stateless reset", secret);
    let mut config = EndpointConfig::new(Arc::new(ResetKey(resets)));
    // All peers of a restarted parent wait for their resets. With the usual 20 ms between two, 500 peers need 10 s, and any interval
    // above zero leaves out all but one of the packets that are read together.
    config
        .cid_generator(|| Box::new(RandomIds))
        .min_reset_interval(Duration::ZERO);
    config
}

/// Signs stateless resets.
struct ResetKey([u8; 32]);

impl ResetKey {
    fn signature(&self, data: &[u8]) -> [u8; 32] {
        *blake3::keyed_hash(&self.0, data).as_bytes()
    }
}

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        signature_out.copy_from_slice(&self.signature(data)[..signature_out.len()]);
    }

    fn signature_len(&self) -> usize {
        32
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        // Comparing values of the hash type takes constant time.
        let given = <[u8; 32]>::try_from(signature).map_err(|_| CryptoError)?;
        let is_ours = blake3::Hash::from_bytes(given) == blake3::keyed_hash(&self.0, data);
        is_ours.then_some(()).ok_or(CryptoError)
    }
}

/// Generates random connection identifiers and treats none as foreign. Otherwise a process would not answer the
/// identifiers of its predecessor.
struct RandomIds;

/// Bytes of an identifier, as in quinn's own generator.
const ID_BYTES: usize = 8;

impl ConnectionIdGenerator for RandomIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut bytes = [0; ID_BYTES];
        let filled = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty());
        assert_eq!(filled, Ok(ID_BYTES), "the system gives random bytes");
        ConnectionId::new(&bytes)
    }

    fn cid_len(&self) -> usize {
        ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
