//! Tests guarantee U1: a command gives the same result under Muster as when it is typed in bash.
//!
//! As in GNU Parallel, `muster run 'echo {}' ::: a b` runs one task for each argument after `:::`,
//! and `-k` prints their output in order.

use std::fs;
use std::os::unix::fs::symlink;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult, run_to_end, script};
use crate::wait::SOON;

#[test]
fn u1_a_line_runs_in_bash_unless_another_shell_is_chosen() {
    let fixture = Fixture::new();
    let stdout_of = |line: &str| {
        expect_clean_stdout(run_in_bash(&fixture, &format!("muster run -q -k {line}")))
    };

    assert_eq!(stdout_of("'[[ {} ]] && echo {}{1,2}' ::: 'a b'"), "a b1 a b2\n");
    // Bash expands `$N{1,2}` to `$N1 $N2`, which are both unset.
    assert_eq!(stdout_of("--env 'N={}' 'echo $N{1,2} {}{3,4}' ::: a"), "a3 a4\n");
    assert_eq!(stdout_of("--shell sh 'echo $0'"), "sh\n");
    assert_eq!(stdout_of("sh -c 'echo $0'"), "sh\n");
    assert_eq!(stdout_of("{} ::: 'echo {1..2}' true"), "1 2\n");
    let function = "f() { echo \"<$1>\"; }; export -f f; muster run -q f ::: 'a b'";
    assert_eq!(expect_clean_stdout(run_in_bash(&fixture, function)), "<a b>\n");
    let strict = "muster run -q --shell 'bash -o pipefail' 'false | true'";
    run_in_bash(&fixture, strict).ended_with(1);
}

#[test]
fn u1_worker_without_bash_falls_back_to_sh_with_a_warning() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.path("bin")).expect("a directory");
    symlink("/bin/sh", fixture.path("bin/sh")).expect("a link");
    let mut master = Daemon::master(&fixture, "lab");
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    let path = format!("--env PATH={}", fixture.path("bin").display());

    for command in ["run -q --on lab", "submit --project lab --wait"] {
        let result =
            run_in_bash(&fixture, &format!("muster {command} {path} 'echo $0 {{}}' ::: a b"))
                .ended_with(0);
        assert!(result.stdout.contains("sh a\n") && !result.stdout.contains("bash"), "{result:?}");
        assert_eq!(result.stderr.matches("2 tasks ran in sh").count(), 1, "{result:?}");
        let result = run_in_bash(&fixture, &format!("muster {command} 'echo $0'"));
        assert!(expect_clean_stdout(result).ends_with("bash\n"));
    }
}

#[test]
fn legacy_job_log_with_sh_commands_is_resumed() {
    let fixture = Fixture::new();
    // An earlier release logged the task for `a b` in this form, so only `c` is left to run.
    let logged = r#"sh -c 'muster_1='\''a b'\''; echo "${muster_1}"'"#;
    let header = "Seq\tHost\tStarttime\tJobRuntime\tSend\tReceive\tExitval\tSignal\tCommand";
    fixture.write("log", format!("{header}\n1\tw\t0\t0\t0\t0\t0\t0\t{logged}\n"));

    let result = run_in_bash(&fixture, "muster run -q --resume --joblog log 'echo {}' ::: 'a b' c");

    assert_eq!(expect_clean_stdout(result), "c\n");
}

#[test]
fn u1_background_processes_are_reported_and_process_substitutions_finish() {
    let fixture = Fixture::new();
    let result = run_in_bash(&fixture, "muster run 'sleep 1000 & echo {}' ::: a b").ended_with(0);
    assert!(
        result
            .stderr
            .contains("2 tasks left background processes running, which were killed: sleep;"),
        "{result:?}"
    );

    let line = "muster run --grace 5m --output copy 'echo x | tee >(sleep 1; cat > copy)'";
    let result = run_in_bash(&fixture, line).ended_with(0);
    assert_eq!((fixture.read("copy").as_str(), result.stderr.contains("killed")), ("x\n", false));
}

