//! `muster demo federation`: two projects share three sites, while workers come and go and
//! processes are killed. Every daemon is a real process on this host.
//!
//! The project *exchange* runs the replica exchange. The project *scan* runs tasks that all read one
//! large input. The *script* is the sequence of events that disturbs them. The demo writes down what
//! happens as *evidence*, and checks each of Muster's claims against it.
//!
//! Tasks mostly sleep, so that twenty workers fit on two cores. Times are in seconds since the start.

mod checks;
mod evidence;
mod exchange;
mod page;
mod processes;
mod scan;
mod script;
mod timed_task;

use std::cell::{Cell, RefCell};
use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::charts::EventMark;
use muster_session::{Client, FileError};
use tokio::task::LocalSet;
use tokio::time::timeout;

use self::evidence::Evidence;
use self::processes::Processes;
use self::timed_task::HostClock;
use crate::summary::has_failed;

/// The settings of the demo.
#[derive(Clone, Copy, Debug)]
pub struct Options<'a> {
    pub seed: u64,
    /// An empty directory for the files of all processes, as an absolute path.
    pub work_dir: &'a Path,
    /// The directory for the report.
    pub output_dir: &'a Path,
}

/// What the script and the two projects share.
struct Demo<'a> {
    options: Options<'a>,
    clock: HostClock,
    exchange_client: Client,
    scan_client: Client,
    evidence: RefCell<Evidence>,
    /// Set by the script when the scan may submit its tasks.
    is_scan_due: Cell<bool>,
    /// Set by the script when the exchange should begin no further round.
    is_script_over: Cell<bool>,
}

impl Demo<'_> {
    /// Prints an event, and marks it in the chart with `label`, unless that is empty.
    fn narrate(&self, label: &str, text: &str) {
        let at = self.clock.now();
        say(&format!("{at:5.1} s  {label:1}  {text}"));
        if !label.is_empty() {
            let description = format!("{at:.1} s: {text}");
            let mark = EventMark { at, label: label.to_owned(), description };
            self.evidence.borrow_mut().events.push(mark);
        }
    }
}

/// Runs the demo until it ends or `interrupt` completes, and stops all its processes.
///
/// # Errors
/// Fails if a process does not start, a master stays unreachable, or a file cannot be written.
pub async fn run(
    options: Options<'_>,
    interrupt: impl Future<Output = ()>,
) -> Result<ExitCode, CommandError> {
    say(INTRODUCTION);
    let clock = HostClock::start()?;
    let mut processes = Processes::start(&options.work_dir.join("state")).await?;
    let work = LocalSet::new();
    let evidence = tokio::select! {
        evidence = work.run_until(gather_evidence(options, clock, &mut processes)) => Some(evidence),
        () = interrupt => None,
    };
    drop(work);
    processes.stop().await;
    match evidence {
        Some(evidence) => Ok(report(&evidence?, options.output_dir)?),
        None => Ok(ExitCode::Interrupted),
    }
}

async fn gather_evidence(
    options: Options<'_>,
    clock: HostClock,
    processes: &mut Processes,
) -> Result<Evidence, CommandError> {
    let demo = Demo {
        options,
        clock,
        exchange_client: processes.connect(EXCHANGE).await?,
        scan_client: processes.connect(SCAN).await?,
        evidence: RefCell::default(),
        is_scan_due: Cell::new(false),
        is_script_over: Cell::new(false),
    };
    say(&format!("live page: {}\n", processes.serve_web().await?));
    let parts = async {
        tokio::try_join!(script::run(&demo, processes), exchange::run(&demo), scan::run(&demo))
    };
    tokio::select! {
        ending = timeout(TIME_LIMIT, parts) => match ending {
            Ok(ending) => drop(ending?),
            // The checks then report what is missing.
            Err(_) => demo.narrate("", "the demo has not ended in time, and is stopped"),
        },
        error = script::count_workers(&demo) => return Err(error.into()),
    }
    let mut evidence = demo.evidence.take();
    evidence.end = demo.clock.now();
    tokio::join!(demo.exchange_client.close(), demo.scan_client.close());
    Ok(evidence)
}

/// Prints the checks, and writes the report and its chart.
fn report(evidence: &Evidence, dir: &Path) -> Result<ExitCode, FileError> {
    let checks = checks::all(evidence);
    say("");
    for (result, sentence) in &checks {
        say(&format!("{}: {sentence}", result.word()));
    }
    let write = |name: &str, text: String| {
        let path = dir.join(name);
        fs::write(&path, text).map_err(|error| FileError::new(&path, error))
    };
    write("federation.svg", page::chart(evidence).svg_file())?;
    write("federation.html", page::page(evidence, &checks))?;
    say(&format!("report: {}", dir.join("federation.html").display()));
    Ok(if has_failed(&checks) { ExitCode::Failed } else { ExitCode::Success })
}

/// Prints a line. The demo continues if nobody reads its output.
fn say(line: &str) {
    let _written = writeln!(io::stdout(), "{line}");
}

const INTRODUCTION: &str = "\
Two projects share three sites for about a minute. All are real processes on this computer.
Letters mark the changes of workers in Work Queue's published Replica Exchange run, at 1/20 of its size.
Numbers mark faults.";

/// The names of the projects.
const EXCHANGE: &str = "exchange";
const SCAN: &str = "scan";

/// The sites, named after the batch systems of the published run.
const SITES: [&str; 3] = ["sge", "condor", "ec2"];

/// Five times the usual duration. It ends a demo that waits for something that never happens.
const TIME_LIMIT: Duration = Duration::from_secs(300);
