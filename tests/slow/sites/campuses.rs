//! Tests federations with several sites and people: joining by invitation, revocation, roles, site
//! rules, and data that stays at a site.
//!
//! `nd` is the name of an example site.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult};
use crate::wait::{LONG, SOON, until, until_true};

/// The host that owns the federation and issues invitations.
struct OwnerHost {
    fixture: Fixture,
}

impl OwnerHost {
    fn new() -> OwnerHost {
        OwnerHost { fixture: Fixture::new() }
    }

    /// Creates an invitation and joins with it, storing the new keys in `dir`.
    fn join(&self, master: &str, dir: &str, invitation: &str) -> RunResult {
        let line = format!("key invite --address {master} {invitation}");
        let invited = self.fixture.run(line, SOON).ended_with(0);
        self.fixture.write(&format!("{dir}.token"), &invited.stdout);
        self.use_token(dir)
    }

    fn use_token(&self, dir: &str) -> RunResult {
        let keys = self.keys(dir);
        let line = format!("join --keys {keys} --token-file {dir}.token --name {dir}");
        self.fixture.run(line, SOON)
    }

    fn keys(&self, dir: &str) -> String {
        self.fixture.path(dir).display().to_string()
    }
}

#[test]
fn site_joins_and_is_revoked() {
    let owner = OwnerHost::new();
    let mut master = Daemon::master(&owner.fixture, "p");
    let address = master.address();
    let joined = owner.join(&address, "nd", "--role foreman --site nd");
    assert!(joined.ended_with(0).stdout.contains("nd/foreman/nd"));
    // Joining again with the same key directory works, but the token is refused for a new one.
    owner.use_token("nd").ended_with(0);
    let line = format!("join --keys {} --token-file nd.token", owner.keys("other"));
    let reused = owner.fixture.run(line, SOON).ended_with(1);
    assert!(reused.stderr.contains("used already"), "{}", reused.stderr);

    let keys = owner.keys("nd");
    let line = format!("foreman --site nd --name nd --keys {keys}");
    let mut foreman = Daemon::listening(&owner.fixture, "foreman", line);
    let parent = foreman.address();
    let line = format!("worker {parent} --site nd --keys {keys} --cores 2");
    let _worker = Daemon::mute(&owner.fixture, "worker", line);
    let tasks = "submit --project p --wait --array 1-20 --output-dir out -- cat {}";
    for n in 1..=20 {
        owner.fixture.write(&n.to_string(), format!("input {n}\n"));
    }
    let result = owner.fixture.run(tasks, LONG).ended_with(0);
    assert_eq!(result.stdout.matches("input").count(), 20);
    // The site's keys may read the status, but may not submit tasks.
    let status = format!("status --master {address} --keys {keys}");
    owner.fixture.run(&*status, SOON).ended_with(0);
    let submit = format!("submit --master {address} --keys {keys} true");
    let refused = owner.fixture.run(submit, SOON).ended_with(1);
    assert!(refused.stderr.contains("role does not allow"), "{}", refused.stderr);

    let args = ["key", "revoke", "nd", "--reason", "campus closed", "--project", "p"];
    owner.fixture.run(&args[..], SOON).ended_with(0);
    until("the revoked site is disconnected", SOON, || {
        let status = owner.fixture.status("--project p");
        status["links"].as_array().is_some_and(Vec::is_empty).then_some(())
    });
    let refused = owner.fixture.run(&*status, SOON).ended_with(3);
    assert!(refused.stderr.contains("campus closed"), "{}", refused.stderr);
    // A revoked site can join again with a new invitation.
    assert!(
        owner.join(&address, "nd", "--role foreman --site nd").ended_with(0).stdout.contains("nd")
    );
}

/// Every file below a directory, with its contents.
fn files_below(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let mut files = Vec::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let path = entry.path();
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                dirs.push(path)
            } else {
                files.push((path.display().to_string(), fs::read(path).unwrap_or_default()))
            }
        }
    }
    files
}

