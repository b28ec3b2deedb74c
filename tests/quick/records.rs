//! Tests that the record of a submit is durable, and that an unreadable record is reported.

use std::fs;

use crate::fixture::{Fixture, Running};
use crate::wait::LONG;
use crate::waits::{run, start_project};

#[test]
fn submit_syncs_its_record_and_the_index() {
    if !muster_testkit::require_program("synced records", "strace") {
        return;
    }
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    let strace = ["strace", "-fy", "-e", "trace=fsync,fdatasync"].map(str::to_owned);

    let submit = fixture.muster_within(&strace, "submit true");
    let calls = Running::start(submit).finish(LONG).ended_with(0).stderr;

    for path in ["/records/1>", "/records>", "/records/masters/"] {
        assert!(calls.contains(path), "{path}: {calls}");
    }
}

#[test]
fn an_unreadable_record_fails_only_the_commands_that_need_it() {
    let fixture = Fixture::new();
    let _daemons = start_project(&fixture);
    run(&fixture, "submit echo result", 0);
    let path = fixture.path("state/records/1");
    let record = fs::read_to_string(&path).expect("the record is readable");
    fixture.write("other/notes", "");

    for damaged in ["", &record[..20], &record.replacen('\n', "\ngarbage\n", 1)] {
        let file = fs::write(&path, damaged).and_then(|()| fs::File::open(&path));
        // An empty record of this moment might still be being created, which costs a second.
        file.and_then(|file| file.set_modified(file.metadata()?.modified()? - LONG))
            .expect("the record is overwritten");

        for line in ["wait .", "retry .", "logs .", "runs"] {
            let stderr = run(&fixture, line, 1).stderr;
            assert!(stderr.contains("records/1") && stderr.contains("delete it"), "{stderr}");
        }
        for line in ["submit --output out touch out", "wait .", "logs .", "status"] {
            let mut elsewhere = fixture.muster(line);
            elsewhere.current_dir(fixture.work().join("other"));
            Running::start(elsewhere).finish(LONG).ended_with(0);
        }
    }
    fs::remove_file(&path).expect("the record is removed");
    assert_eq!(run(&fixture, "wait all", 0).stdout, "result\n");
}

#[test]
fn names_with_quotes_and_backslashes_survive_the_logs() {
    let fixture = Fixture::new();
    let (mut master, _worker) = start_project(&fixture);
    fixture.write("names", "\"a\"\nb\\c\n");
    fixture.write("job", "true");
    run(&fixture, "submit --wait --output {}.out sh job {} :::: names", 1);
    assert!(master.stop().success());
    master.start();

    assert_eq!(run(&fixture, "status --json --tasks failed", 0).json_lines().len(), 2);
    fixture.write("job", "echo made > \"$1.out\"");
    run(&fixture, "retry .", 0);
    run(&fixture, "wait .", 0);
    assert_eq!(["\"a\".out", "b\\c.out"].map(|name| fixture.read(name)), ["made\n"; 2]);
}
