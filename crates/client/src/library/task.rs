//! `Task`, a builder that describes a command with its files, resources and scheduling options.

use std::ffi::OsStr;
use std::fmt;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_embedded::queue::OwningQueue;
use muster_plan::library::{
    CheckedOptions, InputSource, NewInput, NewOutput, NewTask, input_name, parse_name, plain_words,
    shell_words,
};
use muster_plan::sandbox_path::split_input_from;
use muster_plan::task_options::{OptionValue, TaskOptions};
use muster_proto::allocation::AllocationMode;
use muster_proto::os_text::text_of;
use muster_proto::task::{Algorithm, Dependency, DependencyKind};
use muster_proto::{TaskId, os_text};
use muster_session::queue::CallError;

/// A program to run, with its files and options.
///
/// Each option of `muster submit` has a method of the same name. For repeatable options, each call
/// adds a value. Invalid values are reported when you submit the task.
///
/// A task runs in its own directory, called the sandbox. The sandbox contains the files that the
/// command names, and the declared inputs. If you declare no output, every new or changed file is
/// downloaded.
///
/// ```
/// use std::time::Duration;
/// use muster_client::Task;
///
/// let task = Task::new("./simulate")
///     .args(["--seed", "7"])
///     .input("simulate")
///     .output("result.csv")
///     .memory("4G")
///     .time_limit(Duration::from_secs(600));
/// assert_eq!(task.command_line(), "./simulate --seed 7");
/// ```
#[derive(Clone, Debug, Default)]
#[must_use = "a task does nothing until it is submitted"]
pub struct Task {
    /// The command line, if the task is a shell command.
    shell_command: Option<String>,
    pub(super) options: TaskOptions,
    body: NewTask,
    /// The first error from a builder method. It is reported when the task is submitted.
    error: Option<String>,
}

/// A task's number, valid only in the queue to which the task was submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskNumber(pub(super) u64);

/// An amount of memory or disk space: bytes as a `u64`, or a string in command-line syntax such as
/// `"4G"`. A string without a unit means mebibytes.
#[derive(Clone, Debug)]
pub struct Size(OptionValue);

/// A length of time: a [`Duration`], or a string in command-line syntax such as `"1h30m"` or
/// `"1:30:00"`.
#[derive(Clone, Debug)]
pub struct Time(OptionValue);

/// The command.
impl Task {
    /// Creates a task that runs `program`. A name without a slash is searched in the worker's `PATH`.
    pub fn new(program: impl AsRef<OsStr>) -> Task {
        Task::default().arg(program)
    }

    /// Creates a task that runs a command with `/bin/sh`, or with the shell set by
    /// [`Task::with_shell`].
    pub fn shell(line: impl AsRef<OsStr>) -> Task {
        Task::from_line(text_of(line))
    }

    /// Runs the command of [`Task::shell`] in another shell, such as `bash` or `bash -o pipefail`.
    /// This corresponds to `--shell`.
    pub fn with_shell(self, program: impl AsRef<OsStr>) -> Task {
        self.with_option("shell", text(program))
    }

    /// Adds an argument, which is passed to the program without shell expansion.
    pub fn arg(self, argument: impl AsRef<OsStr>) -> Task {
        self.change(|task| task.add_word(text_of(argument)))
    }

    /// Adds arguments.
    pub fn args(self, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Task {
        arguments.into_iter().fold(self, Task::arg)
    }

    /// Returns the command line, formatted for display.
    pub fn command_line(&self) -> String {
        let join_arguments = || self.body.command.join(" ");
        os_text::display(&self.shell_command.clone().unwrap_or_else(join_arguments)).into_owned()
    }

    /// Sets an option by name, for example from a configuration file. The value has the same syntax
    /// as on the command line. Pass `None` for a switch such as `in-place`.
    pub fn option(self, name: &str, value: Option<&str>) -> Task {
        let value = value.map_or(OptionValue::Flag(true), text);
        self.with_option(name, value)
    }
}

/// Files.
impl Task {
    /// Adds an input file or directory, which is read when you submit the task. A relative path
    /// stays the same in the sandbox. A path that is absolute or contains `..` is placed under its
    /// base name.
    pub fn input(self, path: impl AsRef<Path>) -> Task {
        let path = path.as_ref();
        self.change(|task| {
            let name = input_name(&text_of(path))?;
            task.add_input(InputSource::Path(path.to_owned()), name)
        })
    }

