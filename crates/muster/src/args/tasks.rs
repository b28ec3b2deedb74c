//! Options that describe the ensemble of a `run` or `submit` command.

#[cfg(test)]
mod parity;
mod row_value;

use clap::Args;
use muster_plan::arguments::{ColumnSeparator, HeaderPlace, Shell, TableOptions};
use muster_plan::ensemble::{ArgumentOptions, EnsembleSpec, RowOption};
use muster_plan::in_place::{DirectoryMarker, MarkerLifetime};
use muster_plan::task_options::host_list::ExcludedNames;
use muster_plan::task_options::values::{
    GpuAmount, SPECULATE_DEFAULT, parse_algorithm, parse_allocation, parse_gpus, parse_grace,
    parse_jobs, parse_memory, parse_multiple, parse_name, parse_named_url, parse_nodes,
    parse_resource, parse_time,
};
use muster_plan::task_options::{TaskHosts, TaskOptions};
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
    /// Muster creates one task per argument. List the arguments with `::: a b`, or read one per
    /// line with `:::: FILE`. With several sources, Muster runs every combination; use `:::+` or
    /// `::::+` to pair the arguments instead.
    ///
    /// You can use placeholders in the command, --input, --output and --output-dir: {} is the
    /// argument, {.} the argument without its extension, {/} its base name, {//} its directory, and
    /// {/.} its base name without the extension. {#} is the task number, {1} {1.} {1/} select one
    /// of several arguments, and {name} is a table column. Without a placeholder, the argument is
    /// appended to the command.
    ///
    /// {..} and {...} remove more extensions, {-1} is the last of several arguments, {%} is the
    /// worker's slot number, and {= s/_R1/_R2/ =} applies a substitution. In a shell command,
    /// including `sh -c '... {} ...'`, Muster quotes each argument for you; use {=uq=} to insert it
    /// unquoted.
    ///
    /// Without file options, a task computes what the command computes when you type it. A local
    /// run works in the current directory. In a project, a task gets a copy of the directory
    /// without hidden files and other tasks' arguments, and returns every new or changed file.
    ///
    /// A command given as one quoted string, for example 'gzip -k {}', is run by bash.
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND", value_parser = os_text_parser())]
    pub command: Vec<String>,
    /// Create one task per number, for example 1-1000, 0-100:5 or 1,5,9; append %10 to run at most
    /// ten at once
    #[arg(long, value_name = "FIRST-LAST[:STEP]", help_heading = "Sources of arguments")]
    array: Option<String>,
    /// Create one task per line of this file; - reads standard input
    #[arg(
        short = 'a',
        long,
        visible_alias = "arg-file",
        value_name = "FILE",
        value_parser = os_text_parser(),
        help_heading = "Sources of arguments"
    )]
    each_line: Option<String>,
    /// Create one task per row of this table; {column} refers to a column name in the header line
    #[arg(long, value_name = "FILE", value_parser = os_text_parser(), help_heading = "Sources of arguments")]
    from_csv: Option<String>,
    /// Read list entries terminated by NUL characters, as written by find -print0
    #[arg(short = '0', long = "null", help_heading = "Sources of arguments")]
    is_null_separated: bool,
    /// Split list entries or table rows into columns at this character or regular expression
    #[arg(short = 'C', long = "colsep", value_name = "PATTERN", value_parser = ColumnSeparator::parse, help_heading = "Sources of arguments")]
    separator: Option<ColumnSeparator>,
    /// With `--header :`, use the first entry of each list as its placeholder name. For a table,
    /// give the line number of the header, or `none`
    #[arg(long, value_name = ":|LINE|none", value_parser = parse_header, help_heading = "Sources of arguments")]
    header: Option<HeaderPlace>,
    /// Accept a table's rows and values as they are, even if they look like totals, units or numbers with a
    /// decimal comma
    #[arg(long, requires = "from_csv", help_heading = "Sources of arguments")]
    verbatim: bool,
    /// Convert decimal commas in the table, so that 1.250,5 becomes 1250.5
    #[arg(long, requires = "from_csv", help_heading = "Sources of arguments")]
    decimal_comma: bool,
    /// Pair the sources instead of running every combination: the first task gets the first
    /// argument of each source, and so on. Shorter sources repeat
    #[arg(long, visible_alias = "xapply", help_heading = "Sources of arguments")]
    link: bool,
    /// Also expand the placeholders {%suffix}, {#prefix} and {/old/new}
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
    /// Upload this file or directory, optionally under another name; implies --sandbox. A quoted
    /// pattern such as 'nt.*' matches several files, and . uploads all of the current directory
    #[arg(long = "input", value_name = "PATH[=NAME]", value_parser = os_text_parser(), help_heading = "Files")]
    inputs: Vec<String>,
    /// Exclude matching paths from the directories that are uploaded and downloaded; may be repeated
    ///
    /// A pattern without a slash, such as .git or '*.tmp', matches at any depth. A pattern with a
    /// slash, such as ./data or data/raw, is relative to the current directory. A file or directory
    /// named in the command or in --input is still uploaded.
    #[arg(long, value_name = "PATTERN", value_parser = os_text_parser(), help_heading = "Files")]
    exclude_input: Vec<String>,
    /// Upload a tar or tar.gz archive and unpack it into a directory [default directory: the
    /// archive's name without .tar]
    #[arg(long, value_name = "PATH[=DIR]", value_parser = os_text_parser(), help_heading = "Files")]
    unpack: Vec<String>,
    /// Run the tasks in this software environment: a conda-pack or venv-pack archive, or an
    /// Apptainer image
    ///
    /// The environment is transferred once to each site and unpacked once by each worker. Tasks
    /// start with the environment already activated.
    #[arg(long, value_name = "FILE", value_parser = os_text_parser(), help_heading = "Files")]
    software: Option<String>,
    /// Input file from a URL, downloaded once with curl
    #[arg(long, value_name = "NAME=URL", value_parser = parse_named_url, help_heading = "Files")]
    url: Vec<(String, String)>,
    /// Use a byte range of a file as an input, for example data:0-1023. Offsets start at 0, and
    /// both ends are included
    #[arg(
        long,
        value_name = "PATH:FIRST-LAST[=NAME]",
        value_parser = os_text_parser(),
        help_heading = "Files"
    )]
    piece: Vec<String>,
    /// Download only this file or directory. * ? [] are wildcards, ** matches any directories, and
    /// . means every new or changed file [default: .]
    #[arg(long = "output", value_name = "NAME", value_parser = os_text_parser(), help_heading = "Files")]
    outputs: Vec<String>,
    /// Download this output file only if the task succeeds
    #[arg(long, value_name = "NAME", value_parser = os_text_parser(), help_heading = "Files")]
    output_on_success: Vec<String>,
    /// Download this output file only if the task fails, for example a core dump or a log
    #[arg(long, value_name = "NAME", value_parser = os_text_parser(), help_heading = "Files")]
    output_on_failure: Vec<String>,
    /// Keep this output file at the task's site for later tasks; `wait --json` prints the value to
    /// pass to their --input
    #[arg(long, value_name = "NAME", value_parser = os_text_parser(), help_heading = "Files")]
    output_at_site: Vec<String>,
    /// Write this output file or directory to a site's storage instead of downloading it, for
    /// example out.bam=nd:results/{/.}.bam
    #[arg(long, value_name = "NAME=SITE:DATA/PATH", value_parser = clap::builder::TypedValueParser::try_map(os_text_parser(), |text| muster_plan::task_options::split_output_to(&text)), help_heading = "Files")]
    output_to: Vec<(String, String)>,
    /// Files from which the task continues after an interruption, such as 'state*.chk'
    ///
    /// Muster saves these files when it stops the task with SIGTERM, and when the program exits
    /// with status 85. The next attempt gets them on whichever worker it runs, together with all
    /// declared outputs and the text that the task has printed.
    #[arg(long, value_name = "NAME", value_parser = os_text_parser(), help_heading = "Files")]
    checkpoint: Vec<String>,
    /// At this interval, stop the task, save its checkpoint and restart it, so that a crash loses
    /// at most one interval of work
    #[arg(long, value_name = "TIME", value_parser = parse_time, requires = "checkpoint", help_heading = "Files")]
    checkpoint_every: Option<Span>,
    /// Accept an output file that already existed, even if the task did not write it
    #[arg(long, help_heading = "Files")]
    allow_unchanged: bool,
    /// Run the tasks in the current directory, like xargs and make, without uploading or
    /// downloading files [default: in a local run without file options]
    ///
    /// The tasks inherit this shell's environment, umask and resource limits. In a running
    /// federation, they run only on workers that belong to the same user and can access this
    /// directory. --output then only checks that a file was written.
    #[arg(
        long,
        conflicts_with_all = TaskOptions::conflicts_of("in_place"),
        help_heading = "Files"
    )]
    in_place: bool,
    /// Give each task only the files that its command names or --input declares, instead of the
    /// current directory
    #[arg(long, overrides_with = "sandbox", help_heading = "Files")]
    sandbox: bool,
    /// CPU cores per task; use a placeholder such as {cores} to take the value from a table column
    #[arg(long, default_value = "1", value_parser = RowValue::parser(parse_cores), help_heading = "Resources")]
    cores: RowValue<u32>,
    /// Memory per task; may contain placeholders, for example {gigabytes}G
    #[arg(long, value_name = "SIZE", value_parser = RowValue::parser(parse_memory), help_heading = "Resources")]
    memory: Option<RowValue<u64>>,
    /// Disk space per task, not counting its inputs; a task that uses more is killed
    #[arg(long, value_name = "SIZE", value_parser = parse_memory, help_heading = "Resources")]
    disk: Option<u64>,
    /// GPUs per task; a fraction such as 0.25 lets tasks share a GPU; may contain placeholders
    #[arg(long, default_value = "0", value_parser = RowValue::parser(parse_gpus), help_heading = "Resources")]
    gpus: RowValue<GpuAmount>,
    /// Nodes per task, for MPI programs; may contain placeholders
    ///
    /// --cores, --memory and --gpus then count for each node. A Slurm or PBS pool submits a job of
    /// this size with one rank per core, and the command starts the ranks with srun or mpirun.
    #[arg(long, value_name = "N", default_value = "1", value_parser = RowValue::parser(parse_nodes), help_heading = "Resources")]
    nodes: RowValue<u32>,
    /// Amount of a counted resource that each task needs, for example a licence; may be repeated
    ///
    /// Define the resource for one worker with `muster worker --resource`, or for the whole project
    /// with `muster master --resource`. A local run (without --on) ignores this option.
    #[arg(long, value_name = "NAME=N", value_parser = parse_resource, help_heading = "Resources")]
    resource: Vec<(String, u32)>,
    /// How to choose each task's resources. `fixed` uses the amounts that you request. The other
    /// modes learn from earlier tasks of the same category: `max` uses their peak usage,
    /// `min-waste` minimizes idle resources, and `max-throughput` runs the most tasks at once. A
    /// task that exceeds the estimate is retried with more
    #[arg(
        long,
        value_name = "MODE",
        default_value = "fixed",
        value_parser = parse_allocation,
        help_heading = "Resources"
    )]
    allocation: AllocationMode,
    /// Fail a task that runs longer than this; may contain placeholders
    #[arg(long, value_name = "TIME", value_parser = RowValue::parser(parse_time), help_heading = "Scheduling")]
    time_limit: Option<RowValue<Span>>,
    /// How long a task may take to exit after SIGTERM before it is killed. Muster sends SIGTERM at
    /// the time limit, for a checkpoint and on cancellation [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = parse_grace, help_heading = "Scheduling")]
    grace: Option<Span>,
    /// Maximum number of tasks running at once, or a percentage of this host's CPU cores such as
    /// 50% [default: as many as fit]
    #[arg(short, short_alias = 'P', long, value_name = "N|P%", value_parser = parse_jobs, help_heading = "Scheduling")]
    pub jobs: Option<u32>,
    /// Minimum time between the starts of two tasks
    #[arg(long, value_name = "TIME", value_parser = parse_time, help_heading = "Scheduling")]
    delay: Option<Span>,
    /// Run only on workers that offer this feature (see `muster worker --feature`); may be
    /// repeated. A local run (without --on) ignores this option
    #[arg(long = "feature", value_name = "NAME", value_parser = parse_name, help_heading = "Scheduling")]
    features: Vec<String>,
    /// Keep the directories of failed tasks for this long, so that you can inspect them with
    /// `muster shell`
    #[arg(long, value_name = "TIME", value_parser = parse_time, help_heading = "Scheduling")]
    pub keep_failed: Option<Span>,
    /// Priority of the tasks; higher numbers run first
    #[arg(long, default_value_t = 0, allow_negative_numbers = true, help_heading = "Scheduling")]
    priority: i32,
    /// Number of times to retry a failed task; losing a worker does not use up a retry
    #[arg(long, default_value_t = 0, help_heading = "Scheduling")]
    retries: u16,
    /// Category of the tasks, for run time statistics [default: the program's name]
    #[arg(long, visible_alias = "name", help_heading = "Scheduling")]
    category: Option<String>,
    /// Name the step. A later command with this name replaces it, and runs only what has changed.
    /// `@NAME` selects its tasks, and `{@NAME}` in a command stands for their outputs
    #[arg(long, value_name = "NAME", value_parser = parse_name, conflicts_with = "category")]
    pub step: Option<String>,
    /// Abort an attempt that exceeds this multiple of its category's mean run time, and retry on
    /// another worker
    #[arg(long, value_name = "MULTIPLE", value_parser = parse_multiple, help_heading = "Scheduling")]
    fast_abort: Option<u32>,
    /// Start a second attempt on another worker when a task exceeds this multiple of its category's
    /// mean run time. Both attempts keep running, and the first result is accepted
    #[arg(
        long,
        value_name = "MULTIPLE",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = SPECULATE_DEFAULT,
        value_parser = parse_multiple,
        conflicts_with_all = TaskOptions::conflicts_of("speculate"),
        help_heading = "Scheduling"
    )]
    speculate: Option<u32>,
    /// Declare that the tasks change something besides their outputs, for example a database. A
    /// site then waits for the master before starting these tasks or tasks that depend on them
    #[arg(long, help_heading = "Scheduling")]
    side_effects: bool,
    /// How to choose a worker: fcfs (first available), files (most input data cached), time
    /// (shortest mean run time), hosts (order of --prefer), random, or worst (most free resources)
    #[arg(long, value_parser = parse_algorithm, help_heading = "Scheduling")]
    algorithm: Option<Algorithm>,
    /// Preferred host or site; may be repeated, best first
    #[arg(long, value_name = "HOST|SITE", help_heading = "Scheduling")]
    prefer: Vec<String>,
    /// Do not run the tasks on this host or site. Repeat the option, or give a list such as
    /// node[01-04],login2
    #[arg(long, value_name = "HOST|SITE", value_parser = ExcludedNames::parse, help_heading = "Scheduling")]
    exclude: Vec<ExcludedNames>,
    /// Set an environment variable for the tasks. Without =VALUE, copy the variables that match the
    /// name or pattern (PYTHON*) from your environment
    #[arg(long = "env", value_name = "NAME[=VALUE]", value_parser = os_text_parser())]
    environment: Vec<String>,
    /// Also send the variables that stay behind by default: secrets, your search paths and HOME
    #[arg(long)]
    env_all: bool,
    /// Shell for a command given as one quoted string, for example zsh or 'bash -o pipefail'
    /// [default: bash, or sh if bash is missing]
    #[arg(long, value_name = "PROGRAM", value_parser = Shell::parse)]
    shell: Option<Shell>,
}

