//! The signals that shut a daemon down gracefully.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;
use std::{fs, io, thread};

use muster_transport::runtime::spawn_long;
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

/// Returns a future that is ready when this process receives a signal by which people and batch systems end programs.
///
/// A signal that was ignored at startup stays ignored, so that `nohup` works.
///
/// # Errors
/// Fails if the signal handlers cannot be installed.
///
/// # Panics
/// Outside a tokio runtime.
pub fn listen_for_shutdown() -> io::Result<Pin<Box<dyn Future<Output = ()> + Send>>> {
    let status = fs::read_to_string("/proc/self/status")?;
    let ignored = ignored_signals(&status);
    // PBS can only signal a whole job, so pools stop a worker with a signal that tasks ignore.
    let from_pool = crate::host::variable("PBS_JOBID").map(|_| Signal::URG);
    let signals = ENDING_SIGNALS
        .into_iter()
        .chain(from_pool)
        .map(Signal::as_raw);
    let signals = signals.filter(|number| ignored & (1 << (number - 1)) == 0);
    let signals = signals.map(|number| Ok((number, signal(SignalKind::from_raw(number))?)));
    let mut signals: Vec<_> = signals.collect::<io::Result<_>>()?;
    Ok(Box::pin(poll_fn(move |context| {
        for (number, signal) in &mut signals {
            if signal.poll_recv(context).is_ready() {
                if *number == Signal::XCPU.as_raw() {
                    tracing::warn!("this process has reached its CPU time limit (`ulimit -t`)");
                }
                return Poll::Ready(());
            }
        }
        Poll::Pending
    })))
}

/// Like [`listen_for_shutdown`], but also ends the process if its shutdown is stuck on a stalled
/// disk after ten seconds (D2). That is as safe as a crash.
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

/// Ends the process after `delay`. Its clean-up takes that long only on a stalled disk.
pub(crate) fn exit_after(delay: Duration) {
    spawn_long("exit", move || {
        // The event loop and its timers may be gone by the deadline.
        thread::sleep(delay);
        std::process::exit(0)
    });
}

/// Returns the ignored signals of a process from its `/proc/PID/status`: a set of bits, the lowest for signal 1.
fn ignored_signals(status: &str) -> u64 {
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok());
    ignored.unwrap_or(0)
}

/// SIGHUP comes when a terminal closes, SIGUSR1, SIGUSR2 and SIGXCPU before a batch system's limit.
pub(crate) const ENDING_SIGNALS: [Signal; 6] = [
    Signal::TERM,
    Signal::INT,
    Signal::HUP,
    Signal::USR1,
    Signal::USR2,
    Signal::XCPU,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_read_from_the_status() {
        let status = "Name:\tmuster\nSigBlk:\t0000000000000002\nSigIgn:\t0000000000001001\n";
        let ignored = ignored_signals(status);
        let is_ignored = |signal: Signal| ignored & (1 << (signal.as_raw() - 1)) != 0;
        assert!(is_ignored(Signal::HUP) && is_ignored(Signal::PIPE));
        assert!(!is_ignored(Signal::TERM));
    }
}
