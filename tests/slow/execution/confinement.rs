//! Tests that workers confine other people's tasks (P8 in `docs/reference/guarantees.md`), and that
//! a role holds only for its projects. `tests/batch/as_root` repeats this with several Unix users.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::fixture::{Fixture, RunResult, sh};
use crate::hosts::{Host, Hosts, Process};
use crate::wait::{SOON, until_true};

#[test]
fn p8_a_guests_task_reaches_nothing_of_the_account() {
    let hosts = Hosts::new();
    hosts.host("owner").write("shared/table", "a table\n");
    let (owner, carol, _daemons) = start(&hosts, "--allow-read .");
    let home = owner.home.display();
    let key = format!("{home}/.config/muster/authority.key");
    let table = owner.home.join("shared/table");
    let mode = fs::metadata(&table).unwrap().permissions().mode();

    // Keys and state stay denied below an allowed path, and nothing there can be changed.
    for script in [
        format!("cat {key}"),
        format!("ln -s {key} link && cat link"),
        format!("cat {home}/.local/state/muster/masters/p/identity.pem"),
        format!("cat {home}/worker/identity.pem"),
        format!("cat /proc/$PPID/root{key}"),
        format!("echo x >> {home}/shared/table"),
        format!("chmod 666 {home}/shared/table"),
    ] {
        let result = run(&carol, "", &script).ended_with(1);
        assert!(!result.stdout.contains("KEY"), "{script}");
    }

    assert_eq!(fs::metadata(&table).unwrap().permissions().mode(), mode);
    run(
        &carol,
        "--output out",
        &format!("mkdir d; cat {} > t; mv t d; cp d/t out", table.display()),
    )
    .ended_with(0);
    assert_eq!(fs::read_to_string(carol.home.join("out")).unwrap(), "a table\n");
    let nested =
        format!("{} run --quiet echo nested", Fixture::binary().canonicalize().unwrap().display());
    assert_eq!(run(&carol, "", &nested).ended_with(0).stdout.lines().last(), Some("nested"));
    assert!(run(&owner, "", &format!("cat {key}")).stdout.contains("PRIVATE KEY"));
    assert_eq!(owner.status("p").unwrap()["protection"]["landlock"], 1);
}

#[test]
fn p8_a_colleagues_master_gives_no_access() {
    let hosts = Hosts::new();
    let (owner, _catalog) = hosts.owner_with_catalog();
    let [bob, dave] = ["bob", "dave"].map(|name| hosts.host(name));
    owner.invite(&bob, "--role master --name bob");
    owner.invite(&dave, "--role submitter --name dave --project fold");
    let _masters = [owner.start_registered("lab"), bob.start_registered("fold")];
    let foreman = owner.start("f", "foreman --site a");
    let _worker = owner.start("w", format!("worker {} --site a", foreman.address));
    owner.write("private", "text\n");
    let read = format!("cat {}/private", owner.home.display());

    for person in [&bob, &dave] {
        for command in ["submit --project lab true", "status --project lab"] {
            let refused = person.run(command);
            assert!(refused.stderr.contains("invitation does not hold"), "{refused:?}");
        }
        run(person, "--project fold", "true").ended_with(0);
    }

    run(&owner, "--project lab", &read).ended_with(0);
    // Bob could have changed this task.
    let denied = run(&owner, "--project fold", &read).ended_with(1);
    assert!(denied.stderr.contains("/private. The worker's owner can allow"), "{denied:?}");
}

#[test]
fn a_refused_colleague_learns_of_a_catalog_that_was_started_after_the_invitation() {
    let hosts = Hosts::new();
    let mut owner = hosts.host("owner");
    let bob = hosts.host("bob");
    let _first = owner.start("p", "master --project p");
    owner.invite(&bob, "--role master --name bob");
    let catalog = owner.start("c", "catalog start");
    owner.catalog = Some(catalog.address.clone());
    let master = owner.start_registered("q");

    bob.run(format!("status --master {}", master.address)).ended_with(3);

    let known = fs::read_to_string(bob.home.join(".config/muster/catalog")).unwrap();
    assert!(known.contains(&catalog.address), "{known}");
}

