//! The congestion window for a distant peer: the measured delivery rate times the round trip.
//!
//! The design follows BBR. BBR also sets a pacing rate, but our QUIC library, quinn, derives that
//! rate from the window. The window alone therefore has to keep the bottleneck's queue short.
//!
//! Time is counted in *rounds*: a round ends when a packet sent during that round is acknowledged.
//! The window doubles each round in `Startup`, matches the measured rate in `Cruise`, and is 25 %
//! larger in `Probe`, to find out whether the path can carry more data.
//!
//! ```text
//! Startup --rate is flat, or loss--> Cruise --six rounds--> Probe --rate has grown--> Probe
//!                                      ^------rate is flat, or loss------'
//! ```
//!
//! Packet loss below 2 % is treated as noise. Higher loss sets a ceiling on the window. Later
//! probes slowly raise that ceiling.

use std::time::Duration;

/// Congestion state for one path. All times are relative to the start of the connection.
#[derive(Clone, Debug)]
pub(super) struct RateModel {
    phase: Phase,
    packet_bytes: u64,
    window: u64,
    /// The delivery rates of recent rounds in bytes per second, newest first.
    rates: [u64; RATE_ROUNDS],
    rtt_min: Duration,
    /// The longest pause in each recent round, newest first. A pause is measured as a jump in the
    /// RTT from one packet to the next. Queues grow too slowly to cause such a jump, so it means
    /// that a busy host or a radio link has stopped for a moment.
    pauses: [Duration; RATE_ROUNDS],
    /// The round trip of the last acknowledged packet.
    last_rtt: Duration,
    round: Round,
    last_round: Round,
    /// Bytes lost in excess of the tolerated loss rate.
    excess_lost_bytes: u64,
    /// When the window was last reduced. Losses of packets sent before then are ignored.
    reduced_at: Duration,
    /// An upper limit on the window, set after congestion.
    ceiling: u64,
    /// How much the next probe raises the ceiling.
    ceiling_step: u64,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// The window doubles in each round. `flat_rounds` counts the rounds in which the rate did not
    /// exceed `best_rate` by 25 %. The third such round ends this phase.
    Startup { best_rate: u64, flat_rounds: u8 },
    /// The window fills the path and a short queue.
    Cruise { rounds_left: u8 },
    /// The window is 25 % larger for two rounds. The second round shows whether the delivery rate
    /// has grown beyond `former_rate`.
    Probe { former_rate: u64, is_second: bool },
}

#[derive(Clone, Copy, Debug, Default)]
struct Round {
    begins: Duration,
    acked_bytes: u64,
    /// Bytes acknowledged while the sender was application-limited, that is, had nothing more to
    /// send.
    app_limited_bytes: u64,
    rtt_min: Option<Duration>,
}

impl Round {
    fn is_app_limited(&self) -> bool {
        self.app_limited_bytes > self.acked_bytes / 8
    }
}

/// An acknowledged packet.
pub(super) struct Ack {
    pub sent: Duration,
    pub bytes: u64,
    pub is_app_limited: bool,
}

impl RateModel {
    /// Creates a model seeded with the path's known rate, which may be 0.
    pub fn new(packet_bytes: u16, known_bytes_per_s: u64) -> RateModel {
        let mut rates = [0; RATE_ROUNDS];
        rates[0] = known_bytes_per_s;
        RateModel {
            phase: STARTUP,
            packet_bytes: packet_bytes.into(),
            window: INITIAL_PACKETS * u64::from(packet_bytes),
            rates,
            rtt_min: Duration::MAX,
            pauses: [Duration::ZERO; RATE_ROUNDS],
            last_rtt: Duration::MAX,
            round: Round::default(),
            last_round: Round::default(),
            excess_lost_bytes: 0,
            reduced_at: Duration::ZERO,
            ceiling: u64::MAX,
            ceiling_step: 0,
        }
    }

    /// Returns how many bytes may be in flight.
    pub fn window(&self) -> u64 {
        self.window.min(self.ceiling).max(self.window_min())
    }

    pub fn set_packet_bytes(&mut self, bytes: u16) {
        self.packet_bytes = bytes.into();
    }

    pub fn on_ack(&mut self, now: Duration, ack: &Ack) {
        let rtt = now.saturating_sub(ack.sent);
        self.rtt_min = self.rtt_min.min(rtt);
        self.pauses[0] = self.pauses[0].max(rtt.saturating_sub(self.last_rtt));
        self.last_rtt = rtt;
        self.round.rtt_min = Some(self.round.rtt_min.map_or(rtt, |rtt_min| rtt_min.min(rtt)));
        self.round.acked_bytes += ack.bytes;
        self.round.app_limited_bytes += ack.bytes * u64::from(ack.is_app_limited);
        self.excess_lost_bytes = self.excess_lost_bytes.saturating_sub(ack.bytes / LOSS_DIVISOR);
        if let Phase::Startup { .. } = self.phase {
            let bytes_per_rtt = bytes_in(self.max_recent_rate(), self.rtt_min);
            // Grow only while over a quarter of the window is used and the queue is still short.
            let is_window_used = self.window < 4 * bytes_per_rtt.max(self.round.acked_bytes);
            let is_queue_short = rtt < self.rtt_min + 3 * self.queue_time();
            self.window = bytes_per_rtt
                .max(self.window + ack.bytes * u64::from(is_window_used && is_queue_short));
        }
        // The round ends when a packet sent during the round is acknowledged.
        if ack.sent >= self.round.begins && now > self.round.begins {
            self.end_round(now);
        }
    }

