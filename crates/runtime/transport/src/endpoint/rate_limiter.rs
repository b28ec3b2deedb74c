//! Limits the rate of file transfers on a link, because a campus's network is shared with other
//! users.

use std::num::NonZeroU64;
use std::sync::Mutex;
use std::time::Duration;

use muster_proto::sync::Locked as _;
use tokio::time::{Instant, sleep_until};

/// Bytes per second of file contents on one link, in each direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkRate(NonZeroU64);

impl LinkRate {
    /// The lowest allowed rate. Below it, concurrent transfers would wait so long that they count
    /// as stalled.
    pub const MIN: u64 = 16 << 10;

    /// Creates a rate, or returns `None` if it is below [`LinkRate::MIN`].
    pub fn new(bytes_per_s: u64) -> Option<LinkRate> {
        NonZeroU64::new(bytes_per_s).filter(|rate| rate.get() >= Self::MIN).map(LinkRate)
    }

    /// Schedules `bytes` after all previously scheduled bytes, and returns when they may be sent.
    ///
    /// `free_at` is when all bytes scheduled so far will have been sent. For example, at 1 MiB/s, a
    /// chunk of 64 KiB moves `free_at` 62.5 ms later. The chunk may be sent [`BURST`] (50 ms)
    /// before the new `free_at`, so on an idle link it waits 12.5 ms.
    ///
    /// Concurrent transfers take turns, because each schedules one chunk at a time. Idle time is
    /// not saved up.
    fn schedule(self, free_at: &mut Instant, now: Instant, bytes: usize) -> Instant {
        let duration = Duration::from_secs_f64(bytes as f64 / self.0.get() as f64);
        *free_at = (*free_at).max(now) + duration;
        free_at.checked_sub(BURST).unwrap_or(now)
    }
}

/// Throttles the file transfers on one link. The default has no limit.
#[derive(Debug, Default)]
pub struct RateLimiter(Option<Directions>);

#[derive(Debug)]
struct Directions {
    rate: LinkRate,
    /// When all outgoing bytes scheduled so far will have been sent.
    outgoing_free_at: Mutex<Instant>,
    /// When all incoming bytes scheduled so far will have been received.
    incoming_free_at: Mutex<Instant>,
}

impl RateLimiter {
    /// Creates a limiter of `rate` in each direction.
    pub fn new(rate: LinkRate) -> RateLimiter {
        let start = Instant::now();
        RateLimiter(Some(Directions {
            rate,
            outgoing_free_at: Mutex::new(start),
            incoming_free_at: Mutex::new(start),
        }))
    }

    /// Returns whether there is a limit, and it is less than `bytes_per_s`.
    pub(super) fn is_below(&self, bytes_per_s: u64) -> bool {
        self.0.as_ref().is_some_and(|directions| directions.rate.0.get() < bytes_per_s)
    }

    /// Returns how many of `bytes` to send at once. Chunks are small enough for all transfers on
    /// the link to take turns.
    pub fn chunk_bytes(&self, bytes: usize) -> usize {
        self.0.as_ref().map_or(bytes, |directions| {
            let share = usize::try_from(directions.rate.0.get() / CHUNKS_PER_S);
            bytes.min(share.unwrap_or(CHUNK_BYTES_MAX).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX))
        })
    }

    /// Waits until `bytes` may be sent.
    pub async fn wait_to_send(&self, bytes: usize) {
        if let Some(directions) = &self.0 {
            directions.wait(&directions.outgoing_free_at, bytes).await;
        }
    }

    /// Accounts for `bytes` received bytes, and waits until more may be read.
    pub async fn wait_after_receive(&self, bytes: usize) {
        if let Some(directions) = &self.0 {
            directions.wait(&directions.incoming_free_at, bytes).await;
        }
    }
}

impl Directions {
    /// Schedules `bytes` in one direction, and sleeps until they are due.
    async fn wait(&self, direction: &Mutex<Instant>, bytes: usize) {
        let send_at = {
            // Ignore poisoning, because a panic cannot leave an `Instant` half updated.
            let mut free_at = direction.locked();
            self.rate.schedule(&mut free_at, Instant::now(), bytes)
        };
        sleep_until(send_at).await;
    }
}

/// How far a link may send ahead of its schedule.
const BURST: Duration = Duration::from_millis(50);
/// The target number of chunks per second, subject to `CHUNK_BYTES_MIN` and `CHUNK_BYTES_MAX`.
const CHUNKS_PER_S: u64 = 50;
/// Minimum chunk size. Smaller chunks are not worth the scheduling overhead.
const CHUNK_BYTES_MIN: usize = 4 << 10;
/// Maximum chunk size. A larger chunk would itself be a burst.
const CHUNK_BYTES_MAX: usize = 256 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: u64 = 1 << 20;

    /// Returns the rate, the link's `free_at` time and the current time.
    fn idle_limiter() -> (LinkRate, Instant, Instant) {
        let now = Instant::now();
        (LinkRate::new(RATE).expect("the rate is valid"), now, now)
    }

    #[test]
    fn queued_chunks_are_scheduled_at_the_configured_rate() {
        let (rate, mut free_at, now) = idle_limiter();
        let send_times: Vec<Duration> = (0..64)
            .map(|_| rate.schedule(&mut free_at, now, 64 << 10).saturating_duration_since(now))
            .collect();
        let total = Duration::from_secs(4);
        assert_eq!(send_times[63], total - BURST, "64 chunks take 1/16 s each");
        assert!(send_times.windows(2).all(|pair| pair[0] < pair[1]), "the send times increase");
    }

    #[test]
    fn an_idle_link_accumulates_no_allowance() {
        let (rate, mut free_at, start) = idle_limiter();
        let later = start + Duration::from_secs(3_600);
        rate.schedule(&mut free_at, later, 1 << 20);
        let next = rate.schedule(&mut free_at, later, 1 << 20);
        // Despite the idle hour, each MiB takes a second.
        assert_eq!(next, later + Duration::from_secs(2) - BURST);
    }

    #[test]
    fn chunk_size_scales_with_the_rate() {
        let chunk_bytes = |rate| {
            RateLimiter::new(LinkRate::new(rate).expect("the rate is valid")).chunk_bytes(1 << 20)
        };
        assert_eq!(chunk_bytes(LinkRate::MIN), CHUNK_BYTES_MIN);
        // 10 MiB/s, divided into 50 chunks per second.
        assert_eq!(chunk_bytes(10 << 20), 209_715);
        assert_eq!(chunk_bytes(1 << 40), CHUNK_BYTES_MAX);
        assert_eq!(RateLimiter::default().chunk_bytes(1 << 20), 1 << 20);
        assert_eq!(LinkRate::new(LinkRate::MIN - 1), None);
    }
}
