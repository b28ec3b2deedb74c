//! The `--joblog` file of `muster run`: one line per finished task, in GNU parallel's format. A
//! resume reads it to skip finished tasks.
//!
//! Without `--joblog`, no log is written, but a default path is still computed from the directory
//! and the command. The path serves as a key that identifies repeated runs of the command. A log
//! at that path is also read.

use std::collections::{BTreeMap, HashMap};
use std::env;
use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read as _, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use muster_host::clock::wall_ms;
use muster_plan::arguments::plain_text;
use muster_plan::ensemble::{Ensemble, EnsembleTask};
use muster_proto::os_text;
use muster_proto::outcome::{Failure, OutcomeKind};
use muster_session::FileError;
use muster_session::run::{DeliveredTask, LoggedEnds};
use muster_store::publish::{Durability, write_bytes};
use muster_study::dirs;
use muster_study::records::run_record::RunStart;

use crate::output::shell_quote;

/// The location of a job log.
#[derive(Debug)]
pub struct JobLogPath {
    pub path: PathBuf,
    /// Whether the path was given with `--joblog`.
    pub is_explicit: bool,
}

/// A job log that is open for writing.
#[derive(Debug)]
pub struct JobLog {
    file: File,
    path: PathBuf,
    /// Lines buffered until the next `flush`.
    lines: String,
}

impl JobLogPath {
    /// Uses `explicit_path`, or else the default path for the current directory and command.
    ///
    /// # Errors
    /// Fails if there is no state directory.
    pub fn new(explicit_path: Option<&Path>, command: &[String]) -> Result<JobLogPath, FileError> {
        let path = explicit_path.map_or_else(|| default_path(command), |path| Ok(path.to_owned()));
        Ok(JobLogPath {
            path: path.map_err(|source| FileError::new(Path::new("."), source))?,
            is_explicit: explicit_path.is_some(),
        })
    }

    /// Returns the ensemble's tasks that the log records as finished.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub fn read(&self, ensemble: &Ensemble, compares_files: bool) -> Result<LoggedEnds, FileError> {
        let log = normalize_encoding(&self.path).and_then(|()| File::open(&self.path));
        let outcomes = match log.and_then(|log| find_logged_outcomes(BufReader::new(log), ensemble))
        {
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            read => read.map_err(|source| FileError::new(&self.path, source))?,
        };
        Ok(LoggedEnds {
            ends: outcomes,
            is_explicit: self.is_explicit,
            is_final: self.is_explicit && !compares_files,
        })
    }

    /// Opens the log if `--joblog` was given. Truncates it unless the run is a resume.
    ///
    /// # Errors
    /// Fails if the log cannot be written.
    pub fn open(&self, start: &RunStart) -> Result<Option<JobLog>, FileError> {
        let Some(path) = self.is_explicit.then(|| self.path.clone()) else {
            return Ok(None);
        };
        let to_file_error = |source| FileError::new(&path, source);
        if let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
            fs::create_dir_all(dir).map_err(to_file_error)?;
        }
        let mut options = OpenOptions::new();
        options.create(true);
        if !start.is_resume {
            options.write(true).truncate(true)
        } else {
            options.append(true)
        };
        let mut file = options.open(&path).map_err(to_file_error)?;
        if file.metadata().map_err(to_file_error)?.len() == 0 {
            file.write_all(HEADER.as_bytes()).map_err(to_file_error)?;
        } else if ends_with_partial_line(&path).map_err(to_file_error)? {
            file.write_all(b"\n").map_err(to_file_error)?;
        }
        Ok(Some(JobLog { file, path, lines: String::new() }))
    }
}

impl JobLog {
    /// Buffers a line for a finished task. Cancelled tasks are omitted, so that a resume runs them.
    pub fn add(&mut self, task: &DeliveredTask<'_>, row: &EnsembleTask<'_>) {
        let ran = match &task.outcome.kind {
            _ if task.outcome.is_cancelled() => return,
            OutcomeKind::Ran { ran, .. } => Some(ran),
            OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => None,
        };
        let (code, signal) = exit_of(task);
        let seconds = ran.map_or(0.0, |ran| ran.measured.wall.as_secs_f64());
        let (worker, stdout_bytes) = ran.map_or((":", 0), |ran| (&*ran.worker, ran.stdout.bytes));
        let _ = writeln!(
            self.lines,
            "{}\t{worker}\t{:.3}\t{seconds:10.3}\t0\t{stdout_bytes}\t{code}\t{signal}\t{}",
            row.ensemble.number_of(row.position),
            wall_ms() as f64 / 1e3 - seconds,
            shell_quote(&row.ensemble.given_command_of(row.position)),
        );
    }

    /// Writes the buffered lines.
    ///
    /// # Errors
    /// Fails if the log cannot be written.
    pub fn flush(&mut self) -> Result<(), FileError> {
        let written = self.file.write_all(std::mem::take(&mut self.lines).as_bytes());
        written.map_err(|source| FileError::new(&self.path, source))
    }
}

