//! Tests the congestion controller's `RateModel` against a simulated bottleneck link with a
//! tail-drop queue.

use std::collections::VecDeque;
use std::time::Duration;

use muster_proto::rng::Rng;

use super::rate_model::{Ack, RateModel};

#[test]
fn a_link_is_filled_with_few_drops_and_a_short_queue() {
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let mut pick = |values: &[u64]| values[rng.below(values.len() as u64) as usize];
        let link = Bottleneck {
            mbit_per_s: pick(&[2, 20, 100]),
            rtt_ms: pick(&[10, 40, 100, 200]),
            queue_ms: pick(&[20, 40, 100, 1_000]),
            lost_permille: pick(&[0, 0, 1, 10]),
            pause_ms: 0,
        };
        let stats = link.run_senders(1);
        assert!(stats.shares[0] > 0.9, "{link:?} {stats:?}");
        // Allow more drops on the slowest link, where a single packet is a tenth of the window.
        let dropped_max = if link.mbit_per_s == 2 { 0.04 } else { 0.02 };
        assert!(stats.dropped_fraction < dropped_max, "{link:?} {stats:?}");
        assert!(stats.mean_queue_delay_ms < 60 + link.rtt_ms / 2, "{link:?} {stats:?}");
    }
}

#[test]
fn later_senders_get_a_share() {
    for queue_ms in [20, 40, 1_000] {
        let link =
            Bottleneck { mbit_per_s: 20, rtt_ms: 40, queue_ms, lost_permille: 0, pause_ms: 0 };
        let stats = link.run_senders(3);
        assert!(stats.shares.iter().all(|share| *share > 0.1), "{link:?} {stats:?}");
        assert!(
            stats.dropped_fraction < 0.03 && stats.mean_queue_delay_ms < 100,
            "{link:?} {stats:?}"
        );
    }
}

#[test]
fn a_busy_receiver_does_not_shrink_the_window() {
    for pause_ms in [20, 50, 100] {
        let link =
            Bottleneck { mbit_per_s: 100, rtt_ms: 20, queue_ms: 100, lost_permille: 5, pause_ms };
        let stats = link.run_senders(1);
        assert!(stats.shares[0] > 0.9, "{link:?} {stats:?}");
    }
}

#[derive(Debug)]
struct Bottleneck {
    mbit_per_s: u64,
    rtt_ms: u64,
    /// The queue's capacity, as the time needed to transmit a full queue.
    queue_ms: u64,
    /// Random losses, in addition to the drops at a full queue.
    lost_permille: u64,
    /// Maximum length of the receiver's random pauses, which simulate a busy host.
    pause_ms: u64,
}

#[derive(Debug)]
struct RunStats {
    /// Each sender's share of the link capacity in the second half of the run.
    shares: Vec<f64>,
    /// The fraction of packets dropped because the queue was full.
    dropped_fraction: f64,
    mean_queue_delay_ms: u64,
}

struct Sender {
    model: RateModel,
    in_flight: VecDeque<Packet>,
    /// When quinn's pacer would release the next packet.
    next_send_us: u64,
    rtt_us: u64,
    /// Packets acknowledged in the second half of the simulation.
    delivered: u64,
}

struct Packet {
    sent_us: u64,
    /// When the sender learns whether the packet was delivered or lost.
    feedback_at_us: u64,
    is_lost: bool,
}

impl Bottleneck {
    /// Simulates `senders` senders that start three seconds apart.
    fn run_senders(&self, senders: u64) -> RunStats {
        // `packet_us` is the time that the link needs to transmit one packet.
        let rtt_us = self.rtt_ms * 1_000;
        let packet_us = PACKET_BYTES * 8 / self.mbit_per_s;
        let mut senders = Vec::from_iter((0..senders).map(|number| Sender {
            model: RateModel::new(PACKET_BYTES as u16, 0),
            in_flight: VecDeque::new(),
            next_send_us: number * 3_000_000,
            rtt_us,
            delivered: 0,
        }));
        let mut rng = Rng::new(1);
        let mut link_busy_until_us = 0;
        let mut paused_until_us = 0;
        let mut sent = 0;
        let mut dropped = 0;
        let mut waited_us = 0;
        for now in (0..RUN_US).step_by(1_000) {
            // Start with a random sender in each millisecond, so that no sender is favoured. The
            // range 0..6 divides evenly among one, two or three senders.
            let count = senders.len();
            let first = rng.below(6) as usize;
            for index in first..first + count {
                let sender = &mut senders[index % count];
                sender.process_feedback(now);
                while sender.try_send(now) {
                    link_busy_until_us = now.max(link_busy_until_us);
                    let is_dropped = link_busy_until_us - now > self.queue_ms * 1_000;
                    sent += 1;
                    dropped += u64::from(is_dropped);
                    waited_us += link_busy_until_us - now;
                    link_busy_until_us += packet_us * u64::from(!is_dropped);
                    if self.pause_ms > 0 && link_busy_until_us > paused_until_us {
                        paused_until_us = link_busy_until_us + rng.below(self.pause_ms * 1_000);
                    }
                    sender.in_flight.push_back(Packet {
                        sent_us: now,
                        feedback_at_us: link_busy_until_us.max(paused_until_us) + rtt_us,
                        is_lost: is_dropped || rng.below(1_000) < self.lost_permille,
                    });
                }
            }
        }
        // The link time used by the sender's packets, divided by the measured half of the run.
        let share = |sender: &Sender| (2 * sender.delivered * packet_us) as f64 / RUN_US as f64;
        RunStats {
            shares: senders.iter().map(share).collect(),
            dropped_fraction: dropped as f64 / sent as f64,
            mean_queue_delay_ms: waited_us / sent / 1_000,
        }
    }
}

impl Sender {
    fn process_feedback(&mut self, now_us: u64) {
        let due =
            self.in_flight.iter().take_while(|packet| packet.feedback_at_us <= now_us).count();
        for packet in self.in_flight.drain(..due) {
            let [now, sent] = [now_us, packet.sent_us].map(Duration::from_micros);
            if packet.is_lost {
                self.model.on_loss(now, sent, PACKET_BYTES);
                continue;
            }
            self.model.on_ack(now, &Ack { sent, bytes: PACKET_BYTES, is_app_limited: false });
            // Smooth the RTT as QUIC does: a new sample has a weight of 1/8.
            self.rtt_us = (7 * self.rtt_us + now_us - packet.sent_us) / 8;
            self.delivered += u64::from(now_us > RUN_US / 2);
        }
    }

    fn try_send(&mut self, now_us: u64) -> bool {
        let packets = self.model.window() / PACKET_BYTES;
        let may_send = (self.in_flight.len() as u64) < packets && self.next_send_us <= now_us;
        if may_send {
            // Spread one window over 4/5 of a round trip, and catch up on at most 2 ms.
            let interval = self.rtt_us * 4 / 5 / packets;
            self.next_send_us = self.next_send_us.max(now_us.saturating_sub(2_000)) + interval;
        }
        may_send
    }
}

const PACKET_BYTES: u64 = 1_450;
const RUN_US: u64 = 40_000_000;
