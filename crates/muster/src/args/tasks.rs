//! Options that describe the tasks of an ensemble.

use clap::Args;
use muster_client::ensemble::{ArgumentOptions, EnsembleSpec};
use muster_client::in_place::{DirectoryMarker, MarkerLifetime};
use muster_proto::allocation::AllocationMode;
use muster_proto::diagnostic::Diagnostic;
use muster_proto::task::{Algorithm, InPlace, Policy, Template};
use muster_proto::{Resources, Span};

use crate::args::environment::{PassedVariables, select_variables};
use crate::args::values::{
    os_text_parser, parse_cores, parse_jobs, parse_memory, parse_name, parse_span,
};

/// Options that describe the tasks of an ensemble.
#[derive(Args, Debug)]
pub struct TaskArgs {
    /// The command, then ::: and its arguments, in the syntax of GNU parallel
    ///
    /// A task for each argument: `::: a b` lists them, `:::: FILE` reads them from lines, a second source is crossed
    /// with the first, `:::+` and `::::+` link it instead. In the command, --input, --output and --output-dir, {}
    /// stands for the argument, {.} for it without its extension, {/} for its base name, {//} for its directory, {/.}
    /// for its base name without extension, {#} for the task's number, {1} {1.} {1/} for one of several arguments,
    /// {name} for a column of a table. Without any, the argument is appended.
    ///
    /// {..} and {...} leave out more extensions, {-1} is the last of several arguments, {%} the slot of the worker. In `sh -c '...
    /// {} ...'` an argument stays one word, whatever it contains; {=uq=} is the bare text.
    ///
    /// An argument, or a word of the command, that names an existing file becomes an input file. A relative path is the
    /// same in the task's directory. For an absolute path, or one with `..`, {} becomes the base name, which is also the
    /// file's name there. Absolute paths among the command's own words are left as they are. Directories go along as files
    /// do, up to 256 MiB. With --in-place nothing has to go along.
    ///
    /// A whole command line in one word, such as 'gzip -k {}', is run by sh -c, with each argument quoted.
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND", value_parser = os_text_parser())]
    command: Vec<String>,
    /// Create a task for each number, such as 1-1000, 0-100:5 or 1,5,9; with %10 at most ten run at once
    #[arg(long, value_name = "FIRST-LAST[:STEP]", help_heading = "Arguments")]
    array: Option<String>,
    /// Create a task for each line; - is standard input
    #[arg(
        short = 'a',
        long,
        visible_alias = "arg-file",
        value_name = "FILE",
        value_parser = os_text_parser(),
        help_heading = "Arguments"
    )]
    each_line: Option<String>,
    /// Create a task for each row; {column} refers to the names in the first line
    #[arg(long, value_name = "FILE", value_parser = os_text_parser(), help_heading = "Arguments")]
    from_csv: Option<String>,
    /// Entries of lists end with NUL, as find -print0 writes them
    #[arg(short = '0', long = "null", help_heading = "Arguments")]
    is_null_separated: bool,
    /// Divide each entry of a list into several arguments at this text
    #[arg(short = 'C', long = "colsep", value_name = "TEXT", value_parser = parse_separator, help_heading = "Arguments")]
    separator: Option<String>,
    /// The first entry of each list names its arguments; the value is :
    #[arg(long, value_name = ":", value_parser = parse_header, help_heading = "Arguments")]
    header: Option<bool>,
    /// Link all sources: a task for the first arguments of each, one for the second ones and so on
    #[arg(long, visible_alias = "xapply", help_heading = "Arguments")]
    link: bool,
    /// Number of arguments that a task takes from a list
    #[arg(
        short = 'N',
        short_aliases = ['n', 'L'],
        long = "max-args",
        alias = "max-lines",
        value_name = "COUNT",
        value_parser = clap::value_parser!(u16).range(1..),
        help_heading = "Arguments"
    )]
    arguments_per_task: Option<u16>,
    /// Input file or directory, optionally under another name
    #[arg(long = "input", value_name = "PATH[=NAME]", value_parser = os_text_parser(), help_heading = "Files")]
    inputs: Vec<String>,
    /// Input archive, tar or tar.gz, that is unpacked into a directory [default: its name without .tar]
    #[arg(long, value_name = "PATH[=DIR]", value_parser = os_text_parser(), help_heading = "Files")]
    unpack: Vec<String>,
    /// Software for the tasks: an environment packed by conda-pack or venv-pack, or an image of Apptainer
    ///
    /// It is sent once to each site, and unpacked once by each worker. Tasks start in it as if it had been activated.
    #[arg(long, value_name = "FILE", value_parser = os_text_parser(), help_heading = "Files")]
    software: Option<String>,
    /// Input file from a URL, downloaded once with curl
    #[arg(long = "url", value_name = "NAME=URL", value_parser = parse_named_url, help_heading = "Files")]
    urls: Vec<(String, String)>,
    /// Part of a file as input, such as data:0-1023; bytes count from 0, and both ends are included
    #[arg(
        long = "piece",
        value_name = "PATH:FIRST-LAST[=NAME]",
        value_parser = os_text_parser(),
        help_heading = "Files"
    )]
    pieces: Vec<String>,
    /// Output file or directory that the task writes; * ? [] match several, ** any directories
    #[arg(long = "output", value_name = "NAME", value_parser = os_text_parser(), help_heading = "Files")]
    outputs: Vec<String>,
    /// Output file that is returned only if the task succeeds
    #[arg(long, value_name = "NAME", value_parser = os_text_parser(), help_heading = "Files")]
    output_on_success: Vec<String>,
    /// Output file that is returned only if the task fails, such as a core dump or a log
    #[arg(long, value_name = "NAME", value_parser = os_text_parser(), help_heading = "Files")]
    output_on_failure: Vec<String>,
    /// Output file that stays at the task's site for later tasks; `wait --json` prints the --input by which they get it
    #[arg(long, value_name = "NAME", value_parser = os_text_parser(), help_heading = "Files")]
    output_at_site: Vec<String>,
    /// Files by which the task goes on after an interruption, such as 'state*.chk'
    ///
    /// They are saved when the worker leaves and tells the task to exit, and when the program ends with code 85. The next attempt
    /// finds them, with the other outputs, wherever it runs.
    #[arg(long, value_name = "NAME", value_parser = os_text_parser(), help_heading = "Files")]
    checkpoint: Vec<String>,
    /// Accept an output that was there before and that the task has not written
    #[arg(long, help_heading = "Files")]
    allow_unchanged: bool,
    /// Run the tasks in this directory, as xargs and make do: nothing is copied or brought back
    ///
    /// They have this shell's environment, umask and limits. At a running federation, the workers of the same user that see
    /// this directory run them. --output only checks that a file was written.
    #[arg(
        long,
        conflicts_with_all = ["unpack", "software", "urls", "pieces", "output_at_site"],
        help_heading = "Files"
    )]
    pub in_place: bool,
    /// Cores of each task
    #[arg(long, default_value = "1", value_parser = parse_cores, help_heading = "Resources")]
    cores: u32,
    /// Memory of each task
    #[arg(long, value_name = "SIZE", value_parser = parse_memory, help_heading = "Resources")]
    memory: Option<u64>,
    /// Disk of each task, beyond its inputs; a task that uses more is ended
    #[arg(long, value_name = "SIZE", value_parser = parse_memory, help_heading = "Resources")]
    disk: Option<u64>,
    /// GPUs of each task
    #[arg(long, default_value_t = 0, help_heading = "Resources")]
    gpus: u32,
    /// How much each task gets: what these options say (fixed); or what others of its category have used, the most of them (max),
    /// with the least left idle (min-waste), or with the most tasks at once (max-throughput). One that needs more runs again with
    /// more
    #[arg(
        long,
        value_name = "MODE",
        default_value = "fixed",
        value_parser = parse_allocation,
        conflicts_with = "in_place",
        help_heading = "Resources"
    )]
    allocation: AllocationMode,
    /// Run time limit; a task that runs longer fails
    #[arg(long, value_name = "TIME", value_parser = parse_span, help_heading = "Scheduling")]
    time_limit: Option<Span>,
    /// Time that a task has to exit after SIGTERM, at its time limit or when it is cancelled, before it is killed
    /// [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = parse_grace, help_heading = "Scheduling")]
    grace: Option<Span>,
    /// Tasks at once: a number, or a part of this host's cores such as 50% [default: as many as fit]
    #[arg(short, short_alias = 'P', long, value_name = "N|P%", value_parser = parse_jobs, help_heading = "Scheduling")]
    pub jobs: Option<u32>,
    /// Least time between the starts of two tasks
    #[arg(long, value_name = "TIME", value_parser = parse_span, help_heading = "Scheduling")]
    delay: Option<Span>,
    /// Run only on workers with this feature, given to them by `muster worker --feature`; may be repeated. Workers on this
    /// host for this command alone take every task
    #[arg(long = "feature", value_name = "NAME", value_parser = parse_name, help_heading = "Scheduling")]
    features: Vec<String>,
    /// Keep the directories of failed tasks for this time, for `muster shell`
    #[arg(long, value_name = "TIME", value_parser = parse_span, conflicts_with = "in_place", help_heading = "Scheduling")]
    pub keep_failed: Option<Span>,
    /// Priority; greater numbers run first
    #[arg(
        long,
        default_value_t = 0,
        allow_negative_numbers = true,
        help_heading = "Scheduling"
    )]
    priority: i32,
    /// How often to retry a failed task; attempts lost with a worker do not count
    #[arg(long, default_value_t = 0, help_heading = "Scheduling")]
    retries: u16,
    /// Category of the tasks, for run time statistics [default: the program's name]
    #[arg(long, visible_alias = "name", help_heading = "Scheduling")]
    category: Option<String>,
    /// Abort an attempt that runs longer than this multiple of its category's mean, and retry on another worker
    #[arg(long, value_name = "MULTIPLE", value_parser = parse_multiple, help_heading = "Scheduling")]
    fast_abort: Option<u32>,
    /// Run a task that takes longer than this multiple of its category's mean a second time on another worker, while the
    /// first run goes on; the first result counts
    #[arg(
        long,
        value_name = "MULTIPLE",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "2",
        value_parser = parse_multiple,
        conflicts_with_all = ["fast_abort", "in_place"],
        help_heading = "Scheduling"
    )]
    speculate: Option<u32>,
    /// Algorithm that chooses workers: fcfs, files, time, hosts, random or worst
    #[arg(long, value_parser = parse_algorithm, help_heading = "Scheduling")]
    algorithm: Option<Algorithm>,
    /// Preferred host or site; may be repeated, best first
    #[arg(long, value_name = "HOST|SITE", help_heading = "Scheduling")]
    prefer: Vec<String>,
    /// Environment variable of the tasks; without =VALUE, those of this name or pattern (PYTHON*) as they are here
    #[arg(long = "env", value_name = "NAME[=VALUE]", value_parser = os_text_parser())]
    environment: Vec<String>,
    /// Pass all environment variables on, as they are here
    #[arg(long)]
    env_all: bool,
}

