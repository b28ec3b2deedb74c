//! Tests `muster master backup` and `restore`.

use std::fs;

use crate::fixture::{Running, sh};
use crate::hosts::Hosts;
use crate::wait::{LONG, SOON, until_true};

#[test]
fn backup_preserves_open_tasks_results_and_history() {
    let hosts = Hosts::new();
    let owner = hosts.host("owner");
    let mut master = owner.start("p", "master --project p");
    let mut worker = owner.start("worker", format!("worker {}", master.address));
    // At the time of the backup, task 1 is delivered, task 2 has an undelivered result, and task 3
    // is open. Task 4 is submitted after the backup, so the restore loses it.
    owner.output("submit --wait true");
    owner.output(format!("submit --output made -- {}", sh("seq 100000 > made")));
    until_true("the result is there", SOON, || {
        owner.status("p").unwrap()["tasks"]["undelivered"] == 1
    });
    worker.stop();
    owner.write("input", "of the open task\n");
    owner.output("submit --input input cat input");

    let backup_summary = owner.run("master backup file --json").ended_with(0).json();
    owner.output("submit true");
    master.kill();
    fs::remove_dir_all(owner.master_dir("p")).unwrap();
    let restore_output = owner.output("master restore file");

    assert_eq!(
        ["submitted", "open", "undelivered", "files"].map(|field| &backup_summary[field]),
        [3, 1, 1, 2]
    );
    assert!(
        restore_output
            .contains("3 submitted, the last is 3; 1 open, 2 ended, 1 with undelivered results"),
        "{restore_output}"
    );
    // Start the master with the command that `restore` has printed.
    let master =
        owner.start("restored", restore_output.rsplit_once("with: muster ").unwrap().1.trim());
    let _worker = owner.start("fresh", format!("worker {}", master.address));
    assert_eq!(owner.output("wait 2"), "");
    assert_eq!(fs::read_to_string(owner.home.join("made")).unwrap().lines().count(), 100_000);
    assert_eq!(owner.output("wait 3"), "of the open task\n");
    assert!(owner.output("status --tasks 1").contains("done"));
    // MU0319 says that the master has lost the task.
    assert!(owner.run("wait 4").ended_with(1).stderr.contains("MU0319"));
}

#[test]
fn redelivery_after_restore_keeps_newer_files() {
    // Test both `muster submit` and `muster run --on`. They differ because only `muster submit`
    // keeps a record of the submission on the user's computer.
    for (submit, wait_command) in [("submit", Some("wait 1")), ("run --on p", None)] {
        let hosts = Hosts::new();
        let owner = hosts.host("owner");
        let mut master = owner.start("p", "master --project p");
        let write = |text| sh(&format!("echo {text} > result; echo same > same"));
        let outputs = "--sandbox --output result --output same --";
        let first = Running::start(owner.muster(format!("{submit} {outputs} {}", write("old"))));
        until_true("the task is there", SOON, || {
            owner.status("p").unwrap()["tasks"]["submitted"] == 1
        });
        owner.output("master backup file");
        let mut worker = owner.start("worker", format!("worker {}", master.address));
        first.finish(LONG).ended_with(0);
        wait_command.map(|line| owner.output(line));
        owner.output(format!("submit --wait {outputs} {}", write("new")));
        worker.stop();
        master.kill();
        fs::remove_dir_all(owner.master_dir("p")).unwrap();
        owner.output("master restore file");
        let master = owner.start("restored", "master --project p --take-over");
        let _worker = owner.start("fresh", format!("worker {}", master.address));
        owner.output("submit true");

        // The restored master runs task 1 again. Its `result` differs from the newer file, so it is
        // saved as `result.t1`. The file `same` is identical and needs no such copy.
        owner.run("wait all");

        let read = |name| fs::read_to_string(owner.home.join(name)).ok();
        assert_eq!(read("result").unwrap(), "new\n", "{submit}");
        assert_eq!(read("result.t1").unwrap(), "old\n", "{submit}");
        assert_eq!(read("same.t1"), None, "{submit}");
    }
}

#[test]
fn damaged_backup_is_rejected_and_nothing_is_overwritten() {
    let hosts = Hosts::new();
    let owner = hosts.host("owner");
    let _master = owner.start("p", "master --project p");
    owner.write("input", &"data".repeat(1_000));
    owner.output("submit --input input true");
    owner.output("master backup file");
    owner.output("master backup file");
    let backup = fs::read(owner.home.join("file")).unwrap();

    // A backup may replace an earlier backup, as above, but no other file.
    owner.run("master backup input").ended_with(1);
    assert_eq!(fs::metadata(owner.home.join("input")).unwrap().len(), 4_000);
    // A restore refuses an existing state directory, and a backup of another project.
    assert!(owner.run("master restore file").ended_with(1).stderr.contains("is not empty"));
    owner.run("master restore file --project q --state-dir new").ended_with(1);
    let flip_byte =
        |offset: usize| [&backup[..offset], &[!backup[offset]], &backup[offset + 1..]].concat();
    let offsets = (0..backup.len()).step_by(backup.len() / 12).chain([backup.len() - 1]);
    for damaged in offsets
        .flat_map(|offset| [flip_byte(offset), backup[..offset].to_vec()])
        .chain([backup.repeat(2)])
    {
        fs::write(owner.home.join("damaged"), damaged).unwrap();

        owner.run("master restore damaged --state-dir new").ended_with(1);

        assert!(!owner.home.join("new").exists());
    }
}