    /// Handles lost packets, the last of which was sent at `sent`.
    pub fn on_loss(&mut self, now: Duration, sent: Duration, bytes: u64) {
        if sent > self.reduced_at {
            self.excess_lost_bytes += bytes;
        }
        // Tolerate a burst of two packets plus 2 % of the window before assuming congestion.
        if self.excess_lost_bytes > 2 * self.packet_bytes + self.window() / LOSS_DIVISOR {
            self.on_congestion(now, sent);
        }
    }

    /// Lowers the ceiling to 80 % of the window, at most once per round trip.
    pub fn on_congestion(&mut self, now: Duration, sent: Duration) {
        if sent > self.reduced_at {
            self.ceiling = self.window() * 4 / 5;
            self.ceiling_step = (self.ceiling / 32).max(self.packet_bytes / 4);
            (self.excess_lost_bytes, self.reduced_at) = (0, now);
            self.enter_cruise(CRUISE_ROUNDS);
        }
    }

    /// Resets the model after the path has lost all packets for several round trips.
    pub fn on_outage(&mut self, now: Duration) {
        *self = RateModel {
            packet_bytes: self.packet_bytes,
            window: self.window_min(),
            reduced_at: now,
            ..RateModel::new(0, 0)
        };
    }

    fn end_round(&mut self, now: Duration) {
        let round = self.round;
        let rate = (round.acked_bytes as f64 / (now - round.begins).as_secs_f64()) as u64;
        let is_network_limited = !round.is_app_limited() && !self.last_round.is_app_limited();
        // If the sender ran out of data, `rate` is lower than what the path can carry. Such a
        // sample is kept only if it is nevertheless the highest recent rate.
        if is_network_limited || rate > self.max_recent_rate() {
            self.rates.rotate_right(1);
            self.rates[0] = rate;
        }
        self.pauses.rotate_right(1);
        self.pauses[0] = Duration::ZERO;
        self.last_round = round;
        self.round = Round { begins: now, ..Round::default() };
        match self.phase {
            Phase::Startup { best_rate, .. } if rate > best_rate + best_rate / 4 => {
                self.phase = Phase::Startup { best_rate: rate, flat_rounds: 0 };
            }
            Phase::Startup { .. } if !is_network_limited => {}
            Phase::Startup { flat_rounds: 2, .. } => self.enter_cruise(CRUISE_ROUNDS),
            Phase::Startup { ref mut flat_rounds, .. } => *flat_rounds += 1,
            Phase::Cruise { rounds_left: 1 } => self.enter_probe(),
            Phase::Cruise { rounds_left } => self.enter_cruise(rounds_left - 1),
            Phase::Probe { is_second: ref mut is_second_round @ false, .. } => {
                *is_second_round = true
            }
            // The rate grew by more than half of the 25 % that was tried, so probe again.
            Phase::Probe { former_rate, .. } if rate > former_rate + former_rate / 8 => {
                self.enter_probe()
            }
            Phase::Probe { .. } => self.enter_cruise(CRUISE_ROUNDS),
        }
    }

    fn enter_cruise(&mut self, rounds_left: u8) {
        self.phase = Phase::Cruise { rounds_left };
        self.window = bytes_in(self.max_recent_rate(), self.target_rtt()) + self.window_min();
    }

    /// Starts probing for a higher rate.
    ///
    /// If other senders have built up a queue, the window is sized for the longer round trip that
    /// results. A window sized for an empty queue would let those senders starve this connection.
    fn enter_probe(&mut self) {
        let former_rate = self.max_recent_rate();
        let is_second_round = false;
        self.phase = Phase::Probe { former_rate, is_second: is_second_round };
        let rtt = self.target_rtt().max(self.last_round.rtt_min.unwrap_or_default());
        self.window = bytes_in(former_rate + former_rate / 4, rtt) + self.window_min();
        if self.window > self.ceiling {
            self.ceiling += self.ceiling_step;
            self.ceiling_step = (2 * self.ceiling_step).min(self.ceiling);
        }
    }

    fn max_recent_rate(&self) -> u64 {
        self.rates.into_iter().max().unwrap_or(0)
    }

    fn target_rtt(&self) -> Duration {
        self.rtt_min.saturating_add(self.queue_time())
    }

    /// Returns the queueing delay needed to keep the bottleneck busy when acknowledgements arrive
    /// in batches.
    fn queue_time(&self) -> Duration {
        let pause = self.pauses.into_iter().max().unwrap_or_default();
        (self.rtt_min / 4).max(pause.clamp(QUEUE_TIME_MIN, PAUSE_MAX))
    }

    fn window_min(&self) -> u64 {
        4 * self.packet_bytes
    }
}

fn bytes_in(bytes_per_s: u64, time: Duration) -> u64 {
    (bytes_per_s as f64 * time.min(RTT_MAX).as_secs_f64()) as u64
}

const STARTUP: Phase = Phase::Startup { best_rate: 0, flat_rounds: 0 };
const INITIAL_PACKETS: u64 = 32;
const CRUISE_ROUNDS: u8 = 6;
/// The number of rounds for which a rate sample is kept, longer than one probe cycle.
const RATE_ROUNDS: usize = 10;
/// The tolerated loss rate is `1 / LOSS_DIVISOR`.
const LOSS_DIVISOR: u64 = 50;
/// Minimum queueing delay to allow for: roughly the scheduling delay on a busy host.
const QUEUE_TIME_MIN: Duration = Duration::from_millis(10);
/// Caps the pause that the window allows for, because control messages queue behind the data in
/// flight.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Caps the round-trip time used to size the window, also before the first measurement.
const RTT_MAX: Duration = Duration::from_secs(3);
