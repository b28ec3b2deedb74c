//! Tests that masters, foremen and workers find each other when they know only the catalog's
//! address. Also tests `muster net check` and the catalog's HTTP interface.

use std::time::Duration;

use muster_host::clock::Clock;
use serde_json::Value;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, run_to_end, sh};
use crate::wait::{LONG, SOON, sleep_for, until_true};

fn master<'a>(fixture: &'a Fixture, project: &str, catalog: &str) -> Daemon<'a> {
    let line = format!("master --project {project} --catalog {catalog}");
    Daemon::listening(fixture, &format!("master-{project}"), line)
}

fn foreman<'a>(fixture: &'a Fixture, site: &str, catalog: &str, projects: &str) -> Daemon<'a> {
    let line =
        format!("foreman --site {site} --name {site} --catalog {catalog} --projects {projects}");
    Daemon::listening(fixture, &format!("foreman-{site}"), line)
}

fn worker<'a>(fixture: &'a Fixture, name: &str, site: &str, catalog: &str) -> Daemon<'a> {
    let line = format!("worker --name {name} --site {site} --cores 1 --catalog {catalog}");
    Daemon::mute(fixture, &format!("worker-{name}"), line)
}

/// Returns the name and slot count of each foreman or worker connected to the project's master.
fn slots_by_peer(fixture: &Fixture, project: &str, catalog: &str) -> Vec<(String, u64)> {
    let result =
        fixture.run(format!("status --project {project} --catalog {catalog} --json"), SOON);
    if result.code != Some(0) {
        return Vec::new();
    }
    let json = result.json();
    let links = json["links"].as_array().expect("a list");
    let row = |link: &Value| {
        let name = link["peer"].as_str().unwrap_or_default().to_owned();
        (name, link["slots"].as_u64().unwrap_or_default())
    };
    let mut rows: Vec<(String, u64)> = links.iter().map(row).collect();
    rows.sort();
    rows
}

fn both_sites_with_slots(count: u64) -> Vec<(String, u64)> {
    ["a", "b"].map(|site| (site.to_owned(), count)).into()
}

/// Foremen share their site among projects according to the weights in the catalog (guarantee Q1).
#[test]
fn weights_in_the_catalog_divide_the_sites() {
    let fixture = Fixture::new();
    let mut catalog = Daemon::catalog(&fixture, "c", &[]);
    let address = catalog.address();
    // With weight 3 against the default weight 1 of `p2`, `p1` is due 75% of the site.
    let put = format!("catalog put p1 3 --kind weight --catalog {address}");
    fixture.run(put, SOON).ended_with(0);
    let _masters = ["p1", "p2"].map(|project| master(&fixture, project, &address));
    let _site = foreman(&fixture, "a", &address, "p[12]");
    let _worker = worker(&fixture, "a", "a", &address);
    for project in ["p1", "p2"] {
        until_true("the master has the site", SOON, || {
            !slots_by_peer(&fixture, project, &address).is_empty()
        });
        let line =
            format!("submit --project {project} --catalog {address} --array 1-3 -- sleep 2000");
        fixture.run(line, SOON).ended_with(0);
    }
    until_true("the status shows a 75% share", SOON, || {
        let status = fixture.run(format!("status --project p2 --catalog {address}"), SOON);
        status.stdout.contains("and is due 75 %")
    });
}

/// Two masters, two foremen and two workers connect, in whatever order they start.
#[test]
fn processes_connect_in_any_start_order() {
    // 0 starts the catalog, 1 the masters, 2 the foremen and 3 the workers.
    for order in [[0, 1, 2, 3], [3, 2, 1, 0], [2, 0, 3, 1]] {
        let fixture = Fixture::new();
        // Start and kill the catalog once to learn its address, so that other processes can start
        // before it.
        let mut catalog = Daemon::catalog(&fixture, "c", &[]);
        let address = catalog.address();
        catalog.kill();
        let mut running = Vec::new();
        for step in order {
            match step {
                0 => catalog.start(),
                1 => {
                    running.extend(["p1", "p2"].map(|project| master(&fixture, project, &address)))
                }
                2 => running
                    .extend(["a", "b"].map(|site| foreman(&fixture, site, &address, "p[12]"))),
                _ => running.extend(["a", "b"].map(|site| worker(&fixture, site, site, &address))),
            }
        }
        let clock = Clock::start();
        for project in ["p1", "p2"] {
            until_true("a project has both sites", SOON, || {
                slots_by_peer(&fixture, project, &address) == both_sites_with_slots(1)
            });
        }
        println!("{order:?}: found after {} ms", clock.now().0 / 1_000);
        for project in ["p1", "p2"] {
            fixture
                .run(format!("run --on {project} --catalog {address} -- echo {{}} ::: x y"), LONG)
                .ended_with(0);
        }
    }
}

