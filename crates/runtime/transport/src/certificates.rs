//! Requests certificates from the certificate authority of a federation. A request is authenticated
//! by an invitation token, by the local host's credentials, or by the certificate that is being
//! renewed.
//!
//! Workers must be able to start while the authority is unreachable. Each foreman therefore keeps
//! one set of credentials in reserve, which all workers of its site can share. The foreman may
//! answer a worker's request with these shared credentials, in a `Reserve` reply.

use std::net::SocketAddr;
use std::time::Duration;

use muster_proto::certificates::life_cycle::Need;
use muster_proto::certificates::{CertificateRefusal, CertificateReply, CertificateRequest, Trust};
use muster_proto::wire::CloseCode;
use muster_proto::{Peer, Role};
use tokio::time::{sleep, timeout};

use crate::Backoff;
use crate::endpoint::certificate_requests::{ask_any, connect};
use crate::endpoint::{CloseReason, DialError};
use crate::identity::requests::{Applicant, issued_ms, trusted_by_token};
use crate::identity::{Credentials, IdentityError, Token};
use muster_host::clock::wall_ms;
use muster_host::tasks::BoxFuture;

/// Joins a federation with an invitation: generates a key and requests a certificate from
/// `addresses` in turn. `role` is the expected role, and `name` is used if the invitation specifies
/// no name.
///
/// # Errors
/// Fails if no process answers, or the authority refuses the request.
pub async fn join(
    token: &Token,
    addresses: &[SocketAddr],
    role: Option<Role>,
    name: &str,
) -> Result<Credentials, IdentityError> {
    let applicant = Applicant::new(token.federation())?;
    let request = applicant.request_with_token(token, role, name)?;
    let Answer::Issued(certificate, trust) =
        request_certificate(&applicant, addresses, &request).await?
    else {
        return Err(IdentityError::OtherAuthority);
    };
    let trusted = trusted_by_token(token, &trust)?;
    applicant.accept(certificate, trusted)
}

/// Exchanges a one-time token for worker credentials in PEM format. A foreman gives such tokens to
/// the workers that it starts, for example as batch jobs. Retries for up to `time_limit` if there
/// is no answer.
///
/// # Errors
/// Fails if no process answers, or the token is used, expired or unknown.
pub async fn redeem_worker_token(
    token: &Token,
    addresses: &[SocketAddr],
    time_limit: Duration,
) -> Result<String, IdentityError> {
    // Generate the key outside the loop, because a retry must use the same key.
    let applicant = Applicant::new(token.federation())?;
    let request = applicant.request_with_token(token, Some(Role::Worker), "worker")?;
    let anonymous = applicant.credentials()?;
    let mut last_error = String::new();
    let retry_loop = async {
        loop {
            match ask_any(addresses, &anonymous, &request).await {
                Ok(reply) => return reply,
                Err(error) => last_error = error,
            }
            sleep(Duration::from_secs(1)).await;
        }
    };
    // For a worker token, `Reserve` is the normal reply, not a fallback.
    match timeout(time_limit, retry_loop).await {
        Ok(CertificateReply::Reserve(pem, _)) if token.is_for_text(&pem) => Ok(pem),
        Ok(CertificateReply::Reserve(..) | CertificateReply::Issued(..)) => {
            Err(IdentityError::OtherAuthority)
        }
        Ok(CertificateReply::Refused(refusal)) => Err(IdentityError::Refused(refusal)),
        Err(_) => Err(IdentityError::Unreachable(last_error)),
    }
}