    /// Adds a file or directory under another name.
    pub fn input_as(self, path: impl Into<PathBuf>, name: impl AsRef<Path>) -> Task {
        let source = InputSource::Path(path.into());
        self.change(|task| task.add_input(source, text_of(name.as_ref())))
    }

    /// Adds a file with these contents.
    pub fn input_bytes(self, contents: impl Into<Vec<u8>>, name: impl AsRef<Path>) -> Task {
        let source = InputSource::Bytes(contents.into().into());
        self.change(|task| task.add_input(source, text_of(name.as_ref())))
    }

    /// Adds an archive, tar or tar.gz, that is unpacked into the directory `dir` of the sandbox.
    pub fn unpack(self, archive: impl AsRef<Path>, dir: impl AsRef<Path>) -> Task {
        self.with_option("unpack", named_value(dir.as_ref(), archive.as_ref()))
    }

    /// Runs the program in a conda-pack or venv-pack environment, or an Apptainer image. Each
    /// worker unpacks the environment once.
    pub fn software(self, path: impl AsRef<Path>) -> Task {
        self.with_option("software", text(path.as_ref()))
    }

    /// Adds the contents of `url` as the input file `name`. `submit` downloads it once with curl.
    pub fn url(self, url: &str, name: impl AsRef<Path>) -> Task {
        self.with_option("url", named_value(name.as_ref(), url))
    }

    /// Adds a range of a file's bytes as the file `name`.
    pub fn piece(
        self,
        path: impl AsRef<Path>,
        bytes: RangeInclusive<u64>,
        name: impl AsRef<Path>,
    ) -> Task {
        let piece = format!("{}:{}-{}", text_of(path.as_ref()), bytes.start(), bytes.end());
        self.with_option("piece", OptionValue::Named(text_of(name.as_ref()), piece))
    }

    /// Declares a file or directory that the task must write. It is downloaded to the same relative
    /// path. `*`, `?` and `[]` are wildcards, and `**` matches any directories.
    ///
    /// If the file there has changed since the submit, or this task fails, the output may get a
    /// suffix. [`FinishedTask::outputs`](crate::FinishedTask::outputs) has its actual path.
    pub fn output(self, name: impl AsRef<Path>) -> Task {
        self.with_option("output", text(name.as_ref()))
    }

    /// Declares an output that is downloaded to `path`.
    pub fn output_to(self, name: impl AsRef<Path>, path: impl Into<PathBuf>) -> Task {
        self.change(|task| task.add_output(text_of(name.as_ref()), path.into()))
    }

    /// Declares an output that is downloaded only if the task succeeds.
    pub fn output_on_success(self, name: impl AsRef<Path>) -> Task {
        self.with_option("output_on_success", text(name.as_ref()))
    }

    /// Declares an output that is downloaded only if the task fails, such as a log.
    pub fn output_on_failure(self, name: impl AsRef<Path>) -> Task {
        self.with_option("output_on_failure", text(name.as_ref()))
    }

    /// Declares an output that stays at the task's site for later tasks; see
    /// [`FinishedTask::output_at_site`](crate::FinishedTask::output_at_site).
    pub fn output_at_site(self, name: impl AsRef<Path>) -> Task {
        self.with_option("output_at_site", text(name.as_ref()))
    }

    /// Writes an output to a site's storage instead of downloading it. `location` has the form
    /// `SITE:DATA/PATH`, and later tasks can use it as an input.
    pub fn output_to_site(self, name: impl AsRef<Path>, location: &str) -> Task {
        let mut value = name.as_ref().as_os_str().to_owned();
        value.push(format!("={location}"));
        self.with_option("output_to", text(Path::new(&value)))
    }

    /// Sets the base directory for relative output paths.
    pub fn output_dir(self, dir: impl AsRef<Path>) -> Task {
        self.with_option("output_dir", text(dir.as_ref()))
    }

    /// Declares the files that the task needs to resume after an interruption. They are saved when
    /// the worker shuts down, and when the program exits with status 85.
    pub fn checkpoint(self, name: impl AsRef<Path>) -> Task {
        self.with_option("checkpoint", text(name.as_ref()))
    }