#[test]
fn foremen_follow_a_project_to_another_port_and_name() {
    let fixture = Fixture::new();
    let mut catalog = Daemon::catalog(&fixture, "c", &[]);
    let address = catalog.address();
    let mut first = master(&fixture, "p1", &address);
    let _foreman = foreman(&fixture, "a", &address, "p.*");
    let _worker = worker(&fixture, "a", "a", &address);
    let expected_slots = vec![("a".to_owned(), 1)];
    until_true("the site is connected", SOON, || {
        slots_by_peer(&fixture, "p1", &address) == expected_slots
    });
    let old_address = first.address();
    assert!(first.stop().success());
    until_true("the project is unregistered", SOON, || projects(&fixture, &address).is_empty());
    // Prevent the master from reusing its previous port.
    std::fs::remove_file(first.state_dir().join("port")).expect("the master saved its port");
    first.start();
    assert_ne!(first.address(), old_address);
    until_true("the site has reconnected", SOON, || {
        slots_by_peer(&fixture, "p1", &address) == expected_slots
    });
    // Restart the same state directory under another project name.
    assert!(first.stop().success());
    let state = first.state_dir().display().to_string();
    let mut renamed =
        fixture.muster(format!("master --project p9 --catalog {address} --state-dir {state}"));
    renamed.args(["--listen", "127.0.0.1:0"]);
    let mut renamed = crate::fixture::Running::start(renamed);
    until_true("the site serves the renamed project", SOON, || {
        slots_by_peer(&fixture, "p9", &address) == expected_slots
    });
    assert_eq!(projects(&fixture, &address), ["p9"]);
    renamed.child().kill().expect("the master is running");
}

fn projects(fixture: &Fixture, catalog: &str) -> Vec<String> {
    let result = fixture.run(format!("projects --catalog {catalog} --json"), SOON);
    let json = result.ended_with(0).json();
    let projects = json["projects"].as_array().expect("a list").clone();
    let name = |project: &Value| project["project"].as_str().map(ToOwned::to_owned);
    projects.iter().filter_map(name).collect()
}

/// Work continues while the catalog is down, even across a master restart (guarantee C8).
#[test]
fn work_continues_without_the_catalog() {
    let fixture = Fixture::new();
    let mut catalog = Daemon::catalog(&fixture, "c", &[]);
    let address = catalog.address();
    let mut master = master(&fixture, "p", &address);
    let _foreman = foreman(&fixture, "a", &address, ".*");
    let _worker = worker(&fixture, "a", "a", &address);
    let expected_slots = vec![("a".to_owned(), 1)];
    until_true("the site is connected", SOON, || {
        slots_by_peer(&fixture, "p", &address) == expected_slots
    });
    catalog.kill();
    let master_address = master.address();
    let run_tasks = |count: &str| {
        fixture
            .run(format!("run --master {master_address} --array {count} -- true"), LONG)
            .ended_with(0);
    };
    run_tasks("1-50");
    // The foreman can reconnect without the catalog, because the master keeps its address.
    master.kill_and_start();
    run_tasks("1-50");
    sleep_for(Duration::from_millis(500));
    catalog.start();
    until_true("all are registered again", SOON, || {
        slots_by_peer(&fixture, "p", &address) == expected_slots
    });
    let sites = fixture.run(format!("sites --catalog {address} --json"), SOON);
    assert_eq!(sites.ended_with(0).json()["sites"][0]["site"], "a");
}

/// A worker whose site has no foreman connects to a master, and switches to another master when the
/// first exits.
#[test]
fn a_worker_without_a_foreman_works_for_a_master() {
    let fixture = Fixture::new();
    let mut catalog = Daemon::catalog(&fixture, "c", &[]);
    let address = catalog.address();
    let _worker = worker(&fixture, "w", "lonely", &address);
    let mut first = master(&fixture, "p1", &address);
    let expected_slots = vec![("w".to_owned(), 1)];
    until_true("the worker serves p1", SOON, || {
        slots_by_peer(&fixture, "p1", &address) == expected_slots
    });
    let _p2_master = master(&fixture, "p2", &address);
    assert!(first.stop().success());
    until_true("the worker serves p2", SOON, || {
        slots_by_peer(&fixture, "p2", &address) == expected_slots
    });
}

