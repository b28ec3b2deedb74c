//! TLS 1.3 configuration: mutual certificates, no early data and no resumption.
//!
//! Certificates and authorities are looked up at each handshake, because both can change while a
//! process runs.
//!
//! An applicant may complete a handshake although the authority has not certified it yet.

use std::sync::Arc;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::{CryptoProvider, ring, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme, version,
};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::{Connect, TlsAcceptor, TlsConnector};

use super::{EndpointError, LinkKind, tcp_fallback, tcp_streams};
use crate::identity::{Credentials, SERVER_NAME, TrustedKeys, is_applicant};

/// Returns a QUIC server configuration that requires client certificates from the federation's
/// authority.
pub(super) fn server(credentials: &Credentials) -> Result<Arc<QuicServerConfig>, EndpointError> {
    let config = QuicServerConfig::try_from(server_config(credentials)?)?;
    Ok(Arc::new(config))
}

/// Returns a QUIC client configuration that presents this process's certificate and verifies the
/// server's.
pub(super) fn client(
    credentials: &Credentials,
    kind: LinkKind,
) -> Result<Arc<QuicClientConfig>, EndpointError> {
    let config = QuicClientConfig::try_from(client_config(credentials, kind)?)?;
    Ok(Arc::new(config))
}

/// Returns the TLS server configuration, which all transports share.
pub fn server_config(credentials: &Credentials) -> Result<ServerConfig, EndpointError> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&version::TLS13])?
        .with_client_cert_verifier(Arc::new(ClientVerifier(Arc::clone(credentials.trusted()))))
        .with_cert_resolver(Arc::new(OwnCertificate(credentials.clone())));
    config.alpn_protocols = LinkKind::ALL.map(|kind| kind.alpn().to_vec()).into();
    // Disable early data, which can be replayed, and resumption, which would let a session outlive
    // its certificate.
    config.max_early_data_size = 0;
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(config)
}

/// Returns the TLS client configuration, which all transports share.
pub fn client_config(
    credentials: &Credentials,
    kind: LinkKind,
) -> Result<ClientConfig, EndpointError> {
    let verifier = match kind {
        LinkKind::Control | LinkKind::Bulk | LinkKind::Copies => {
            ServerVerifier::Trusted(Arc::clone(credentials.trusted()))
        }
        LinkKind::Certificates => ServerVerifier::PresentedAuthority,
    };
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_cert_resolver(Arc::new(OwnCertificate(credentials.clone())));
    config.alpn_protocols = vec![kind.alpn().to_vec()];
    config.enable_early_data = false;
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// A TLS stream over TCP. The read buffer starts at one byte, which effectively disables it, and is
/// enlarged only for file transfers.
pub(super) type TlsOverTcp = tokio_rustls::TlsStream<BufReader<TcpStream>>;

/// Returns the TLS acceptor for the TCP port, which serves both fallbacks and file streams.
pub(super) fn acceptor(credentials: &Credentials) -> Result<TlsAcceptor, EndpointError> {
    let mut config = server_config(credentials)?;
    config.alpn_protocols = vec![tcp_fallback::ALPN.to_vec(), tcp_streams::ALPN.to_vec()];
    Ok(Arc::new(config).into())
}

/// Starts a client handshake on a TCP connection.
pub(super) fn connect(
    credentials: &Credentials,
    kind: LinkKind,
    alpn: &[u8],
    socket: TcpStream,
) -> Result<Connect<BufReader<TcpStream>>, EndpointError> {
    let mut config = client_config(credentials, kind)?;
    config.alpn_protocols = vec![alpn.to_vec()];
    let name = ServerName::try_from(SERVER_NAME).expect("it is a host's name");
    Ok(TlsConnector::from(Arc::new(config)).connect(name, prepare_socket(socket)))
}

/// Prepares a TCP connection for a handshake.
pub(super) fn prepare_socket(socket: TcpStream) -> BufReader<TcpStream> {
    // Ignore the error. It only occurs on a closed connection, which the handshake then reports.
    socket.set_nodelay(true).ok();
    BufReader::with_capacity(1, socket)
}

/// Returns the cryptography provider. It is passed explicitly, because any library could change the
/// process-wide default.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "aws-lc-rs costs a large build in C, and 35 ms at each start")]
    let mut provider = ring::default_provider();
    // Prefer AES-128, which is as strong as the handshake's keys and about 25 % faster than
    // AES-256.
    let preferred = rustls::CipherSuite::TLS13_AES_128_GCM_SHA256;
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != preferred);
    Arc::new(provider)
}

/// Presents this process's current certificate in handshakes.
#[derive(Debug)]
struct OwnCertificate(Credentials);

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let certificate = self.0.certificate();
        // An applicant may not know the authority yet, so include the authority's certificate for
        // the protocols that applicants use.
        let protocols = [LinkKind::Certificates.alpn(), tcp_fallback::ALPN];
        let needs_authority = { hello.alpn() }
            .is_some_and(|mut offered| offered.any(|protocol| protocols.contains(&protocol)));
        Some(if needs_authority {
            Arc::clone(&certificate.certified_with_authority)
        } else {
            Arc::clone(&certificate.certified)
        })
    }
}

impl ResolvesClientCert for OwnCertificate {
    fn resolve(
        &self,
        _root_hint_subjects: &[&[u8]],
        _schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.certificate().certified))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Accepts clients certified by a currently trusted authority.
#[derive(Debug)]
struct ClientVerifier(Arc<TrustedKeys>);

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // Accepting an applicant is safe: its certificate identifies no peer, so `PeerPolicy` never
        // admits it to a link.
        if is_applicant(end_entity) {
            return Ok(ClientCertVerified::assertion());
        }
        let verifier = &self.0.known().client_verifier;
        verifier.verify_client_cert(end_entity, &[], now)
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}

#[derive(Debug)]
enum ServerVerifier {
    /// Accepts servers certified by a currently trusted authority.
    Trusted(Arc<TrustedKeys>),
    /// Accepts any authority. The server must send its authority's certificate along with its own,
    /// and the two must match.
    ///
    /// Only certificate requests use this mode. An impostor can complete the handshake, but cannot
    /// issue a certificate, because the applicant checks the reply against the authority that it
    /// expects.
    PresentedAuthority,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verifiers = match self {
            ServerVerifier::Trusted(trusted) => trusted.known(),
            ServerVerifier::PresentedAuthority => {
                let unknown = || Error::InvalidCertificate(CertificateError::UnknownIssuer);
                let authority = intermediates.first().ok_or_else(unknown)?;
                let authority = authority.clone().into_owned();
                TrustedKeys::of(authority).map_err(|_| unknown())?.known()
            }
        };
        let verifier = &verifiers.server_verifier;
        verifier.verify_server_cert(end_entity, &[], server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}

fn verify_signature(
    message: &[u8],
    cert: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let algorithms = &provider().signature_verification_algorithms;
    verify_tls13_signature(message, cert, signed, algorithms)
}

fn schemes() -> Vec<SignatureScheme> {
    provider().signature_verification_algorithms.supported_schemes()
}