    /// Excludes paths that match a pattern from input directories, and from the output `.` (the
    /// whole sandbox).
    pub fn exclude_input(self, pattern: impl AsRef<Path>) -> Task {
        self.with_option("exclude_input", text(pattern.as_ref()))
    }

    /// Lets the task succeed even if a declared output already existed and was not rewritten.
    pub fn allow_unchanged(self) -> Task {
        self.with_option("allow_unchanged", OptionValue::Flag(true))
    }

    /// Runs the task in the current directory instead of a sandbox, with the environment of this
    /// process. No files are copied, so the worker must run as the same user and be able to access
    /// the directory.
    pub fn in_place(self) -> Task {
        self.with_option("in_place", OptionValue::Flag(true))
    }

    /// Gives the task only the files that its command names, and its declared inputs. This is the
    /// default for a single task.
    pub fn sandbox(self) -> Task {
        self.with_option("sandbox", OptionValue::Flag(true))
    }
}

/// Resources and environment.
impl Task {
    /// Sets the number of CPU cores, which may be a fraction. The default is 1.
    pub fn cores(self, cores: impl Into<f64>) -> Task {
        self.with_option("cores", number(cores))
    }

    /// Limits the task's memory.
    pub fn memory(self, size: impl Into<Size>) -> Task {
        self.with_option("memory", size.into().0)
    }

    /// Limits the task's disk space, not counting its inputs.
    pub fn disk(self, size: impl Into<Size>) -> Task {
        self.with_option("disk", size.into().0)
    }

    /// Sets the number of GPUs. A fraction such as 0.25 shares a GPU with other tasks.
    pub fn gpus(self, gpus: impl Into<f64>) -> Task {
        self.with_option("gpus", number(gpus))
    }

    /// Sets the number of nodes, for an MPI program. Cores, memory and GPUs then count for each
    /// node. Such a task needs a project with a Slurm or PBS pool.
    pub fn nodes(self, nodes: u32) -> Task {
        self.with_option("nodes", number(nodes))
    }

    /// Requests units of a custom resource, such as licences, that a worker or the project
    /// provides. A local queue ignores this requirement.
    pub fn resource(self, name: &str, amount: u32) -> Task {
        self.with_option("resource", named_value(name, amount.to_string()))
    }

    /// Chooses the task's resources from the measured usage of other tasks in its category.
    pub fn allocation(mut self, mode: AllocationMode) -> Task {
        self.options.allocation = mode;
        self
    }

    /// Sets an environment variable.
    pub fn env(self, name: impl AsRef<OsStr>, value: impl AsRef<OsStr>) -> Task {
        self.with_option("env", named_value(name, value))
    }

    /// Also sends the variables that stay behind by default: secrets, search paths and `HOME`.
    pub fn env_all(self) -> Task {
        self.with_option("env_all", OptionValue::Flag(true))
    }
}

/// Scheduling.
impl Task {
    /// Limits the task's run time. A task that runs longer fails.
    pub fn time_limit(self, time: impl Into<Time>) -> Task {
        self.with_option("time_limit", time.into().0)
    }

    /// Stops the task at this interval, saves its [`checkpoint`](Self::checkpoint) and restarts it.
    pub fn checkpoint_every(self, time: impl Into<Time>) -> Task {
        self.with_option("checkpoint_every", time.into().0)
    }

    /// Sets how long the task may take to exit after SIGTERM. The default is 10 seconds.
    pub fn grace(self, time: impl Into<Time>) -> Task {
        self.with_option("grace", time.into().0)
    }

    /// Limits how many tasks run at once. The limit applies to the queue's tasks that have the same
    /// category and options, even if their arguments and files differ. 0 means the number of CPU
    /// cores of this computer.
    pub fn jobs(self, count: u32) -> Task {
        self.with_option("jobs", number(count))
    }

    /// Sets the minimum time between task starts. It applies to the same tasks as
    /// [`jobs`](Self::jobs).
    pub fn delay(self, time: impl Into<Time>) -> Task {
        self.with_option("delay", time.into().0)
    }

    /// Requires a worker with this feature. A local queue ignores this requirement.
    pub fn feature(self, name: &str) -> Task {
        self.with_option("feature", text(name))
    }