#[test]
fn tokens_and_keys_do_not_leak() {
    let owner = OwnerHost::new();
    let mut master = Daemon::master(&owner.fixture, "p");
    let address = master.address();
    owner.join(&address, "nd", "--role foreman --site nd").ended_with(0);
    let keys = owner.keys("nd");
    let line = format!("foreman --site nd --keys {keys}");
    let mut foreman = Daemon::listening(&owner.fixture, "foreman", line);
    let line = format!("worker {} --site nd --keys {keys} --cores 1", foreman.address());
    let _worker = Daemon::mute(&owner.fixture, "worker", line);
    let token = owner.fixture.read("nd.token");
    let task_environment =
        owner.fixture.run("submit --project p --wait --sandbox -- env", LONG).ended_with(0).stdout;
    assert!(
        task_environment.contains("PATH=") && !task_environment.contains(token.trim()),
        "{task_environment}"
    );
    let processes = fs::read_dir("/proc").expect("/proc can be listed").flatten();
    let args = processes.filter_map(|process| fs::read(process.path().join("cmdline")).ok());
    let args: Vec<String> =
        args.map(|args| String::from_utf8_lossy(&args).replace('\0', " ")).collect();
    let args = args.join("\n");
    assert!(args.contains("foreman --site nd") && !args.contains(token.trim()));
    fs::remove_file(owner.fixture.work().join("nd.token")).expect("the token file exists");
    let files = files_below(&owner.fixture.path(""));
    let contains = |contents: &[u8], text: &str| {
        contents.windows(text.len()).any(|part| part == text.as_bytes())
    };
    let identity_pem = fs::read_to_string(owner.fixture.path("nd/identity.pem"))
        .expect("the site's identity file exists");
    let key = identity_pem.split("PRIVATE KEY-----\n").nth(1).expect("a key");
    let key = key.lines().next().expect("a line");
    let mut files_with_key: Vec<&str> = Vec::new();
    for (path, contents) in &files {
        assert!(!contains(contents, token.trim()), "the token is in {path}");
        if contains(contents, key) {
            files_with_key.push(path);
        }
        // The authority's signing key may exist only in the owner's `keys` directory.
        let is_signing_key = path.ends_with("authority.key");
        assert_eq!(path.contains("/keys/authority.key"), is_signing_key, "{path}");
    }
    assert_eq!(files_with_key, [owner.fixture.path("nd/identity.pem").display().to_string()]);
}

#[test]
fn s3_people_share_the_queue_fairly_and_are_counted_separately() {
    let owner = OwnerHost::new();
    let mut master = Daemon::master(&owner.fixture, "p");
    let address = master.address();
    owner.join(&address, "colleague", "--role submitter --name colleague").ended_with(0);
    let run = |line: String| owner.fixture.run(line, SOON).ended_with(0).stdout;
    let colleague = format!("--master {address} --keys {}", owner.keys("colleague"));
    let people = |address: &str| {
        let status = run(format!("status --master {address} --json"));
        serde_json::from_str::<serde_json::Value>(&status).expect("JSON")["people"].take()
    };
    run(format!("submit --master {address} --array 301-320 sleep {{}}"));
    run(format!("submit {colleague} sleep 0.2"));
    let queued = people(&address);
    assert_eq!([&queued[0]["name"], &queued[1]["name"]], ["colleague", "owner"]);
    assert_eq!([&queued[0]["queued"], &queued[1]["queued"]], [1, 20]);

    let _worker = Daemon::worker(&owner.fixture, "w", &address, 2);
    // The colleague's task 21 finishes although the owner queued 20 five-minute tasks first.
    run(format!("wait {colleague} 21"));

    // The colleague is now listed second, because people without unfinished tasks come last.
    let colleague_hours = people(&address)[1]["core_hours"].take();
    assert!(colleague_hours.as_f64() >= Some(0.2 / 3_600.0), "{colleague_hours}");
    // This query flushes the event log, which `report` reads.
    run(format!("status --master {address} --tasks done"));
    let report = run(format!("report {}", master.state_dir().display()));
    // A row starts with a person's name and their numbers of unfinished and finished tasks.
    let has_row = |cells: &[&str]| {
        report.lines().any(|line| line.split_whitespace().take(3).eq(cells.iter().copied()))
    };
    assert!(has_row(&["colleague", "0", "1"]) && has_row(&["owner", "20", "0"]), "{report}");
    master.kill();
    master.start();
    let restarted = people(&master.address());
    let mut all = restarted.as_array().expect("a list").iter();
    assert!(all.any(|person| person["core_hours"] == colleague_hours), "{restarted}");
}