/// This directory cannot be marked for workers.
#[derive(Debug, thiserror::Error)]
#[error(
    "tasks cannot run in place here: no directory above this one, nor your state directory, can be written on its disk: {0}"
)]
pub struct NoMarker(#[source] pub std::io::Error);

impl Diagnostic for NoMarker {
    fn code(&self) -> &'static str {
        "MU0509"
    }
}

/// The owner of the workers that run the tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskHosts {
    /// Those of this command, which have its environment.
    Own,
    /// Those of a running federation.
    Others,
}

impl TaskArgs {
    /// Returns how many tasks of the array may run at once.
    pub fn array_limit(&self) -> Option<u32> {
        split_limit(self.array.as_deref()?).1
    }

    /// Marks this directory for workers, if tasks run in it.
    ///
    /// # Errors
    /// No marker can be made.
    pub fn mark_directory(
        &self,
        lifetime: MarkerLifetime,
    ) -> Result<Option<(DirectoryMarker, InPlace)>, NoMarker> {
        match self.in_place {
            true => DirectoryMarker::create(lifetime)
                .map(Some)
                .map_err(NoMarker),
            false => Ok(None),
        }
    }

    /// Returns the ensemble that the options describe. Tasks that run in place do so in the directory of `in_place`.
    pub fn spec(&self, hosts: TaskHosts, in_place: Option<InPlace>) -> EnsembleSpec {
        EnsembleSpec {
            command: self.command.clone(),
            array: self
                .array
                .as_deref()
                .map(|text| split_limit(text).0.to_owned()),
            each_line: self.each_line.clone(),
            from_csv: self.from_csv.clone(),
            inputs: self.inputs.clone(),
            unpack: self.unpack.clone(),
            software: self.software.clone(),
            urls: self.urls.clone(),
            pieces: self.pieces.clone(),
            outputs: self.outputs.clone(),
            output_on_success: self.output_on_success.clone(),
            output_on_failure: self.output_on_failure.clone(),
            output_at_site: self.output_at_site.clone(),
            checkpoint: self.checkpoint.clone(),
            settings: self.settings(hosts, in_place),
            category: self.category.clone(),
            allow_unchanged: self.allow_unchanged,
            is_verbatim: false,
            may_read_stdin: true,
            argument_options: ArgumentOptions {
                is_null_separated: self.is_null_separated,
                separator: self.separator.clone(),
                has_header: self.header.is_some(),
                is_linked: self.link,
                arguments_per_task: self.arguments_per_task.map(usize::from),
            },
        }
    }