    /// Keeps the sandbox for this long if the task fails, so that you can inspect it with
    /// `muster shell`.
    pub fn keep_failed(self, time: impl Into<Time>) -> Task {
        self.with_option("keep_failed", time.into().0)
    }

    /// Sets the task's priority. Higher numbers run first.
    pub fn priority(self, priority: i32) -> Task {
        self.with_option("priority", number(priority))
    }

    /// Sets how many times a failed task is retried. Losing a worker does not use up a retry.
    pub fn retries(self, count: u16) -> Task {
        self.with_option("retries", number(count))
    }

    /// Sets the task's category. Tasks in the same category share run time statistics. The default
    /// is the program's name.
    pub fn category(self, name: &str) -> Task {
        self.with_option("category", text(name))
    }

    /// Gives the task a unique key, so that a restarted application does not repeat the work.
    ///
    /// If the master already has a task of yours with the same key and category, you get that
    /// task's outcome and nothing runs again. The new task does run in these cases:
    ///
    /// - The earlier task failed, or had a different command or input contents.
    /// - The earlier task is unfinished and has different options.
    /// - A dependency of the new task runs again.
    ///
    /// The master forgets the key when you close or drop the queue, provided that you have received
    /// the outcome of the task or of a task that depends on it. If your application panics, the
    /// master keeps the key, so that a restart can reuse the outcome.
    pub fn key(self, key: &str) -> Task {
        self.with_option("key", text(key))
    }

    /// Aborts an attempt that runs longer than this multiple of its category's mean run time, and
    /// retries the task on another worker.
    pub fn fast_abort(self, multiple: f64) -> Task {
        self.with_option("fast_abort", number(multiple))
    }

    /// Starts a second attempt on another worker when the first attempt exceeds this multiple of
    /// the category's mean run time. The first result is accepted.
    pub fn speculate(self, multiple: f64) -> Task {
        self.with_option("speculate", number(multiple))
    }

    /// Declares that the task changes something besides its outputs, for example a database. The
    /// task then starts only after the master has recorded the outcomes of its dependencies.
    /// Likewise, tasks that depend on this task start only after the master has recorded its
    /// outcome.
    pub fn side_effects(self) -> Task {
        self.with_option("side_effects", OptionValue::Flag(true))
    }

    /// Sets the algorithm that chooses the task's worker.
    pub fn algorithm(mut self, algorithm: Algorithm) -> Task {
        self.options.algorithm = Some(algorithm);
        self
    }

    /// Adds a preferred host or site. Call this in order of preference.
    pub fn prefer(self, name: &str) -> Task {
        self.with_option("prefer", text(name))
    }

    /// Prevents the task from running on a host or site. Also accepts a list such as
    /// `node[01-04],login2`.
    pub fn exclude(self, name: &str) -> Task {
        self.with_option("exclude", text(name))
    }
}

/// Dependencies. If a dependency can no longer be met, the task fails without running.
impl Task {
    /// Runs this task after another task has succeeded.
    pub fn after(self, task: TaskNumber) -> Task {
        self.option("after", Some(&task.to_string()))
    }

    /// Runs this task after another task has ended, whatever its outcome.
    pub fn after_end(self, task: TaskNumber) -> Task {
        self.option("after_end", Some(&task.to_string()))
    }

    /// Runs this task after another task has failed.
    pub fn after_failure(self, task: TaskNumber) -> Task {
        self.option("after_failure", Some(&task.to_string()))
    }

    /// Runs this task after another task has succeeded, with that task's output `name` as an input.
    ///
    /// The output may be a directory, or one of many files. Once `wait` has returned the other
    /// task's outcome, the master keeps its outputs only for a limited time.
    pub fn input_from(self, task: TaskNumber, name: impl AsRef<Path>) -> Task {
        self.input_from_as(task, name.as_ref(), name.as_ref())
    }