#[test]
fn roles_limit_what_people_may_do() {
    let owner = OwnerHost::new();
    let mut master = Daemon::master(&owner.fixture, "p");
    let address = master.address();
    for (name, role) in
        [("carol", "submitter"), ("dave", "submitter"), ("eve", "observer"), ("olga", "owner")]
    {
        owner.join(&address, name, &format!("--role {role} --name {name}")).ended_with(0);
    }
    let run = |person: &str, line: &str| {
        let keys = owner.keys(person);
        let (command, rest) = line.split_once(' ').expect("the command has arguments");
        let line = format!("{command} --master {address} --keys {keys} {rest}");
        owner.fixture.run(line, SOON)
    };
    let _worker = Daemon::worker(&owner.fixture, "w", &address, 1);
    let carols_task = run("carol", "submit sleep 300").ended_with(0).stdout;
    let carols_task = carols_task.trim();
    let denied_cancel = run("dave", &format!("cancel {carols_task}")).ended_with(0);
    // `cancel` prints the number of tasks that it cancelled.
    assert_eq!(denied_cancel.stdout, "0\n");
    assert!(denied_cancel.stderr.contains("only their own tasks"), "{}", denied_cancel.stderr);
    let explanation = run("eve", &format!("explain {carols_task}")).ended_with(0).stdout;
    for line in ["submitted by carol", "dave may not cancel the task"] {
        assert!(explanation.contains(line), "{explanation}");
    }
    assert!(run("eve", "cancel 1").ended_with(1).stderr.contains("observer"));
    assert_eq!(run("olga", &format!("cancel {carols_task}")).ended_with(0).stdout, "1\n");
    let secrets = fs::read_to_string(owner.fixture.path("carol/identity.pem"))
        .expect("carol's identity file exists");
    assert!(!fs::exists(owner.fixture.path("carol/authority.key")).expect("a directory"));
    assert_eq!(
        secrets.matches("PRIVATE KEY").count(),
        2,
        "one private key, with its BEGIN and END lines"
    );
}

#[test]
fn site_rules_and_site_stop_move_tasks_elsewhere() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let mut foreman = Daemon::foreman(&fixture, "campus", std::slice::from_ref(&address));
    let line = format!("worker {} --site campus --cores 8", foreman.address());
    let _worker = Daemon::mute(&fixture, "worker-campus", line);
    let dir = foreman.state_dir();
    let wait_for_slots = |slots: u64| {
        until_true("the site offers the expected slots", SOON, || {
            let links = fixture.status("--project p")["links"].clone();
            links.as_array().is_some_and(|links| links.iter().any(|link| link["slots"] == slots))
        });
    };
    wait_for_slots(8);
    fs::write(dir.join("site.toml"), "cores = 3\ncontact = 'help@campus'\n")
        .expect("the file system is writable");
    wait_for_slots(3);
    let tasks = fixture.run("submit --project p --array 1-3 sleep 300", SOON);
    tasks.ended_with(0);
    let wait_for_running = |expected: u64| {
        until_true("tasks run", SOON, || {
            fixture.status("--project p")["tasks"]["leased"] == expected
        });
    };
    wait_for_running(3);
    let stop = format!("site stop --now --reason 'power cut' --state-dir {}", dir.display());
    fixture.run(stop, SOON).ended_with(0);
    wait_for_running(0);
    let status = fixture.run("status --project p", SOON).stdout;
    assert!(status.contains("stopped by the site: power cut; ask help@campus"), "{status}");
    assert_eq!(fixture.status("--project p")["tasks"]["waiting"], 3);
    let _elsewhere = Daemon::worker(&fixture, "other", &address, 1);
    wait_for_running(1);
    fixture.run(format!("site start --state-dir {}", dir.display()), SOON).ended_with(0);
    wait_for_running(3);
    fs::write(dir.join("site.toml"), "banned_projects = 'p'\n")
        .expect("the file system is writable");
    until_true("the project is not served", SOON, || {
        foreman.log().contains("the rules of this site exclude home/master/p")
    });
}

#[test]
fn a_copy_of_a_master_is_refused_until_it_takes_over() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let original_address = master.address();
    assert!(master.stop().success());
    let copy = fixture.path("copy");
    let copied = Command::new("cp").arg("-a").arg(master.state_dir()).arg(&copy).status();
    assert!(copied.expect("cp runs").success());
    master.start();
    assert_eq!(master.address(), original_address);
    let copy_address = muster_testkit::reserve_address();
    // The foreman dials both addresses, so it sees the original master and its copy.
    let _foreman =
        Daemon::foreman(&fixture, "campus", &[original_address.clone(), copy_address.clone()]);
    let has_links = |address: &str| {
        let links = fixture.status(&format!("--master {address}"))["links"].clone();
        links.as_array().is_some_and(|links| !links.is_empty())
    };
    until_true("the master is linked", SOON, || has_links(&original_address));
    let start = |name: &str, option: &str| {
        let state = copy.display();
        let line =
            format!("master --project p --listen {copy_address} --state-dir {state} {option}");
        Daemon::spawn_with_state(&fixture, name, line)
    };
    let other = start("copy-1", "");
    until_true("the copy is refused", LONG, || other.log().contains("--take-over"));
    assert!(has_links(&original_address));
    master.kill();
    drop(other);
    let _taken_over = start("copy-2", "--take-over");
    until_true("the copy has taken over", LONG, || has_links(&copy_address));
}