#[test]
fn an_allowed_standby_counts_as_the_owners_master() {
    let hosts = Hosts::new();
    let (owner, _catalog) = hosts.owner_with_catalog();
    let bob = hosts.host("bob");
    owner.invite(&bob, "--role master --name bob");
    let master = bob.start_registered("fold");
    let _worker = owner.start("w", format!("worker {}", master.address));
    owner.write("private", "text\n");
    let read = format!("cat {}/private", owner.home.display());
    run(&owner, "--project fold", &read).ended_with(1);

    owner.output("master allow-standby bob --project fold");

    until_true("the worker trusts the master", SOON, || {
        run(&owner, "--project fold", &read).stdout.ends_with("text\n")
    });
}

#[test]
fn a_task_that_cannot_be_confined_waits_for_trust() {
    let hosts = Hosts::new();
    let (owner, carol, daemons) = start(&hosts, "");

    carol.output("submit --in-place true");

    until_true("the explanation names the remedy", SOON, || {
        carol.output("explain 1").contains("`--trust carol`")
    });
    let _trusting = owner.start("t", format!("worker {} --trust carol", daemons[0].address));
    carol.output("wait 1");
}

#[test]
fn a_guest_reads_the_new_version_of_an_allowed_file() {
    let hosts = Hosts::new();
    hosts.host("owner").write("table", "old\n");
    let (owner, carol, _daemons) = start(&hosts, "--cores 1 --allow-read table");
    let read = format!("cat {}/table", owner.home.display());
    assert!(run(&carol, "", &read).stdout.ends_with("old\n"));

    owner.write("draft", "new\n");
    fs::rename(owner.home.join("draft"), owner.home.join("table")).unwrap();

    until_true("the task reads the new file", SOON, || {
        run(&carol, "", &read).stdout.ends_with("new\n")
    });
}

#[test]
fn a_guest_has_a_private_tmp_and_cannot_mistake_hidden_paths_for_empty_ones() {
    let hosts = Hosts::new();
    for name in ["data/hidden", "data/directory/x"] {
        hosts.host("owner").write(name, "text\n");
    }
    let (owner, carol, _daemons) =
        start(&hosts, "--allow-read data --hide data/hidden --hide data/directory");
    let data = owner.home.join("data").display().to_string();

    run(&carol, "", &format!("cat {data}/hidden")).ended_with(1);
    run(&carol, "", &format!("ls {data}/directory")).ended_with(1);
    let written = run(&carol, "", "TMPDIR=/var/tmp mktemp").ended_with(0);

    assert!(!fs::exists(written.stdout.lines().last().unwrap()).unwrap(), "{written:?}");
}

#[test]
fn a_guest_runs_linked_programs_of_the_prolog_but_reads_nothing_beside_them() {
    let hosts = Hosts::new();
    let owner = hosts.host("owner");
    let carol = hosts.host("carol");
    let master = owner.start("p", "master --project p");
    owner.invite(&carol, "--role submitter --name carol");
    let _foreman = owner.start("f", format!("foreman --site a --parent {}", master.address));
    for name in ["view/bin/.env", "view/notes", "tool/share/table", "tool/notes"] {
        owner.write(name, "text\n");
    }
    let home = owner.home.display();
    owner.write("tool/bin/show", &format!("#!/bin/sh\ncat {home}/tool/share/table\n"));
    let program = owner.home.join("tool/bin/show");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    std::os::unix::fs::symlink(program, owner.home.join("view/bin/show")).unwrap();

    owner.output(format!("pool add local --prolog 'export PATH={home}/view/bin:$PATH'"));

    assert!(run(&carol, "", "show").ended_with(0).stdout.ends_with("text\n"));
    for name in ["view/bin/.env", "view/notes", "tool/notes"] {
        run(&carol, "", &format!("cat {home}/{name}")).ended_with(1);
    }
}