    /// Like [`input_from`](Self::input_from), but the input is called `name` in the sandbox.
    pub fn input_from_as(
        self,
        task: TaskNumber,
        output: impl AsRef<Path>,
        name: impl AsRef<Path>,
    ) -> Task {
        let output = format!("{task}:{}", text_of(output.as_ref()));
        self.with_option("input_from", OptionValue::Named(text_of(name.as_ref()), output))
    }
}

/// Low-level methods shared with the C library. Strings are encoded as described in [`os_text`].
#[doc(hidden)]
impl Task {
    pub fn from_line(line: String) -> Task {
        let mut task = Task::default();
        // Skip the shell if the line starts with an absolute path and has no shell syntax, for
        // example `/bin/echo hello`.
        task.body.command = plain_words(&line).unwrap_or_else(|| shell_words(line.clone()));
        task.shell_command = Some(line);
        task
    }

    pub fn add_word(&mut self, word: String) -> Result<(), CallError> {
        if self.shell_command.is_some() {
            return Err(CallError::invalid(
                "a shell command line takes no separate arguments; include them in the command string",
            ));
        }
        self.body.command.push(word);
        Ok(())
    }

    pub fn add_input(&mut self, source: InputSource, name: String) -> Result<(), CallError> {
        parse_name(&name)?;
        self.body.inputs.push(NewInput { source, name, kind: None });
        Ok(())
    }

    pub fn add_output(&mut self, name: String, path: PathBuf) -> Result<(), CallError> {
        parse_name(&name)?;
        self.body.outputs.push(NewOutput::required(name, path));
        Ok(())
    }

    pub fn options_mut(&mut self) -> &mut TaskOptions {
        &mut self.options
    }

    /// Sets an option by name. Dependency options refer to tasks by their `TaskNumber`.
    pub fn set(&mut self, name: &str, value: &OptionValue) -> Result<(), CallError> {
        let value_text = if let OptionValue::Text(text) | OptionValue::Named(_, text) = value {
            text.as_str()
        } else {
            ""
        };
        let (tasks, kind) = match name.replace('-', "_").as_str() {
            "key" if value_text.is_empty() => return Err(CallError::invalid("key needs a text")),
            "key" => {
                self.body.key = Some(value_text.to_owned());
                return Ok(());
            }
            "after" => (value_text, DependencyKind::Succeeded),
            "after_end" => (value_text, DependencyKind::Ended),
            "after_failure" => (value_text, DependencyKind::Failed),
            "input_from" => {
                let parts = value_text.split_once(':');
                let parts = parts.filter(|(task, _)| task.parse::<u64>().is_ok());
                let (task, output) = parts.ok_or_else(|| {
                    CallError::invalid(format!(
                        "{name} must be TASK:OUTPUT[=NAME], such as 17:result.dat"
                    ))
                })?;
                let (output, input) = if let OptionValue::Named(input, _) = value {
                    (output, input.as_str())
                } else {
                    split_input_from(output)
                };
                (task, DependencyKind::of_output(parse_name(output)?, parse_name(input)?))
            }
            _ => return Ok(self.options.set(name, value)?),
        };
        let ranges = tasks.split(',').map(parse_range).collect::<Option<Vec<_>>>();
        let ranges = ranges.ok_or_else(|| {
            CallError::invalid(format!("{name} takes task numbers, such as 3 or 1-10,12"))
        })?;
        for (first, last) in ranges {
            let kind = kind.clone();
            self.body.dependencies.push(Dependency { first, last, kind });
        }
        Ok(())
    }

    /// Submits the task under a number that the caller has reserved from the queue.
    pub fn submit_to(mut self, queue: &OwningQueue, number: u64) -> Result<(), CallError> {
        if let Some(error) = self.error {
            return Err(CallError::Invalid(error));
        }
        if let Some(line) = self.shell_command.as_ref().filter(|_| !self.options.shell.is_default())
        {
            self.body.command = [self.options.shell.words(), vec![line.clone()]].concat();
        }
        let program = match &self.shell_command {
            Some(line) => line.split_whitespace().next(),
            None => self.body.command.first().map(String::as_str),
        };
        let options = CheckedOptions::for_program(self.options, program.unwrap_or_default())?;
        queue.submit_with(number, &options, self.body)
    }
}

impl Task {
    /// Returns whether submitting the task may block on files or downloads.
    pub(super) fn reads_files(&self) -> bool {
        self.options.has_inputs() || self.options.in_place || self.body.has_files()
    }

    fn with_option(self, name: &str, value: OptionValue) -> Task {
        self.change(|task| task.set(name, &value))
    }