/// Returns the exit code and signal to log for a task. Both are 0 only if the task succeeded and
/// its outputs were delivered. A cancelled or timed-out task is logged with code -1 and signal 15
/// (SIGTERM).
fn exit_of(task: &DeliveredTask<'_>) -> (i32, i32) {
    let failure = match &task.outcome.kind {
        OutcomeKind::Ran { ran, .. } => ran.result.as_ref().err(),
        OutcomeKind::GivenUp(failure) => Some(failure),
        OutcomeKind::Cancelled => return (-1, 15),
    };
    match failure {
        None if !task.is_placed => (1, 0),
        None => (0, 0),
        Some(Failure::Exit(code)) => (*code, 0),
        Some(Failure::Signal(signal)) => (0, *signal),
        Some(Failure::TimeLimit | Failure::Cancelled) => (-1, 15),
        Some(_) => (255, 0),
    }
}

/// Converts a log back to plain UTF-8, so that lines can be appended. An editor may have saved the
/// log as UTF-16, with a byte order mark, or with other line endings.
fn normalize_encoding(path: &Path) -> io::Result<()> {
    let mut prefix = Vec::new();
    File::open(path)?.take(HEADER.len() as u64).read_to_end(&mut prefix)?;
    if prefix == HEADER.as_bytes() {
        return Ok(());
    }
    let text = plain_text(&fs::read(path)?) + "\n";
    if !text.starts_with(HEADER) {
        // The log has no header, or `find_logged_outcomes` refuses it.
        return Ok(());
    }
    write_bytes(&fs::canonicalize(path)?, Durability::Synced, os_text::decode(&text))
}

fn invalid_line_error(line: usize) -> io::Error {
    let columns = HEADER.trim_end().replace('\t', ", ");
    io::Error::other(format!(
        "line {line} is not a line of a job log, so it is unknown which tasks are done; the \
         columns are {columns}, with tabs between them"
    ))
}

/// The columns of a task's line that are needed to resume a run.
struct JobLogLine {
    number: u64,
    has_succeeded: bool,
    command: String,
}

/// Parses a line. Returns `None` for the header, for a line truncated by a killed run, and for a
/// cancelled task.
fn parse_line(line: &str, is_last: bool) -> Result<Option<JobLogLine>, ()> {
    let fields: Vec<&str> = line.splitn(9, '\t').map(str::trim).collect();
    // A complete line has nine columns. A shorter line counts as truncated if it is the last line
    // or begins with a task number.
    let is_header_or_truncated = HEADER.starts_with(line)
        || fields.len() < 9 && (is_last || fields[0].bytes().all(|byte| byte.is_ascii_digit()));
    let [number, host, _, seconds, _, _, code, signal, command] = fields[..] else {
        return is_header_or_truncated.then_some(None).ok_or(());
    };
    let (Ok(number), Ok(code), Ok(signal)) =
        (number.parse(), code.parse::<i32>(), signal.parse::<i32>())
    else {
        return is_header_or_truncated.then_some(None).ok_or(());
    };
    if (host, seconds, code, signal) == muster_migrate::logs::CANCELLED_JOB {
        return Ok(None);
    }
    // Undo the CSV quoting that a spreadsheet program may have added.
    let unquoted = command.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    Ok(Some(JobLogLine {
        number,
        has_succeeded: (code, signal) == (0, 0),
        command: unquoted.map_or_else(|| command.to_owned(), |field| field.replace("\"\"", "\"")),
    }))
}

/// Returns whether the run that wrote a log was killed in the middle of a line.
fn ends_with_partial_line(path: &Path) -> io::Result<bool> {
    let log = File::open(path)?;
    let mut last = *b"\n";
    log.read_at(&mut last, log.metadata()?.len().saturating_sub(1))?;
    Ok(last != *b"\n")
}

/// A task's outcome in the log. Outcomes are ordered by line number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LoggedOutcome {
    line_number: usize,
    has_succeeded: bool,
}