/// The marker file for `--in-place` cannot be written. Workers look for this file to check that
/// they see the same file system as the user.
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
    /// Returns whether the tasks' arguments may come from a table. Here, a file with one argument
    /// per line also counts as a table.
    pub fn has_table(&self) -> bool {
        self.each_line.is_some()
            || self.from_csv.is_some()
            || self.command.iter().any(|arg| arg.starts_with("::::"))
    }

    /// Returns how many tasks of the array may run at once.
    pub fn array_limit(&self) -> Option<u32> {
        let (_, limit) = split_limit(self.array.as_deref()?);
        limit
    }

    /// With `--in-place`, creates the marker file by which workers recognise this directory.
    ///
    /// # Errors
    /// Fails if the marker cannot be written.
    pub fn mark_directory(
        &self,
        lifetime: MarkerLifetime,
    ) -> Result<Option<(DirectoryMarker, InPlace)>, NoMarker> {
        if self.in_place {
            DirectoryMarker::create(lifetime).map(Some).map_err(NoMarker)
        } else {
            Ok(None)
        }
    }

    /// Returns the ensemble that the options describe. With `--in-place`, `in_place` names the
    /// directory in which the tasks run.
    pub fn spec(&self, hosts: TaskHosts, in_place: Option<InPlace>) -> EnsembleSpec {
        let options = TaskOptions { in_place: in_place.is_some(), ..self.options() };
        EnsembleSpec {
            command: self.command.clone(),
            array: self.array.as_deref().map(|text| split_limit(text).0.to_owned()),
            each_line: self.each_line.clone(),
            from_csv: self.from_csv.clone(),
            settings: options.template(hosts, in_place),
            options,
            result_paths: Vec::new(),
            own_files: Vec::new(),
            row_options: self.row_options(),
            // Unrelated to `--verbatim`: this field turns off `:::` and placeholders.
            is_verbatim: false,
            map: None,
            is_resumed: false,
            related_runs: None,
            recorded_files: Default::default(),
            may_read_stdin: true,
            argument_options: ArgumentOptions {
                is_null_separated: self.is_null_separated,
                table: TableOptions {
                    separator: self.separator.clone(),
                    header: self.header.unwrap_or_default(),
                    is_verbatim: self.verbatim,
                    has_decimal_commas: self.decimal_comma,
                },
                has_plus: self.plus,
                is_linked: self.link,
                arguments_per_task: self.arguments_per_task.map(u64::from),
            },
        }
    }

    /// Returns the options whose values contain placeholders and so differ between tasks, such as
    /// `--memory {gigabytes}G`.
    fn row_options(&self) -> Vec<(RowOption, String)> {
        let texts = [
            (RowOption::Cores, self.cores.text()),
            (RowOption::Memory, self.memory.as_ref().and_then(RowValue::text)),
            (RowOption::Gpus, self.gpus.text()),
            (RowOption::Nodes, self.nodes.text()),
            (RowOption::TimeLimit, self.time_limit.as_ref().and_then(RowValue::text)),
        ];
        let keep_if_set =
            |(option, text): (RowOption, Option<&str>)| Some((option, text?.to_owned()));
        texts.into_iter().filter_map(keep_if_set).collect()
    }

    /// Returns whether the tasks of a local run work in the current directory. `needs_sandbox` says
    /// whether one of the command's other options needs a sandbox.
    pub fn runs_locally_in_place(&self, needs_sandbox: bool) -> bool {
        self.in_place || !(needs_sandbox || self.options().needs_sandbox())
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
            sandbox: self.sandbox,
            // On the command line, `--output-dir` belongs to `ReceiveArgs` and may have
            // placeholders.
            output_dir: None,
            cores_milli: self.cores.fixed(),
            memory_bytes: self.memory.as_ref().and_then(RowValue::fixed).unwrap_or(0),
            disk_bytes: self.disk.unwrap_or(0),
            gpus: self.gpus.fixed().unwrap_or_default(),
            nodes: self.nodes.fixed().unwrap_or(0),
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
            step: self.step.clone(),
            fast_abort_percent: self.fast_abort,
            speculate_percent: self.speculate,
            side_effects: self.side_effects,
            algorithm: self.algorithm,
            prefer: self.prefer.clone(),
            exclude: self.exclude.iter().flat_map(|names| names.0.clone()).collect(),
            env: self.environment.clone(),
            env_all: self.env_all,
            shell: self.shell.clone().unwrap_or_default(),
        }
    }
}