/// Derives credentials for a process on this host: requests a certificate for `requested_peer`,
/// authenticating with the host's credentials.
///
/// # Errors
/// Fails if no process answers, or the authority refuses the request.
pub async fn derive(
    host: &Credentials,
    requested_peer: &Peer,
    addresses: &[SocketAddr],
) -> Result<Credentials, IdentityError> {
    let applicant = Applicant::new(host.federation().to_owned())?;
    let request = applicant.request_with_credentials(host, requested_peer)?;
    let derived = match request_certificate(&applicant, addresses, &request).await? {
        Answer::Issued(certificate, trust) => {
            host.trusted().learn(&trust);
            applicant.accept(certificate, host.trusted().clone())?
        }
        Answer::Shared(shared) => accept_shared(host, &shared, requested_peer)?,
    };
    // Remember where to send later requests. Reverse the order, because `add_parent` prepends.
    addresses.iter().rev().for_each(|address| derived.add_parent(*address));
    Ok(derived)
}

/// Requests a renewed certificate for the same key and peer.
///
/// # Errors
/// Fails if no process answers, or the authority refuses the request.
pub async fn renew(
    credentials: &Credentials,
    addresses: &[SocketAddr],
) -> Result<(), IdentityError> {
    renew_with_signer(credentials, credentials, addresses).await
}

/// Renews `credentials`, authenticating with `signer`. This lets a process renew its host's
/// certificate.
pub(crate) async fn renew_with_signer(
    credentials: &Credentials,
    signer: &Credentials,
    addresses: &[SocketAddr],
) -> Result<(), IdentityError> {
    let applicant = Applicant::of(credentials)?;
    let request = applicant.request_with_credentials(signer, &credentials.certified_peer())?;
    match request_certificate(&applicant, addresses, &request).await? {
        Answer::Issued(certificate, trust) => {
            credentials.trusted().learn(&trust);
            credentials.replace(certificate.into())
        }
        // A worker switches to the shared credentials if its own credentials are unusable. It also
        // switches if renewal is urgent and the shared credentials are valid for longer.
        Answer::Shared(shared) if should_adopt_shared(credentials, &shared) => {
            credentials.adopt(&accept_shared(credentials, &shared, credentials.peer())?)
        }
        Answer::Shared(_) => Err(IdentityError::Refused(CertificateRefusal::NoAuthority)),
    }
}

fn should_adopt_shared(current: &Credentials, shared: &Credentials) -> bool {
    !current.renewal_need().is_usable()
        || current.renewal_need() == Need::UrgentRenewal
            && current.expires_ms() < shared.expires_ms()
}

/// Returns a foreman's `shared` credentials under the name of the worker `requested_peer`.
///
/// Fails if `current` does not trust the issuer of `shared`, or if `shared` is for a different role
/// or site.
fn accept_shared(
    current: &Credentials,
    shared: &Credentials,
    requested_peer: &Peer,
) -> Result<Credentials, IdentityError> {
    shared.trusted().signed().map(|trust| current.trusted().learn(&trust));
    let issuer = current.trusted().issuer_of(shared.certificate().leaf());
    if issuer.is_none()
        || (requested_peer.role, &requested_peer.site) != (shared.peer().role, &shared.peer().site)
    {
        return Err(IdentityError::OtherAuthority);
    }
    shared.with_worker_name(&requested_peer.name)
}

/// Returns how far this host's clock is ahead of the authority's, in milliseconds. The result comes
/// from a new certificate's issue time, so it is accurate to a second.
///
/// # Errors
/// Fails if no process answers, or the authority refuses the request.
pub async fn clock_ahead_ms(host: &Credentials, address: SocketAddr) -> Result<i64, IdentityError> {
    let applicant = Applicant::of(host)?;
    let request = applicant.request_with_credentials(host, host.peer())?;
    match request_certificate(&applicant, &[address], &request).await? {
        Answer::Issued(certificate, _) => {
            let issued_ms = issued_ms(&certificate.into())?;
            Ok(i64::try_from(wall_ms()).unwrap_or(0) - i64::try_from(issued_ms).unwrap_or(0))
        }
        Answer::Shared(_) => Err(IdentityError::Refused(CertificateRefusal::NoAuthority)),
    }
}

