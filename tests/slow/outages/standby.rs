//! Tests failover between a primary master and its standby, which mirrors the primary's state on
//! another host.

use std::fs;

use rustix::process::Signal;

use crate::fixture::{Running, is_soak, sh};
use crate::hosts::{Host, Hosts, Process};
use crate::wait::{LONG, SOON, until, until_true};

/// Two hosts that each run a master for project `p`, plus the owner's host, which runs the catalog
/// and a site.
struct Pair<'a> {
    owner: Host<'a>,
    catalog: Process<'a>,
    _site: [Process<'a>; 2],
    hosts: [Host<'a>; 2],
    masters: [Process<'a>; 2],
}

/// Starts the first master as the primary and the second as its standby, and waits until they are
/// in sync.
fn start(hosts: &Hosts) -> Pair<'_> {
    let (owner, catalog) = hosts.owner_with_catalog();
    let [a, b] = ["a", "b"].map(|name| hosts.host(name));
    owner.invite(&a, "--role master --name a");
    owner.invite(&b, "--role master --name b");
    let primary = a.start_registered("p");
    owner.output("master allow-standby b --project p");
    let standby = b.start("p", "master --project p --standby");
    let foreman = owner.start("foreman", "foreman --site lab");
    let worker =
        owner.start("worker", format!("worker {} --site lab --cores 2 --trust a", foreman.address));
    wait_for_state(&owner, "in_sync");
    Pair { owner, catalog, _site: [foreman, worker], hosts: [a, b], masters: [primary, standby] }
}

fn wait_for_state(host: &Host<'_>, state: &str) {
    until_true(&format!("the standby is {state}"), LONG, || {
        host.status("p").is_some_and(|status| status["standby"]["state"] == state)
    });
}

fn lines(host: &Host<'_>, name: &str) -> Vec<String> {
    let text = fs::read_to_string(host.home.join(name)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

#[test]
fn m15_a_waiting_run_gets_all_results_although_each_primary_loses_its_disk() {
    let hosts = Hosts::new();
    let mut pair = start(&hosts);
    let owner = &pair.owner;
    let failovers = if is_soak() { 5 } else { 2 };
    let tasks = 120;
    (1..=tasks).for_each(|n| owner.write(&format!("{n}.in"), &format!("input {n}\n")));
    // Release the tasks in batches, so that each primary is killed with waiting, running and
    // finished tasks. With batches of 40, a task waits for the file `gate0` if fewer than 40 tasks
    // have run, for `gate1` if fewer than 80 have, and so on. The gate does not depend on the
    // task's number, because tasks may start out of order.
    owner.write("runs", "");
    let home = owner.home.display();
    let batch_size = tasks / (failovers + 1);
    let script = format!(
        "until [ -e {home}/gate$(($(wc -l < {home}/runs) / {batch_size})) ]; do sleep 0.05; done; echo {{}} >> {home}/runs; cat {{}}.in {{}}.in > {{}}.out"
    );
    let run = Running::start(owner.muster(format!(
        "run --on p --array 1-{tasks} --input {{}}.in --output {{}}.out -- {}",
        sh(&script)
    )));

    for failover in 0..failovers {
        owner.write(&format!("gate{failover}"), "");
        until_true("tasks have run", LONG, || {
            lines(owner, "runs").len() > failover * batch_size + batch_size / 2
        });
        let host = &pair.hosts[failover % 2];
        let master = &mut pair.masters[failover % 2];
        master.kill();
        fs::remove_dir_all(host.master_dir("p")).unwrap();
        // This status request blocks until the standby has taken over. The project's epoch starts
        // at 1, and each takeover adds one.
        assert_eq!(owner.status("p").unwrap()["epoch"], failover + 2);
        *master = host.start("p", "master --project p --standby");
        wait_for_state(owner, "in_sync");
    }
    owner.write(&format!("gate{failovers}"), "");

    run.finish(LONG).ended_with(0);
    for n in 1..=tasks {
        assert_eq!(lines(owner, &format!("{n}.out")), vec![format!("input {n}"); 2]);
    }
    assert_eq!(lines(owner, "runs").len(), tasks, "no task runs again");
    assert_eq!(
        owner.output("status --project p --tasks done --json").lines().count(),
        tasks,
        "the new primary has the complete event log"
    );
    assert_eq!(owner.output("submit --project p true"), format!("{}\n", tasks + 1));
}

#[test]
fn a_paused_primary_is_replaced_exits_and_returns_as_the_standby() {
    let hosts = Hosts::new();
    let mut pair = start(&hosts);
    let owner = &pair.owner;
    owner.output("submit --project p echo first");

    pair.masters[0].signal(Signal::STOP);
    assert_eq!(owner.output("submit --project p echo second"), "2\n");
    pair.masters[0].signal(Signal::CONT);

    assert!(pair.masters[0].wait_for_failure().contains("this master is replaced"));
    pair.masters[0].start();
    wait_for_state(owner, "in_sync");
    pair.masters[1].kill();
    assert_eq!(
        [1, 2].map(|task| owner.output(format!("wait --project p {task}"))),
        ["first\n", "second\n"]
    );
}

#[test]
fn hand_over_swaps_the_roles_in_both_directions() {
    let hosts = Hosts::new();
    let mut pair = start(&hosts);
    let owner = &pair.owner;

    for (task_number, new_primary_index) in [(1, 1), (2, 0)] {
        let output = owner.output("master hand-over --project p");

        assert!(output.contains(&pair.masters[new_primary_index].address), "{output}");
        assert_eq!(owner.output("submit --project p true"), format!("{task_number}\n"));
        wait_for_state(owner, "in_sync");
    }
    pair.masters[1].stop();
    wait_for_state(owner, "lost");
    let refused = owner.run("master hand-over --project p").ended_with(1);
    assert!(refused.stderr.contains("no standby that is in sync"), "{refused:?}");
}

#[test]
fn a_standby_that_is_not_in_sync_takes_over_only_when_it_is_told_to() {
    let hosts = Hosts::new();
    let mut pair = start(&hosts);
    let owner = &pair.owner;
    owner.output("submit --project p true");
    // The standby misses task 2, so it knows only one task after the forced takeover below.
    pair.masters[1].kill();
    owner.output("submit --project p true");
    pair.masters[0].kill();

    pair.masters[1].start();

    // The standby must not take over. Each status command waits for 5 s, so the two commands
    // together last longer than the takeover timeout.
    assert_eq!([owner.status("p"), owner.status("p")], [None, None]);
    pair.masters[1].stop();
    let _forced = pair.hosts[1].start("forced", "master --project p --take-over");
    assert_eq!(
        until("the new primary answers", SOON, || owner.status("p"))["tasks"]["submitted"],
        1
    );
    // The old primary may return only as a standby.
    let refused = pair.hosts[0].run("master --project p --listen 127.0.0.1:0").ended_with(1);
    assert!(refused.stderr.contains("--standby"), "{refused:?}");

    let follower = pair.hosts[0].start("follower", "master --project p --standby");
    wait_for_state(owner, "in_sync");
    let entries = fs::read_dir(pair.hosts[0].master_dir("p")).unwrap().flatten();
    let preserved_state =
        entries.map(|entry| entry.path()).find(|path| path.join("journal").exists());
    assert!(follower.log().contains(
        preserved_state.expect("the old primary's state is preserved").to_str().unwrap()
    ));
}

#[test]
fn c8_a_primary_without_standby_and_catalog_acknowledges_nothing_until_one_returns() {
    let hosts = Hosts::new();
    let mut pair = start(&hosts);
    let owner = &pair.owner;
    let master_option = format!("--master {}", pair.masters[0].address);
    pair.catalog.kill();
    assert_eq!(owner.output(format!("submit {master_option} true")), "1\n");
    pair.masters[1].kill();

    let mut submit = Running::start(owner.muster(format!("submit {master_option} true")));
    until_true("the submit waits", SOON, || {
        let status = owner.run(format!("status {master_option} --json")).ended_with(0).json();
        status["standby"]["state"] == "blocking" && status["tasks"]["submitted"] == 2
    });

    assert!(owner.output(format!("explain {master_option} 2")).contains("nothing is acknowledged"));
    assert!(submit.child().try_wait().unwrap().is_none());
    pair.catalog.start();
    assert_eq!(submit.finish(LONG).ended_with(0).stdout, "2\n");
}

#[test]
fn only_the_owner_decides_which_host_may_be_the_standby() {
    let hosts = Hosts::new();
    let pair = start(&hosts);
    let owner = &pair.owner;
    let [a, b] = &pair.hosts;

    // Host `a` cannot be denied, because it runs the primary.
    let own_host = owner.run("master deny-standby a --project p").ended_with(1);
    owner.output("master deny-standby b --project p");

    assert!(own_host.stderr.contains("hand the project over"), "{own_host:?}");
    until_true("no standby is expected", SOON, || {
        owner.status("p").is_some_and(|status| status["standby"].is_null())
    });
    // The status suggests a command that allows `b` again. Host `a` may run it, but `b` may not.
    let suggested_command = until("the status names the host", SOON, || {
        let status = owner.output("status --project p");
        Some(status.split_once("muster ")?.1.lines().next()?.to_owned())
    });
    owner.invite(b, "--role submitter --name b");
    for line in [&suggested_command, "master backup all", "master hand-over"] {
        let refused = b.run(format!("{line} --project p")).ended_with(1);
        assert!(refused.stderr.contains("only the owner"), "{refused:?}");
    }
    a.output(format!("{suggested_command} --project p"));
    wait_for_state(owner, "in_sync");
}

#[test]
fn wiped_primary_refuses_to_start_an_empty_project() {
    let hosts = Hosts::new();
    let mut pair = start(&hosts);
    pair.owner.output("submit --project p echo kept");
    pair.masters[0].kill();
    fs::remove_dir_all(pair.hosts[0].master_dir("p")).unwrap();

    let refused =
        pair.hosts[0].run(format!("master --project p --listen {}", pair.masters[0].address));

    assert!(refused.ended_with(1).stderr.contains("has a standby in sync"));
    assert_eq!(pair.owner.output("wait --project p 1"), "kept\n");
}

#[test]
fn submit_resends_files_that_were_lost_with_the_primary() {
    let hosts = Hosts::new();
    let mut pair = start(&hosts);
    let owner = &pair.owner;
    let master_option = format!("--master {}", pair.masters[0].address);
    // Kill the catalog first, so that the primary cannot record that its standby is out of sync.
    pair.catalog.kill();
    pair.masters[1].kill();
    owner.write("input", "sent twice\n");
    let submit =
        Running::start(owner.muster(format!("submit {master_option} --input input cat input")));
    until_true("the primary has the task", SOON, || {
        owner.run(format!("status {master_option} --json")).json()["tasks"]["submitted"] == 1
    });

    // The standby still counts as in sync, so it takes over, without the task or its input.
    pair.masters[0].kill();
    pair.catalog.start();
    pair.masters[1].start();

    assert_eq!(submit.finish(LONG).ended_with(0).stdout, "1\n");
    assert_eq!(owner.output("wait --project p 1"), "sent twice\n");
}

#[test]
fn workflow_keeps_its_intermediate_files_across_a_takeover() {
    let hosts = Hosts::new();
    let mut pair = start(&hosts);
    let owner = &pair.owner;
    let home = pair.owner.home.display();
    let rules = format!(
        "a:\n\tseq 100000 > a\nb: a\n\ttouch {home}/began; until [ -e {home}/gate ]; do sleep 0.05; done; tac a > b\nc: a b\n\tcat a b > c\n"
    );
    owner.write("Makeflow", &rules);
    let workflow = Running::start(owner.muster("makeflow --on p"));
    until_true("the second rule runs", SOON, || owner.home.join("began").exists());

    pair.masters[0].stop();
    owner.write("gate", "");

    workflow.finish(LONG).ended_with(0);
    assert_eq!(lines(owner, "c").len(), 200_000);
}

#[test]
fn reused_take_over_flag_does_not_replace_the_new_primary() {
    let hosts = Hosts::new();
    let mut pair = start(&hosts);
    let owner = &pair.owner;
    pair.masters[1].stop();
    pair.masters[0].stop();
    let mut service = pair.hosts[0].start("service", "master --project p --take-over");
    pair.masters[1].start();
    wait_for_state(owner, "in_sync");
    service.kill();
    let task = owner.output("submit --project p echo kept");

    // The standby has taken over. Restart the old primary with its original `--take-over` flag, as
    // a service manager would.
    service.start();

    wait_for_state(owner, "in_sync");
    assert_eq!(owner.output(format!("wait --project p {}", task.trim())), "kept\n");
}
