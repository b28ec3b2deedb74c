//! Tests that `muster makeflow` reruns a rule whenever the rule's result could differ, and never
//! deletes the user's own files. The last test checks reruns of `allpairs` and `wavefront`.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Command;
use std::time::{Duration, SystemTime};

use crate::fixture::{Fixture, Running};
use crate::wait::{LONG, until_true};

const YEAR_2200_SECONDS: u64 = 7_258_118_400;

#[test]
fn a_rule_runs_again_after_its_input_is_replaced_by_an_older_file() {
    let fixture = Fixture::new();
    fixture.write("Makeflow", "b: a\n\tcat a > b\n");
    fixture.write("a", "one");
    assert_eq!(make(&fixture), "one");
    fixture.write("a", "two");
    set_mtime(&fixture, "a", SystemTime::UNIX_EPOCH + Duration::from_secs(1_000));
    assert_eq!(make(&fixture), "two");
}

#[test]
fn a_rule_runs_again_after_a_variable_has_changed() {
    let fixture = Fixture::new();
    for word in ["one", "two"] {
        fixture.write("Makeflow", format!("export WORD={word}\nb:\n\tprintenv WORD > b\n"));
        assert_eq!(make(&fixture).trim(), word);
    }
}

#[test]
fn a_rule_runs_again_if_its_input_has_changed_while_it_ran() {
    let fixture = Fixture::new();
    fixture.write(
        "Makeflow",
        // In its first run, the rule overwrites its own input after reading it.
        "b: a\n\tcat a > b; grep -q later a || printf later > a\n",
    );
    fixture.write("a", "one");
    assert_eq!(make(&fixture), "one");
    assert_eq!(make(&fixture), "later");
}

#[test]
fn a_rule_runs_again_after_a_change_deep_in_its_directory() {
    let fixture = Fixture::new();
    fs::create_dir_all(fixture.work().join("d/e")).expect("new directories");
    fixture.write("Makeflow", "b: d\n\tcat d/e/a > b\n");
    fixture.write("d/e/a", "one");
    assert_eq!(make(&fixture), "one");
    assert_up_to_date(&fixture);
    let output_mtime =
        fs::metadata(fixture.work().join("b")).and_then(|metadata| metadata.modified());
    let output_mtime = output_mtime.expect("the output exists");
    fixture.write("d/e/a", "two");
    set_mtime(&fixture, "d/e/a", output_mtime + Duration::from_secs(1));
    assert_eq!(make(&fixture), "two");
}

#[test]
fn rule_reruns_after_only_its_predecessor_was_rerun() {
    let fixture = Fixture::new();
    let rule_m = "m: a\n\tcat a > m\n";
    let rule_b = "b: m\n\tcat m > b\n";
    fixture.write("Makeflow", [rule_m, rule_b].concat());
    fixture.write("a", "one");
    assert_eq!(make(&fixture), "one");
    fixture.write("a", "later");
    fixture.write("Makeflow", rule_m);
    make(&fixture);
    fixture.write("Makeflow", [rule_m, rule_b].concat());
    assert_eq!(make(&fixture), "later");
}

#[test]
fn a_workflow_stays_complete_when_times_are_cut_to_seconds() {
    let fixture = Fixture::new();
    fixture.write("Makeflow", "b: a\n\tcat a > b\n");
    fixture.write("a", "one");
    set_mtime(&fixture, "a", SystemTime::UNIX_EPOCH + Duration::from_millis(1_500));
    make(&fixture);
    set_mtime(&fixture, "a", SystemTime::UNIX_EPOCH + Duration::from_secs(1));
    assert_up_to_date(&fixture);
}

#[test]
fn a_rule_runs_again_after_a_file_of_its_directory_is_replaced_by_an_older_one() {
    let fixture = Fixture::new();
    fixture.write("Makeflow", "b: d\n\tcat d/a > b; touch d/cache\n");
    fixture.write("d/a", "one");
    assert_eq!(make(&fixture), "one");
    assert_up_to_date(&fixture);
    fixture.write("d/a", "two");
    set_mtime(&fixture, "d/a", SystemTime::UNIX_EPOCH + Duration::from_secs(1_000));
    assert_eq!(make(&fixture), "two");
}