/// A process without a parent or a catalog exits with an error. An empty address is treated as
/// unset.
#[test]
fn a_process_without_a_parent_or_catalog_is_refused() {
    let fixture = Fixture::new();
    for line in ["foreman --site a", "worker"] {
        for catalog in [None, Some("")] {
            let mut command = fixture.muster(line);
            command.envs(catalog.map(|catalog| ("MUSTER_CATALOG", catalog)));
            let result = run_to_end(command, SOON).ended_with(2);
            assert!(result.stderr.contains("MU0714"), "{result:?}");
        }
    }
    let result = fixture.run("projects", SOON).ended_with(2);
    assert!(result.stderr.contains("MU0701"), "{result:?}");
}

#[test]
fn net_check_reports_the_failing_step() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let last_check_step = |command: &str, exit_status| {
        let result = fixture.run(command, SOON).ended_with(exit_status).json();
        let steps = result["steps"].as_array().expect("a list").clone();
        let last = steps.last().expect("a step").clone();
        (last["step"].to_string(), last["text"].to_string())
    };
    let line = format!("net check --json {address}");
    // A successful check reaches the last step, which tests the packet size.
    assert_eq!(last_check_step(&line, 0).0, "\"packet size\"");
    let other_keys = fixture.path("other-keys");
    let (step, text) = last_check_step(&format!("{line} --keys {}", other_keys.display()), 1);
    assert_eq!(step, "\"certificate\"");
    assert!(text.contains("another federation"), "{text}");
    master.stop();
    let (step, text) = last_check_step(&line, 1);
    assert_eq!(step, "\"UDP\"");
    assert!(text.contains("no process listens"), "{text}");
}

#[test]
fn a_token_has_the_advertised_address_of_a_master_without_a_catalog() {
    let fixture = Fixture::new();
    let line = "master --project p --advertise gate.example.org:19123";
    let mut master = Daemon::listening(&fixture, "master-p", line);
    // Wait until the master is ready.
    master.address();
    let invited = fixture.run("key invite --role foreman --json", SOON);
    let token: serde_json::Value = serde_json::from_str(&invited.stdout).unwrap();
    assert_eq!(token["addresses"], serde_json::json!(["gate.example.org:19123"]));
}

/// If the registered foreman of a site cannot be reached, its workers work for a master.
#[test]
fn a_worker_whose_foreman_cannot_be_reached_works_for_a_master() {
    let fixture = Fixture::new();
    let mut catalog = Daemon::catalog(&fixture, "c", &[]);
    let address = catalog.address();
    // The foreman advertises a port on which nothing listens.
    let line = format!("foreman --site far --name far --catalog {address} --advertise 127.0.0.1:9");
    let _foreman = Daemon::listening(&fixture, "foreman-far", line);
    until_true("the foreman is registered", SOON, || {
        let sites = fixture.run(format!("sites --catalog {address}"), SOON);
        sites.stdout.contains("far")
    });
    let _worker = worker(&fixture, "w", "far", &address);
    let _master = master(&fixture, "p", &address);
    // The foreman can still dial the master, but has no worker and therefore no slots.
    let expected_slots = vec![("far".to_owned(), 0), ("w".to_owned(), 1)];
    until_true("the worker connects to the master", SOON, || {
        slots_by_peer(&fixture, "p", &address) == expected_slots
    });
}

/// A worker that has fallen back to one master comes back to its restarted foreman, although that
/// master still has waiting tasks and cannot accept the result that the worker holds for the other
/// project. Otherwise that project would starve.
#[test]
fn a_busy_worker_returns_to_its_restarted_foreman() {
    let fixture = Fixture::new();
    let mut catalog = Daemon::catalog(&fixture, "c", &[]);
    let address = catalog.address();
    let projects = ["p1", "p2"];
    let _masters = projects.map(|project| master(&fixture, project, &address));
    let mut site = foreman(&fixture, "a", &address, "p[12]");
    site.address();
    let _worker = worker(&fixture, "w", "a", &address);
    let through_site = || {
        let has_slot =
            |project| slots_by_peer(&fixture, project, &address) == [("a".to_owned(), 1)];
        projects.into_iter().all(has_slot)
    };
    until_true("both projects have the site", SOON, through_site);
    let submit = |project: &str, tasks: &str| {
        let line = format!("submit --project {project} --catalog {address} {tasks}");
        fixture.run(line, SOON).ended_with(0);
    };
    let started = fixture.path("started");
    let gate = fixture.path("gate");
    let script = format!(
        "touch {}; until test -e {}; do sleep 0.1; done",
        started.display(),
        gate.display()
    );
    submit("p1", &sh(&script));
    until_true("the task of p1 runs", SOON, || started.exists());

    site.kill();
    std::fs::write(gate, "").expect("the file is written");
    // The long queue makes the worker choose `p2`.
    submit("p2", "--array 1-9000 -- sleep 0.3 0.0{}");
    until_true("the worker connects to a master", LONG, || {
        let peers = projects.map(|project| slots_by_peer(&fixture, project, &address));
        peers.concat().contains(&("w".to_owned(), 1))
    });
    site.start();

    until_true("the worker serves both projects again", LONG, through_site);
}

