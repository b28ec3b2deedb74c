//! U1: a command line behaves as in bash, and missing or discarded files are reported.

use std::fs::{self, File};
use std::os::unix::fs::symlink;

use crate::daemon::Daemon;
use crate::exec::script;
use crate::fixture::{Fixture, Ran, finished};
use crate::wait::SOON;

#[test]
fn u1_a_line_runs_in_bash_unless_another_shell_is_chosen() {
    let fixture = Fixture::new();
    let printed = |line: &str| quiet(typed(&fixture, &format!("muster run -q -k {line}")));
    let by_sh = |text: &str| typed(&fixture, &format!("/bin/sh -c {text}")).stdout;

    assert_eq!(
        printed("'[[ {} ]] && echo {}{1,2}' ::: 'a b'"),
        "a b1 a b2\n"
    );
    assert_eq!(
        printed("--env 'N={}' 'echo $N{1,2} {}{3,4}' ::: a"),
        "a3 a4\n"
    );
    assert_eq!(printed(r#"'echo "a\tb"'"#), by_sh(r#"'echo "a\tb"'"#));
    assert_eq!(printed(r#"--shell bash 'echo "a\tb"'"#), "a\\tb\n");
    assert_eq!(printed("--shell sh 'echo $0'"), "sh\n");
    assert_eq!(printed("sh -c 'echo $0'"), "sh\n");
    assert_eq!(printed("{} ::: 'echo {1..2}' true"), "1 2\n");
    let function = "f() { echo \"<$1>\"; }; export -f f; muster run -q f ::: 'a b'";
    assert_eq!(quiet(typed(&fixture, function)), "<a b>\n");
    let strict = "muster run -q --shell 'bash -o pipefail' 'false | true'";
    typed(&fixture, strict).ended_with(1);
}

#[test]
fn u1_a_worker_without_bash_runs_the_line_in_sh_and_is_named() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.path("bin")).expect("a directory");
    symlink("/bin/sh", fixture.path("bin/sh")).expect("a link");
    let mut master = Daemon::master(&fixture, "lab");
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    let path = format!("--env PATH={}", fixture.path("bin").display());

    for command in ["run -q --on lab", "submit --project lab --wait"] {
        let ran = typed(
            &fixture,
            &format!("muster {command} {path} 'echo $0 {{}}' ::: a b"),
        )
        .ended_with(0);
        assert!(
            ran.stdout.contains("sh a\n") && !ran.stdout.contains("bash"),
            "{ran:?}"
        );
        assert_eq!(
            ran.stderr.matches("2 tasks ran in sh").count(),
            1,
            "{ran:?}"
        );
        let ran = typed(&fixture, &format!("muster {command} 'echo $0'"));
        assert!(quiet(ran).ends_with("bash\n"));
    }
}

#[test]
fn a_job_log_from_before_lines_ran_in_bash_is_resumed() {
    let fixture = Fixture::new();
    let logged = r#"sh -c 'muster_1='\''a b'\''; echo "${muster_1}"'"#;
    let header = "Seq\tHost\tStarttime\tJobRuntime\tSend\tReceive\tExitval\tSignal\tCommand";
    fixture.write(
        "log",
        format!("{header}\n1\tw\t0\t0\t0\t0\t0\t0\t{logged}\n"),
    );

    let ran = typed(
        &fixture,
        "muster run -q --resume --joblog log 'echo {}' ::: 'a b' c",
    );

    assert_eq!(quiet(ran), "c\n");
}

#[test]
fn u1_processes_that_outlive_a_task_are_named_and_a_process_substitution_ends() {
    let fixture = Fixture::new();
    let ran = typed(&fixture, "muster run 'sleep 1000 & echo {}' ::: a b").ended_with(0);
    assert!(
        ran.stderr
            .contains("2 tasks left background processes running, which were killed: sleep;"),
        "{ran:?}"
    );

    let line = "muster run --grace 5m --output copy 'echo x | tee >(sleep 1; cat > copy)'";
    let ran = typed(&fixture, line).ended_with(0);
    assert_eq!(
        (fixture.read("copy").as_str(), ran.stderr.contains("killed")),
        ("x\n", false)
    );
}

#[test]
fn u1_wildcards_send_what_they_match_except_outputs() {
    let fixture = Fixture::new();
    for name in [
        "s1_L1.fq",
        "s1_L2.fq",
        "s2_L1.fq",
        "../up/m_R1.fq",
        "../up/m_R2.fq",
        "../up/m_R1.fq.1",
    ] {
        fixture.write(name, "x\n");
    }
    let printed = |line: &str| quiet(typed(&fixture, &format!("muster run -q -k {line}")));

    for _ in 0..2 {
        printed("--output {}.all 'n=$(cat {}* | wc -l); echo $n > {}.all' ::: s1 s2");
        assert_eq!(
            [fixture.read("s1.all"), fixture.read("s2.all")],
            ["2\n", "1\n"]
        );
    }
    assert_eq!(
        printed("--output '*.fq' 'cat {}_L*.fq | wc -l; touch {}.new.fq' ::: s1"),
        "2\n"
    );
    assert_eq!(printed("'cat ../up/*.fq* | wc -l'"), "3\n");
    assert_eq!(
        printed("'cat {=s/R1/R2/=} {}.? | wc -l' ::: $PWD/../up/m_R1.fq"),
        "2\n"
    );
    let shown =
        printed("--dry-run --files --output {}.all --output-dir out 'cat {}_* > {}.all' ::: s2");
    assert_eq!(
        shown,
        "bash -c 'cat s2_* > s2.all'\n  # sent: s2_L1.fq\n  # returned: s2.all to out/\n"
    );
}

#[test]
fn u1_names_that_edits_and_variables_compute_mean_the_files_of_this_host() {
    let fixture = Fixture::new();
    for name in [
        "../tumor/p.bam",
        "../normal/p.bam",
        "raw/a_R1.fq",
        "raw/a_R2.fq",
    ] {
        fixture.write(name, format!("{name}\n"));
    }
    for line in [
        "'cat {} {= s/tumor/normal/ =}' ::: ../tumor/p.bam $PWD/../tumor/p.bam",
        "echo '{= s:.*/(\\w+)/.*:$1: =}' ::: $PWD/../tumor/p.bam",
        "'for r in R1 R2; do cat raw/{}_*$r.fq; done 2>&1' ::: a",
        "'cat $PWD/raw/{}_*.fq' ::: a",
        "'s={}; f=(raw/${s}_R*.fq); echo ${#f[@]}' ::: a",
        "'a={}; b=${a/_R1/_R2}; if [ -f $b ]; then echo paired; fi' ::: raw/a_R1.fq",
    ] {
        let run = |options| {
            quiet(typed(
                &fixture,
                &format!("muster run -q -k {options} {line}"),
            ))
        };

        assert_eq!(run(""), run("--in-place"), "{line}");
    }
    for (line, warned) in [
        (
            "'basename {//}' ::: ../tumor/p.bam",
            "do not give its directory",
        ),
        ("echo 'raw/{}_*.fq' ::: a", "quote the whole command"),
        (
            "'basename $(dirname {})' ::: ../tumor/p.bam",
            "do not give its directory",
        ),
        (
            "'s=$(basename {} _R1.fq); cat raw/${s}_R*.fq' ::: raw/a_R1.fq",
            "add --input 'raw/*_R*.fq'",
        ),
        (
            "'cat $(echo raw/a)_R2.fq 2>&1 | cat'",
            "add --input 'raw/a_R2.fq'",
        ),
        (
            "--output e.log 'cat $(echo raw/a)_R2.fq 2> e.log | cat'",
            "add --input 'raw/a_R2.fq'",
        ),
        ("echo {%.fq}.bam ::: a.fq", "with --plus"),
        (
            "'echo | tee raw/{}.json | cat' ::: a",
            "add --output 'raw/*'",
        ),
    ] {
        let ran = typed(&fixture, &format!("muster run -q {line}")).ended_with(0);
        assert!(ran.stderr.contains(warned), "{ran:?}");
    }
}

#[test]
fn u1_each_hint_about_files_works_when_it_is_followed() {
    let fixture = Fixture::new();
    for name in [
        "ref.fa",
        "ref.fa.bwt",
        "ref.fa.txt",
        "my conf.ini",
        "INCAR",
        "data",
        "big/small",
        "../up/g.fa",
        "../up/g.fa.bwt",
        "index.sh.bak",
    ] {
        fixture.write(name, "x\n");
    }
    let large = File::create(fixture.work().join("big/large.bin")).expect("a file");
    large.set_len(300 << 20).expect("a file with a hole");
    fixture.write(
        "index.sh",
        "cat $1.bwt 2> /dev/null; cat $1.txt 2> /dev/null",
    );
    fixture.write("loud.sh", "cat $1.bwt");
    fixture.write(
        "hidden.sh",
        "echo reading data >&2; cat 'my conf.ini' INCAR",
    );
    for (line, named, wanted) in [
        (
            "'sh index.sh ref.fa | wc -l'",
            "ref.fa.bwt, ref.fa.txt",
            "2\n",
        ),
        (
            "'sh index.sh {1} | wc -l' ::: ref.fa ::: 1 2",
            "ref.fa.bwt",
            "2\n2\n",
        ),
        ("'sh hidden.sh | wc -l'", ": INCAR, my conf.ini;", "2\n"),
        ("'ls big 2>&- | wc -l'", "big has more than 256 MiB", "2\n"),
        (
            "'ls big/* 2>&- | wc -l'",
            "big/* matches are more than",
            "2\n",
        ),
        ("'ls -d * | grep ^IN | wc -l'", "* matches only", "1\n"),
        ("'find . | grep /IN | wc -l'", ". has only", "1\n"),
        (
            "'sh index.sh {1} | wc -l' ::: $PWD/../up/g.fa ::: 1 2",
            "/up/g.fa.bwt;",
            "1\n1\n",
        ),
        (
            "'sh loud.sh {} | wc -l' ::: $PWD/../up/g.fa",
            "/up/g.fa.bwt;",
            "1\n",
        ),
    ] {
        let first = typed(&fixture, &format!("muster run -q {line}")).ended_with(0);
        assert!(
            first.stderr.contains(named) && first.stdout != wanted,
            "{first:?}"
        );

        let second =
            typed(&fixture, &format!("muster run -q {} {line}", hint(&first))).ended_with(0);

        assert!(
            second.stdout == wanted && !second.stderr.contains("warning"),
            "{second:?}"
        );
    }
}

#[test]
fn u1_the_hint_about_dropped_files_brings_them_back() {
    for (line, wanted) in [
        (
            "mkdir -p results; touch results/{}.json {}.log",
            ["results/b.json", "a.log"],
        ),
        (
            "mkdir -p out/{}; touch out/{}/stats.1",
            ["out/a/stats.1", "out/b/stats.1"],
        ),
        ("echo {} > same.txt", ["run1/same.txt", "run2/same.txt"]),
    ] {
        let fixture = Fixture::new();
        let first = typed(&fixture, &format!("muster run '{line}' ::: a b")).ended_with(0);

        let second = typed(
            &fixture,
            &format!("muster run {} '{line}' ::: a b", hint(&first)),
        );

        assert!(!second.stderr.contains("add --"), "{second:?}");
        assert!(
            wanted.iter().all(|name| fixture.work().join(name).exists()),
            "{first:?}"
        );
    }
}

#[test]
fn u1_wait_names_a_file_that_a_submitted_task_has_lacked() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "lab");
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    fixture.write("a.txt", "");
    fixture.write("settings.ini", "");
    fixture.write("step.sh", "echo reading $1 >&2; cat settings.ini; true");
    typed(&fixture, "muster submit --project lab sh step.sh ::: a.txt").ended_with(0);

    let ran = typed(&fixture, "mkdir other; cd other; muster wait --project lab").ended_with(0);

    assert_eq!(hint(&ran), "--input 'settings.ini'");
    let line = "K=31 muster submit --on lab --wait";
    assert_eq!(
        hint(&typed(&fixture, &format!("{line} 'echo $K'"))),
        "--env K"
    );
    assert_eq!(
        quiet(typed(&fixture, &format!("{line} --env K 'echo $K'")))
            .lines()
            .last(),
        Some("31")
    );
}

