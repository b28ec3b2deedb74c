//! Tests that workers restrict which files a task can reach.
//!
//! In the `p8_` tests, a project's owner invites Carol to submit tasks. Her tasks must not read the
//! owner's keys or change Muster's state (P8 in `docs/reference/guarantees.md`). The other tests
//! cover `--confine`, which restricts the owner's tasks too.

use crate::fixture::{Fixture, RunResult, sh};
use crate::hosts::{Host, Hosts, Process};

#[test]
fn p8_an_invited_persons_task_reaches_neither_keys_nor_state() {
    for mechanism in ["namespace", "landlock"] {
        let hosts = Hosts::new();
        let (owner, carol, _daemons) = start(&hosts, &format!("--hide-keys {mechanism}"));
        let home = owner.home.display();
        let key = format!("{home}/.config/muster/authority.key");
        owner.write("shared/table", "a table\n");

        // Each attempt to reach a key or the master's state fails.
        for script in [
            format!("cat {key}"),
            format!("ln -s {key} link && cat link"),
            format!("cat {home}/.local/state/muster/masters/p/identity.pem"),
            format!("echo x >> {home}/.local/state/muster/masters/p/owner"),
            format!("cat {home}/worker/identity.pem"),
            format!("cat /proc/$PPID/root{key}"),
        ] {
            let result = run(&carol, "", &script).ended_with(1);
            assert!(!result.stdout.contains("KEY"), "{mechanism}: {script}");
        }
        // Ordinary work still succeeds: using the owner's other files, and running `muster`.
        let script = format!(
            "mkdir d; cat {home}/shared/table > t; mv t d; cp d/t out; echo > {home}/shared/new"
        );
        run(&carol, "--output out", &script).ended_with(0);
        assert_eq!(std::fs::read_to_string(carol.home.join("out")).unwrap(), "a table\n");
        let nested = format!("{} run --quiet echo nested", Fixture::binary().display());
        assert_eq!(run(&carol, "", &nested).ended_with(0).stdout.lines().last(), Some("nested"));
        // Keys are not hidden from the owner's own tasks.
        assert!(run(&owner, "", &format!("cat {key}")).stdout.contains("PRIVATE KEY"));
        // The status counts one worker that uses this mechanism.
        assert_eq!(owner.status("p").unwrap()["protection"][mechanism], 1);
    }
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
    assert!(refused.stderr.contains("Permission denied"), "{refused:?}");
}

#[test]
fn p8_pool_workers_hide_a_custom_key_directory() {
    let hosts = Hosts::new();
    let owner = hosts.host("owner");
    let carol = hosts.host("carol");
    // `named` is the custom key directory.
    let master = owner.start("p", "master --project p --keys named");
    owner.invite(&carol, "--role submitter --keys named");
    let _foreman =
        owner.start("f", format!("foreman --site a --keys named --parent {}", master.address));
    owner.output("pool add local");

    let result = run(&carol, "", &format!("cat {}/named/authority.key", owner.home.display()));

    assert!(result.ended_with(1).stderr.contains("No such file"));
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
