//! Connects to a daemon once, and checks its version, its clock and the network path.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::select_ok;
use muster_host::clock::wall_ms;
use muster_proto::Role;
use muster_proto::wire::{CatalogCancel, CloseCode, Frame};
use muster_transport::catalog::addresses::resolve;
use muster_transport::endpoint::{Carrier, CloseReason, LinkKind, dial};
use muster_transport::frames::{LinkSide, exchange_hello};
use muster_transport::identity::Credentials;
use tokio::time::timeout;

use super::Steps;

/// The results of probing a daemon.
pub struct Probe {
    pub address: SocketAddr,
    carrier: Carrier,
    round_trip: Duration,
    /// How far the daemon's clock is ahead of this host's.
    ahead_ms: i64,
}

/// The reason why a probe has failed.
pub enum ProbeFailure {
    /// The daemon rejected this account's key as revoked, for the given reason.
    Revoked(String),
    /// Any other failure, as a human-readable message.
    NotReached(String),
}

impl ProbeFailure {
    /// Wraps any error other than a revocation.
    pub fn other(error: impl ToString) -> ProbeFailure {
        ProbeFailure::NotReached(error.to_string())
    }

    /// Describes the failure to probe `daemon`. Appends `remedy` if the daemon is unreachable.
    pub fn describe(&self, daemon: &str, addresses: &[String], remedy: &str) -> String {
        match self {
            ProbeFailure::Revoked(reason) => format!(
                "{daemon} refuses this account ({reason}): ask the federation's owner for a new invitation, and run `muster join`"
            ),
            ProbeFailure::NotReached(reason) => {
                format!("{daemon} is unreachable at {} ({reason}): {remedy}", addresses.join(", "))
            }
        }
    }
}

impl Probe {
    /// Tries all `addresses` at once, and returns the first successful probe.
    ///
    /// # Errors
    /// Fails if no address answers in time, or with the last error if all attempts fail.
    pub async fn of(
        addresses: &[String],
        role: Role,
        credentials: &Credentials,
    ) -> Result<Probe, ProbeFailure> {
        let resolved = resolve(addresses).await;
        if resolved.is_empty() {
            return Err(ProbeFailure::other("its name has no address"));
        }
        let probes =
            resolved.into_iter().map(|address| Box::pin(Probe::at(address, role, credentials)));
        let first = timeout(PROBE_TIMEOUT, select_ok(probes)).await;
        first.map_err(|_| ProbeFailure::other("no answer"))?.map(|(probe, _)| probe)
    }

    async fn at(
        address: SocketAddr,
        role: Role,
        credentials: &Credentials,
    ) -> Result<Probe, ProbeFailure> {
        let link = dial(address, credentials, LinkKind::Control, &[role]).await;
        let link = link.map_err(ProbeFailure::other)?;
        let hello = exchange_hello(&link, LinkSide::Dialer, credentials).await;
        if link.is_closed()
            && let CloseReason::Revoked(reason) = link.closed().await
        {
            return Err(ProbeFailure::Revoked(reason));
        }
        let (mut send_stream, mut frames) = hello.map_err(ProbeFailure::other)?;
        if role == Role::Catalog {
            // A catalog replica recognises a client by its first frame, so send a frame that has no
            // effect.
            let mut bytes = Vec::new();
            Frame::from(CatalogCancel { id: 0 }).encode(&mut bytes);
            send_stream.write_all(&bytes).await.map_err(ProbeFailure::other)?;
        }
        // A daemon sends an `Addresses` frame, which includes its time.
        let announced = loop {
            let frame = frames.next(role).await.map_err(ProbeFailure::other)?;
            if let Frame::Addresses(addresses) = frame {
                break addresses;
            }
        };
        let probe = Probe {
            address,
            carrier: link.carrier(),
            round_trip: link.statistics().rtt,
            ahead_ms: announced.wall_ms.wrapping_sub(wall_ms()).cast_signed(),
        };
        link.finish(CloseCode::Done).await;
        Ok(probe)
    }

    /// Describes the address, transport and round-trip time.
    pub fn describe(&self) -> String {
        let transport = if self.carrier == Carrier::Tcp { " by TCP" } else { "" };
        format!(
            "at {}{transport}, {} ms away",
            muster_transport::route::describe(self.address),
            self.round_trip.as_millis()
        )
    }

    /// Adds a finding to the report `steps` if the clock of `daemon` is skewed.
    pub fn check_clock(&self, daemon: &str, steps: &mut Steps) {
        let seconds = self.ahead_ms.abs() / 1_000;
        let direction = if self.ahead_ms > 0 { "ahead of" } else { "behind" };
        let text = format!("{daemon} is {seconds} s {direction} this host: run NTP on both");
        match seconds {
            ..CLOCK_SKEW_WARNING_S => {}
            CLOCK_SKEW_WARNING_S..CLOCK_SKEW_ERROR_S => steps.warn("clock", text),
            _ => steps.add("clock", false, text),
        }
    }
}

/// Long enough for an intercontinental TCP connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(6);
const CLOCK_SKEW_WARNING_S: i64 = 10;
/// Clock skew at which the check fails. Certificates tolerate one day.
const CLOCK_SKEW_ERROR_S: i64 = 3_600;
