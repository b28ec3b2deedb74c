//! Options that describe the tasks of an ensemble.

#[cfg(test)]
mod parity;
mod row_value;

use clap::Args;
use muster_frontend::describe::arguments::{
    Cells, ColumnSeparator, HeaderPlace, Shell, TableOptions,
};
use muster_frontend::describe::ensemble::{ArgumentOptions, EnsembleSpec, RowOption};
use muster_frontend::describe::in_place::{DirectoryMarker, MarkerLifetime};
use muster_frontend::describe::sandbox_path::is_current_dir;
use muster_frontend::describe::task_options::host_list::ExcludedNames;
use muster_frontend::describe::task_options::values::{
    GpuAmount, SPECULATE_DEFAULT, parse_algorithm, parse_allocation, parse_gpus, parse_grace,
    parse_jobs, parse_memory, parse_multiple, parse_name, parse_named_url, parse_resource,
    parse_time,
};
use muster_frontend::describe::task_options::{TaskHosts, TaskOptions};
use muster_proto::Span;
use muster_proto::allocation::AllocationMode;
use muster_proto::diagnostic::Diagnostic;
use muster_proto::task::{Algorithm, InPlace};

use crate::args::values::{os_text_parser, parse_cores};
use row_value::RowValue;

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
    /// {..} and {...} leave out more extensions, {-1} is the last of several arguments, {%} the slot of the worker,
    /// {= s/_R1/_R2/ =} the argument after a substitution. In a line or in `sh -c '... {} ...'` an argument stays one word,
    /// whatever it contains; {=uq=} is the bare text.
    ///
    /// An argument, or a word of the command, that names an existing file becomes an input file. A relative path is the
    /// same in the task's directory. For an absolute path, or one with `..`, {} becomes the base name, which is also the
    /// file's name there. Absolute paths among the command's own words are left as they are. Directories, and what the
    /// wildcards of a line match, go along as files do, up to 256 MiB. With --in-place nothing has to go along.
    ///
    /// A whole command line in one word, such as 'gzip -k {}', is run by bash, with each argument quoted.
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND", value_parser = os_text_parser())]
    command: Vec<String>,
    /// Create a task for each number, such as 1-1000, 0-100:5 or 1,5,9; with %10 at most ten run at once
    #[arg(
        long,
        value_name = "FIRST-LAST[:STEP]",
        help_heading = "Sources of arguments"
    )]
    array: Option<String>,
    /// Create a task for each line; - is standard input
    #[arg(
        short = 'a',
        long,
        visible_alias = "arg-file",
        value_name = "FILE",
        value_parser = os_text_parser(),
        help_heading = "Sources of arguments"
    )]
    each_line: Option<String>,
    /// Create a task for each row; {column} refers to the names in the first line
    #[arg(long, value_name = "FILE", value_parser = os_text_parser(), help_heading = "Sources of arguments")]
    from_csv: Option<String>,
    /// Entries of lists end with NUL, as find -print0 writes them
    #[arg(short = '0', long = "null", help_heading = "Sources of arguments")]
    is_null_separated: bool,
    /// Divide the entries of lists, or the rows of a table, at this character or regular expression
    #[arg(short = 'C', long = "colsep", value_name = "PATTERN", value_parser = ColumnSeparator::parse, help_heading = "Sources of arguments")]
    separator: Option<ColumnSeparator>,
    /// With :, the first entry of each list names its arguments. For a table, the line of its header, or none
    #[arg(long, value_name = ":|LINE|none", value_parser = parse_header, help_heading = "Sources of arguments")]
    header: Option<HeaderPlace>,
    /// Take the rows and values of a table as they are, without converting decimal commas and without warnings
    #[arg(long, requires = "from_csv", help_heading = "Sources of arguments")]
    verbatim: bool,
    /// Numbers in the table have decimal commas: 1.250,5 becomes 1250.5 [default: if it has semicolons or tabs]
    #[arg(
        long,
        requires = "from_csv",
        conflicts_with = "verbatim",
        help_heading = "Sources of arguments"
    )]
    decimal_comma: bool,
    /// Link all sources: a task for the first arguments of each, one for the second ones and so on; shorter ones repeat
    #[arg(long, visible_alias = "xapply", help_heading = "Sources of arguments")]
    link: bool,
    /// Fill the placeholders {%suffix}, {#prefix} and {/old/new} too
    #[arg(long, help_heading = "Sources of arguments")]
    plus: bool,
    /// Number of arguments that a task takes from a list
    #[arg(
        short = 'N',
        short_aliases = ['n', 'L'],
        long = "max-args",
        alias = "max-lines",
        value_name = "COUNT",
        value_parser = clap::value_parser!(u16).range(1..),
        help_heading = "Sources of arguments"
    )]
    arguments_per_task: Option<u16>,
    /// Input file or directory, optionally under another name; a quoted pattern such as 'nt.*' names several, and . sends this directory
    #[arg(long = "input", value_name = "PATH[=NAME]", value_parser = os_text_parser(), help_heading = "Files")]
    inputs: Vec<String>,
    /// Leave matching paths out of input directories and out of `--output .`; may be repeated
    ///
    /// A pattern without a slash, such as .git or '*.tmp', matches at any depth. One with a slash, such as ./data or
    /// data/raw, begins at the current directory. A file or directory that the command or --input names is still sent.
    #[arg(long, value_name = "PATTERN", value_parser = os_text_parser(), help_heading = "Files")]
    exclude_input: Vec<String>,
    /// Input archive, tar or tar.gz, that is unpacked into a directory [default: its name without .tar]
    #[arg(long, value_name = "PATH[=DIR]", value_parser = os_text_parser(), help_heading = "Files")]
    unpack: Vec<String>,
    /// Software for the tasks: an environment packed by conda-pack or venv-pack, or an image of Apptainer
    ///
    /// It is sent once to each site, and unpacked once by each worker. Tasks start in it as if it had been activated.
    #[arg(long, value_name = "FILE", value_parser = os_text_parser(), help_heading = "Files")]
    software: Option<String>,
    /// Input file from a URL, downloaded once with curl
    #[arg(long, value_name = "NAME=URL", value_parser = parse_named_url, help_heading = "Files")]
    url: Vec<(String, String)>,
    /// Part of a file as input, such as data:0-1023; bytes count from 0, and both ends are included
    #[arg(
        long,
        value_name = "PATH:FIRST-LAST[=NAME]",
        value_parser = os_text_parser(),
        help_heading = "Files"
    )]
    piece: Vec<String>,
    /// Output file or directory that the task writes; * ? [] match several, ** any directories, and . every new or changed file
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
    /// Output file or directory that is written to a site's storage instead of being returned, such as out.bam=nd:results/{/.}.bam
    #[arg(long, value_name = "NAME=SITE:DATA/PATH", value_parser = clap::builder::TypedValueParser::try_map(os_text_parser(), |text| muster_frontend::describe::task_options::split_output_to(&text)), help_heading = "Files")]
    output_to: Vec<(String, String)>,
    /// Files from which the task continues after an interruption, such as 'state*.chk'
    ///
    /// They are saved when the task is told to exit (SIGTERM), and when the program ends with code 85. The next attempt finds
    /// them wherever it runs, with all declared outputs and what the task has printed.
    #[arg(long, value_name = "NAME", value_parser = os_text_parser(), help_heading = "Files")]
    checkpoint: Vec<String>,
    /// Stop the task after this run time, save its checkpoint and continue it, so that a crash costs no more
    #[arg(long, value_name = "TIME", value_parser = parse_time, requires = "checkpoint", help_heading = "Files")]
    checkpoint_every: Option<Span>,
    /// Accept an output that was there before and that the task has not written
    #[arg(long, help_heading = "Files")]
    allow_unchanged: bool,
    /// Run the tasks in this directory, as xargs and make do: nothing is copied or brought back
    ///
    /// They have this shell's environment, umask and limits. At a running federation, the workers of the same user that see
    /// this directory run them. --output only checks that a file was written.
    #[arg(
        long,
        conflicts_with_all = TaskOptions::excluded_by("in_place"),
        help_heading = "Files"
    )]
    pub in_place: bool,
    /// Cores of each task; with a placeholder such as {cores}, each row has its own
    #[arg(long, default_value = "1", value_parser = RowValue::parser(parse_cores), help_heading = "Resources")]
    cores: RowValue<u32>,
    /// Memory of each task; may have placeholders, such as {gigabytes}G
    #[arg(long, value_name = "SIZE", value_parser = RowValue::parser(parse_memory), help_heading = "Resources")]
    memory: Option<RowValue<u64>>,
    /// Disk of each task, beyond its inputs; a task that uses more is ended
    #[arg(long, value_name = "SIZE", value_parser = parse_memory, help_heading = "Resources")]
    disk: Option<u64>,
    /// GPUs of each task; with a fraction such as 0.25, tasks share one; may have placeholders
    #[arg(long, default_value = "0", value_parser = RowValue::parser(parse_gpus), help_heading = "Resources")]
    gpus: RowValue<GpuAmount>,
    /// Amount of a counted resource that each task occupies, such as a licence; may be repeated
    ///
    /// `muster worker --resource` gives it to a worker, `muster master --resource` to the whole project. A local run
    /// (without --on) ignores this option.
    #[arg(long, value_name = "NAME=N", value_parser = parse_resource, help_heading = "Resources")]
    resource: Vec<(String, u32)>,
    /// How much each task gets: what these options say (fixed); or what others of its category have used, the most of them (max),
    /// with the least left idle (min-waste), or with the most tasks at once (max-throughput). One that needs more runs again with
    /// more
    #[arg(
        long,
        value_name = "MODE",
        default_value = "fixed",
        value_parser = parse_allocation,
        help_heading = "Resources"
    )]
    allocation: AllocationMode,
    /// Run time limit; a task that runs longer fails; may have placeholders
    #[arg(long, value_name = "TIME", value_parser = RowValue::parser(parse_time), help_heading = "Scheduling")]
    time_limit: Option<RowValue<Span>>,
    /// Time that a task has to exit after SIGTERM, at its time limit, for a checkpoint or when it is cancelled, before it is killed
    /// [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = parse_grace, help_heading = "Scheduling")]
    grace: Option<Span>,
    /// Tasks at once: a number, or a part of this host's cores such as 50% [default: as many as fit]
    #[arg(short, short_alias = 'P', long, value_name = "N|P%", value_parser = parse_jobs, help_heading = "Scheduling")]
    pub jobs: Option<u32>,
    /// Minimum time between the starts of two tasks
    #[arg(long, value_name = "TIME", value_parser = parse_time, help_heading = "Scheduling")]
    delay: Option<Span>,
    /// Run only on workers with this feature, given to them by `muster worker --feature`; may be repeated. A local run
    /// (without --on) ignores this option
    #[arg(long = "feature", value_name = "NAME", value_parser = parse_name, help_heading = "Scheduling")]
    features: Vec<String>,
    /// Keep the directories of failed tasks for this time, for `muster shell`
    #[arg(long, value_name = "TIME", value_parser = parse_time, help_heading = "Scheduling")]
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
        default_missing_value = SPECULATE_DEFAULT,
        value_parser = parse_multiple,
        conflicts_with_all = TaskOptions::excluded_by("speculate"),
        help_heading = "Scheduling"
    )]
    speculate: Option<u32>,
    /// The tasks change more than their outputs: a site starts neither them nor their successors without the master
    #[arg(long, help_heading = "Scheduling")]
    side_effects: bool,
    /// Algorithm that chooses workers: fcfs, files, time, hosts, random or worst
    #[arg(long, value_parser = parse_algorithm, help_heading = "Scheduling")]
    algorithm: Option<Algorithm>,
    /// Preferred host or site; may be repeated, best first
    #[arg(long, value_name = "HOST|SITE", help_heading = "Scheduling")]
    prefer: Vec<String>,
    /// Host or site at which the tasks do not run; may be repeated, or be a list such as node[01-04],login2
    #[arg(long, value_name = "HOST|SITE", value_parser = ExcludedNames::parse, help_heading = "Scheduling")]
    exclude: Vec<ExcludedNames>,
    /// Environment variable of the tasks; without =VALUE, those of this name or pattern (PYTHON*) as they are here
    #[arg(long = "env", value_name = "NAME[=VALUE]", value_parser = os_text_parser())]
    environment: Vec<String>,
    /// Pass all environment variables on, as they are here
    #[arg(long)]
    env_all: bool,
    /// Shell that runs a command line in one word, such as zsh or 'bash -o pipefail' [default: bash, or sh where there is none]
    #[arg(long, value_name = "PROGRAM", value_parser = Shell::parse)]
    shell: Option<Shell>,
}

