//! The signals that shut a daemon down gracefully.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;
use std::{io, thread};

use muster_host::runtime::spawn_long;
use procfs::process::Process;
use rustix::process::Signal;
use tokio::signal::unix::{Signal as SignalStream, SignalKind, signal};
use tokio::sync::oneshot;

use crate::host::is_grid_engine_job_suspended;

/// Returns a future that completes when this process receives a termination signal from a user or
/// batch system.
///
/// A signal that was ignored at startup stays ignored, so that `nohup` works.
///
/// # Errors
/// Fails if the signal handlers cannot be installed.
///
/// # Panics
/// Panics if called outside a tokio runtime.
pub fn listen_for_shutdown() -> io::Result<Pin<Box<dyn Future<Output = ()> + Send>>> {
    // Bit 0 of the mask stands for signal 1.
    let ignored =
        Process::myself().and_then(|process| process.stat()).map_err(io::Error::other)?.sigignore;
    // The PBS batch system can only signal a whole job, including the worker's tasks. Muster
    // therefore stops a worker under PBS with SIGURG, which tasks ignore.
    let pbs_signal = muster_host::machine::variable("PBS_JOBID").map(|_| Signal::URG);
    let signals = SHUTDOWN_SIGNALS.into_iter().chain(pbs_signal).map(Signal::as_raw);
    let signals = signals.filter(|number| ignored & (1 << (number - 1)) == 0);
    let signals = signals.map(|number| Ok((number, signal(SignalKind::from_raw(number))?)));
    let mut signals: Vec<_> = signals.collect::<io::Result<_>>()?;
    Ok(Box::pin(
        async move { while is_suspension_notice(next_signal(&mut signals).await).await {} },
    ))
}

async fn next_signal(signals: &mut [(i32, SignalStream)]) -> i32 {
    let number = poll_fn(|context| {
        let mut signals = signals.iter_mut();
        let received = signals
            .find_map(|(number, signal)| signal.poll_recv(context).is_ready().then_some(*number));
        received.map_or(Poll::Pending, Poll::Ready)
    });
    let number = number.await;
    if number == Signal::XCPU.as_raw() {
        tracing::warn!("this process has reached its CPU time limit (`ulimit -t`)");
    }
    number
}

/// Returns whether a signal only announces that Grid Engine will suspend the job. Grid Engine sends
/// the same signal before a soft time limit, so only the job's state tells the two apart.
async fn is_suspension_notice(number: i32) -> bool {
    if number != Signal::USR1.as_raw() {
        return false;
    }
    let (sender, answer) = oneshot::channel();
    spawn_long("qstat", move || sender.send(is_grid_engine_job_suspended()).unwrap_or(()));
    answer.await.unwrap_or(false)
}

/// Like [`listen_for_shutdown`], but also forces the process to exit within ten seconds, even if a
/// disk has stalled. This is safe because daemons tolerate crashes.
///
/// # Errors
/// Fails if the signal handlers cannot be installed.
pub(crate) fn listen_for_prompt_shutdown() -> io::Result<Pin<Box<dyn Future<Output = ()> + Send>>> {
    let signal = listen_for_shutdown()?;
    Ok(Box::pin(async {
        signal.await;
        exit_after(Duration::from_millis(9_800));
    }))
}

/// Forces the process to exit after `delay`, in case its clean-up is stuck on a stalled disk.
pub(crate) fn exit_after(delay: Duration) {
    spawn_long("exit", move || {
        // Sleep on a thread, because the runtime and its timers may be gone by the deadline.
        thread::sleep(delay);
        std::process::exit(0)
    });
}

/// The signals that start a shutdown. SIGHUP arrives when a terminal closes. Batch systems send
/// SIGUSR1, SIGUSR2 or SIGXCPU shortly before a job reaches its limit.
pub(crate) const SHUTDOWN_SIGNALS: [Signal; 6] =
    [Signal::TERM, Signal::INT, Signal::HUP, Signal::USR1, Signal::USR2, Signal::XCPU];
