//! Runs `muster demo federation` with faults that its checks must notice. The demo's own tests show
//! that each check can fail.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use crate::fixture::{Fixture, Running};
use crate::wait::{LONG, SOON, until};

#[test]
fn wrong_answers_fail_their_checks_and_give_exit_status_1() {
    let fixture = Fixture::new();
    // The first task of the scan reads the wrong record.
    let dd = "#!/bin/sh\nexec /bin/dd \"$@\" $([ \"$3\" != skip=0 ] || echo skip=1)\n";
    fixture.write("bin/dd", dd);
    fs::set_permissions(fixture.work().join("bin/dd"), Permissions::from_mode(0o755)).unwrap();
    let mut demo = fixture.muster("demo federation");
    demo.env("PATH", format!("{}/bin:/usr/bin:/bin", fixture.work().display()));
    let demo = Running::start(demo);
    // The tasks have their inputs by the time one hangs. Change the undisturbed run's protein.
    let work_dir = until("the first round is nearly over", SOON, || {
        let dir = fs::read_dir(fixture.path("state/runs")).ok()?.next()?.ok()?.path();
        dir.join("hang-start").exists().then_some(dir)
    });
    let protein = fs::read_to_string(work_dir.join("ubiquitin-ca.pdb")).unwrap();
    let changed = protein.replacen("26.266", "26.366", 1);
    assert_ne!(changed, protein);
    fs::write(work_dir.join("changed.pdb"), changed).unwrap();
    fs::rename(work_dir.join("changed.pdb"), work_dir.join("ubiquitin-ca.pdb")).unwrap();

    let result = demo.finish(LONG).ended_with(1);

    for line in [
        "not ok: one outcome for each task: in scan, t1 read a wrong record (failures: 1)",
        "not ok: the energies of an undisturbed run: a task of round ",
        "\nok: one transfer of the input to each site",
    ] {
        assert!(result.stdout.contains(line), "no {line:?} in {result:?}");
    }
    assert!(fixture.read("muster-demo/logs/master-scan.log").contains("ready"));
}

#[test]
fn the_options_of_the_other_demo_are_refused() {
    Fixture::new().run("demo federation --workers 9", SOON).ended_with(2).reported("MU0502");
}