    /// Returns the settings that all tasks share.
    fn settings(&self, hosts: TaskHosts, in_place: Option<InPlace>) -> Template {
        // This command starts as many workers of its own as may run tasks, and they take every task.
        let (running_max, features) = match hosts {
            TaskHosts::Others => (self.jobs.or(self.array_limit()), self.features.clone()),
            TaskHosts::Own => (None, Vec::new()),
        };
        Template {
            environment: select_variables(&self.environment, self.variables_for(hosts)),
            resources: Resources {
                cores_milli: self.cores,
                gpus: self.gpus,
                memory_bytes: self.memory.unwrap_or(0),
                disk_bytes: self.disk.unwrap_or(0),
            },
            policy: self.policy(),
            grace: self.grace,
            in_place,
            running_max,
            start_interval: self.delay,
            features,
            allocation: self.allocation,
            speculation: self.speculate.is_some(),
            keep_failed: self.keep_failed,
            ..Template::default()
        }
    }

    /// The variables that are passed on without being named.
    fn variables_for(&self, hosts: TaskHosts) -> PassedVariables {
        match hosts {
            TaskHosts::Others if self.in_place => PassedVariables::All,
            TaskHosts::Others if self.env_all => PassedVariables::AllButOwn,
            TaskHosts::Own | TaskHosts::Others => PassedVariables::None,
        }
    }