#[test]
fn u1_a_missing_program_is_reported_once_with_the_nearest_name() {
    let fixture = Fixture::new();
    fixture.write("simulate", "#!/bin/sh\n");
    typed(&fixture, "chmod +x simulate").ended_with(0);
    for (command, name, nearest) in [
        ("--in-place cksmu", "cksmu", "cksum"),
        ("'true; cksmu {}'", "cksmu", "cksum"),
        ("--env 'N={}' cksmu", "cksmu", "cksum"),
        ("./simulat", "./simulat", "./simulate"),
        ("simulate", "simulate", "./simulate"),
    ] {
        let ran = typed(&fixture, &format!("muster run -q --array 1-30 {command}")).ended_with(1);

        let [line] = Vec::from_iter(ran.stderr.lines())[..] else {
            panic!("{ran:?}");
        };
        assert!(
            line.contains(&format!(" tasks 1-30: {name}: command not found on ")),
            "{line}"
        );
        assert!(
            line.ends_with(&format!("Did you mean {nearest}? (30 tasks)")),
            "{line}"
        );
    }
}

#[test]
fn u1_a_pipe_is_read_or_warned_of() {
    let fixture = Fixture::new();
    // The data is in the pipe before Muster starts, and the shell reads one byte at a time.
    let piped = |line: &str| {
        typed(
            &fixture,
            &format!("printf 'x\\na,b\\n' | {{ read -r; muster run -q {line}; }}"),
        )
    };

    assert_eq!(quiet(piped("--colsep , echo {2}")), "b\n");
    assert_eq!(quiet(piped("echo :::: -")), "a,b\n");
    assert!(
        piped("echo")
            .ended_with(0)
            .stderr
            .contains("pipe with data")
    );
}

/// Runs a line in bash, which finds the program under test as `muster`.
fn typed(fixture: &Fixture, line: &str) -> Ran {
    let mut command = script(fixture, r#"exec bash --norc -c "$LINE""#);
    command.env("LINE", format!(r#"muster() {{ "$MUSTER" "$@"; }}; {line}"#));
    finished(command, SOON)
}

/// Returns the standard output of a command that has succeeded without a warning.
fn quiet(ran: Ran) -> String {
    let mut said = ran.stderr.lines();
    assert!(
        ran.code == Some(0) && said.all(|line| line.starts_with(" Tasks run in sandboxes")),
        "{ran:?}"
    );
    ran.stdout
}

/// Returns the options that a message says to add.
fn hint(ran: &Ran) -> &str {
    let (_, options) = ran
        .stderr
        .split_once(" add ")
        .unwrap_or_else(|| panic!("{ran:?}"));
    let line = options.lines().next().unwrap_or_default();
    line.trim_end_matches(" or --in-place")
}
