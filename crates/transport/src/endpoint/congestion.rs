//! Congestion control that adapts to the distance of the peer.
//!
//! Within a campus a lost packet means that a queue is full, and Cubic slows down rightly. Far away a loss mostly
//! means nothing, and Cubic reaches a fiftieth of what the path carries (at 40 ms and 0.1 % of loss). BBR follows the
//! rate at which packets arrive and keeps nearly all of it, but takes more than its share beside others, and costs a
//! third of the speed within one host. The shortest round trip so far selects the controller. Both are kept up to
//! date, because the path may change during a connection.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Bbr, BbrConfig, Controller, ControllerFactory, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

/// Creates the controllers of connections.
#[derive(Debug, Default)]
pub(super) struct AdaptiveCongestion;

impl ControllerFactory for AdaptiveCongestion {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(AdaptiveController {
            cubic: Cubic::new(Arc::new(CubicConfig::default()), now, current_mtu),
            bbr: Bbr::new(Arc::new(BbrConfig::default()), current_mtu),
            distance: Distance::Near,
        })
    }
}

/// The distance of the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Distance {
    Near,
    Far,
}

#[derive(Clone, Debug)]
struct AdaptiveController {
    cubic: Cubic,
    bbr: Bbr,
    distance: Distance,
}

impl AdaptiveController {
    fn chosen(&self) -> &dyn Controller {
        match self.distance {
            Distance::Near => &self.cubic,
            Distance::Far => &self.bbr,
        }
    }
}

impl Controller for AdaptiveController {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.cubic.on_sent(now, bytes, last_packet_number);
        self.bbr.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
        self.bbr.on_ack(now, sent, bytes, app_limited, rtt);
        self.distance = if rtt.min() < LONG_RTT_MIN {
            Distance::Near
        } else {
            Distance::Far
        };
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        app_limited: bool,
        largest_packet_num_acked: Option<u64>,
    ) {
        self.cubic
            .on_end_acks(now, in_flight, app_limited, largest_packet_num_acked);
        self.bbr
            .on_end_acks(now, in_flight, app_limited, largest_packet_num_acked);
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        self.cubic
            .on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
        self.bbr
            .on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
        self.bbr.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.chosen().window()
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

/// The shortest round trip of a distant peer. Campuses span a millisecond or two.
pub(super) const LONG_RTT_MIN: Duration = Duration::from_millis(5);