    fn change(mut self, change: impl FnOnce(&mut Task) -> Result<(), CallError>) -> Task {
        if let Err(error) = change(&mut self) {
            self.error.get_or_insert(error.to_string());
        }
        self
    }
}

impl fmt::Display for TaskNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<u64> for Size {
    fn from(bytes: u64) -> Size {
        Size(OptionValue::Number(bytes as f64))
    }
}

impl From<&str> for Size {
    fn from(size: &str) -> Size {
        Size(text(size))
    }
}

impl From<Duration> for Time {
    fn from(time: Duration) -> Time {
        Time(OptionValue::Number(time.as_secs_f64()))
    }
}

impl From<&str> for Time {
    fn from(time: &str) -> Time {
        Time(text(time))
    }
}

/// Parses `NUMBER` or `FIRST-LAST`.
fn parse_range(text: &str) -> Option<(TaskId, TaskId)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first = first.trim().parse().ok()?;
    let last = last.trim().parse().ok()?;
    (1 <= first && first <= last).then_some((TaskId(first), TaskId(last)))
}

fn text(text: impl AsRef<OsStr>) -> OptionValue {
    OptionValue::Text(text_of(text))
}

fn number(number: impl Into<f64>) -> OptionValue {
    OptionValue::Number(number.into())
}

fn named_value(name: impl AsRef<OsStr>, value: impl AsRef<OsStr>) -> OptionValue {
    OptionValue::Named(text_of(name), text_of(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builder_methods_match_named_options() {
        let new = || Task::new("true");
        let tasks = [
            (new().unpack("a.tar", "d"), "unpack a.tar=d"),
            (new().software("e.tar"), "software e.tar"),
            (new().url("file:///a", "b"), "url b=file:///a"),
            (new().piece("a", 2..=5, "b"), "piece a:2-5=b"),
            (new().exclude_input("a"), "exclude-input a"),
            (new().output("a"), "output a"),
            (new().output_on_success("a"), "output-on-success a"),
            (new().output_on_failure("a"), "output-on-failure a"),
            (new().output_at_site("a"), "output-at-site a"),
            (new().output_to_site("a", "nd:r/a"), "output-to a=nd:r/a"),
            (new().output_dir("a"), "output-dir a"),
            (new().checkpoint("a"), "checkpoint a"),
            (new().allow_unchanged(), "allow-unchanged"),
            (new().in_place(), "in-place"),
            (new().sandbox(), "sandbox"),
            (new().cores(2), "cores 2"),
            (new().memory(4 << 30), "memory 4096"),
            (new().disk("1G"), "disk 1GiB"),
            (new().gpus(1), "gpus 1"),
            (new().gpus(0.25), "gpus 0.25"),
            (new().resource("matlab", 2), "resource matlab=2"),
            (new().allocation(AllocationMode::Max), "allocation max"),
            (new().env("A", "b=c"), "env A=b=c"),
            (new().env_all(), "env-all"),
            (new().time_limit(Duration::from_secs(90)), "time-limit 1:30"),
            (new().grace(Duration::ZERO), "grace 0"),
            (new().checkpoint_every("1h"), "checkpoint-every 60m"),
            (new().jobs(3), "jobs 3"),
            (new().delay("1s"), "delay 1"),
            (new().feature("gpu"), "feature gpu"),
            (new().keep_failed("1h"), "keep-failed 60m"),
            (new().priority(-2), "priority -2"),
            (new().retries(2), "retries 2"),
            (new().nodes(2), "nodes 2"),
            (new().category("c"), "category c"),
            (new().fast_abort(1.5), "fast-abort 1.5"),
            (new().speculate(2.0), "speculate"),
            (new().side_effects(), "side-effects"),
            (new().with_shell("zsh"), "shell zsh"),
            (new().algorithm(Algorithm::Random), "algorithm random"),
            (new().prefer("site-b"), "prefer site-b"),
            (new().exclude("n[1-2]"), "exclude n1,n2"),
        ];
        for (task, option) in tasks {
            let mut parts = option.split(' ');
            let by_name = new().option(parts.next().unwrap(), parts.next());
            assert_eq!((&task.error, &task.options), (&None, &by_name.options), "{option}");
            assert_ne!(task.options, TaskOptions::default(), "{option}");
        }
    }
}
