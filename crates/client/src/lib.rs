//! Runs programs as tasks: on the cores of this computer, or on all workers of a Muster project.
//!
//! Describe each command as a [`Task`], submit it to a [`Queue`], and wait for its [`Outcome`].
//! Muster uploads the input files, retries tasks whose workers are lost, and downloads the outputs.
//!
//! ```
//! use muster_client::{Error, Queue, Task};
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Error> {
//! #   let _home = unsafe { muster_testkit::enter_test_home() };
//!     std::fs::write("names.txt", "Grace\nAda\n")?;
//!     let queue = Queue::local().await?;
//!     let task = Task::new("sort").args(["names.txt", "-o", "sorted.txt"]);
//!     queue.submit(task.input("names.txt").output("sorted.txt")).await?;
//!     while let Some(outcome) = queue.wait().await {
//!         println!("{}: done", outcome?.command());
//!     }
//!     assert_eq!(std::fs::read_to_string("sorted.txt")?, "Ada\nGrace\n");
//!     Ok(())
//! }
//! ```
//!
//! The queue works with any async runtime. [`blocking::Queue`] needs none.
//!
//! # Where tasks run
//!
//! [`Queue::local`] runs tasks on this computer. It starts a worker using the `muster` executable,
//! which must be in `PATH` or named by `MUSTER_BIN`. To install the executable from a checkout of
//! Muster, run `cargo install --locked --path crates/muster`.
//!
//! [`Queue::connect`] submits tasks to a project's master, started with `muster master`. A task may
//! be attempted more than once, for example after its worker was lost, but it has exactly one
//! outcome.
//!
//! # Failures
//!
//! An [`Outcome`] is a `Result`, so `?` stops at the first failed task. To continue with the other
//! tasks, match [`Error::Task`]:
//!
//! ```
//! use muster_client::{Error, FailureKind, Task, blocking::Queue};
//!
//! # let _home = unsafe { muster_testkit::enter_test_home() };
//! let queue = Queue::local()?;
//! queue.submit(Task::shell("echo no licence >&2; exit 3"))?;
//! let mut failures = Vec::new();
//! for outcome in queue.outcomes() {
//!     match outcome {
//!         Ok(task) => print!("{}", task.stdout()?),
//!         Err(Error::Task(failure)) => failures.push(failure),
//!         Err(error) => return Err(error),
//!     }
//! }
//! assert_eq!(failures[0].kind(), FailureKind::Exit(3));
//! assert!(failures[0].to_string().ends_with("ended with exit code 3: no licence"));
//! # Ok::<(), Error>(())
//! ```

#![warn(missing_docs)]

pub mod blocking;
mod library;

pub use library::{
    ConnectOptions, Error, FailureKind, FinishedTask, LocalOptions, Outcome, Outcomes, Queue, Size,
    Task, TaskFailure, TaskNumber, Time,
};
pub use muster_proto::allocation::AllocationMode;
pub use muster_proto::task::Algorithm;
pub use muster_session::queue::StoredOutput;
