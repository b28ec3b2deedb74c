//! Bridges blocking and async code using only threads, so that the library works with any runtime.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;
use std::{io, panic};

use muster_host::clock::Clock;
use tokio::sync::oneshot;

/// Runs a blocking call on a new thread. Dropping the future does not cancel the call.
///
/// # Errors
/// Fails if the thread cannot be created.
pub async fn unblock<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = oneshot::channel();
    let thread = thread::Builder::new().name("muster-call".to_owned());
    // Ignore a send error, which only means that the future was dropped.
    let thread = thread.spawn(move || drop(sender.send(call())))?;
    match receiver.await {
        Ok(value) => Ok(value),
        Err(_) => panic::resume_unwind(thread.join().expect_err("only a panic drops the sender")),
    }
}

/// Blocks this thread until a future is ready.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(value) = block_for(Duration::MAX, &mut future) {
            return value;
        }
    }
}

/// Blocks this thread until a future is ready or `timeout` has elapsed.
pub fn block_for<F: Future>(timeout: Duration, future: F) -> Poll<F::Output> {
    thread_local! {
        // One waker per thread, so that a queue can recognise a waker that is already registered.
        static WAKER: Waker = Arc::new(Unparker(thread::current())).into();
    }
    let waker = WAKER.with(Waker::clone);
    let mut future = pin!(future);
    let clock = Clock::start();
    let start = clock.now();
    loop {
        let poll = future.as_mut().poll(&mut Context::from_waker(&waker));
        let remaining = timeout.saturating_sub(Duration::from_micros(clock.now().since(start).0));
        if poll.is_ready() || remaining.is_zero() {
            return poll;
        }
        thread::park_timeout(remaining);
    }
}

struct Unparker(Thread);

impl Wake for Unparker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
