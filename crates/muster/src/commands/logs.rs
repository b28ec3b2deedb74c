//! `muster logs`: prints a task's output.
//!
//! While the task runs, its output comes from the worker. After the task has ended, the output
//! comes from the master. Once the result has been downloaded, the output comes from this
//! computer's record of the `muster run` or `muster submit`.

use std::error::Error;
use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::time::Duration;

use clap::Args;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::limits::OUTPUT_CHUNK_BYTES_MAX;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::outcome::{CapturedStream, Outcome, OutcomeKind, RunResult};
use muster_proto::task::FileRef;
use muster_proto::wire::{OutputChunk, OutputSource, OutputUnavailable};
use muster_proto::{AttemptNo, RelPath, TaskId};
use muster_report::escape::escape_control;
use muster_session::scratch::{Cleanup, command_scratch};
use muster_session::{Client, DownloadTarget, FileError, OutcomeStream};
use muster_study::dirs;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::records::run_record::TaskEntry;
use tokio::time::sleep;

use crate::args::{
    BadSelector, MasterAddressArgs, RECONNECT_TIMEOUT, RecordedRunArgs, TaskSelector,
    existing_tasks,
};
use crate::output::{local_time, print};
use crate::runtime::runtime;
use crate::task_list::TaskFilter;

/// Print the output of a running or finished task
///
/// If the task failed, its standard error is also printed, to standard error. After the result has
/// been downloaded, this computer keeps the last 64 KiB of each stream.
#[derive(Args, Debug)]
pub struct LogsArgs {
    /// Task number, such as 17 or t17; or `last`, if your latest submission was a single task
    task: String,
    #[command(flatten)]
    master: MasterAddressArgs,
    #[command(flatten)]
    run: RecordedRunArgs,
    /// Print standard error instead of standard output
    #[arg(long, conflicts_with = "file")]
    stderr: bool,
    /// Print this file from the task's sandbox instead
    #[arg(long, value_name = "NAME", value_parser = RelPath::new)]
    file: Option<RelPath>,
    /// Wait for the task to start, and keep printing its output until it ends
    #[arg(short, long)]
    follow: bool,
}

pub fn logs(args: &LogsArgs) -> Result<ExitCode, CommandError> {
    let master = args.master.with_runs();
    let source = match &args.file {
        Some(name) => OutputSource::File(name.clone()),
        None if args.stderr => OutputSource::Stderr,
        None => OutputSource::Stdout,
    };
    if let Some((run, entry)) = args.run.find(&args.task, &master)? {
        return print_recorded(TaskId(entry.number), &source, run, &entry, 0)
            .map(|()| ExitCode::Success);
    }
    let name = master.name()?;
    let selector = TaskSelector::parse_at(&args.task, &master)?;
    let ranges = if matches!(selector, TaskSelector::Study) {
        let filter = TaskFilter::parse(&args.task, &master)?;
        master.with_client(async |client| filter.ranges(client).await)?
    } else {
        selector.ranges(&name)?
    };
    let [(task, last)] = ranges[..] else {
        return Err(BadSelector::NotOne { text: args.task.clone() }.into());
    };
    if task != last {
        return Err(BadSelector::NotOne { text: args.task.clone() }.into());
    }
    runtime()?.block_on(async {
        let client = master.connect(RECONNECT_TIMEOUT).await?;
        let numbering = client.numbering().await?;
        // Fail if the task was submitted but the master has lost it. If it was never submitted (its
        // number is above `last_used`), `OutputReader` reports that later.
        if task <= numbering.last_used {
            let text = if args.task == "." { task.to_string() } else { args.task.clone() };
            existing_tasks(&text, &name, &numbering)?;
        }
        let mut has_checkpoints = false;
        let note_checkpoints = |record: &TaskRecord| {
            has_checkpoints = record.has_checkpoints;
            Ok(())
        };
        let subscribes_early = args.follow && task <= numbering.last_used;
        if subscribes_early {
            TaskFilter::of(vec![(task, task)]).for_each(&client, note_checkpoints).await?;
        }
        // Subscribe to the outcome before reading, because the master drops an outcome once the
        // submitter has collected it.
        let mut reader = OutputReader {
            outcomes: if subscribes_early { Some(client.follow(task).await?) } else { None },
            has_checkpoints,
            client: &client,
            task,
            source,
            attempt_no: None,
            printed_bytes: 0,
            has_file_shrunk: false,
        };
        match reader.read(args.follow).await {
            // A closed pipe, as in `muster logs | head`, is not an error.
            Err(error) if is_broken_pipe(&error) => {}
            read => read?,
        }
        client.close().await;
        Ok(ExitCode::Success)
    })
}

