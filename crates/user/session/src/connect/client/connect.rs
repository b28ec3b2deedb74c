//! Opens a client's control connection, at the master's known address or at its new address.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_host::clock::Clock;
use muster_proto::Time;
use muster_proto::wire::CloseCode;
use muster_transport::Backoff;
use muster_transport::endpoint::{CloseReason, DialError, Link, LinkKind};
use muster_transport::frames::{FrameReader, HelloError, LinkSide, exchange_hello};
use quinn::SendStream;
use tokio::time::sleep;

use super::master_address::MasterAddress;
use super::{ClientError, ClientOptions};

/// A control connection that has completed the `Hello` exchange.
pub(super) struct Connection {
    pub address: SocketAddr,
    pub link: Link,
    pub sending: SendStream,
    pub frames: FrameReader,
}

/// How the first connection attempt is made.
pub(super) enum FirstAttempt {
    /// Dial the known address.
    Known,
    /// Look for a successor first: a standby master that has taken over at a new address. Used when
    /// the old master still answers but may have been replaced.
    Successor,
    /// Use a link that is already open.
    Link(SocketAddr, Link),
}

/// Connects to the master, racing its known address against a search for a new address. Gives up
/// after the reconnect timeout.
pub(super) async fn connect(
    options: &ClientOptions,
    master: &MasterAddress,
    first_attempt: FirstAttempt,
) -> Result<Connection, ClientError> {
    let (known_delay, look_up_delay) = match first_attempt {
        FirstAttempt::Link(address, link) => match handshake(options, address, link).await? {
            Ok(connection) => return Ok(connection),
            Err(_) => (Duration::ZERO, LOOK_UP_DELAY),
        },
        FirstAttempt::Successor if master.can_move() => (SUCCESSOR_DELAY, Duration::ZERO),
        FirstAttempt::Known | FirstAttempt::Successor => (Duration::ZERO, LOOK_UP_DELAY),
    };
    let dial_known = async {
        if !known_delay.is_zero() {
            sleep(known_delay).await;
        }
        connect_to_known(options, master).await
    };
    let dial_new_address = async {
        let mut delay = look_up_delay;
        loop {
            let (address, link) = master.dial_moved(delay).await;
            if let Ok(connection) = handshake(options, address, link).await? {
                return Ok(connection);
            }
            delay = LOOK_UP_DELAY;
        }
    };
    tokio::select! {
        connected = dial_known => connected,
        connected = dial_new_address, if master.can_move() => connected,
    }
}

async fn connect_to_known(
    options: &ClientOptions,
    master: &MasterAddress,
) -> Result<Connection, ClientError> {
    let address = master.get();
    let clock = Clock::start();
    let started = clock.now();
    let mut backoff = Backoff::default();
    loop {
        let error = match backoff
            .dial(address, &options.credentials, LinkKind::Control, &[options.role])
            .await
        {
            Ok(link) => {
                check_project(options, address, &link)?;
                match handshake(options, address, link).await? {
                    Ok(connection) => return Ok(connection),
                    Err(error) => error,
                }
            }
            Err(error) => error,
        };
        check_dial_error(master, clock, started, error)?;
        sleep(backoff.next_wait()).await;
    }
}

/// Exchanges `Hello` frames. The outer error is permanent; the inner error can be retried.
async fn handshake(
    options: &ClientOptions,
    address: SocketAddr,
    link: Link,
) -> Result<Result<Connection, DialError>, ClientError> {
    match exchange_hello(&link, LinkSide::Dialer, &options.credentials).await {
        Ok((sending, frames)) => Ok(Ok(Connection { address, link, sending, frames })),
        Err(HelloError::Version(mismatch)) => Err(ClientError::OtherRelease(mismatch)),
        Err(HelloError::Ended(reason)) => {
            check_close_reason(address, reason.clone())?;
            Ok(Err(DialError::Handshake { address, reason }))
        }
        Err(HelloError::TimedOut | HelloError::NotHello(_)) => {
            Ok(Err(DialError::NoAnswer { address }))
        }
    }
}

/// Returns an error if the master serves a different project than the requested one.
fn check_project(
    options: &ClientOptions,
    address: SocketAddr,
    link: &Link,
) -> Result<(), ClientError> {
    let found = &link.peer().name;
    let Some(project) = options.project.as_ref().filter(|project| *project != found) else {
        return Ok(());
    };
    link.close(CloseCode::Done);
    Err(ClientError::OtherProject { address, project: project.clone(), found: found.clone() })
}

/// Returns an error if reconnecting after `reason` cannot succeed.
pub(super) fn check_close_reason(
    address: SocketAddr,
    reason: CloseReason,
) -> Result<(), ClientError> {
    match reason {
        CloseReason::NotValidToday(_) => Err(ClientError::NotValidToday { address }),
        CloseReason::Closed(
            CloseCode::WrongRole
            | CloseCode::Version
            | CloseCode::Alien
            | CloseCode::Protocol
            | CloseCode::Revoked
            | CloseCode::NotInvited,
        )
        | CloseReason::ClosedUnknown(_)
        | CloseReason::NotInvited { .. }
        | CloseReason::Revoked(_)
        | CloseReason::Refused { .. }
        | CloseReason::Rejected(_) => Err(ClientError::Refused { address, reason }),
        CloseReason::Closed(
            CloseCode::Done
            | CloseCode::Slow
            | CloseCode::Superseded
            | CloseCode::Leaving
            | CloseCode::Full
            | CloseCode::NameTaken
            | CloseCode::OtherCopy,
        )
        | CloseReason::Local
        | CloseReason::TimedOut
        | CloseReason::Restarted
        | CloseReason::Failed(_) => Ok(()),
    }
}

/// Returns an error if `error` is permanent or the reconnect timeout has passed since `started`.
pub(super) fn check_dial_error(
    master: &MasterAddress,
    clock: Clock,
    started: Time,
    error: DialError,
) -> Result<(), ClientError> {
    let address = master.get();
    if let DialError::Handshake { reason: CloseReason::NotValidToday(_), .. } = error {
        return Err(ClientError::NotValidToday { address });
    }
    let is_permanent = match &error {
        DialError::Endpoint(_) | DialError::Address { .. } | DialError::Denied { .. } => true,
        DialError::NoAnswer { .. } => false,
        DialError::Handshake { reason, .. } => check_close_reason(address, reason.clone()).is_err(),
    };
    let waited = Duration::from_micros(clock.now().since(started).0);
    if is_permanent || waited >= master.effective_timeout() {
        let source = Arc::new(error);
        return Err(ClientError::Unreachable { address, source });
    }
    Ok(())
}

/// How long to wait for the master at its known address before looking for it elsewhere.
const LOOK_UP_DELAY: Duration = Duration::from_millis(500);
/// How long to look for a successor master in the catalog before dialling the known address.
const SUCCESSOR_DELAY: Duration = Duration::from_secs(1);