#[test]
fn a_task_that_ignores_a_denied_path_fails() {
    let hosts = Hosts::new();
    let (_owner, carol, _daemons) = start(&hosts, "");

    let named = run(&carol, "", "ls /var/log | wc -l").ended_with(1);
    let unnamed = run(&carol, "", "dir=var; ls /$dir/log | wc -l").ended_with(1);
    let logged = run(&carol, "", "dir=var; echo logs are in /$dir/log >&2").ended_with(0);
    let ignored_typo = run(&carol, "", "ls /var/typo/log | wc -l").ended_with(0);
    let typo = run(&carol, "", "ls /var/typo/log").ended_with(1);

    for denied in [named, unnamed] {
        assert!(denied.stderr.contains("is denied /var/log"), "{denied:?}");
    }
    for other in [logged, ignored_typo, typo] {
        assert!(!other.stderr.contains("confined"), "{other:?}");
    }
}

#[test]
fn a_slot_keeps_no_input_for_another_person() {
    let hosts = Hosts::new();
    let (owner, carol, _daemons) = start(&hosts, "--cores 1");
    // Alternating large inputs make the slot set a sandbox aside.
    for name in ["a", "b", "a", "b", "a"] {
        owner.write(name, &format!("secret {name}\n").repeat(200_000));
        run(&owner, &format!("--input {name}"), "true").ended_with(0);
    }

    let result = run(&carol, "--sandbox", "! grep -rl secre[t] ..");

    result.ended_with(0);
}

#[test]
fn a_confined_worker_limits_all_tasks_to_the_named_paths() {
    let hosts = Hosts::new();
    for name in ["read/x", "write/x", "private/x"] {
        hosts.host("owner").write(name, "text\n");
    }
    let (owner, _, _daemons) = start(&hosts, "--confine --allow-read read --allow-write write");
    let home = owner.home.display();

    for (script, exit_status) in [
        (format!("cat {home}/read/x > x && cp x {home}/write/y && echo > $TMPDIR/t"), 0),
        (format!("echo > {home}/read/y"), 1),
        (format!("cat {home}/private/x"), 1),
        (format!("cat {home}/.config/muster/authority.key"), 1),
    ] {
        run(&owner, "", &script).ended_with(exit_status);
    }
    assert!(owner.output("status --verbose").contains("1 worker: all tasks are confined"));
}

#[test]
fn confined_task_can_set_its_thread_names() {
    let hosts = Hosts::new();
    let (owner, _, _daemons) = start(&hosts, "--confine");
    owner.write("name.sh", "printf $1 > /proc/$$/task/$$/comm && cat /proc/$$/comm\n");

    // Set the name in a child process, and then, through `exec`, in the task's first process.
    let result = run(&owner, "--input name.sh", "sh name.sh child; exec sh name.sh first");

    assert!(result.ended_with(0).stdout.ends_with("child\nfirst\n"));
}

#[test]
fn pool_passes_confine_to_its_workers() {
    let hosts = Hosts::new();
    let owner = hosts.host("owner");
    owner.write("private/x", "text\n");
    let master = owner.start("p", "master --project p");
    let _foreman = owner.start("f", format!("foreman --site a --parent {}", master.address));

    owner.output("pool add local --confine");

    let refused = run(&owner, "", &format!("cat {}/private/x", owner.home.display())).ended_with(1);
    assert!(refused.stderr.contains("--allow-read"), "{refused:?}");
}

/// Starts a master, and a worker with `options`, on the owner's host, which holds the authority
/// key. Invites Carol as a submitter. Returns the owner's host, Carol's host and the two daemons.
fn start<'a>(hosts: &'a Hosts, options: &str) -> (Host<'a>, Host<'a>, [Process<'a>; 2]) {
    let owner = hosts.host("owner");
    let carol = hosts.host("carol");
    let master = owner.start("p", "master --project p");
    owner.invite(&carol, "--role submitter --name carol");
    let worker =
        owner.start("w", format!("worker {} --state-dir worker {options}", master.address));
    (owner, carol, [master, worker])
}

fn run(person: &Host<'_>, options: &str, script: &str) -> RunResult {
    person.run(format!("submit --wait {options} -- {}", sh(script)))
}
