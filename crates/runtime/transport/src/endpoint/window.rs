//! Flow control for file transfers: adapts the number of bytes in flight on a connection to the
//! bandwidth and latency of the network path.
//!
//! In quinn (the QUIC library), a stream's window has a fixed size, so one stream cannot fill a
//! fast path with a long round trip. A receiver therefore requests several stripes of a file at
//! once, each on its own stream, and asks this module how many bytes it may request. A sender
//! buffers as much as its congestion window needs.
//!
//! Bytes in flight take memory. On both sides, anything above [`WINDOW_BYTES_MIN`] is therefore
//! charged to a process-wide budget.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_proto::limits::{WINDOW_BUDGET_BYTES, WINDOW_BYTES_MAX, WINDOW_BYTES_MIN};
use muster_proto::sync::Locked as _;
use quinn::{Connection, VarInt};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::congestion::LONG_RTT_MIN;
use super::tuning::{BULK_STREAMS, STREAM_WINDOW_BYTES, WINDOW_BYTES};

/// The send and receive windows of one connection.
#[derive(Debug)]
pub struct PathWindow {
    connection: Connection,
    state: Mutex<WindowState>,
    credit_taken: Notify,
}

#[derive(Debug)]
struct WindowState {
    /// How many bytes may be outstanding at once.
    outstanding_max: u64,
    measured_at: Instant,
    /// The total bytes received at `measured_at`.
    received_at_measurement: u64,
    /// Bytes that have been requested but not yet consumed.
    outstanding: u64,
    /// The full size of all responses that are still being received. For example, a 2 MiB response
    /// of which 0.5 MiB has been consumed counts 2 MiB here, and 1.5 MiB in `outstanding`.
    receiving_bytes: u64,
    /// The total size of the responses still being sent.
    sending_bytes: u64,
    send_window: u64,
    /// The bytes that this connection has charged to the process-wide budget.
    charged_bytes: u64,
}

/// Window space reserved for an expected response. Dropping the credit releases the space.
#[derive(Debug)]
pub struct ReceiveCredit {
    window: Arc<PathWindow>,
    bytes: u64,
    outstanding: u64,
}

/// Window space reserved for a response that is being sent. Dropping the credit releases the space.
#[derive(Debug)]
pub struct SendCredit {
    window: Arc<PathWindow>,
    bytes: u64,
}

impl PathWindow {
    pub(super) fn new(connection: Connection) -> PathWindow {
        let state = Mutex::new(WindowState {
            outstanding_max: WINDOW_BYTES_MIN,
            measured_at: Instant::now(),
            received_at_measurement: 0,
            outstanding: 0,
            receiving_bytes: 0,
            sending_bytes: 0,
            send_window: WINDOW_BYTES_MIN,
            charged_bytes: 0,
        });
        PathWindow { connection, state, credit_taken: Notify::new() }
    }

    /// Returns how many bytes may be requested at once: the amount that arrives in three round
    /// trips.
    ///
    /// A third of that amount keeps the path full, another third lets the sender double its rate,
    /// and the rest covers queues and retransmissions.
    pub fn bytes(&self) -> u64 {
        let rtt = self.connection.min_rtt();
        let mut state = self.state.locked();
        let elapsed = state.measured_at.elapsed();
        if rtt >= LONG_RTT_MIN && elapsed >= (rtt / 2).max(MEASURED_TIME_MIN) {
            let received = self.connection.stats().udp_rx.bytes;
            let arrived =
                received - std::mem::replace(&mut state.received_at_measurement, received);
            let desired = (3.0 * arrived as f64 * rtt.div_duration_f64(elapsed)) as u64;
            // The limit grows at once, but shrinks by at most an eighth per measurement.
            state.outstanding_max = desired
                .max(state.outstanding_max * 7 / 8)
                .clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
            state.measured_at += elapsed;
        }
        state.outstanding_max.min(state.outstanding.max(WINDOW_BYTES_MIN) + free_budget())
    }

    /// Returns how many bytes may be requested in addition to the outstanding bytes.
    pub fn free_bytes(&self) -> u64 {
        self.bytes().saturating_sub(self.state.locked().outstanding)
    }

    /// Reserves window space for receiving a response of `bytes` bytes.
    pub fn reserve_receive(self: &Arc<Self>, bytes: u64) -> ReceiveCredit {
        self.change(|state| {
            state.outstanding += bytes;
            state.receiving_bytes += bytes;
        });
        self.credit_taken.notify_one();
        ReceiveCredit { window: Arc::clone(self), bytes, outstanding: bytes }
    }

