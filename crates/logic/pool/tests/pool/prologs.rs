//! Runs job scripts in real shells to test prologs: the user's setup commands that run before the
//! worker starts.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Command;

use muster_pool::{BatchSystem, Definition, Job, JobFiles, JobRequest, job_script, prolog_failure};

/// The result of running a job script.
#[derive(Debug, PartialEq)]
struct ScriptOutcome {
    /// The names that the worker is told the prolog has set.
    variables: Vec<String>,
    /// What the fake worker printed: `$LOADED` and the name of the first directory in `PATH`.
    /// `None` if it did not start.
    worker: Option<String>,
    failure: Option<String>,
}

/// Runs a job script with `prolog`. With `checks_prolog`, a failed prolog ends the job. `has_bash`
/// puts bash on the `PATH`. In all tests, `absent` names something that does not exist.
fn run_job_script(prolog: &str, checks_prolog: bool, has_bash: bool) -> ScriptOutcome {
    let dir = tempfile::tempdir().expect("test IO succeeds");
    let path = |name: &str| dir.path().join(name).display().to_string();
    // The login profile resets `PATH`, and defines a `module` that can load only `gromacs`.
    let profile = "PATH=/usr/bin:/bin\nmodule() { [ \"$2\" = gromacs ] && export LOADED=$2; }\n";
    fs::write(path(".bash_profile"), profile).expect("test IO succeeds");
    // `setup` works, although two of its commands return false.
    fs::write(path("setup"), "false\nexport LOADED=setup\n[ -f absent ] && . ./absent\n")
        .expect("test IO succeeds");
    // The fake worker.
    fs::write(path("muster"), "#!/bin/sh\nfirst=${PATH%%:*}\necho $MUSTER_PROLOG_VARIABLES\necho \"$LOADED ${first##*/}\"\n")
        .expect("test IO succeeds");
    fs::set_permissions(path("muster"), fs::Permissions::from_mode(0o755))
        .expect("test IO succeeds");
    // `broken` fails with an explicit `return 1`.
    fs::write(path("broken"), "[ -f absent ] || return 1\n").expect("test IO succeeds");
    // Two scripts call a missing command: `probes` expects that it may fail, and `site` needs it.
    let probes = "absent 2> /dev/null\nabsent || :\nif absent; then :; fi\nexport LOADED=probes\n";
    for (name, text) in [("probes", probes), ("site", "absent load\nexport X=1\n")] {
        fs::write(path(name), text).expect("test IO succeeds");
    }
    // `inherited` is the only directory in the `PATH` that the job starts with.
    fs::create_dir(path("inherited")).expect("test IO succeeds");
    if has_bash {
        symlink("/bin/bash", path("inherited/bash")).expect("test IO succeeds");
    }
    let definition = Definition {
        prolog: Some(prolog.to_owned()),
        checks_prolog,
        ..Definition::new("p", "0a", BatchSystem::Slurm)
    };
    let files = JobFiles {
        installed_program: None,
        name: definition.job_name(1),
        site: "site".to_owned(),
        parent: "head:9124".to_owned(),
        directory: dir.path().display().to_string(),
        program: path("muster"),
        identity: path("identity"),
        hidden: Vec::new(),
    };
    let job = Job::new(0, JobRequest::default(), None);
    fs::write(path("script"), job_script(&definition, &job, &files)).expect("test IO succeeds");
    let mut command = Command::new("/bin/sh");
    command.arg("script").current_dir(&dir).env_clear();
    let output = command
        .env("HOME", dir.path())
        .env("PATH", path("inherited"))
        .output()
        .expect("test IO succeeds");
    let stdout = String::from_utf8(output.stdout).expect("test IO succeeds");
    ScriptOutcome {
        worker: stdout.lines().last().map(str::to_owned),
        variables: stdout
            .lines()
            .nth_back(1)
            .unwrap_or_default()
            .split(' ')
            .map(str::to_owned)
            .collect(),
        failure: prolog_failure(&String::from_utf8(output.stderr).expect("test IO succeeds"))
            .map(str::to_owned),
    }
}

#[test]
fn prolog_sees_login_shell_functions_and_the_inherited_path() {
    let outcome = run_job_script("module load gromacs", true, true);
    assert_eq!((outcome.worker.as_deref(), outcome.failure), (Some("gromacs inherited"), None));
}

#[test]
fn worker_learns_which_variables_the_prolog_has_set() {
    for has_bash in [true, false] {
        let prolog = "echo export LOADED'='x > file; . ./file; export HOME=$HOME";
        let variables = run_job_script(prolog, true, has_bash).variables;
        let is_named = |name: &str| variables.iter().any(|variable| variable == name);
        assert_eq!(["LOADED", "HOME", "PATH"].map(is_named), [true, true, false], "{variables:?}");
    }
}

#[test]
fn false_tests_and_handled_failures_do_not_fail_a_job() {
    for prolog in [
        "[ -f absent ] && . ./absent",
        "test -f absent && . ./absent\nexport LOADED=x",
        "command -v absent && absent",
        "absent || true",
        "if module load absent; then :; fi",
        "true # a comment",
    ] {
        for has_bash in [true, false] {
            let outcome = run_job_script(prolog, true, has_bash);
            assert!(
                outcome.worker.is_some() && outcome.failure.is_none(),
                "{prolog}, {has_bash}: {outcome:?}"
            );
        }
    }
    assert_eq!(run_job_script(". ./setup", true, true).worker.unwrap(), "setup inherited");
    for prolog in [". ./probes", ". ./site || true", "f() { absent; true; }; f || true"] {
        let outcome = run_job_script(prolog, true, true);
        assert!(outcome.worker.is_some() && outcome.failure.is_none(), "{prolog}: {outcome:?}");
    }
}

#[test]
fn failing_command_fails_the_job_and_is_reported() {
    for (prolog, expected_message) in [
        ("absent --flag", "`absent --flag` ended with code 127"),
        ("cd /absent\ntrue", "`cd /absent` ended with code 1"),
        ("cd /absent && true; true", "`cd /absent` ended with code 1"),
        ("module load absent; true", "`module load absent` ended with code 1"),
        (". ./broken", "`. ./broken` ended with code 1"),
        (". ./absent", "`. ./absent` ended with code 1"),
        (". ./site", "`absent load` ended with code 127"),
        ("f() { absent load; true; }; f", "`absent load` ended with code 127"),
        ("absent load | cat; true", "`absent load` ended with code 127"),
        ("eval \"$(absent shell hook)\"", "ended with code 127"),
    ] {
        let outcome = run_job_script(prolog, true, true);
        assert_eq!(outcome.worker, None, "{prolog}");
        assert!(
            outcome.failure.as_ref().is_some_and(|failure| failure.ends_with(expected_message)),
            "{prolog}: {outcome:?}"
        );
    }
    let without_bash = run_job_script("module load gromacs; true", true, false);
    assert!(without_bash.worker.is_none() && without_bash.failure.is_some(), "{without_bash:?}");
}

#[test]
fn unchecked_prolog_failure_only_warns() {
    for has_bash in [true, false] {
        let outcome = run_job_script("absent", false, has_bash);
        assert!(outcome.worker.is_some() && outcome.failure.is_some(), "{outcome:?}");
    }
}