/// Prints a task's stream from this computer's record of a run, starting at offset `from`. For a
/// failed task, standard error is printed after standard output.
fn print_recorded(
    task: TaskId,
    source: &OutputSource,
    run: u64,
    entry: &TaskEntry,
    from: u64,
) -> Result<(), CommandError> {
    let no_output = |reason: String| CommandError::from(NoOutput { task, why: reason });
    let delivered = local_time(entry.delivered_ms);
    let stream_index = match source {
        OutputSource::Stdout => 0,
        OutputSource::Stderr => 1,
        OutputSource::File(_) => {
            return Err(no_output(format!(
                "its files were delivered on {delivered}; `muster runs {run} --json` lists them"
            )));
        }
    };
    let Some(location) = &entry.streams else {
        return Ok(());
    };
    let Some(saved) = location.read(&dirs::state()?) else {
        return Err(no_output(format!(
            "its output was delivered on {delivered}, and the copy in the record of run {run} \
             was removed to free space for later tasks"
        )));
    };
    // `saved` holds the last bytes of standard output and standard error, in that order.
    let failure_stderr = Some(&saved[1]).filter(|_| stream_index == 0 && entry.failure.is_some());
    let saved = &saved[stream_index];
    let total_bytes = location.written[stream_index];
    let first_saved_offset = total_bytes - saved.len() as u64;
    if first_saved_offset > from {
        eprintln!(
            "muster: {task} wrote {total_bytes} bytes; the record of run {run} has only the last {} \
             bytes",
            saved.len()
        );
    }
    print(saved.get(from.saturating_sub(first_saved_offset) as usize..).unwrap_or_default())?;
    failure_stderr
        .map_or(Ok(()), |bytes| Ok(io::stderr().write_all(bytes).map_err(FileError::of_stdout)?))
}

/// Prints a stream or file of one task, from its beginning to its end.
struct OutputReader<'a> {
    client: &'a Client,
    /// The subscription to the task's outcome.
    outcomes: Option<OutcomeStream>,
    task: TaskId,
    source: OutputSource,
    /// The attempt whose output was printed last.
    attempt_no: Option<AttemptNo>,
    /// Number of bytes printed from the current attempt.
    printed_bytes: u64,
    /// Whether the last read found the file smaller than the part already printed.
    has_file_shrunk: bool,
    /// Whether the task resumes from checkpoints. If so, a new attempt's output includes that of
    /// the earlier attempts, so printing continues at the same offset.
    has_checkpoints: bool,
}

/// Whether more output is available at once.
enum Progress {
    /// More output can be read immediately.
    Partial,
    /// Everything written so far is printed.
    CaughtUp,
}

