//! Finds out whether a tunnel's connection is dead. The keep-alive options of `ssh` cannot do that,
//! because they have no effect on a shared connection that the user has opened.
//!
//! The keeper writes to a stream of its own, and the far end echoes what it receives. Any byte
//! counts as a sign of life, because a heartbeat may be queued behind a large file.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use muster_host::clock::wall_ms;
use muster_host::runtime::next_tick;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::mux::{Opener, Stream};

/// The signs of life of one session.
#[derive(Debug, Default)]
pub struct Pulse {
    /// The ticks since the last byte arrived. Unlike a clock, they stop while the host sleeps.
    silent_ticks: AtomicU64,
    /// The time of the last tick in milliseconds since 1970, or 0 if nothing watches the session.
    last_tick_ms: AtomicU64,
    /// Whether the host has slept since the far end last answered a heartbeat.
    has_slept: AtomicBool,
    found_dead: Notify,
}

impl Pulse {
    pub fn note_bytes(&self) {
        self.silent_ticks.store(0, Relaxed);
    }

    /// Returns once the other end has been silent for too long.
    pub async fn wait_for_silence(&self) {
        while self.silent_ticks.fetch_add(1, Relaxed) < SILENT_TICKS_MAX {
            self.note_sleep();
            self.last_tick_ms.store(wall_ms(), Relaxed);
            tokio::select! {
                () = next_tick() => {}
                () = self.found_dead.notified() => return,
            }
        }
    }

    /// Sends heartbeats until the session ends.
    pub async fn beat(&self, opener: &Opener) -> io::Result<()> {
        let mut stream = open_echo(opener).await?;
        loop {
            next_tick().await;
            // An answer to an earlier heartbeat says nothing about the time after a sleep.
            let had_slept = self.note_sleep();
            stream.write_all(b".").await?;
            stream.flush().await?;
            while stream.read_u8().await? != b'.' {}
            if had_slept {
                self.has_slept.store(false, Relaxed);
            }
        }
    }

    /// Returns at once, unless this host has just woken up. The connection is then often dead, and
    /// a waiting user should not have to sit out the silence. So the far end must answer quickly,
    /// or else the session ends and this call never returns.
    pub async fn confirm_after_sleep(&self, opener: &Opener) {
        let echo = async { open_echo(opener).await?.write_all(b".").await };
        if self.note_sleep() && !matches!(timeout(WAKE_TIMEOUT, echo).await, Ok(Ok(()))) {
            self.found_dead.notify_one();
            std::future::pending::<()>().await;
        }
    }

    /// Updates `has_slept`, and returns it.
    fn note_sleep(&self) -> bool {
        let last_ms = self.last_tick_ms.load(Relaxed);
        let is_late = last_ms > 0 && wall_ms().saturating_sub(last_ms) > TICK_GAP_MS_MAX;
        self.has_slept.fetch_or(is_late, Relaxed) || is_late
    }
}

/// Opens a stream, and waits until the far end has echoed a byte on it.
async fn open_echo(opener: &Opener) -> io::Result<Stream> {
    let mut stream = opener.open().await?;
    // A relay reads `null` in place of an address. A site's far end echoes every stream.
    stream.write_all(b"null\n!").await?;
    stream.flush().await?;
    while stream.read_u8().await? != b'!' {}
    Ok(stream)
}

/// Answers heartbeats at the far end.
pub async fn echo(mut stream: Stream) -> io::Result<()> {
    loop {
        let byte = stream.read_u8().await?;
        stream.write_all(&[byte]).await?;
        stream.flush().await?;
    }
}

/// Ticks come every four seconds, and the last byte arrives just after one. So this is 32 seconds.
const SILENT_TICKS_MAX: u64 = 7;
/// A longer time without a tick means that the host has slept.
const TICK_GAP_MS_MAX: u64 = 7_000;
const WAKE_TIMEOUT: Duration = Duration::from_secs(2);
