//! Connections between processes: QUIC endpoints with mutual TLS, identities, and frames on control
//! streams.
//!
//! [`identity`] creates and reads the certificates that identify processes. [`endpoint`] listens
//! and dials. [`frames`] reads the frames of a control connection, and [`outbox`] writes them.
//!
//! # Terms
//!
//! - A federation's *authority* holds the key that signs all its certificates, and a *rotation*
//!   replaces that key.
//! - A federation's *members* are the hosts (*joined hosts*) and people that have joined by
//!   invitation. An *applicant* uses a self-signed certificate to request a real certificate.
//! - A *link* is an established connection. A *bulk* connection carries files, and a *parallel*
//!   connection is an additional bulk connection on a fast path.
//! - The catalog's replicas are also called its *members*. Its *primary record* says which master is
//!   a project's primary, and which standby is in sync.
//!
//! # Where to change what
//!
//! - Who may connect: `identity.rs` and `endpoint/tls.rs`.
//! - Peers of another release: `frames.rs` refuses them, and `refusals.rs` remembers them.
//! - Revoked certificates: `identity/trusted_keys.rs`. `frames.rs` and `endpoint/trust_exchange.rs`
//!   distribute the list.
//! - Certificate renewal: `crates/proto/src/certificates/life_cycle.rs` decides when, and
//!   `keys/renewal.rs` performs it.
//! - Connection timeouts: `endpoint/tuning.rs`.
//! - Windows and congestion control: `endpoint/window.rs` and `endpoint/congestion/rate_model.rs`.
//!   See `docs/decisions/0021-fast-links.md`.
//! - The fallback to TCP where UDP is blocked: `endpoint/dial.rs` and `endpoint/tcp_fallback.rs`.

pub mod backoff;
pub mod catalog;
pub mod certificates;
pub mod endpoint;
pub mod frames;
pub mod identity;
pub mod keys;
pub mod outbox;
pub mod refusals;
pub mod route;

pub use backoff::Backoff;