#[test]
fn source_directory_may_hold_outputs_and_future_timestamps() {
    let fixture = Fixture::new();
    fixture.write("Makeflow", "b d/out: d\n\tcat d/*.in > b; touch d/out\n");
    fixture.write("d/1.in", "one");
    fixture.write("d/2.in", "two");
    set_mtime(&fixture, "d/1.in", SystemTime::UNIX_EPOCH + Duration::from_secs(YEAR_2200_SECONDS));
    assert_eq!(make(&fixture), "onetwo");
    assert_up_to_date(&fixture);
    fs::remove_file(fixture.work().join("d/2.in")).expect("the path exists");
    assert_eq!(make(&fixture), "one");
}

#[test]
fn an_output_directory_may_be_a_link_be_read_only_or_hold_a_source() {
    let fixture = Fixture::new();
    fixture.write("scratch/in", "source\n");
    std::os::unix::fs::symlink("scratch", fixture.work().join("d")).expect("a new link");
    for word in ["one", "two"] {
        let rules = format!(
            "d: d/in\n\tcat d/in >> d/x; echo {word} >> d/x\n\
             e:\n\tmkdir e; echo {word} > e/x; chmod a-w e\n\
             b: d e\n\tcat d/x e/x > b\n"
        );
        fixture.write("Makeflow", rules);
        // The rule appends to `d/x`, so this also shows that the old `d/x` was removed first.
        assert_eq!(make(&fixture), format!("source\n{word}\n{word}\n"));
    }
    fixture.run("makeflow --clean", LONG).ended_with(0);
    assert!(!fixture.work().join("e").exists());
}

#[test]
fn edited_outputs_and_older_files_survive_reruns_and_cleaning() {
    for commands in [&["makeflow"][..], &["makeflow --clean", "makeflow"]] {
        let fixture = Fixture::new();
        let rules =
            "a:\n\techo made > a\nd:\n\techo made | tee d/x > d/y\nb: a d\n\tcat a d/* > b\n";
        fixture.write("Makeflow", rules);
        fixture.write("d/older", "mine\n");
        let clean_result = make(&fixture);
        fixture.write("a", "edited a");
        fixture.write("d/x", "edited x");

        for command in commands {
            let result = fixture.run(*command, LONG).ended_with(0);
            assert!(result.stderr.contains("d/x"), "{result:?}");
            let has_run = *command == "makeflow";
            assert_eq!(["b", "d/y"].map(|name| fixture.work().join(name).exists()), [has_run; 2]);
        }

        assert_eq!(fixture.read("b"), clean_result);
        let kept = ["makeflow.edited/1/a", "makeflow.edited/1/d/x"].map(|name| fixture.read(name));
        assert_eq!(kept, ["edited a", "edited x"]);
    }
}

#[test]
fn garbage_collection_keeps_an_edited_file() {
    let fixture = Fixture::new();
    fixture.write("Makeflow", "m:\n\techo made > m\nb: m\n\tcp m b; echo edited >> m\n");

    fixture.run("makeflow --gc ref_cnt", LONG).ended_with(0);

    assert_eq!(fixture.read("m"), "made\nedited\n");
}

#[test]
fn user_files_survive_failures_and_garbage_collection() {
    let fixture = Fixture::new();
    fixture.write("Makeflow", "a:\n\tfalse\nd:\n\techo 1 > d/x\nb: d\n\tcat d/x > b\n");
    fixture.write("a", "mine");
    fixture.write("d/notes", "mine");
    for _ in 0..2 {
        fixture.run("makeflow -r 1 --gc ref_cnt", LONG).ended_with(1);
        assert_eq!([fixture.read("a"), fixture.read("d/notes")], ["mine"; 2]);
    }
}

