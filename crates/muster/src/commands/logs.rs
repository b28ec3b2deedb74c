//! `muster logs`: prints the output of tasks.
//!
//! While a task runs, its output comes from the worker. After the task has ended, the output comes
//! from the master. Once the result has been downloaded, the output comes from this computer's
//! record of the `muster run` or `muster submit`.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::time::Duration;

use clap::Args;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::limits::OUTPUT_CHUNK_BYTES_MAX;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::outcome::{CapturedStream, Outcome, OutcomeKind};
use muster_proto::task::FileRef;
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::wire::{KnownState, OutputChunk, OutputSource, OutputUnavailable};
use muster_proto::{AttemptNo, RelPath, TaskId};
use muster_report::escape::escape_control;
use muster_session::scratch::{Cleanup, command_scratch};
use muster_session::{Client, DownloadTarget, FileError, OutcomeStream};
use muster_study::dirs;
use muster_study::records::recorded_run::{Detail, EntryReader};
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::records::run_record::TaskEntry;
use muster_study::study::{Row, Study};
use tokio::time::sleep;

use crate::args::{
    BadSelector, MasterAddressArgs, RECONNECT_TIMEOUT, RecordedRunArgs, current_directory,
    existing_tasks,
};
use crate::output::print_error;
use crate::runtime::runtime;
use crate::task_list::TaskFilter;

