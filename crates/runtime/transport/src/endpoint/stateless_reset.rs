//! Stateless resets that work across a restart, so that peers detect the restart quickly.
//!
//! The peers of a killed process keep sending packets until their idle timeout. If a successor on
//! the same port receives a packet for an unknown connection, it answers with a stateless reset
//! (RFC 9000, section 10.3), so the peer reconnects after its next keep-alive. Both processes must
//! use the same reset key, which is therefore derived from the persistent private key.

use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::{CryptoError, HmacKey};
use quinn::{ConnectionId, ConnectionIdGenerator, EndpointConfig};

use crate::identity::Credentials;

/// Configures an endpoint so that its stateless resets also apply to connections from before a
/// restart, as long as the credentials are the same.
pub(super) fn endpoint_config(credentials: &Credentials) -> EndpointConfig {
    // Use the private key, which survives certificate renewals.
    let certificate = credentials.certificate();
    let secret = certificate.key().secret_der();
    let reset_key = blake3::derive_key("muster 2026 quic stateless reset", secret);
    let mut config = EndpointConfig::new(Arc::new(ResetKey(reset_key)));
    // Disable the rate limit on resets, because every peer of a restarted parent needs a reset. At
    // the default interval of 20 ms, 500 peers would take 10 s. Even a tiny interval would allow
    // only one reset per batch of received packets.
    config.cid_generator(|| Box::new(RandomIds)).min_reset_interval(Duration::ZERO);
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
        // Compare as `blake3::Hash`, whose equality takes constant time.
        let signature_bytes = <[u8; 32]>::try_from(signature).map_err(|_| CryptoError)?;
        let is_valid =
            blake3::Hash::from_bytes(signature_bytes) == blake3::keyed_hash(&self.0, data);
        is_valid.then_some(()).ok_or(CryptoError)
    }
}

/// Generates random connection IDs and accepts any ID as valid. Otherwise a process would ignore
/// packets with its predecessor's IDs.
struct RandomIds;

/// Length of a connection ID, the same as in quinn's generator.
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