    /// Reserves window space for sending a response of at most `bytes` bytes.
    pub fn reserve_send(self: &Arc<Self>, bytes: u64) -> SendCredit {
        let bytes = bytes.min(WINDOW_BYTES_MAX);
        self.change(|state| state.sending_bytes += bytes);
        self.credit_taken.notify_one();
        SendCredit { window: Arc::clone(self), bytes }
    }

    /// Returns whether any transfer holds a credit.
    pub fn is_used(&self) -> bool {
        let state = self.state.locked();
        state.receiving_bytes + state.sending_bytes > 0
    }

    /// Waits until a transfer has taken a credit since the last call.
    pub async fn wait_for_use(&self) {
        self.credit_taken.notified().await;
    }

    /// Applies `change` to the counters, and updates the connection's windows and the budget to
    /// match.
    fn change(&self, change: impl FnOnce(&mut WindowState)) {
        let mut state = self.state.locked();
        let excess = |bytes: u64| bytes.saturating_sub(WINDOW_BYTES_MIN);
        let former_excess = excess(state.receiving_bytes);
        change(&mut state);
        if excess(state.receiving_bytes) != former_excess {
            // Grow the window to fit all requested responses, so that unread responses cannot block
            // the one being read.
            let bytes = u64::from(WINDOW_BYTES) + excess(state.receiving_bytes);
            self.connection.set_receive_window(VarInt::from_u64(bytes).unwrap_or(VarInt::MAX));
        }
        let send_window =
            self.needed_send_window(state.sending_bytes).min(state.send_window + free_budget());
        if send_window != std::mem::replace(&mut state.send_window, send_window) {
            self.connection.set_send_window(send_window);
            // Each stream carries at most `STREAM_WINDOW_BYTES` at a time, so a larger window needs
            // more streams. Allow twice as many extra streams as it takes to fill the excess.
            let streams = BULK_STREAMS + (2 * excess(send_window)) as u32 / STREAM_WINDOW_BYTES;
            self.connection.set_max_concurrent_bi_streams(streams.into());
        }
        let charged = excess(state.outstanding) + excess(send_window);
        CHARGED_BYTES.fetch_add(charged, Relaxed);
        CHARGED_BYTES.fetch_sub(std::mem::replace(&mut state.charged_bytes, charged), Relaxed);
    }

    fn needed_send_window(&self, sending_bytes: u64) -> u64 {
        if sending_bytes <= WINDOW_BYTES_MIN || self.connection.min_rtt() < LONG_RTT_MIN {
            return WINDOW_BYTES_MIN;
        }
        // Keep a generous minimum, because on a slow path a stream that had to wait for buffer
        // space would appear to have stalled.
        let needed = (2 * self.connection.stats().path.cwnd).max(4 * WINDOW_BYTES_MIN);
        needed.min(sending_bytes + WINDOW_BYTES_MIN).min(WINDOW_BYTES_MAX)
    }
}

impl ReceiveCredit {
    /// Records that `bytes` bytes of the response have been consumed and no longer use memory.
    pub fn consume(&mut self, bytes: u64) {
        let bytes = bytes.min(self.outstanding);
        self.outstanding -= bytes;
        self.window.change(|state| state.outstanding -= bytes);
    }
}

impl Drop for ReceiveCredit {
    fn drop(&mut self) {
        self.window.change(|state| {
            state.outstanding -= self.outstanding;
            state.receiving_bytes -= self.bytes;
        });
    }
}

impl SendCredit {
    /// Adapts the space reserved for a long response to the current congestion window.
    pub fn renew(&self) {
        self.window.change(|_| {});
    }
}

impl Drop for SendCredit {
    fn drop(&mut self) {
        self.window.change(|state| state.sending_bytes -= self.bytes);
    }
}

fn free_budget() -> u64 {
    WINDOW_BUDGET_BYTES.saturating_sub(CHARGED_BYTES.load(Relaxed))
}

/// How much of the process-wide budget is in use.
static CHARGED_BYTES: AtomicU64 = AtomicU64::new(0);
/// Minimum interval over which the receive rate is measured.
const MEASURED_TIME_MIN: Duration = Duration::from_millis(20);
