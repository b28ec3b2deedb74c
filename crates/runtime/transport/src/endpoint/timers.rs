//! Timers for quinn that wake an idle process as rarely as possible.

use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::time::{Instant, Sleep, sleep_until};

use muster_host::runtime::round_up;

/// A wrapper around quinn's tokio runtime that rounds long timers, such as keep-alives, up by at
/// most 64 ms so that they fire together.
#[derive(Debug)]
pub(super) struct CoarseTimers;

#[derive(Debug)]
struct CoarseTimer(Pin<Box<Sleep>>);

impl Runtime for CoarseTimers {
    fn new_timer(&self, deadline: std::time::Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(CoarseTimer(Box::pin(sleep_until(deadline.into()))))
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }
}

impl AsyncTimer for CoarseTimer {
    fn reset(mut self: Pin<&mut Self>, deadline: std::time::Instant) {
        let deadline = Instant::from(deadline);
        if deadline - Instant::now() < Duration::from_secs(1) {
            self.0.as_mut().reset(deadline);
        } else {
            // Replace the timer instead of resetting it, because a postponed tokio timer still
            // wakes the process at its old deadline.
            self.0.set(sleep_until(round_up(deadline, 64)));
        }
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.0.as_mut(), context)
    }
}