#[test]
fn tasks_run_at_the_site_that_has_their_data() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let data = fixture.path("data");
    fs::create_dir(&data).expect("a directory");
    fs::write(data.join("hg38.fa"), "ACGT".repeat(500_000)).expect("the file system is writable");
    let mut workers = Vec::new();
    for site in ["nd", "lab"] {
        let data_option = match site {
            "nd" => format!("--data genomes={}", data.display()),
            _ => String::new(),
        };
        let line = format!(
            "foreman --site {site} --name {site} --parent {address} --share none {data_option}"
        );
        let mut foreman = Daemon::listening(&fixture, &format!("foreman-{site}"), line);
        let line = format!("worker {} --site {site} --cores 2 --share none", foreman.address());
        workers.push((Daemon::mute(&fixture, &format!("worker-{site}"), line), foreman));
    }
    let run = "submit --project p --wait --json --input nd:genomes/hg38.fa -- wc -c hg38.fa";
    until_true("both sites are linked", SOON, || {
        let links = fixture.status("--project p")["links"].clone();
        links
            .as_array()
            .is_some_and(|links| links.iter().all(|link| link["slots"] == 2) && links.len() == 2)
    });
    for _ in 0..3 {
        let outcome = fixture.run(run, LONG).ended_with(0).last_json();
        assert_eq!(
            (outcome["site"].as_str(), outcome["stdout"].as_str()),
            (Some("nd"), Some("2000000 hg38.fa\n"))
        );
    }
    let received = fixture.status("--project p")["links"][0]["received_bytes"].clone();
    assert!(received.as_u64() < Some(1_000_000), "the file is not sent to the master: {received}");
    fixture.run("data push nd:genomes/hg38.fa --to lab --project p", LONG).ended_with(0);
    for (input, reason) in [
        ("nd:others/x", "offers no directory"),
        ("nd:genomes/x", "no such file"),
        ("moon:genomes/x", "no foreman"),
    ] {
        let refused =
            fixture.run(format!("submit --project p --input {input} -- true"), SOON).ended_with(2);
        assert!(refused.stderr.contains(reason), "{}", refused.stderr);
    }
}

#[test]
fn workers_and_sites_can_restrict_submitters() {
    let owner = OwnerHost::new();
    let mut master = Daemon::master(&owner.fixture, "p");
    let address = master.address();
    let invitation = "--role submitter --name carol";
    owner.join(&address, "carol", invitation).ended_with(0);
    let carol = owner.keys("carol");
    let submit = |person: &str| {
        let (keys, wait) = match person {
            "carol" => (format!("--keys {carol}"), "--wait"),
            _ => (String::new(), ""),
        };
        let line = format!(
            "submit --master {address} {keys} {wait} --json --env MUSTER_SUBMITTER=carol -- true"
        );
        owner.fixture.run(line, LONG).ended_with(0)
    };
    let mut foreman = Daemon::foreman(&owner.fixture, "campus", std::slice::from_ref(&address));
    let line = format!("worker {} --site campus --cores 2 --for carol", foreman.address());
    let _carols_worker = Daemon::mute(&owner.fixture, "worker-campus", line);
    // The owner's task 1 must wait, although it sets `MUSTER_SUBMITTER=carol`.
    submit("owner");
    let result = submit("carol").last_json();
    assert_eq!(result["site"], "campus");
    let explain = format!("explain --master {address} 1");
    let reason = owner.fixture.run(explain, SOON).ended_with(0).stdout;
    assert!(reason.contains("runs tasks of its submitter"), "{reason}");
    let rules = foreman.state_dir().join("site.toml");
    fs::write(&rules, "banned_people = ['carol']\n").expect("the file system is writable");
    // This worker belongs to the master's own site, `home`, and runs anyone's tasks.
    let _home_worker = Daemon::worker(&owner.fixture, "other", &address, 1);
    let wait_for_first_task = || {
        let line = format!("wait --master {address} --json 1");
        owner.fixture.run(line, LONG).ended_with(0).last_json()
    };
    assert_eq!(wait_for_first_task()["site"], "home");
    until_true("the site runs nothing of carol's", LONG, || {
        submit("carol").last_json()["site"] == "home"
    });
    fs::remove_file(&rules).expect("the file system is writable");
    until_true("the site runs carol's tasks again", LONG, || {
        submit("carol").last_json()["site"] == "campus"
    });
}