    fn policy(&self) -> Policy {
        let preferring = match self.prefer.is_empty() {
            true => Algorithm::FirstCome,
            false => Algorithm::PreferredHosts,
        };
        Policy {
            priority: self.priority,
            retries: self.retries,
            wall_max: self.time_limit,
            fast_abort_percent: self.fast_abort.or(self.speculate),
            algorithm: self.algorithm.unwrap_or(preferring),
            preferred: self.prefer.clone(),
        }
    }
}

/// Splits `1-100%10`.
fn split_limit(text: &str) -> (&str, Option<u32>) {
    let limited = text.rsplit_once('%');
    let limited = limited.and_then(|(range, limit)| Some((range, limit.parse().ok()?)));
    limited.map_or((text, None), |(range, limit)| {
        (range, Some(limit).filter(|limit| *limit > 0))
    })
}

/// Parses a text between arguments, with `\t` for a tab.
fn parse_separator(text: &str) -> Result<String, String> {
    match text {
        "" => Err("it is a text such as , or \\t".to_owned()),
        _ => Ok(text.replace("\\t", "\t")),
    }
}

fn parse_header(text: &str) -> Result<bool, String> {
    match text {
        ":" => Ok(true),
        _ => Err("it is :, for the first entry".to_owned()),
    }
}