/// Splits an array such as `1-100%10` into its range and its concurrency limit.
fn split_limit(text: &str) -> (&str, Option<u32>) {
    let limited = text.rsplit_once('%');
    let limited = limited.and_then(|(range, limit)| Some((range, limit.parse().ok()?)));
    limited.map_or((text, None), |(range, limit)| (range, Some(limit).filter(|limit| *limit > 0)))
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
    use muster_plan::task_options::OptionValue;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        tasks: TaskArgs,
    }

    #[test]
    fn options_set_resources_and_policy() {
        let line = "muster --cores 0.5 --memory 2G --time-limit 90s --retries 3 --fast-abort 1.5 --prefer site-b \
                    --priority -2 --env A=b=c -- /bin/true";
        let tasks = TestCli::parse_from(line.split_whitespace()).tasks;
        let spec = tasks.spec(TaskHosts::Own, None);
        assert_eq!(spec.settings.resources.cores_milli, 500);
        assert_eq!(spec.settings.resources.memory_bytes, 2 << 30);
        assert_eq!(spec.settings.policy.wall_max, Some(Span::secs(90)));
        assert_eq!(spec.settings.policy.retries, 3);
        assert_eq!(spec.settings.policy.fast_abort_percent, Some(150));
        assert_eq!(spec.settings.policy.algorithm, Algorithm::PreferredHosts);
        assert_eq!(spec.settings.policy.preferred, ["site-b"]);
        assert_eq!(spec.settings.policy.priority, -2);
        assert_eq!(spec.settings.environment, [("A".to_owned(), "b=c".to_owned())]);
        assert_eq!(spec.command, ["/bin/true"]);
    }

    #[test]
    fn the_libraries_read_each_option_as_the_command_line_does() {
        let lines = [
            "input=a=b exclude-input=z unpack=c software=d url=e=file:///f piece=g:1-2 output=h output-on-success=i \
             output-on-failure=j output-at-site=k output-to=m=nd:r/m checkpoint=l checkpoint-every=1h allow-unchanged cores=0.5 memory=4096 \
             disk=2GB gpus=1 allocation=min-waste time-limit=1:30 grace=0 jobs=50% delay=1h30m \
             feature=m keep-failed=2-12 priority=-1 retries=2 category=n speculate algorithm=time \
             side-effects prefer=o exclude=p[1-2] exclude=q sandbox env=P* env-all shell=zsh",
            "cores=1 in-place fast-abort=1.5 gpus=0.25 nodes=2 resource=a=2 resource=b",
        ];
        for line in lines {
            let mut options = TaskOptions::default();
            let mut args = vec!["muster".to_owned()];
            for option in line.split_whitespace() {
                let (name, value) = match option.split_once('=') {
                    Some((name, text)) => (name, OptionValue::Text(text.to_owned())),
                    None => (option, OptionValue::Flag(true)),
                };
                options.set(name, &value).unwrap();
                args.push(format!("--{option}"));
            }
            args.push("true".to_owned());
            assert_eq!(TestCli::parse_from(args).tasks.options(), options);
        }
    }

    #[test]
    fn options_that_exclude_each_other_are_refused() {
        for options in
            ["--in-place --url=a=b", "--keep-failed=1h --in-place", "--speculate --fast-abort=2"]
        {
            let line = format!("muster {options} true");
            let error = TestCli::try_parse_from(line.split(' ')).err();
            assert_eq!(error.map(|error| error.kind()), Some(ErrorKind::ArgumentConflict));
        }
    }
}