#[test]
fn user_directory_at_a_former_output_path_is_kept() {
    for (old_command, code) in [("false", 1), ("echo 1 > d", 0)] {
        let fixture = Fixture::new();
        fixture.write("Makeflow", format!("d:\n\t{old_command}\n"));
        fixture.run("makeflow", LONG).ended_with(code);
        fs::remove_file(fixture.work().join("d")).ok();
        fixture.write("d/notes", "mine");
        for (word, options) in [("one", ""), ("two", "--sandbox")] {
            let rules = format!("d:\n\tmkdir -p d; echo {word} >> d/x\n");
            fixture.write("Makeflow", rules);
            fixture.run(format!("makeflow {options}"), LONG).ended_with(0);
            assert_eq!(fixture.read("d/x"), format!("{word}\n"));
            assert_eq!(fixture.read("d/notes"), "mine");
        }
    }
}

#[test]
fn a_rule_sees_what_the_user_has_put_into_its_directory() {
    for declared in ["d/settings", ""] {
        let fixture = Fixture::new();
        fixture.write("Makeflow", "d:\n\tmkdir -p d; touch d/x\n");
        fixture.run("makeflow", LONG).ended_with(0);
        fixture.write("d/settings", "mine\n");
        // The rule either names the file in its command, or declares it and reads it through a
        // pattern.
        let read = if declared.is_empty() { "d/settings" } else { "d/s*" };
        let rules =
            format!("d: {declared}\n\tmkdir -p d; cat {read} | sort > d/x\nb: d\n\tcp d/x b\n");
        fixture.write("Makeflow", rules);
        assert_eq!(make(&fixture), "mine\n");
    }
}

#[test]
fn a_sandbox_gives_the_same_files_as_the_users_directory() {
    for rule in [
        "out/a: tpl\n\tcp -r tpl out",
        "out/a: tpl/a\n\tcp -r tpl out && echo more >> out/a",
        "out/a: tpl tpl/a\n\tcp -r tpl out && sed -i s/one/two/ out/a",
        "out/a: tpl\n\tcp -r tpl work && cat work/near work/sub/up > out/a && rm -r work/*",
        "out/a: tpl\n\tcp -r tpl work && echo more >> work/near && cp work/a out/a",
        "out/a: HERE/tpl/a\n\tcp HERE/tpl/a out/a",
    ] {
        let [plain, sandboxed] = ["makeflow", "makeflow --sandbox"].map(|command| {
            let fixture = Fixture::new();
            let work = fixture.work();
            fixture.write("tpl/a", "one\n");
            fs::create_dir(work.join("tpl/sub")).unwrap();
            symlink("a", work.join("tpl/near")).unwrap();
            symlink("../a", work.join("tpl/sub/up")).unwrap();
            fixture.write("Makeflow", rule.replace("HERE", work.to_str().unwrap()) + "\n");

            fixture.run(command, LONG).ended_with(0);

            assert_eq!(fixture.read("tpl/a"), "one\n", "{command}: {rule}");
            assert!(!work.join("out/a").is_symlink(), "{command}: {rule}");
            assert!(fixture.run(command, LONG).stderr.contains("nothing left to do"), "{rule}");
            fixture.read("out/a")
        });
        assert_eq!(plain, sandboxed, "{rule}");
    }
}

#[test]
fn an_edit_in_a_source_directory_during_its_rule_is_noticed() {
    for options in ["", "--sandbox"] {
        let fixture = Fixture::new();
        let command = format!("makeflow {options}");
        fixture.write("d/a", "one");
        // The rule stands in for a user who edits the file after it was read.
        let edit = format!("printf later > {}/d/a", fixture.work().display());
        fixture.write("Makeflow", format!("b: d\n\tcat d/a > b; sleep 0.1; {edit}\n"));

        let first = fixture.run(command.as_str(), LONG).ended_with(0);
        assert!(first.stderr.contains("source directory d changed"), "{first:?}");
        if options.is_empty() {
            // The rule may have written the file, so only the warning's advice repeats the rule.
            assert!(
                Command::new("touch").arg(fixture.work().join("d")).status().unwrap().success()
            );
        }
        fixture.run(command.as_str(), LONG).ended_with(0);

        assert_eq!(fixture.read("b"), "later", "{command}");
    }
}