fn parse_allocation(text: &str) -> Result<AllocationMode, String> {
    AllocationMode::named(text).ok_or_else(|| {
        let names = AllocationMode::ALL.map(|(_, name)| name).join(", ");
        format!("it is one of {names}")
    })
}

fn parse_algorithm(text: &str) -> Result<Algorithm, String> {
    let known = Algorithm::ALL.into_iter().find(|(_, name)| *name == text);
    known.map(|(algorithm, _)| algorithm).ok_or_else(|| {
        let names = Algorithm::ALL.map(|(_, name)| name).join(", ");
        format!("it is one of {names}")
    })
}

/// Parses a multiple into percent. A value below 1 would abort most attempts.
fn parse_multiple(text: &str) -> Result<u32, String> {
    let multiple = text.parse::<f64>().ok();
    multiple
        .filter(|multiple| (1.0..=1000.0).contains(multiple))
        .map(|multiple| (multiple * 100.0).round() as u32)
        .ok_or_else(|| "it is a number from 1 to 1000, such as 1.5".to_owned())
}

/// Parses a time that may be none.
fn parse_grace(text: &str) -> Result<Span, String> {
    match text {
        "0" | "0s" => Ok(Span::ZERO),
        _ => parse_span(text).map_err(|error| error.to_string()),
    }
}

/// Parses `NAME=URL`. Both may contain `=`; the last one before the URL's scheme separates them.
fn parse_named_url(text: &str) -> Result<(String, String), String> {
    let before_scheme = text
        .split_once("://")
        .and_then(|(start, _)| start.rfind('='));
    let equals = before_scheme
        .or_else(|| text.find('='))
        .filter(|at| *at > 0);
    let pair = equals.map(|at| (&text[..at], &text[at + 1..]));
    pair.map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or_else(|| "it begins with a name and =".to_owned())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        tasks: TaskArgs,
    }

    #[test]
    fn options_say_what_tasks_need_and_how_they_are_scheduled() {
        let line = "muster --cores 0.5 --memory 2G --time-limit 90s --retries 3 --fast-abort 1.5 --prefer site-b \
                    --priority -2 --env A=b=c -- /bin/true";
        let tasks = Line::parse_from(line.split_whitespace()).tasks;
        let spec = tasks.spec(TaskHosts::Own, None);
        assert_eq!(spec.settings.resources.cores_milli, 500);
        assert_eq!(spec.settings.resources.memory_bytes, 2 << 30);
        assert_eq!(spec.settings.policy.wall_max, Some(Span::secs(90)));
        assert_eq!(spec.settings.policy.retries, 3);
        assert_eq!(spec.settings.policy.fast_abort_percent, Some(150));
        assert_eq!(spec.settings.policy.algorithm, Algorithm::PreferredHosts);
        assert_eq!(spec.settings.policy.preferred, ["site-b"]);
        assert_eq!(spec.settings.policy.priority, -2);
        assert_eq!(
            spec.settings.environment,
            [("A".to_owned(), "b=c".to_owned())]
        );
        assert_eq!(spec.command, ["/bin/true"]);
    }
}
