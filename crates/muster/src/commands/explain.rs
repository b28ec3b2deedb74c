//! `muster explain`: shows a task's history, a file's locations, or the documentation for an error
//! code.

use std::fs;
use std::path::Path;

use clap::Args;
use include_dir::{Dir, include_dir};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::task_set::TaskRange;
use muster_proto::wire::ExplainSubject;
use muster_proto::{Digest, Span, os_text};
use muster_report::escape::escape_control;
use muster_report::outcome::describe_failure;
use muster_session::{Client, FileError};
use muster_study::dirs;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::records::run_record::TaskEntry;

use crate::args::{MasterAddressArgs, RecordedRunArgs};
use crate::output::{local_time, print, shell_quote};
use crate::own_tunnels::with_own_tunnels;
use crate::task_list::{Selectors, TaskFilter};

/// The documentation pages for error codes, one file per code.
static ERROR_PAGES: Dir<'_> = include_dir!("$CARGO_MANIFEST_DIR/../../docs/errors");

/// Explain a task (its history and why it is waiting), a file (where it is and which tasks need it)
/// or an error code
#[derive(Args, Debug)]
pub struct ExplainArgs {
    /// What to explain: tasks (`17`, `1-10` or `last`), a file (identified by its contents), a
    /// digest of 64 hexadecimal digits, or an error code such as MU0504
    #[arg(value_name = "TASKS|FILE|DIGEST|ERROR")]
    subject: String,
    #[command(flatten)]
    master: MasterAddressArgs,
    #[command(flatten)]
    run: RecordedRunArgs,
}