/// The HTTP gateway of the catalog serves the list of projects, and refuses other requests.
#[test]
fn the_list_of_projects_is_served_over_http() {
    use std::io::{Read, Write};

    let fixture = Fixture::new();
    let line = "catalog start --name c --http 127.0.0.1:0";
    let mut catalog = Daemon::listening(&fixture, "catalog-c", line);
    let address = catalog.address();
    let _master = master(&fixture, "shown", &address);
    until_true("the project is registered", SOON, || !projects(&fixture, &address).is_empty());
    let log = catalog.log();
    let line = log.lines().find(|line| line.contains("over HTTP"));
    let http =
        line.and_then(|line| line.split("address=").nth(1)).expect("the log has the address");
    let send_request = |request: &str| {
        let mut stream = std::net::TcpStream::connect(http.trim()).expect("HTTP is served");
        stream.write_all(request.as_bytes()).expect("a sent request");
        let mut text = String::new();
        stream.read_to_string(&mut text).expect("a response");
        text
    };
    let answer = send_request("GET /query.json HTTP/1.1\r\nHost: x\r\n\r\n");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    let records: Value = serde_json::from_str(body).expect("the body is JSON");
    assert_eq!(records[0]["type"], "wq_master");
    assert_eq!(records[0]["project"], "shown");
    for field in ["owner", "tasks_waiting", "tasks_running", "workers", "port", "name"] {
        assert!(!records[0][field].is_null(), "{field}: {records}");
    }
    let filter =
        |encoded: &str| send_request(&format!("GET /query/{encoded} HTTP/1.1\r\nHost: x\r\n\r\n"));
    // Base64 for `true and (type=="wq_manager" or type=="wq_master")`, the filter that
    // `work_queue_status` sends.
    let masters = filter("dHJ1ZSBhbmQgKHR5cGU9PSJ3cV9tYW5hZ2VyIiBvciB0eXBlPT0id3FfbWFzdGVyIik=");
    let (head, body) = masters.split_once("\r\n\r\n").expect("a head and a body");
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    let filtered: Vec<Value> = serde_json::from_str(body).expect("a JSON list");
    assert_eq!(filtered.len(), 1, "{body}");
    assert_eq!(filtered[0]["project"], "shown");
    // Base64 for `project=="other"`.
    assert!(filter("cHJvamVjdD09Im90aGVyIg==").ends_with("\r\n\r\n[]\n"));
    // The filter `port+1`, and invalid base64.
    for refused in ["cG9ydCsx", "!"] {
        assert!(filter(refused).starts_with("HTTP/1.1 400"), "{refused}");
    }
    assert!(
        send_request("GET /../etc/passwd HTTP/1.1\r\nHost: x\r\n\r\n").starts_with("HTTP/1.1 404")
    );
    assert!(
        send_request("DELETE /query.json HTTP/1.1\r\nHost: x\r\n\r\n").starts_with("HTTP/1.1 405")
    );
    assert!(send_request("no http\r\n\r\n").starts_with("HTTP/1.1 400"));
    until_true("the HTTP server still replies", SOON, || {
        send_request("GET / HTTP/1.1\r\nHost: x\r\n\r\n").contains("shown")
    });
}

#[test]
fn copy_of_a_registered_master_needs_take_over() {
    let fixture = Fixture::new();
    let mut catalog = Daemon::catalog(&fixture, "a", &[]);
    let catalog = catalog.address();
    let mut first = master(&fixture, "p", &catalog);
    let copy = fixture.path("copy");
    let mut command = std::process::Command::new("cp");
    let copied = command.arg("-a").arg(first.state_dir()).arg(&copy).status();
    assert!(copied.expect("cp runs").success());
    until_true("the project is registered", SOON, || projects(&fixture, &catalog) == ["p"]);
    let copy = copy.display();
    let line =
        format!("master --project p --catalog {catalog} --listen 127.0.0.1:0 --state-dir {copy}");
    std::fs::remove_file(fixture.path("copy/port")).ok();
    let refused = fixture.run(line.clone(), SOON).ended_with(1).stderr;
    assert!(refused.contains(&first.address()), "{refused}");
    let moved = format!("{line} --take-over");
    let moved = Daemon::spawn_with_state(&fixture, "moved", moved);
    until_true("the copy has taken over", SOON, || {
        moved.log().contains("registered with the catalog")
    });
}
