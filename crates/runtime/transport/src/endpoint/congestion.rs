//! Congestion control that adapts to the distance of the peer.
//!
//! Within a campus, packet loss indicates a full queue, so Cubic is right to slow down. On long
//! paths most loss is unrelated to congestion, and Cubic reaches only a fiftieth of the capacity
//! (at 40 ms and 0.1 % loss). For distant peers the window therefore follows the delivery rate. The
//! minimum round-trip time selects the controller. Because the minimum never rises, a nearby peer
//! is never reclassified as distant.

mod rate_model;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

use rate_model::{Ack, RateModel};

/// Creates the congestion controller for each connection.
#[derive(Debug, Default)]
pub(super) struct AdaptiveCongestion {
    /// The rate that the path is known to sustain, or 0 if unknown.
    pub known_bytes_per_s: u64,
}

impl ControllerFactory for AdaptiveCongestion {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(AdaptiveController {
            started_at: now,
            cubic: Cubic::new(Arc::new(CubicConfig::default()), now, current_mtu),
            rate_model: Some(RateModel::new(current_mtu, self.known_bytes_per_s)),
        })
    }
}

#[derive(Clone, Debug)]
struct AdaptiveController {
    started_at: Instant,
    cubic: Cubic,
    /// The controller for a distant peer. Dropped in favour of Cubic once a round trip shows that
    /// the peer is near.
    rate_model: Option<RateModel>,
}

impl Controller for AdaptiveController {
    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        is_app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.rate_model.take_if(|_| rtt.min() < LONG_RTT_MIN);
        let Some(rate_model) = &mut self.rate_model else {
            return self.cubic.on_ack(now, sent, bytes, is_app_limited, rtt);
        };
        let sent = sent - self.started_at;
        rate_model.on_ack(now - self.started_at, &Ack { sent, bytes, is_app_limited });
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent: bool,
        lost_bytes: u64,
    ) {
        let Some(rate_model) = &mut self.rate_model else {
            return self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
        };
        let now = now - self.started_at;
        let sent = sent - self.started_at;
        match lost_bytes {
            _ if is_persistent => rate_model.on_outage(now),
            // No bytes were lost, so this is an ECN mark from a router.
            0 => rate_model.on_congestion(now, sent),
            bytes => rate_model.on_loss(now, sent, bytes),
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
        if let Some(rate_model) = &mut self.rate_model {
            rate_model.set_packet_bytes(new_mtu);
        }
    }

    fn window(&self) -> u64 {
        self.rate_model.as_ref().map_or_else(|| self.cubic.window(), RateModel::window)
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// A peer counts as distant while even its shortest round trip takes at least this long.
pub(super) const LONG_RTT_MIN: Duration =
    Duration::from_micros(muster_proto::limits::DISTANT_RTT_MIN.0);
