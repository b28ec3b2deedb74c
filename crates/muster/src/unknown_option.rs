//! Suggests alternatives to GNU parallel, xargs and sbatch options that Muster does not support.

/// Returns the advice for an option of `command`, such as `--wd`.
pub fn advice(command: &str, option: &str) -> Option<&'static str> {
    if matches!(command, "up" | "pool") {
        return Some("options of the batch system follow `--`, as in `muster up lab -- -p long`");
    }
    let name = option.split('=').next().unwrap_or(option);
    if name == "--time" && matches!(command, "run" | "submit" | "retry" | "update") {
        return Some("--time-limit sets the run time limit of each task");
    }
    if name == "--job-name" && matches!(command, "run" | "submit") {
        return Some("--step names the tasks");
    }
    let entry = ADVICE.iter().find(|(names, _)| names.contains(&name));
    entry.map(|(_, advice)| *advice)
}

/// Pairs of (unsupported option names, what to use instead).
const ADVICE: [(&[&str], &str); 11] = [
    (
        &["--files"],
        "download files with --output and --output-dir {#}; --tag marks what each task prints",
    ),
    (
        &["--wd", "--workdir", "--chdir", "-D"],
        "run it in that directory: (cd DIR && muster run --in-place ...)",
    ),
    (
        &["-S", "--sshlogin", "--sshloginfile", "--slf"],
        "start `muster worker` on those hosts and use --on",
    ),
    (&["-I", "-i", "--replace"], "use {} for the argument"),
    (&["--pipe", "--pipepart", "--block"], "give each task a part of the file with --piece"),
    (&["-X", "-m"], "-N COUNT gives each task several arguments"),
    (&["-d", "--delimiter"], "-0 ends entries with NUL, -C PATTERN splits them"),
    (&["--mem", "--mem-per-cpu", "--memfree"], "--memory sets the memory that a task needs"),
    (
        &["--cpus-per-task", "-c", "--ntasks"],
        "--cores sets the CPU cores of each task, and ::: or --array sets the number of tasks",
    ),
    (
        &["--load", "--nice"],
        "-j limits how many tasks run at once; nice COMMAND lowers their priority",
    ),
    (
        &["--partition", "-p", "--account", "-A"],
        "start workers in jobs of your batch system, and use --on",
    ),
];