#[test]
fn u1_wildcard_matches_are_uploaded_except_outputs() {
    let fixture = Fixture::new();
    for name in
        ["s1_L1.fq", "s1_L2.fq", "s2_L1.fq", "../up/m_R1.fq", "../up/m_R2.fq", "../up/m_R1.fq.1"]
    {
        fixture.write(name, "x\n");
    }
    let stdout_of = |line: &str| {
        expect_clean_stdout(run_in_bash(&fixture, &format!("muster run -q -k --sandbox {line}")))
    };

    // In the second round, `s1*` also matches the output `s1.all`, which must not be uploaded.
    for _ in 0..2 {
        stdout_of("--output {}.all 'n=$(cat {}* | wc -l); echo $n > {}.all' ::: s1 s2");
        assert_eq!([fixture.read("s1.all"), fixture.read("s2.all")], ["2\n", "1\n"]);
    }
    // Files that merely match a wildcard in `--output` are still uploaded.
    assert_eq!(stdout_of("--output '*.fq' 'cat {}_L*.fq | wc -l; touch {}.new.fq' ::: s1"), "2\n");
    assert_eq!(stdout_of("'cat ../up/*.fq* | wc -l'"), "3\n");
    assert_eq!(stdout_of("'cat {=s/R1/R2/=} {}.? | wc -l' ::: $PWD/../up/m_R1.fq"), "2\n");
    let dry_run =
        stdout_of("--dry-run --files --output {}.all --output-dir out 'cat {}_* > {}.all' ::: s2");
    assert_eq!(
        dry_run,
        "bash -c 'cat s2_* > s2.all'\n  # sent: s2_L1.fq\n  # returned: s2.all to out/\n"
    );
}

#[test]
fn u1_computed_file_names_are_uploaded() {
    let fixture = Fixture::new();
    for name in ["../tumor/p.bam", "../normal/p.bam", "raw/a_R1.fq", "raw/a_R2.fq"] {
        fixture.write(name, format!("{name}\n"));
    }
    // Muster uploads the files of these commands, so a sandbox gives the same output as
    // `--in-place`.
    for line in [
        "'cat {} {= s/tumor/normal/ =}' ::: ../tumor/p.bam $PWD/../tumor/p.bam",
        "echo '{= s:.*/(\\w+)/.*:$1: =}' ::: $PWD/../tumor/p.bam",
        "'for r in R1 R2; do cat raw/{}_*$r.fq; done 2>&1' ::: a",
        "'cat $PWD/raw/{}_*.fq' ::: a",
        "'s={}; f=(raw/${s}_R*.fq); echo ${#f[@]}' ::: a",
        "'a={}; b=${a/_R1/_R2}; if [ -f $b ]; then echo paired; fi' ::: raw/a_R1.fq",
        "'basename {//}' ::: ../tumor/p.bam $PWD/../normal/p.bam",
        "'basename $(dirname {})' ::: ../tumor/p.bam",
        "wc -l ::: ../tumor/p.bam ../normal/p.bam",
    ] {
        let run = |options| {
            expect_clean_stdout(run_in_bash(
                &fixture,
                &format!("muster run -q -k {options} {line}"),
            ))
        };

        assert_eq!(run("--sandbox"), run("--in-place"), "{line}");
    }
}

#[test]
fn u1_a_missing_program_is_reported_once_with_the_nearest_name() {
    let fixture = Fixture::new();
    fixture.write("simulate", "#!/bin/sh\n");
    run_in_bash(&fixture, "chmod +x simulate").ended_with(0);
    for (command, name, suggested_name) in [
        ("--in-place cksmu", "cksmu", "cksum"),
        ("'true; cksmu {}'", "cksmu", "cksum"),
        ("--env 'N={}' cksmu", "cksmu", "cksum"),
        ("./simulat", "./simulat", "./simulate"),
        ("simulate", "simulate", "./simulate"),
    ] {
        let result =
            run_in_bash(&fixture, &format!("muster run -q --array 1-30 {command}")).ended_with(1);

        let [line] = Vec::from_iter(result.stderr.lines())[..] else {
            panic!("{result:?}");
        };
        assert!(line.contains(&format!(" tasks 1-30: {name}: command not found on ")), "{line}");
        assert!(line.ends_with(&format!("Did you mean {suggested_name}? (30 tasks)")), "{line}");
    }
}

/// Runs a command line in bash, with `muster` bound to the executable under test.
pub fn run_in_bash(fixture: &Fixture, line: &str) -> RunResult {
    let mut command = script(fixture, r#"exec bash --norc -c "$LINE""#);
    command.env("LINE", format!(r#"muster() {{ "$MUSTER" "$@"; }}; {line}"#));
    run_to_end(command, SOON)
}

/// Asserts that a command succeeded without warnings, and returns its standard output.
pub fn expect_clean_stdout(result: RunResult) -> String {
    assert!(result.code == Some(0) && result.stderr.is_empty(), "{result:?}");
    result.stdout
}
