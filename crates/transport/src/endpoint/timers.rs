//! Timers for quinn that wake an idle process as seldom as possible.

use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::runtime::round_up;

/// Tokio, with keep-alives and other long timers rounded up by at most 64 ms.
#[derive(Debug)]
pub(super) struct CoarseTimers;

#[derive(Debug)]
struct CoarseTimer(Pin<Box<Sleep>>);

impl Runtime for CoarseTimers {
    fn new_timer(&self, at: std::time::Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(CoarseTimer(Box::pin(sleep_until(at.into()))))
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }
}

impl AsyncTimer for CoarseTimer {
    fn reset(mut self: Pin<&mut Self>, at: std::time::Instant) {
        let at = Instant::from(at);
        if at - Instant::now() < Duration::from_secs(1) {
            self.0.as_mut().reset(at);
        } else {
            // A timer that is merely postponed would still wake the process at its old deadline.
            self.0.set(sleep_until(round_up(at, 64)));
        }
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.0.as_mut(), context)
    }
}