/// Maps each logged task's position to whether it succeeded. A task's last line takes precedence.
///
/// A logged task is first looked up by its number in the log. If the arguments have changed, that
/// number may now belong to another command. For example, `x` moves from task 1 to task 2 when
/// `::: x` becomes `::: w x`. The ensemble is then searched for the logged command.
fn find_logged_outcomes(log: impl BufRead, ensemble: &Ensemble) -> io::Result<BTreeMap<u64, bool>> {
    let mut outcomes: BTreeMap<u64, LoggedOutcome> = BTreeMap::new();
    // Accept two spellings of each command, because a log may have the file names used in the
    // sandbox.
    let command_spellings = |position| {
        [ensemble.given_command_of(position), ensemble.command_of(position)]
            .map(|command| shell_quote(&command))
    };
    // Log lines whose task number no longer matches their command, by command and logged number.
    let mut renumbered: HashMap<String, BTreeMap<u64, LoggedOutcome>> = HashMap::new();
    let mut lines = log.split(b'\n').zip(1..).peekable();
    while let Some((line, line_number)) = lines.next() {
        let line = line?;
        let line = String::from_utf8_lossy(line.strip_suffix(b"\r").unwrap_or(&line));
        let parsed = parse_line(&line, line_number > 1 && lines.peek().is_none())
            .map_err(|()| invalid_line_error(line_number))?;
        let Some(JobLogLine { number, has_succeeded, command }) = parsed else {
            continue;
        };
        let is_same = |position: &u64| command_spellings(*position).contains(&command);
        let outcome = LoggedOutcome { line_number, has_succeeded };
        match ensemble.position_of(number).filter(is_same) {
            Some(position) => outcomes.insert(position, outcome),
            None => renumbered.entry(command).or_default().insert(number, outcome),
        };
    }
    // Second pass: match the renumbered lines to tasks with the same command, latest line first.
    let sorted = |(command, outcomes): (String, BTreeMap<u64, _>)| {
        let mut outcomes = Vec::from_iter(outcomes.into_values());
        outcomes.sort_unstable();
        (command, outcomes)
    };
    let mut renumbered: HashMap<String, Vec<LoggedOutcome>> =
        renumbered.into_iter().map(sorted).collect();
    let mut unmatched: usize = renumbered.values().map(Vec::len).sum();
    for position in 0..ensemble.task_count().min(SEARCHED_TASKS_MAX) {
        if unmatched == 0 {
            break;
        }
        let known = outcomes.get(&position).copied();
        // Use a renumbered line if this task has no outcome yet, or if the line comes later in the
        // log and has the opposite result.
        let changes_outcome = |outcome: &mut LoggedOutcome| {
            known.is_none_or(|earlier| {
                outcome.line_number > earlier.line_number
                    && outcome.has_succeeded != earlier.has_succeeded
            })
        };
        let take = |command: &String| renumbered.get_mut(command)?.pop_if(changes_outcome);
        if let Some(outcome) = command_spellings(position).iter().find_map(take) {
            outcomes.insert(position, outcome);
            unmatched -= 1;
        }
    }
    Ok(outcomes.into_iter().map(|(position, outcome)| (position, outcome.has_succeeded)).collect())
}

fn default_path(command: &[String]) -> io::Result<PathBuf> {
    let directory = env::current_dir()?;
    let mut hasher = blake3::Hasher::new();
    hasher.update(directory.as_os_str().as_encoded_bytes());
    // Leave out the argument lists after `:::`, because a later run may use different lists.
    let command = command.iter().take_while(|word| !word.starts_with(":::"));
    command.for_each(|word| {
        hasher.update(b"\0").update(word.as_bytes());
    });
    let name = hasher.finalize().to_hex();
    let dir = dirs::state().map_err(io::Error::other)?.join("job-logs");
    Ok(dir.join(&name[..16]))
}

/// Maximum number of tasks searched for a renumbered command. Tasks beyond the limit run again.
const SEARCHED_TASKS_MAX: u64 = 10_000_000;
const HEADER: &str = "Seq\tHost\tStarttime\tJobRuntime\tSend\tReceive\tExitval\tSignal\tCommand\n";

#[cfg(test)]
mod tests {
    use muster_plan::ensemble::EnsembleSpec;

    use super::*;

    #[test]
    fn last_line_determines_task_outcome() {
        let log = format!(
            "{HEADER}1\tw\t0\t0\t0\t0\t0\t0\ta 1\n2\tw\t0\t0\t0\t0\t3\t0\ta 2\n3\tw\t0\t0\t0\t0\t0\t9\ta 3\n\
             2\tw\t0\t0\t0\t0\t0\t0\ta 2\n4\tw\t0\t0\t0\t0\t0\t0\ta 1\n5\t:\t0\t0.000\t0\t0\t-1\t15\ta 1\ncut"
        );
        // In this log, `a 1` succeeds twice and is cancelled once, `a 2` fails and then succeeds,
        // and `a 3` is killed by signal 9. The results below are `(position, has succeeded)`.
        let outcomes = |line: &str| {
            let command = line.split(' ').map(str::to_owned).collect();
            let ensemble =
                Ensemble::new(&EnsembleSpec { command, ..EnsembleSpec::default() }).unwrap();
            Vec::from_iter(find_logged_outcomes(log.as_bytes(), &ensemble).unwrap())
        };
        assert_eq!(outcomes("a ::: 1 2 3 1 1"), [(0, true), (1, true), (2, false), (3, true)]);
        assert_eq!(outcomes("a ::: 3 1 1 2 1"), [(0, false), (1, true), (2, true), (3, true)]);
    }

    #[test]
    fn latest_line_wins_after_renumbering() {
        let log = format!("{HEADER}1\tw\t0\t0\t0\t0\t0\t0\ta x\n2\tw\t0\t0\t0\t0\t1\t0\ta x\n");
        // `a x` succeeded as task 1, and later failed as task 2. It counts as failed wherever it is
        // now.
        for (line, position) in [("a ::: x", 0), ("a ::: w x", 1), ("a ::: v w x", 2)] {
            let spec = EnsembleSpec {
                command: line.split(' ').map(str::to_owned).collect(),
                ..EnsembleSpec::default()
            };
            let outcomes = find_logged_outcomes(log.as_bytes(), &Ensemble::new(&spec).unwrap());
            assert_eq!(Vec::from_iter(outcomes.unwrap()), [(position, false)]);
        }
    }
}