/// A successful reply to a certificate request.
enum Answer {
    /// The new certificate, and the signed list of trusted authorities and revoked keys.
    Issued(Vec<u8>, Trust),
    /// The site's shared worker credentials, sent because the authority is unreachable.
    Shared(Credentials),
}

/// Sends `request` to `addresses` until it finds a process that can reach the authority or has
/// shared credentials.
fn request_certificate<'a>(
    applicant: &'a Applicant,
    addresses: &'a [SocketAddr],
    request: &'a CertificateRequest,
) -> BoxFuture<'a, Result<Answer, IdentityError>> {
    Box::pin(async move {
        let reply = ask_any(addresses, &applicant.credentials()?, request).await;
        match reply.map_err(IdentityError::Unreachable)? {
            CertificateReply::Issued(certificate, trust) => Ok(Answer::Issued(certificate, trust)),
            CertificateReply::Refused(refusal) => Err(IdentityError::Refused(refusal)),
            CertificateReply::Reserve(pem, trust) => {
                let shared = Credentials::from_pem(&pem).map_err(IdentityError::Unusable)?;
                trust.map(|trust| shared.trusted().learn(&trust));
                Ok(Answer::Shared(shared))
            }
        }
    })
}

/// Returns the identity claimed by the process that listens at `address`. The claim is not
/// verified until the caller opens a link to that process.
///
/// A daemon refuses connections while it shuts down. Such a refusal is retried, so that a daemon
/// that is restarting is still found.
///
/// # Errors
/// Fails if no process of this federation answers.
pub async fn peer_at(
    credentials: &Credentials,
    address: SocketAddr,
) -> Result<Peer, IdentityError> {
    let applicant = Applicant::of(credentials)?.credentials()?;
    let mut backoff = Backoff::default();
    let mut dialled = connect(address, &applicant).await;
    for _ in 0..RESTART_RETRIES {
        if !dialled.as_ref().is_err_and(may_be_restarting) {
            break;
        }
        sleep(backoff.next_wait()).await;
        dialled = connect(address, &applicant).await;
    }
    let link = dialled.map_err(|error| IdentityError::Unreachable(error.to_string()))?;
    let peer = link.peer().clone();
    link.finish(CloseCode::Done).await;
    Ok(peer)
}

/// Returns whether a handshake failed in one of the ways that a restart of the peer causes.
fn may_be_restarting(error: &DialError) -> bool {
    matches!(
        error,
        DialError::Handshake {
            reason: CloseReason::Failed(_)
                | CloseReason::Closed(CloseCode::Leaving)
                | CloseReason::Restarted
                | CloseReason::Local,
            ..
        }
    )
}

/// With exponential back-off, five retries cover a shutdown of 1.5 to 3 seconds.
const RESTART_RETRIES: u32 = 5;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quinn::crypto::rustls::QuicServerConfig;

    use super::*;
    use crate::endpoint::tls::server_config;
    use crate::identity::Authority;

    #[tokio::test]
    async fn a_probe_finds_a_master_that_refuses_connections_while_it_restarts() {
        let master = Peer { role: Role::Master, site: "home".to_owned(), name: "lab".to_owned() };
        let credentials = Authority::ephemeral().unwrap().issue(&master).unwrap();
        let tls = QuicServerConfig::try_from(server_config(&credentials).unwrap()).unwrap();
        let config = quinn::ServerConfig::with_crypto(Arc::new(tls));
        let server = quinn::Endpoint::server(config, "127.0.0.1:0".parse().unwrap()).unwrap();
        let restart = async {
            server.accept().await.unwrap().refuse();
            server.accept().await.unwrap().refuse();
            let mut connections = Vec::new();
            while let Some(incoming) = server.accept().await {
                connections.push(incoming.accept());
            }
        };

        let found = tokio::select! {
            found = peer_at(&credentials, server.local_addr().unwrap()) => found,
            () = restart => panic!("the server has closed"),
        };

        assert_eq!(found.unwrap(), master);
    }
}