/// Print the output of running or finished tasks
///
/// Several tasks are printed one after another, in the order of their numbers. If a task failed,
/// its standard error is also printed, to standard error. After a result has been downloaded, this
/// computer keeps the whole output; of a local `muster run`, it keeps the last 64 KiB of each stream.
#[derive(Args, Debug)]
pub struct LogsArgs {
    /// Tasks to print, selected as for `muster wait`: `.`, numbers such as `17` or `1-10`, `all`,
    /// `here`, `last`, a state such as `failed`, or a category such as `@fold`
    #[arg(required = true, value_name = "TASKS")]
    selector: Vec<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
    #[command(flatten)]
    run: RecordedRunArgs,
    /// Print standard error instead of standard output
    #[arg(long, conflicts_with = "file")]
    stderr: bool,
    /// Print this file from each task's sandbox instead
    #[arg(long, value_name = "NAME", value_parser = RelPath::new)]
    file: Option<RelPath>,
    /// Wait for each task to start, and keep printing its output until it ends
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
    let text = args.selector.join(",");
    let mut missing = MissingOutput::default();
    let recorded = if args.run.is_given() { None } else { recorded_steps(&text, &master)? };
    let printed = if let Some(entries) = recorded {
        entries.iter().try_for_each(|(run, entry)| {
            missing.add(entry.task, print_recorded(entry.task, &source, *run, entry, 0))
        })
    } else if let Some((run, entries)) = args.run.find(&text, &master)? {
        entries.iter().try_for_each(|entry| {
            let task = TaskId(entry.number);
            missing.add(task, print_recorded(task, &source, run, entry, 0))
        })
    } else {
        let name = master.name()?;
        let filter = TaskFilter::parse(&text, &master)?;
        runtime()?.block_on(async {
            let client = master.connect(RECONNECT_TIMEOUT).await?;
            let tasks = select_tasks(&client, &filter, &name).await?;
            print_tasks(&client, &tasks, &source, args, &mut missing).await?;
            client.close().await;
            Ok(())
        })
    };
    if let Err(error) = printed {
        // A closed pipe, as in `muster logs | head`, is not an error.
        let cause: &(dyn Error + 'static) = &*error;
        let file = cause.downcast_ref::<FileError>();
        if file.is_none_or(|error| error.source.kind() != io::ErrorKind::BrokenPipe) {
            return Err(error);
        }
    }
    let exit = if missing.0.is_empty() { ExitCode::Success } else { ExitCode::Failed };
    for (why, tasks) in missing.0 {
        print_error(&NoOutput { tasks, why });
    }
    Ok(exit)
}

/// Returns the run and the outcome of each row that `.` or `@NAME` selects, if a step has run locally or
/// the project is down. Returns `None` if a row has no recorded outcome.
fn recorded_steps(
    text: &str,
    master: &MasterAddressArgs,
) -> Result<Option<Vec<(u64, TaskEntry)>>, CommandError> {
    let names = text.split(',').map(|item| item.strip_prefix('@')).collect::<Option<Vec<_>>>();
    if names.is_none() && text != "." {
        return Ok(None);
    }
    let study = Study::from_records(&current_directory(), Detail::States)?;
    let steps = match names {
        Some(names) => names.iter().map(|name| study.step_named(name)).collect(),
        None => Some(Vec::from_iter(0..study.steps.len())),
    };
    let is_shown = |row: &&Row| row.is_in_project || !study.run_of(row.current()).is_embedded();
    let rows = steps.into_iter().flatten().flat_map(|step| study.rows_of_step(step));
    let tries = Vec::from_iter(rows.filter(is_shown).map(Row::current));
    let is_recorded =
        master.name().is_err() || tries.iter().any(|one| study.run_of(one).is_embedded());
    let mut reader = EntryReader::default();
    let mut entries = Vec::new();
    for one in tries.into_iter().filter(|_| is_recorded) {
        let Some(offset) = one.end else { return Ok(None) };
        let run = study.run_of(one);
        entries.push((run.number, reader.end(run, offset)?));
    }
    Ok(Some(entries).filter(|entries| !entries.is_empty()))
}

/// Returns the existing tasks that `filter` selects at the master `name`.
async fn select_tasks(
    client: &Client,
    filter: &TaskFilter,
    name: &str,
) -> Result<TaskSet, CommandError> {
    let numbering = client.numbering().await?;
    let ranges = filter.ranges(client).await?;
    if let [(task, last)] = ranges[..]
        && task == last
        && task > numbering.last_used
    {
        return Err(NoOutput::of(task, "never submitted"));
    }
    if !filter.selectors.tasks.starts_with('.') {
        // Fail if the master has lost a selected task.
        existing_tasks(&filter.selectors.tasks, name, &numbering)?;
    }
    let numbering = client.numbering().await?;
    let issued = ranges.into_iter().flat_map(|range| numbering.issued_in(range));
    let tasks: TaskSet = issued.map(|issued| issued.range()).collect();
    match filter.category() {
        Some(name) if tasks.is_empty() && !filter.is_by_state() => {
            Err(BadSelector::NoCategory { name: name.to_owned() }.into())
        }
        Some(_) | None => Ok(tasks),
    }
}

/// Prints the output of a master's tasks, in order.
async fn print_tasks(
    client: &Client,
    tasks: &TaskSet,
    source: &OutputSource,
    args: &LogsArgs,
    missing: &mut MissingOutput,
) -> Result<(), CommandError> {
    let states = client.task_states(tasks).await?;
    let mut records = RecordedTasks::open(client.master_id())?;
    let mut unfinished = TaskSet::default();
    for entry in states {
        for task in tasks_of(entry.range) {
            let mut reader = OutputReader {
                client,
                records: &mut records,
                outcomes: None,
                task,
                source: source.clone(),
                attempt_no: None,
                printed_bytes: 0,
                has_file_shrunk: false,
                has_checkpoints: false,
            };
            let printed = if entry.state == KnownState::Open {
                reader.read(args.follow).await
            } else if entry.is_undelivered {
                reader.print_rest().await
            } else {
                reader.print_delivered()
            };
            if entry.state == KnownState::Open && !args.follow && printed.is_ok() {
                unfinished.insert(task);
            }
            missing.add(task, printed)?;
        }
    }
    if !unfinished.is_empty() && tasks.len() > 1 {
        let tasks = unfinished.describe();
        eprintln!(
            " {tasks}: still running, so the output may be incomplete; --follow waits for it"
        );
    }
    Ok(())
}

/// The tasks that have no output to show, by the reason.
#[derive(Default)]
struct MissingOutput(BTreeMap<String, TaskSet>);

impl MissingOutput {
    /// Notes a task whose output could not be `printed`, so that the other tasks are still printed.
    /// Passes on all other errors.
    fn add(&mut self, task: TaskId, printed: Result<(), CommandError>) -> Result<(), CommandError> {
        let Err(error) = printed else {
            return Ok(());
        };
        let cause: &(dyn Error + 'static) = &*error;
        let Some(NoOutput { why, .. }) = cause.downcast_ref() else {
            return Err(error);
        };
        self.0.entry(why.clone()).or_default().insert(task);
        Ok(())
    }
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
    let selected = match source {
        OutputSource::Stdout => 0,
        OutputSource::Stderr => 1,
        OutputSource::File(_) => {
            let why = format!("the files were delivered; `muster runs {run} --json` lists them");
            return Err(NoOutput::of(task, &why));
        }
    };
    let Some(location) = &entry.streams else {
        return Ok(());
    };
    let print_stream = |index: usize, from: u64, out: &mut dyn Write| {
        let written = location.written[index];
        if written <= from {
            return Ok(());
        }
        let Some(mut stream) = location.locate(&dirs::state()?, index) else {
            let why = format!("the result was delivered, and run {run} no longer has its copy");
            return Err(NoOutput::of(task, &why));
        };
        let stored = stream.range.end - stream.range.start;
        let first_stored = written.saturating_sub(stored);
        if first_stored > from {
            eprintln!(
                "muster: {task} wrote {written} bytes; the record of run {run} has only the last \
                 {stored} bytes"
            );
        }
        stream.range.start += from.saturating_sub(first_stored);
        let mut file = stream.open().map_err(|source| FileError::new(&stream.path, source))?;
        Ok(io::copy(&mut file, out).and_then(|_| out.flush()).map_err(FileError::of_stdout)?)
    };
    print_stream(selected, from, &mut io::stdout().lock())?;
    if selected == 0 && entry.failure.is_some() {
        print_stream(1, 0, &mut io::stderr())?;
    }
    Ok(())
}

/// Prints a stream or file of one task, from its beginning to its end.
struct OutputReader<'a> {
    client: &'a Client,
    records: &'a mut RecordedTasks,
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
    /// Prints what an unfinished task has written. With `follow`, continues until the task ends.
    async fn read(&mut self, follow: bool) -> Result<(), CommandError> {
        let task = self.task;
        if follow {
            let note_checkpoints = |record: &TaskRecord| {
                self.has_checkpoints = record.has_checkpoints;
                Ok(())
            };
            TaskFilter::of(vec![(task, task)]).for_each(self.client, note_checkpoints).await?;
            // Subscribe to the outcome before reading, because the master drops an outcome once the
            // submitter has collected it.
            self.outcomes = Some(self.client.follow(task).await?);
        }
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
                    return Err(NoOutput::of(self.task, "never submitted"));
                }
                Err(OutputUnavailable::Waiting | OutputUnavailable::NoFile) if follow => {}
                Err(OutputUnavailable::Waiting) => {
                    return Err(NoOutput::of(self.task, "not started yet; add --follow to wait"));
                }
                Err(OutputUnavailable::NoFile) => {
                    return Err(NoOutput::of(
                        self.task,
                        &format!("the sandbox has no readable {}", self.source_name()),
                    ));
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
            return self.print_delivered();
        };
        let OutcomeKind::Ran { attempt_no, ran } = &outcome.kind else {
            return Err(NoOutput::of(
                self.task,
                "cancelled or given up before a worker returned any output; `muster explain` \
                 shows why",
            ));
        };
        self.switch_attempt(*attempt_no);
        let output = match &self.source {
            OutputSource::Stdout => Some(CompleteOutput::of(&ran.stdout)),
            OutputSource::Stderr => Some(CompleteOutput::of(&ran.stderr)),
            OutputSource::File(name) => {
                let output = ran.outputs.iter().find(|output| output.name == *name);
                output.map(|output| CompleteOutput::File(output.file))
            }
        };
        let Some(output) = output else {
            return Err(NoOutput::of(
                self.task,
                &format!(
                    "ended without returning the {}; only files that --output names are kept",
                    self.source_name()
                ),
            ));
        };
        self.print_complete(output, self.printed_bytes, io::stdout()).await?;
        if ran.result.is_err() && self.source == OutputSource::Stdout {
            self.print_complete(CompleteOutput::of(&ran.stderr), 0, io::stderr()).await?;
        }
        Ok(())
    }

    /// Prints the remaining output of a task whose outcome the master no longer has.
    fn print_delivered(&mut self) -> Result<(), CommandError> {
        let task = self.task;
        match self.records.find_end(&self.client.known_numbering(), task)? {
            Some((run, entry)) => {
                print_recorded(task, &self.source, run, &entry, self.printed_bytes)
            }
            None => Err(NoOutput::of(
                task,
                "never started, or the result was delivered to a library client or another \
                 computer, or discarded",
            )),
        }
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
}

/// The output of tasks cannot be shown.
#[derive(Debug, thiserror::Error)]
#[error("no output to show for {}: {why}", tasks.describe())]
struct NoOutput {
    tasks: TaskSet,
    why: String,
}

impl NoOutput {
    fn of(task: TaskId, why: &str) -> CommandError {
        NoOutput { tasks: TaskSet::of([task]), why: why.to_owned() }.into()
    }
}

impl Diagnostic for NoOutput {
    fn code(&self) -> &'static str {
        "MU0313"
    }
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