#[test]
fn an_interrupted_workflow_warns_of_an_edit_in_a_source_directory() {
    let fixture = Fixture::new();
    fixture.write("d/a", "one");
    let edit = "b: d\n\tcat d/a > b; printf later > d/a\n";
    fixture.write("Makeflow", format!("{edit}c: b\n\tkill -INT \\$PPID; exec sleep 600\n"));
    let interrupted = fixture.run("makeflow", LONG).ended_with(130);
    assert!(interrupted.stderr.contains("source directory d changed"), "{interrupted:?}");
}

#[test]
fn pythons_cache_in_a_source_directory_is_no_change() {
    let fixture = Fixture::new();
    fixture.write("d/a", "one");
    fixture.write(
        "Makeflow",
        "b: d\n\ttouch b\nc: b d\n\tsleep 0.1; mkdir -p d/__pycache__; touch d/__pycache__/a c\n",
    );
    let first = fixture.run("makeflow", LONG).ended_with(0);
    assert!(!first.stderr.contains("warning"), "{first:?}");
    assert_up_to_date(&fixture);
}

#[test]
fn an_output_may_become_a_directory_and_be_moved_behind_a_link() {
    let fixture = Fixture::new();
    fixture.write("Makeflow", "d:\n\techo 1 > d\n");
    fixture.run("makeflow", LONG).ended_with(0);
    fixture.write("Makeflow", "d/x:\n\techo 1 > d/x\n");
    fixture.run("makeflow", LONG).ended_with(0);
    let work = fixture.work();
    for word in ["one", "two", "three"] {
        fixture.write("Makeflow", format!("e:\n\tmkdir -p e; echo {word} >> e/x\n"));
        fixture.run("makeflow", LONG).ended_with(0);
        if word == "one" {
            fs::rename(work.join("e"), work.join("scratch")).expect("the path exists");
            std::os::unix::fs::symlink("scratch", work.join("e")).expect("a new link");
        }
        assert_eq!(fixture.read("scratch/x"), format!("{word}\n"));
    }
}

#[test]
fn wrappers_and_variables_reach_the_rules_of_nested_workflows() {
    let fixture = Fixture::new();
    fixture.write("inner", "m:\n\tprintenv V W X > m\nb: m\n\tcp m b\n");
    let mut last_script = "";
    // Each row changes one value: the exported `V`, the wrapper's `W`, or the wrapper script's `X`.
    for [variable, wrapper, script] in
        [["1", "1", "1"], ["2", "1", "1"], ["2", "2", "1"], ["2", "2", "22"]]
    {
        fixture.write("Makeflow", format!("export V={variable}\nb: inner\n\tMAKEFLOW inner\n"));
        // Rewrite the script only if it changes, so that its timestamp does not cause the rerun.
        if std::mem::replace(&mut last_script, script) != script {
            fixture.write("wrap", format!("X={script} exec \"$@\""));
        }
        let line = format!("makeflow --wrapper 'env W={wrapper} sh wrap' --wrapper-input wrap");
        fixture.run(line.as_str(), LONG).ended_with(0);
        assert_eq!(fixture.read("b"), format!("{variable}\n{wrapper}\n{script}\n"));
        let again = fixture.run(line.as_str(), LONG).ended_with(0);
        assert!(again.stderr.contains("nothing left to do"), "{again:?}");
    }
    fixture.run("makeflow --clean", LONG).ended_with(0);
    for name in ["m", "b", "inner.makeflowlog"] {
        assert!(!fixture.work().join(name).exists(), "{name}");
    }
}

#[test]
fn garbage_collection_keeps_user_files_in_an_output_directory() {
    let fixture = Fixture::new();
    fixture.write("d/notes", "mine\n");
    fixture.write("Makeflow", "d:\n\techo 1 > d/x\nb: d/notes d/x\n\tcat d/notes d/x > b\n");
    fixture.run("makeflow --gc ref_cnt", LONG).ended_with(0);
    assert_eq!([fixture.read("b"), fixture.read("d/notes")], ["mine\n1\n", "mine\n"]);
    assert!(!fixture.work().join("d/x").exists());
}