impl OutputReader<'_> {
    async fn read(&mut self, follow: bool) -> Result<(), CommandError> {
        loop {
            let response =
                self.client.read_output(self.task, self.source.clone(), self.printed_bytes);
            match response.await? {
                Ok(chunk) => match self.print(&chunk).map_err(FileError::of_stdout)? {
                    Progress::Partial => continue,
                    Progress::CaughtUp if !follow => return Ok(()),
                    Progress::CaughtUp => {}
                },
                Err(OutputUnavailable::Ended) => return self.print_rest().await,
                Err(OutputUnavailable::Unknown) => {
                    return Err(self.no_output("it was never submitted"));
                }
                Err(OutputUnavailable::Waiting | OutputUnavailable::NoFile) if follow => {}
                Err(OutputUnavailable::Waiting) => {
                    return Err(
                        self.no_output("it has not started yet; add --follow to wait for it")
                    );
                }
                Err(OutputUnavailable::NoFile) => {
                    return Err(self.no_output(&format!(
                        "its sandbox has no readable {}",
                        self.source_name()
                    )));
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Prints the new bytes of `chunk`.
    fn print(&mut self, chunk: &OutputChunk) -> io::Result<Progress> {
        if self.switch_attempt(chunk.attempt_no) {
            return Ok(Progress::Partial);
        }
        if chunk.at < self.printed_bytes {
            // The file has shrunk. Either the task truncated it, or the task has just ended and the
            // file was removed. In the second case the next read reports the end, so start over
            // only if the next read also finds a smaller file.
            if std::mem::replace(&mut self.has_file_shrunk, true) && !self.has_checkpoints {
                self.printed_bytes = 0;
            }
            return Ok(Progress::CaughtUp);
        }
        self.has_file_shrunk = false;
        let mut out = io::stdout().lock();
        out.write_all(&chunk.bytes)?;
        out.flush()?;
        self.printed_bytes += chunk.bytes.len() as u64;
        Ok(match chunk.bytes.len() {
            OUTPUT_CHUNK_BYTES_MAX => Progress::Partial,
            _ => Progress::CaughtUp,
        })
    }

    /// Records the current attempt. Returns true if output restarts from the beginning.
    fn switch_attempt(&mut self, attempt_no: AttemptNo) -> bool {
        let is_new_attempt = self
            .attempt_no
            .replace(attempt_no)
            .is_some_and(|last| last != attempt_no && !self.has_checkpoints);
        if is_new_attempt {
            self.printed_bytes = 0;
            eprintln!("muster: {} runs again, attempt {attempt_no}", self.task);
        }
        is_new_attempt
    }

    /// Prints the remaining output of a finished task, without marking its outcome as delivered.
    async fn print_rest(&mut self) -> Result<(), CommandError> {
        let Some(outcome) = self.outcome().await? else {
            let records = RecordedTasks::open(self.client.master_id())?;
            return match records.find_end(&self.client.known_numbering(), self.task)? {
                Some((run, entry)) => print_recorded(self.task, &self.source, run, &entry, self.printed_bytes),
                None => Err(self.no_output(
                    "its result was delivered to a library client or another computer, or discarded",
                )),
            };
        };
        let OutcomeKind::Ran { attempt_no, ran } = &outcome.kind else {
            return Err(self.no_output(
                "it was cancelled or given up before a worker returned any output; `muster explain` \
                 shows why",
            ));
        };
        self.switch_attempt(*attempt_no);
        let Some(output) = self.complete_output(ran) else {
            return Err(self.no_output(&format!(
                "it has ended without returning the {}; only files that --output names are kept",
                self.source_name()
            )));
        };
        self.print_complete(output, self.printed_bytes, io::stdout()).await?;
        if ran.result.is_err() && self.source == OutputSource::Stdout {
            self.print_complete(CompleteOutput::of(&ran.stderr), 0, io::stderr()).await?;
        }
        Ok(())
    }

    async fn outcome(&mut self) -> Result<Option<Outcome>, CommandError> {
        let mut stream = match self.outcomes.take() {
            Some(stream) => stream,
            None => self.client.follow(self.task).await?,
        };
        while let Some(mut frame) = stream.next().await? {
            if !frame.outcomes.is_empty() || frame.open == 0 {
                return Ok(frame.outcomes.pop());
            }
        }
        Ok(None)
    }

    fn complete_output<'r>(&self, ran: &'r RunResult) -> Option<CompleteOutput<'r>> {
        match &self.source {
            OutputSource::Stdout => Some(CompleteOutput::of(&ran.stdout)),
            OutputSource::Stderr => Some(CompleteOutput::of(&ran.stderr)),
            OutputSource::File(name) => {
                let output = ran.outputs.iter().find(|output| output.name == *name);
                output.map(|output| CompleteOutput::File(output.file))
            }
        }
    }

    /// Prints an output from offset `from`, downloading it from the master unless it is inline.
    async fn print_complete(
        &self,
        output: CompleteOutput<'_>,
        from: u64,
        mut out: impl Write,
    ) -> Result<(), CommandError> {
        let file = match output {
            CompleteOutput::File(file) => file,
            CompleteOutput::Inline(bytes) => {
                let unprinted = bytes.get(from as usize..).unwrap_or_default();
                return Ok(out
                    .write_all(unprinted)
                    .and_then(|()| out.flush())
                    .map_err(FileError::of_stdout)?);
            }
        };
        let scratch = command_scratch(Cleanup::Remove)?;
        let name = RelPath::new("written")
            .map_err(|error| FileError::of_stdout(io::Error::other(error)))?;
        let path = scratch.path().join(name.as_str());
        let target = DownloadTarget { name, file, executable: false };
        self.client.get_files(scratch.path(), &[target]).await?;
        let opened = File::open(&path).and_then(|mut file| {
            file.seek(SeekFrom::Start(from))?;
            Ok(file)
        });
        let mut file = opened.map_err(|source| FileError::new(&path, source))?;
        io::copy(&mut file, &mut out).map_err(FileError::of_stdout)?;
        Ok(())
    }

    fn source_name(&self) -> String {
        match &self.source {
            OutputSource::Stdout => "standard output".to_owned(),
            OutputSource::Stderr => "standard error".to_owned(),
            OutputSource::File(name) => format!("file {}", escape_control(name.as_str())),
        }
    }

    fn no_output(&self, reason: &str) -> CommandError {
        NoOutput { task: self.task, why: reason.to_owned() }.into()
    }
}

/// The output of a task cannot be shown.
#[derive(Debug, thiserror::Error)]
#[error("{task} has no output to show: {why}")]
struct NoOutput {
    task: TaskId,
    why: String,
}

impl Diagnostic for NoOutput {
    fn code(&self) -> &'static str {
        "MU0313"
    }
}

/// Returns whether `error` was caused by writing to a closed pipe.
fn is_broken_pipe(error: &CommandError) -> bool {
    let error: &(dyn Error + 'static) = &**error;
    let file = error.downcast_ref::<FileError>();
    file.is_some_and(|error| error.source.kind() == io::ErrorKind::BrokenPipe)
}

/// Where a finished task's complete output is stored.
enum CompleteOutput<'a> {
    /// In the task's outcome.
    Inline(&'a [u8]),
    /// In a file at the master.
    File(FileRef),
}

impl CompleteOutput<'_> {
    fn of(stream: &CapturedStream) -> CompleteOutput<'_> {
        stream.file.map_or(CompleteOutput::Inline(&stream.tail), |digest| {
            CompleteOutput::File(FileRef { digest, bytes: stream.bytes })
        })
    }
}

/// Time between reads of a running task.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
