//! Tests how operators inspect and reconfigure a running federation or site.

use std::fs;
use std::process::Command;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult, run_to_end};
use crate::wait::{LONG, SOON, until, until_true};

/// Joins the federation, storing the keys in `dir`. Returns the `--keys` option for that directory.
fn join(fixture: &Fixture, master: &str, dir: &str, invitation: &str) -> String {
    let invited = fixture.run(format!("key invite --address {master} {invitation}"), SOON);
    fixture.write("token", invited.ended_with(0).stdout);
    let keys = format!("--keys {}", fixture.path(dir).display());
    fixture.run(format!("join {keys} --token-file token"), SOON).ended_with(0);
    keys
}

#[test]
fn joining_again_adds_a_role_unless_replace_is_given() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let keys = join(&fixture, &address, "nd", "--role foreman --site nd");
    join(&fixture, &address, "nd", "--role catalog --site nd");
    join(&fixture, &address, "nd", "--role submitter --name carol");

    let mut replica =
        Daemon::listening(&fixture, "replica", format!("catalog start --site nd --new {keys}"));
    let mut foreman = Daemon::listening(
        &fixture,
        "foreman",
        format!("foreman --site nd --parent {address} {keys}"),
    );
    let _worker =
        Daemon::mute(&fixture, "worker", format!("worker {} --site nd {keys}", foreman.address()));
    let result = fixture.run(format!("submit --master {address} {keys} --wait echo here"), LONG);

    // `submit` prints the task's id, followed by its output.
    assert_eq!(result.ended_with(0).stdout, "1\nhere\n");
    fixture
        .run(format!("catalog status --catalog {} {keys}", replica.address()), SOON)
        .ended_with(0);
    let key_list = fixture.run("key list", SOON).ended_with(0).stdout;
    assert!(
        key_list.lines().any(|line| line.contains("/carol") && line.contains(" 127.0.0.1 ")),
        "{key_list}"
    );
    let invited = fixture.run(format!("key invite --address {address} --role observer"), SOON);
    fixture.write("token", invited.ended_with(0).stdout);
    let replaced = fixture.run(format!("join {keys} --token-file token --replace"), SOON);
    // `join` prints "It stays ..." if the host keeps earlier roles. `--replace` drops them.
    assert!(!replaced.ended_with(0).stdout.contains("It stays"));
}

#[test]
fn a_submitter_takes_only_their_own_outputs_as_inputs() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let _worker = Daemon::mute(&fixture, "worker", format!("worker {address}"));
    let [one, two] = ["one", "two"]
        .map(|name| join(&fixture, &address, name, &format!("--role submitter --name {name}")));
    let submit = |keys: &str, rest: &str| {
        fixture.run(format!("submit --master {address} {keys} {rest}"), LONG)
    };
    let task = submit(&one, "--output made -- sh -c 'echo private > made'").ended_with(0).stdout;
    let read = format!("--wait --input-from {}:made cat made", task.trim());

    let refused = submit(&two, &read);
    let allowed = submit(&one, &read);

    assert!(refused.code != Some(0) && refused.stderr.contains("another person's"), "{refused:?}");
    assert_eq!(allowed.ended_with(0).stdout, "2\nprivate\n");
}

#[test]
fn site_drain_covers_all_projects_and_lost_sites_can_be_forgotten() {
    let fixture = Fixture::new();
    let mut masters = ["p", "q"].map(|name| Daemon::master(&fixture, name));
    let parents =
        masters.each_mut().map(|master| format!("--parent {}", master.address())).join(" ");
    let line = format!("foreman --site nd {parents} --listen 127.0.0.1:0");
    let mut foreman = Daemon::spawn_with_state(&fixture, "foreman", line);
    let port = until("the foreman listens", SOON, || {
        fs::read_to_string(fixture.path("state/foremen/nd/port")).ok()
    });
    let _worker = Daemon::mute(
        &fixture,
        "worker",
        format!("worker 127.0.0.1:{} --site nd --name node7", port.trim()),
    );
    let run = |line: &str| -> RunResult { fixture.run(line, LONG) };
    run("submit --project p --wait true").ended_with(0);

    let misspelt = run("drain --project p node77").ended_with(0).stderr;
    let drained = run("drain --site nd node7").ended_with(0).stderr;

    assert!(
        misspelt.contains("has the name node77") && misspelt.contains("project p only"),
        "{misspelt}"
    );
    assert_eq!(drained, "This covers all projects at this site.\n");
    for project in ["p", "q"] {
        until_true("the status shows the drain", SOON, || {
            run(&format!("status --project {project}")).stdout.contains("node7 is drained")
        });
        run(&format!("submit --project {project} true")).ended_with(0);
        until_true("the task has no worker", SOON, || {
            run(&format!("status --project {project}")).stdout.contains("have refused the task")
        });
    }
    // A project's owner cannot undo a drain that the site has ordered.
    let by_owner = run("undrain --project p node7").ended_with(0).stderr;
    assert!(by_owner.contains("the site nd has drained node7"), "{by_owner}");
    run("undrain --site nd node7").ended_with(0);
    for project in ["p", "q"] {
        run(&format!("wait --project {project} all")).ended_with(0);
    }

    // A site cannot be forgotten while it is connected.
    run("site forget --project p nd").ended_with(1);
    foreman.stop();
    let is_lost = || run("status --project p").stdout.contains("site nd is lost");
    until_true("the site is lost", LONG, is_lost);
    masters[0].kill_and_start();
    until_true("the restarted master shows the lost site", LONG, is_lost);
    // The network check fails until the lost site is forgotten.
    run("net check --all --project p").ended_with(1);
    run("site forget --project p nd").ended_with(0);
    assert!(!is_lost());
    run("net check --all --project p").ended_with(0);
}

#[test]
fn prometheus_accepts_the_alert_rules() {
    let mut check = Command::new("promtool");
    check.args([
        "check",
        "rules",
        concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/monitoring/alerts.yml"),
    ]);
    if Command::new("promtool").arg("--version").output().is_err() {
        return muster_testkit::skip("alert rules", "promtool is not installed");
    }

    run_to_end(check, SOON).ended_with(0);
}