/// This directory cannot be marked for workers.
#[derive(Debug, thiserror::Error)]
#[error(
    "tasks cannot run in place here: workers recognise this file system by a marker file, which \
     can be written neither to a directory above this one nor to your state directory: {0}"
)]
pub struct NoMarker(#[source] pub std::io::Error);

impl Diagnostic for NoMarker {
    fn code(&self) -> &'static str {
        "MU0509"
    }
}

impl TaskArgs {
    /// Whether the rows may come from a file.
    pub fn has_table(&self) -> bool {
        self.each_line.is_some()
            || self.from_csv.is_some()
            || self.command.iter().any(|word| word.starts_with("::::"))
    }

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
        if self.in_place {
            DirectoryMarker::create(lifetime)
                .map(Some)
                .map_err(NoMarker)
        } else {
            Ok(None)
        }
    }

    /// Returns the ensemble that the options describe. Tasks that run in place do so in the directory of `in_place`.
    pub fn spec(&self, hosts: TaskHosts, in_place: Option<InPlace>) -> EnsembleSpec {
        let options = self.options();
        EnsembleSpec {
            command: self.command.clone(),
            array: self
                .array
                .as_deref()
                .map(|text| split_limit(text).0.to_owned()),
            each_line: self.each_line.clone(),
            from_csv: self.from_csv.clone(),
            settings: options.template(hosts, in_place),
            options,
            filled_texts: Vec::new(),
            row_options: self.row_options(),
            is_verbatim: false,
            may_read_stdin: true,
            argument_options: ArgumentOptions {
                is_null_separated: self.is_null_separated,
                table: TableOptions {
                    separator: self.separator.clone(),
                    header: self.header.unwrap_or_default(),
                    cells: match (self.verbatim, self.decimal_comma) {
                        (true, _) => Cells::Verbatim,
                        (false, true) => Cells::DecimalComma,
                        (false, false) => Cells::BySeparator,
                    },
                },
                has_plus: self.plus,
                is_linked: self.link,
                arguments_per_task: self.arguments_per_task.map(u64::from),
            },
        }
    }

    fn row_options(&self) -> Vec<(RowOption, String)> {
        let texts = [
            (RowOption::Cores, self.cores.text()),
            (
                RowOption::Memory,
                self.memory.as_ref().and_then(RowValue::text),
            ),
            (RowOption::Gpus, self.gpus.text()),
            (
                RowOption::TimeLimit,
                self.time_limit.as_ref().and_then(RowValue::text),
            ),
        ];
        let given = |(option, text): (RowOption, Option<&str>)| Some((option, text?.to_owned()));
        texts.into_iter().filter_map(given).collect()
    }

    /// Returns whether `--input .` is given.
    pub fn sends_whole_directory(&self) -> bool {
        self.inputs.iter().any(|path| is_current_dir(path))
    }

    fn options(&self) -> TaskOptions {
        TaskOptions {
            input: self.inputs.clone(),
            exclude_input: self.exclude_input.clone(),
            unpack: self.unpack.clone(),
            software: self.software.clone(),
            url: self.url.clone(),
            piece: self.piece.clone(),
            output: self.outputs.clone(),
            output_on_success: self.output_on_success.clone(),
            output_on_failure: self.output_on_failure.clone(),
            output_at_site: self.output_at_site.clone(),
            output_to: self.output_to.clone(),
            checkpoint: self.checkpoint.clone(),
            checkpoint_every: self.checkpoint_every,
            allow_unchanged: self.allow_unchanged,
            in_place: self.in_place,
            // On the command line it is an option of receiving, and may have placeholders.
            output_dir: None,
            cores_milli: self.cores.fixed(),
            memory_bytes: self.memory.as_ref().and_then(RowValue::fixed).unwrap_or(0),
            disk_bytes: self.disk.unwrap_or(0),
            gpus: self.gpus.fixed().unwrap_or_default(),
            resource: self.resource.iter().cloned().collect(),
            allocation: self.allocation,
            time_limit: self.time_limit.as_ref().and_then(RowValue::fixed),
            grace: self.grace,
            jobs: self.jobs.or(self.array_limit()),
            delay: self.delay,
            feature: self.features.clone(),
            keep_failed: self.keep_failed,
            priority: self.priority,
            retries: self.retries,
            category: self.category.clone(),
            fast_abort_percent: self.fast_abort,
            speculate_percent: self.speculate,
            side_effects: self.side_effects,
            algorithm: self.algorithm,
            prefer: self.prefer.clone(),
            exclude: self.exclude.iter().flat_map(|it| it.0.clone()).collect(),
            env: self.environment.clone(),
            env_all: self.env_all,
            shell: self.shell.clone().unwrap_or_default(),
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

fn parse_header(text: &str) -> Result<HeaderPlace, String> {
    match (text, text.parse()) {
        (":", _) => Ok(HeaderPlace::First),
        ("none", _) | (_, Ok(0)) => Ok(HeaderPlace::Absent),
        (_, Ok(line)) => Ok(HeaderPlace::Line(line)),
        (_, Err(_)) => {
            Err("expected : for the first entry, the number of a table's line, or none".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use clap::error::ErrorKind;
    use muster_frontend::describe::task_options::OptionValue;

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

    #[test]
    fn the_libraries_read_each_option_as_the_command_line_does() {
        let lines = [
            "input=a=b exclude-input=z unpack=c software=d url=e=file:///f piece=g:1-2 output=h output-on-success=i \
             output-on-failure=j output-at-site=k output-to=m=nd:r/m checkpoint=l checkpoint-every=1h allow-unchanged cores=0.5 memory=4096 \
             disk=2GB gpus=1 allocation=min-waste time-limit=1:30 grace=0 jobs=50% delay=1h30m \
             feature=m keep-failed=2-12 priority=-1 retries=2 category=n speculate algorithm=time \
             side-effects prefer=o exclude=p[1-2] exclude=q env=P* env-all shell=zsh",
            "cores=1 in-place fast-abort=1.5 gpus=0.25 resource=a=2 resource=b",
        ];
        for line in lines {
            let mut options = TaskOptions::default();
            let mut words = vec!["muster".to_owned()];
            for option in line.split_whitespace() {
                let (name, value) = match option.split_once('=') {
                    Some((name, text)) => (name, OptionValue::Text(text.to_owned())),
                    None => (option, OptionValue::Flag(true)),
                };
                options.set(name, &value).unwrap();
                words.push(format!("--{option}"));
            }
            words.push("true".to_owned());
            assert_eq!(Line::parse_from(words).tasks.options(), options);
        }
    }

    #[test]
    fn options_that_exclude_each_other_are_refused() {
        for options in [
            "--in-place --url=a=b",
            "--keep-failed=1h --in-place",
            "--speculate --fast-abort=2",
        ] {
            let line = format!("muster {options} true");
            let error = Line::try_parse_from(line.split(' ')).err();
            assert_eq!(
                error.map(|error| error.kind()),
                Some(ErrorKind::ArgumentConflict)
            );
        }
    }
}
