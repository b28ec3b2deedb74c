//! Test cases for peers that a listener must reject, each with its expected close reason and log
//! message.
//!
//! A listener accepts only members of its federation, and calls any other peer "alien". A member's
//! certificate is signed by the federation's authority and has exactly one URI,
//! `muster://FEDERATION/SITE/ROLE/NAME`.
//!
//! `world` is the listener's federation. `world.forge` signs arbitrary contents with the genuine
//! authority's key.

use super::*;

/// A certificate and its key.
pub(super) type CertificateAndKey = (CertificateDer<'static>, PrivateKeyDer<'static>);

pub(super) struct Case {
    pub(super) description: &'static str,
    certificate: Option<CertificateAndKey>,
    protocols: Vec<Vec<u8>>,
    /// The close reason that the hostile peer must see.
    pub(super) reason: CloseReason,
    /// Text that the listener's log line must contain.
    pub(super) expected_log: &'static str,
}

impl Case {
    fn new(
        description: &'static str,
        certificate: Option<CertificateAndKey>,
        reason: CloseReason,
        expected_log: &'static str,
    ) -> Case {
        Case {
            description,
            certificate,
            protocols: vec![b"muster/1".to_vec()],
            reason,
            expected_log,
        }
    }
}

pub(super) fn hostile_cases(world: &World, other_world: &World) -> Vec<Case> {
    let mut cases = bad_signatures(world, other_world);
    cases.extend(bad_names(world));
    cases.extend(bad_protocols(world));
    cases
}

fn bad_signatures(world: &World, other_world: &World) -> Vec<Case> {
    // TLS alerts: 48 is `unknown_ca`, 51 is `decrypt_error` and 116 is `certificate_required`.
    let refused = |alert| CloseReason::Refused { alert };
    let out_of_date = CloseReason::NotValidToday(
        "the peer finds this process's certificate not valid yet, or expired".to_owned(),
    );
    let valid = || subject_alt_names(&[world.uri("cern/worker/w1")]);
    let expired = world.forge(|params| {
        params.subject_alt_names = valid();
        params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    });
    let not_yet_valid = world.forge(|params| {
        params.subject_alt_names = valid();
        params.not_before = rcgen::date_time_ymd(2500, 1, 1);
    });
    let foreign_certificate = certificate_and_key(&other_world.credentials(&worker()));
    vec![
        Case::new(
            "a certificate that is good for requests only",
            Some(applicant()),
            CloseReason::Closed(CloseCode::Alien),
            "URI",
        ),
        Case::new("no certificate", None, refused(116), "peer sent no certificates"),
        Case::new(
            "an alien authority",
            Some(foreign_certificate),
            refused(48),
            "another federation",
        ),
        Case::new(
            "an alien authority of our name",
            Some(impostor(world)),
            refused(51),
            "another federation",
        ),
        Case::new("an expired leaf", Some(expired), out_of_date.clone(), "certificate expired"),
        Case::new("a leaf of the future", Some(not_yet_valid), out_of_date, "not valid yet"),
    ]
}

/// Returns the self-signed certificate of a process that has not joined the federation yet.
fn applicant() -> CertificateAndKey {
    let mut params = CertificateParams::default();
    params.subject_alt_names = subject_alt_names(&["muster-applicant:".to_owned()]);
    let key = KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap();
    (certificate.der().clone(), PrivatePkcs8KeyDer::from(key.serialize_der()).into())
}

fn bad_names(world: &World) -> Vec<Case> {
    let alien_reason = CloseReason::Closed(CloseCode::Alien);
    let wrong_role_reason = CloseReason::Closed(CloseCode::WrongRole);
    let uris_of = |rest: &[&str]| rest.iter().map(|rest| world.uri(rest)).collect::<Vec<_>>();
    let foreign_uri = vec!["muster://0123456789abcdef/cern/worker/w1".to_owned()];
    [
        (
            "the wrong role",
            uris_of(&["cern/master/w1"]),
            &wrong_role_reason,
            "cern/master/w1 may not connect here",
        ),
        (
            "two URIs",
            uris_of(&["cern/worker/w1", "cern/worker/w2"]),
            &alien_reason,
            "2 URIs where one is allowed",
        ),
        ("no URI", vec![], &alien_reason, "carries no muster:// URI"),
        ("another federation", foreign_uri, &alien_reason, "another federation"),
        ("an unknown role", uris_of(&["cern/chief/w1"]), &alien_reason, "has an unknown role"),
        ("a name that climbs", uris_of(&["../worker/w1"]), &alien_reason, "invalid site or name"),
    ]
    .map(|(description, uris, reason, expected_log)| {
        let certificate = world.forge(|params| params.subject_alt_names = subject_alt_names(&uris));
        Case::new(description, Some(certificate), reason.clone(), expected_log)
    })
    .into()
}

fn bad_protocols(world: &World) -> Vec<Case> {
    let valid = || Some(certificate_and_key(&world.credentials(&worker())));
    [
        ("another protocol", vec![b"h3".to_vec()]),
        ("a later protocol", vec![b"muster/2".to_vec()]),
        ("no protocol", vec![]),
    ]
    .map(|(description, protocols)| {
        // TLS alert 120 is `no_application_protocol`.
        let reason = CloseReason::Refused { alert: 120 };
        Case { protocols, ..Case::new(description, valid(), reason, "any known protocol") }
    })
    .into()
}

/// Dials with the case's custom TLS configuration, and returns how the connection ended.
pub(super) async fn dial_with_case(address: SocketAddr, world: &World, case: &Case) -> CloseReason {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(world.authority_certificate()).unwrap();
    #[expect(deprecated, reason = "it is the provider that Muster uses")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots);
    let mut crypto = match &case.certificate {
        Some((leaf, key)) => {
            builder.with_client_auth_cert(vec![leaf.clone()], key.clone_key()).unwrap()
        }
        None => builder.with_no_client_auth(),
    };
    crypto.alpn_protocols.clone_from(&case.protocols);
    let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(crypto).unwrap()));
    let endpoint = quinn::Endpoint::client(LOOPBACK).unwrap();
    match endpoint.connect_with(config, address, SERVER_NAME).unwrap().await {
        Ok(connection) => connection.closed().await.into(),
        Err(error) => error.into(),
    }
}

/// Captures the first datagram of a real handshake, so that a test can start a handshake and never
/// finish it.
pub(super) async fn capture_initial_packet(world: &World) -> Vec<u8> {
    let sink = UdpSocket::bind(LOOPBACK).await.unwrap();
    let address = sink.local_addr().unwrap();
    let credentials = world.credentials(&worker());
    let mut packet = vec![0; 2048];
    tokio::select! {
        dialed = dial(address, &credentials, LinkKind::Control, &[Role::Foreman]) => panic!("no peer may reply: {dialed:?}"),
        length = sink.recv(&mut packet) => packet.truncate(length.unwrap()),
    }
    packet
}

/// A certificate with valid contents, signed by another key that claims to be our authority.
fn impostor(world: &World) -> CertificateAndKey {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, format!("muster {}", world.authority.federation()));
    params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let issuer = Issuer::new(params, KeyPair::generate().unwrap());
    sign(&issuer, |params| {
        params.subject_alt_names = subject_alt_names(&[world.uri("cern/worker/w1")])
    })
}