/// What the user wants explained.
enum Subject {
    Tasks,
    File(Digest),
    Error(&'static str),
}

pub fn explain(args: &ExplainArgs) -> Result<ExitCode, CommandError> {
    let master = args.master.with_runs();
    let text = match parse_subject(&args.subject)? {
        Subject::Error(page) => page.to_owned(),
        Subject::File(digest) => {
            let subject = ExplainSubject::File(digest);
            let lines = master.with_client(async |client| Ok(client.explain(subject).await?))?;
            format!("{digest}\n{}", to_text(&lines))
        }
        Subject::Tasks => {
            // For `--run` or a local run, answer from the run's record instead of asking a master.
            if let Some((run, entries)) = args.run.find(&args.subject, &master)? {
                let lines = entries.iter().flat_map(|entry| {
                    let outcome = entry.failure.as_deref().unwrap_or("done");
                    [
                        muster_study::records::run_record::with_shell(
                            &entry.command,
                            entry.is_in_bash,
                        ),
                        describe_delivery(run, entry),
                        format!(
                            "{outcome} at {} after {}",
                            entry.worker,
                            Span::millis(entry.wall_ms)
                        ),
                    ]
                });
                return print(&to_text(&Vec::from_iter(lines)));
            }
            let tasks = TaskFilter::parse(&args.subject, &master)?;
            master.with_client(async |client| {
                // Print problems first, because the task query gets no answer while the master's
                // disk is stalled.
                let status = with_own_tunnels(client.status().await?);
                for problem in status.problems() {
                    print(&to_text(&[format!("note: {problem}")]))?;
                }
                explain_tasks(client, &tasks.ranges(client).await?).await
            })?
        }
    };
    print(&text)
}

/// Returns the full history for a single task, or one line per task for several.
async fn explain_tasks(client: &Client, ranges: &[TaskRange]) -> Result<String, CommandError> {
    if let [(first, last)] = ranges
        && first == last
    {
        let history = client.explain(ExplainSubject::Task(*first)).await?;
        let record = client.list_tasks(*first, *first).await?;
        let record = record.first();
        let command = record.map(|record| shell_quote(&record.shown_command()));
        let mut lines: Vec<String> = command.into_iter().chain(history).collect();
        if let Some(record) = record.filter(|record| record.ended_ms.is_some()) {
            let retry = record.retried_as;
            let retry =
                retry.map_or_else(String::new, |new_task| format!("; runs again as {new_task}"));
            // Keep the task's current state as the last line.
            let last = lines.len().saturating_sub(1);
            lines.insert(last, format!("{}{retry}", describe_end(record)));
        }
        if let Some((run, entry)) =
            RecordedTasks::open(client.master_id())?.find_end(&client.known_numbering(), *first)?
        {
            lines.insert(lines.len().saturating_sub(1), describe_delivery(run, &entry));
        }
        return Ok(to_text(&lines));
    }
    explain_records(client, ranges).await
}

/// Returns a line for each task: how it ended, or what it waits for.
async fn explain_records(client: &Client, ranges: &[TaskRange]) -> Result<String, CommandError> {
    let mut records = Vec::new();
    let add = |record: &TaskRecord| {
        records.push(record.clone());
        Ok(())
    };
    TaskFilter::of(ranges.to_vec()).for_each(client, add).await?;
    let mut text = String::new();
    let mut histories_fetched = 0;
    for record in &records {
        let task = record.task;
        let state = match record.state {
            TaskState::Waiting | TaskState::Running if histories_fetched < EXPLAINED_MAX => {
                histories_fetched += 1;
                let history = client.explain(ExplainSubject::Task(task)).await?;
                history.last().cloned().unwrap_or_default()
            }
            TaskState::Waiting | TaskState::Running => {
                format!("{task} is {}", record.state.as_str())
            }
            TaskState::Done | TaskState::Failed | TaskState::Cancelled => {
                format!("{task} {}", describe_end(record))
            }
        };
        text += &to_text(&[format!("{state}: {}", shell_quote(&record.shown_command()))]);
    }
    Ok(text)
}

/// Describes when and where a task's results were downloaded.
fn describe_delivery(run: u64, entry: &TaskEntry) -> String {
    let files = match &entry.delivered[..] {
        [] => String::new(),
        [(path, _)] => format!(" to {}", os_text::display(path)),
        [(path, _), others @ ..] => {
            format!(" to {} and {} more", os_text::display(path), others.len())
        }
    };
    format!(
        "is task {} of run {run}, delivered {}{files}",
        entry.number,
        local_time(entry.delivered_ms)
    )
}

/// Describes how and where a task ended.
fn describe_end(record: &TaskRecord) -> String {
    let cause = match &record.failure {
        Some(failure) => describe_failure(failure),
        None => record.state.as_str().to_owned(),
    };
    match record.host.as_str() {
        "" => cause,
        host => format!("{cause} at {}/{host} after {}", record.site, record.wall),
    }
}

fn to_text<T: AsRef<str>>(lines: &[T]) -> String {
    let lines = lines.iter().map(|line| escape_control(line.as_ref()));
    lines.map(|line| format!("{line}\n")).collect()
}

/// Parses a task selector, a digest, an error code or a path. A number means a task even if a file
/// has that name; `./17` selects the file.
fn parse_subject(text: &str) -> Result<Subject, CommandError> {
    if Selectors::parse(text).is_ok() {
        return Ok(Subject::Tasks);
    }
    if let Ok(digest) = text.parse() {
        return Ok(Subject::File(digest));
    }
    let page = ERROR_PAGES.get_file(format!("{}.md", text.to_uppercase()));
    if let Some(page) = page.and_then(|page| page.contents_utf8()) {
        return Ok(Subject::Error(page));
    }
    let unknown = || UnknownSubject { text: text.to_owned() };
    let path = Path::new(text);
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_file() => {}
        Ok(_) | Err(_) => return Err(unknown().into()),
    }
    let digest = dirs::digests().hash(path);
    let (digest, _) = digest.map_err(|source| FileError::new(path, source))?;
    Ok(Subject::File(digest))
}

/// The argument is not a task selector, file, digest or error code.
#[derive(Debug, thiserror::Error)]
#[error(
    "{text:?} is neither a task nor a file nor an error: write 17, 1-10 or last, a path, a digest of 64 digits, or a code such as MU0504"
)]
struct UnknownSubject {
    text: String,
}

impl Diagnostic for UnknownSubject {
    fn code(&self) -> &'static str {
        "MU0311"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

/// Maximum number of histories fetched per command, because each needs its own request.
const EXPLAINED_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_are_case_insensitive() {
        for code in ["MU0504", "mu0504"] {
            let Ok(Subject::Error(page)) = parse_subject(code) else {
                panic!("{code} has no page")
            };
            assert!(page.starts_with("# MU0504: "), "{page}");
        }
        assert!(parse_subject("MU").is_err());
    }
}
