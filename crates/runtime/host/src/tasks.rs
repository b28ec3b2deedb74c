//! Scoped async tasks. All other code spawns its tasks through this module.
//!
//! A task belongs to a [`Tasks`] value, which aborts it when dropped, so no task outlives its
//! owner. A task that panics is logged as an ERROR with its name.
//!
//! Futures are boxed before they reach tokio. Otherwise tokio's task machinery would
//! be compiled again for each place that spawns a task.

use std::future::Future;
use std::pin::Pin;

use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinSet};

/// The return type of large asynchronous functions that other crates call.
///
/// The body of an `async fn`, with everything that it awaits, is compiled again in every crate that
/// awaits it. A boxed future is compiled once, at the price of one allocation for each call.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A set of async tasks that are aborted when it is dropped.
#[derive(Debug, Default)]
pub struct Tasks {
    running: JoinSet<()>,
}

impl Tasks {
    pub fn new() -> Tasks {
        Tasks::default()
    }

    /// Starts `task` on the current runtime. `name` identifies it in the log if it panics. The
    /// returned handle can abort the task early.
    ///
    /// Also releases finished tasks, in amortised constant time.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn spawn(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> AbortHandle {
        self.spawn_on(&Handle::current(), name, task)
    }

    /// Starts a task as [`Tasks::spawn`] does, on the given runtime.
    pub fn spawn_on(
        &mut self,
        runtime: &Handle,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> AbortHandle {
        self.spawn_boxed(runtime, name, Box::pin(task))
    }

    fn spawn_boxed(
        &mut self,
        runtime: &Handle,
        name: &'static str,
        task: BoxFuture<'static, ()>,
    ) -> AbortHandle {
        while self.running.try_join_next().is_some() {}
        let logged = async move {
            let _logger = PanicLogger { name };
            task.await;
        };
        self.running.spawn_on(logged, runtime)
    }

    /// Waits until all tasks have finished.
    pub async fn join(&mut self) {
        while self.running.join_next().await.is_some() {}
    }

    /// Aborts every task and waits until they are gone.
    pub async fn stop(&mut self) {
        self.running.shutdown().await;
    }
}

/// Logs an error if its task panics.
struct PanicLogger {
    name: &'static str,
}

impl Drop for PanicLogger {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(task = self.name, "an async task panicked");
        }
    }
}
