//! Extracts a peer's identity from the `muster://` URI in its certificate.

use muster_proto::certificates::SHARED_WORKER;
use muster_proto::peer::is_name;
use muster_proto::{Digest, Peer, Role};
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// The URI in an applicant's certificate.
pub(super) const APPLICANT_URI: &str = "muster-applicant:";

/// A site's workers can share one certificate. To state its own name, each worker adds a
/// self-signed certificate to its chain, with this prefix and the name as the URI.
pub(super) const WORKER_NAME_PREFIX: &str = "muster-worker:";

/// The reason why a certificate does not identify a peer. Messages never quote the certificate,
/// because its text may be crafted to mislead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// The certificate cannot be parsed, has trailing bytes, or has malformed alternative names.
    #[error("the peer's certificate cannot be read")]
    Unreadable,
    #[error("the peer's certificate carries no muster:// URI")]
    NoUri,
    /// The certificate has several URIs, so its identity would be ambiguous.
    #[error("the peer's certificate carries {found} URIs where one is allowed")]
    ManyUris { found: usize },
    /// The URI is not `muster://<federation>/<site>/<role>/<name>`.
    #[error(
        "the URI in the peer's certificate is not of the form muster://federation/site/role/name"
    )]
    BadUri,
    #[error("the peer's certificate belongs to another federation")]
    OtherFederation,
    #[error("the peer's certificate has an unknown role")]
    UnknownRole,
    /// The site or the name is not a valid name.
    #[error("the peer's certificate has an invalid site or name")]
    BadName,
}

/// Returns the peer that `certificate` identifies in `federation`.
///
/// Checks only the certificate's contents. The TLS handshake must already have verified its
/// signature.
///
/// # Errors
/// Returns the rule that the certificate violates.
pub fn peer_of(
    certificate: &CertificateDer<'_>,
    federation: &str,
) -> Result<Peer, CertificateError> {
    parse_uri(&uri_of(certificate)?, federation)
}

/// Returns the peer identified by the chain of `leaf` and `intermediates`. A worker that uses its
/// site's shared certificate states its name in the chain's last certificate.
pub(crate) fn peer_of_chain(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    federation: &str,
) -> Result<Peer, CertificateError> {
    let mut peer = peer_of(leaf, federation)?;
    let uri = intermediates.last().filter(|_| is_shared(&peer)).and_then(|last| uri_of(last).ok());
    if let Some(name) = uri.as_ref().and_then(|uri| uri.strip_prefix(WORKER_NAME_PREFIX)) {
        peer.name = is_name(name).then(|| name.to_owned()).ok_or(CertificateError::BadName)?;
    }
    Ok(peer)
}

/// Returns whether `peer` is the placeholder identity in a site's shared worker certificate.
pub(crate) fn is_shared(peer: &Peer) -> bool {
    peer.role == Role::Worker && peer.name == SHARED_WORKER
}

/// Returns whether this is an applicant's self-signed certificate, which identifies no peer.
pub(crate) fn is_applicant(certificate: &CertificateDer<'_>) -> bool {
    uri_of(certificate).is_ok_and(|uri| uri == APPLICANT_URI)
}

/// Returns the only URI in a certificate.
fn uri_of(certificate: &CertificateDer<'_>) -> Result<String, CertificateError> {
    let (rest, certificate) =
        X509Certificate::from_der(certificate).map_err(|_| CertificateError::Unreadable)?;
    if !rest.is_empty() {
        return Err(CertificateError::Unreadable);
    }
    let names = certificate
        .subject_alternative_name()
        .map_err(|_| CertificateError::Unreadable)?
        .ok_or(CertificateError::NoUri)?;
    let mut uris = Vec::new();
    for name in &names.value.general_names {
        if let GeneralName::URI(uri) = name {
            uris.push(*uri);
        }
    }
    match uris[..] {
        [] => Err(CertificateError::NoUri),
        [uri] => Ok(uri.to_owned()),
        _ => Err(CertificateError::ManyUris { found: uris.len() }),
    }
}

/// Returns one or two key digests. The first is the certificate's own key. If a host requested the
/// certificate for one of its processes, the second is that host's key.
pub(crate) fn keys_of(certificate: &CertificateDer<'_>) -> Vec<Digest> {
    let Some(own_key) = super::invitations::key_digest(certificate) else {
        return Vec::new();
    };
    [own_key].into_iter().chain(super::Membership::of(certificate).host_key).collect()
}

fn parse_uri(uri: &str, federation: &str) -> Result<Peer, CertificateError> {
    let path = uri.strip_prefix("muster://").ok_or(CertificateError::BadUri)?;
    let mut parts = path.split('/');
    let (Some(peer_federation), Some(site), Some(role), Some(name), None) =
        (parts.next(), parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(CertificateError::BadUri);
    };
    if peer_federation != federation {
        return Err(CertificateError::OtherFederation);
    }
    let role: Role = role.parse().map_err(|_| CertificateError::UnknownRole)?;
    if !is_name(site) || !is_name(name) {
        return Err(CertificateError::BadName);
    }
    Ok(Peer { role, site: site.to_owned(), name: name.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hostile_uris_are_refused() {
        for (uri, refusal) in [
            ("", CertificateError::BadUri),
            ("https://fed/site/worker/w1", CertificateError::BadUri),
            ("MUSTER://fed/site/worker/w1", CertificateError::BadUri),
            ("muster:fed/site/worker/w1", CertificateError::BadUri),
            ("muster://fed/site/worker", CertificateError::BadUri),
            ("muster://fed/site/worker/w1/", CertificateError::BadUri),
            ("muster://fed/site/worker/w1/x", CertificateError::BadUri),
            ("muster://user@fed/site/worker/w1", CertificateError::OtherFederation),
            ("muster://fed:1/site/worker/w1", CertificateError::OtherFederation),
            ("muster://fe/site/worker/w1", CertificateError::OtherFederation),
            ("muster:///site/worker/w1", CertificateError::OtherFederation),
            ("muster://fed/site/Worker/w1", CertificateError::UnknownRole),
            ("muster://fed/site/chief/w1", CertificateError::UnknownRole),
            ("muster://fed/site/worker/w1?role=master", CertificateError::BadName),
            ("muster://fed/site/worker/w%31", CertificateError::BadName),
            ("muster://fed/../worker/w1", CertificateError::BadName),
            ("muster://fed//worker/w1", CertificateError::BadName),
            ("muster://fed/site/worker/", CertificateError::BadName),
            ("muster://fed/site/worker/-w1", CertificateError::BadName),
            ("muster://fed/site/worker/w1\n", CertificateError::BadName),
        ] {
            assert_eq!(parse_uri(uri, "fed"), Err(refusal), "{uri:?}");
        }
    }

    #[test]
    fn valid_uri_is_parsed() {
        for role in Role::ALL {
            let peer = parse_uri(&format!("muster://fed/cern/{role}/n-1.a"), "fed");
            assert_eq!(peer, Ok(Peer { role, site: "cern".into(), name: "n-1.a".into() }));
        }
    }
}