#[test]
fn an_output_may_change_between_a_directory_and_a_file_in_it() {
    for outputs in [["d", "d/x"], ["d/x", "d"]] {
        let fixture = Fixture::new();
        for output in outputs {
            fixture.write("Makeflow", format!("{output}:\n\tmkdir d && echo 1 >> d/x\n"));
            fixture.run("makeflow", LONG).ended_with(0);
            assert_eq!(fixture.read("d/x"), "1\n");
        }
    }
}

#[test]
fn leftover_rule_process_is_killed_even_after_an_edit() {
    let fixture = Fixture::new();
    fixture.write(
        "Makeflow",
        // The rule writes its PID to the file `pid`, and sleeps.
        "b:\n\techo \\$\\$ > new; mv new pid; exec sleep 600\n",
    );
    let mut killed = Running::start(fixture.muster("makeflow"));
    let log =
        || fs::read_to_string(fixture.work().join("Makeflow.makeflowlog")).unwrap_or_default();
    until_true("the log has the rule's process", LONG, || {
        fixture.work().join("pid").exists()
            && log().contains(&format!(" {} ", fixture.read("pid").trim()))
    });
    killed.child().kill().expect("makeflow is running");
    killed.child().wait().expect("the system call succeeds");
    // The new rule reads the old process's command line, so `b` is empty if that process is gone.
    fixture.write("Makeflow", "b:\n\tcat /proc/`cat pid`/cmdline > b; true\n");
    assert_eq!(make(&fixture), "");
}

#[test]
fn a_log_that_is_not_understood_is_refused() {
    let fixture = Fixture::new();
    fixture.write("Makeflow", "b:\n\techo 1 >> b\n");
    make(&fixture);
    let log = fixture.read("Makeflow.makeflowlog");
    let utf16_log = Vec::from_iter(log.encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in [utf16_log, b"notes\n".to_vec()] {
        fixture.write("Makeflow.makeflowlog", bytes);
        fixture.run("makeflow", LONG).ended_with(2);
        assert_eq!(fixture.read("b"), "1\n");
    }
}

#[test]
fn tables_are_computed_again_after_their_data_have_changed() {
    let fixture = Fixture::new();
    let earlier = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000);
    fixture.write("x", "1");
    fixture.write("list", "x\ny\n");
    fixture.write("add", "#!/bin/sh\necho $(($(cat $3) + $(cat $4) + $(cat $5)))\n");
    fs::set_permissions(fixture.work().join("add"), Permissions::from_mode(0o755))
        .expect("the system call succeeds");
    for value in [1, 2] {
        fixture.write("y", value.to_string());
        fixture.write("borders", format!("0 0 {value}\n0 1 {value}\n1 0 {value}\n"));
        fixture.run("allpairs -o pairs list list BITWISE", LONG).ended_with(0);
        fixture.run("wavefront ./add 1 1 borders cells", LONG).ended_with(0);
        // `BITWISE` gives 0 while `x` equals `y`, and 1 after `y` has changed. The wavefront's only
        // cell is the sum of its three border cells.
        let pairs = fixture.read("pairs");
        assert!(pairs.contains(&format!("x\ty\t{}\n", value - 1)), "{pairs}");
        assert_eq!(pairs.lines().count(), 4);
        assert_eq!(fixture.read("cells"), format!("1 1 {}\n", 3 * value));
        // Backdate the files, so that the next change is newer even with coarse timestamps.
        for name in ["x", "add", "pairs", "cells"] {
            set_mtime(&fixture, name, earlier);
        }
    }
    // The results of the first round were moved aside.
    assert_eq!(fixture.read("cells.outdated"), "1 1 3\n");
}

/// Runs the workflow, and returns the contents of its output `b`.
fn make(fixture: &Fixture) -> String {
    fixture.run("makeflow", LONG).ended_with(0);
    fixture.read("b")
}

fn assert_up_to_date(fixture: &Fixture) {
    let result = fixture.run("makeflow", LONG).ended_with(0);
    assert!(result.stderr.contains("nothing left to do"), "{result:?}");
}

fn set_mtime(fixture: &Fixture, name: &str, time: SystemTime) {
    let file = File::open(fixture.work().join(name)).expect("the file exists");
    file.set_modified(time).expect("the file is ours");
}
