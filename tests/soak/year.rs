//! Tests that a federation renews its certificates and keeps working for months (P7 in
//! `docs/reference/guarantees.md`). The hosts' clocks are advanced with libfaketime.
//!
//! There are three sites (`CAMPUSES`) and two projects. The master of `genome` runs on the host
//! with the federation's signing key, and the master of `fold` runs on another host.
//!
//! The test covers 60 days, or 400 under `cargo xtask soak year`. If the long version runs as root,
//! each host also gets its own Unix user.

use std::collections::BTreeSet;
use std::env;

use crate::fixture::sh;
use crate::hosts::{Host, Hosts, Process};
use crate::wait::{SOON, until_true};

const CAMPUSES: [&str; 3] = ["nd", "uw", "lab"];

/// The test's timeline, in days from the start.
struct Schedule {
    /// The days that the clock jumps to. On each of these days, new workers run tasks.
    days: Vec<u64>,
    /// The day on which the federation's signing key is replaced.
    rotation_day: u64,
    /// The day on which a submitter's key is revoked.
    revocation_day: u64,
    /// The days on which the host with the signing key goes down and comes back.
    outage: (u64, u64),
}

#[test]
fn p7_a_federation_works_through_a_rotation_a_revocation_and_two_weeks_without_its_key() {
    let Some(mut hosts) = Hosts::with_clock_or_skip() else {
        return;
    };
    let is_year = env::var("MUSTER_SOAK").is_ok_and(|value| value == "year");
    let schedule = if is_year {
        let mut days = Vec::from_iter((0..=400).step_by(10));
        days.extend([31, 201, 214]);
        days.sort_unstable();
        Schedule { days, rotation_day: 100, revocation_day: 300, outage: (200, 214) }
    } else {
        Schedule {
            days: vec![0, 16, 31, 45, 60],
            rotation_day: 16,
            revocation_day: 60,
            outage: (31, 45),
        }
    };
    let has_separate_users = is_year && rustix::process::geteuid().is_root();
    if has_separate_users {
        hosts.open_to_other_users();
    }
    println!("each host has its own home, and its own user: {has_separate_users}");
    let mut federation = Federation::start(&hosts, has_separate_users);

    for &day in &schedule.days {
        hosts.set_day(day);
        // The host with the federation's key goes down after the tasks of the outage's first day.
        // It comes back after the tasks of the last day.
        let is_key_host_down = schedule.outage.0 < day && day <= schedule.outage.1;
        if day == schedule.rotation_day {
            federation.rotate();
        }
        if day == schedule.revocation_day {
            federation.revoke();
        }
        federation.run_at_new_workers(
            day,
            if is_key_host_down { &["fold"] } else { &["fold", "genome"] },
        );
        if day == schedule.outage.1 {
            federation.master_on_key_host.start();
        }
        if !is_key_host_down || day == schedule.outage.1 {
            federation.await_renewals();
        }
        if day == schedule.outage.0 {
            federation.master_on_key_host.kill();
        }
        println!("day {day}: right results from new workers at {CAMPUSES:?}");
    }
}

struct Federation<'a> {
    owner: Host<'a>,
    /// The master on the host that holds the signing key.
    master_on_key_host: Process<'a>,
    campuses: [Host<'a>; 3],
    /// The submitters, Carol and Dave. Dave is revoked during the test.
    people: Vec<Host<'a>>,
    /// The workers that have returned results.
    used_workers: BTreeSet<String>,
    _daemons: Vec<Process<'a>>,
}

impl<'a> Federation<'a> {
    fn start(hosts: &'a Hosts, has_separate_users: bool) -> Federation<'a> {
        let mut uids = FIRST_UID..;
        let mut host = |name: &str| hosts.host_of(name, uids.next().filter(|_| has_separate_users));
        let mut owner = host("owner");
        let mut master_on_key_host = owner.start("genome", "master --project genome");
        let mut daemons: Vec<Process<'a>> = Vec::new();
        for name in ["c1", "c2", "c3"] {
            let replica = host(name);
            owner.invite(&replica, &format!("--role catalog --name {name}"));
            let join = daemons.first().map(|first| format!("--join {}", first.address));
            daemons
                .push(replica.start(name, format!("catalog start {}", join.unwrap_or_default())));
        }
        let catalog = Vec::from_iter(daemons.iter().map(|replica| &*replica.address)).join(",");
        master_on_key_host.restart_with_catalog(&catalog);
        owner.catalog = Some(catalog);
        let bob = host("bob");
        owner.invite(&bob, "--role master --name bob");
        daemons.push(bob.start("fold", "master --project fold"));
        let campuses = CAMPUSES.map(&mut host);
        for (site, campus) in CAMPUSES.iter().zip(&campuses) {
            owner.invite(campus, &format!("--role foreman --site {site}"));
            // The site `lab` is nested under the previous site, `uw`.
            let upper = daemons.last().filter(|_| *site == "lab");
            let parent = upper.map(|upper| format!("--parent {}", upper.address));
            daemons.push(
                campus.start(site, format!("foreman --site {site} {}", parent.unwrap_or_default())),
            );
            campus.output(format!(
                "pool add local --max-workers 1 --cores 1 --idle-timeout 1s --feature pool-{site}"
            ));
        }
        let people = ["carol", "dave"].map(|name| {
            let person = host(name);
            owner.invite(&person, &format!("--role submitter --name {name}"));
            person
        });
        Federation {
            owner,
            master_on_key_host,
            campuses,
            people: people.into(),
            used_workers: BTreeSet::new(),
            _daemons: daemons,
        }
    }

    /// Starts two workers at each campus, one by hand and one through the campus's pool. Runs a
    /// task on each worker, and checks the results.
    fn run_at_new_workers(&mut self, day: u64, projects: &[&str]) {
        let mut workers = Vec::new();
        let mut tasks = Vec::new();
        for (site, campus) in CAMPUSES.into_iter().zip(&self.campuses) {
            let line = format!(
                "worker --site {site} --name {site}-{day} --cores 1 --feature hand-{site} --state-dir worker-{day}"
            );
            workers.push(campus.start("worker", line));
            for kind in ["hand", "pool"] {
                // Alternate the submitter with each task, and the project with each campus.
                let person = &self.people[tasks.len() % self.people.len()];
                let project = projects[tasks.len() / 2 % projects.len()];
                let feature = format!("{kind}-{site}");
                let number = day * 10 + tasks.len() as u64;
                person.write(&feature, &number.to_string());
                let script = sh(&format!("echo $(($(cat {feature}) * 7))"));
                let task = person.output(format!(
                    "submit --project {project} --feature {feature} --input {feature} -- {script}"
                ));
                tasks.push((
                    person,
                    format!("wait --project {project} --json {task}"),
                    site,
                    number * 7,
                ));
            }
        }
        for (person, wait, site, product) in tasks {
            let outcome = person.run(wait).ended_with(0).last_json();
            assert_eq!(outcome["stdout"], format!("{product}\n"), "day {day}");
            assert_eq!(outcome["site"], site, "day {day}");
            assert!(
                self.used_workers.insert(format!("{site} {}", outcome["worker"])),
                "day {day}: not a new worker: {outcome}"
            );
        }
        workers.iter_mut().for_each(Process::stop);
        for (site, campus) in CAMPUSES.into_iter().zip(&self.campuses) {
            until_true("the pool's worker has left", SOON, || {
                campus.run(format!("pool list --site {site} --json")).json()["pools"][0]["jobs"]
                    == serde_json::json!([])
            });
        }
    }

    /// Waits until every daemon's certificate is valid for more than 21 days, so that the clock can
    /// safely jump ahead.
    fn await_renewals(&self) {
        for project in ["fold", "genome"] {
            until_true("the certificates are renewed", SOON, || {
                let status = self.owner.status(project).unwrap_or_default();
                let has_sites =
                    status["sites"].as_array().is_some_and(|sites| sites.len() == CAMPUSES.len());
                has_sites && status["certificate_seconds_left"].as_u64() > Some(21 * 86_400)
            });
        }
    }

    fn rotate(&self) {
        self.await_renewals();
        self.owner.output("key rotate");
        for person in &self.people {
            until_true("a person has the new key", SOON, || person.status("fold").is_some());
        }
        until_true("all members have the new key", SOON, || {
            let list = self.owner.run("key list --json").json();
            let members = list["members"].as_array().expect("a list");
            let is_person = |member: &serde_json::Value| {
                member["name"].as_str().is_some_and(|name| name.starts_with("people/"))
            };
            members
                .iter()
                .all(|member| is_person(member) || member["needs_new_certificate"] == false)
        });
        self.people.iter().for_each(|person| drop(person.output("projects")));
        let finished = self.owner.run("key rotate --finish").ended_with(0);
        assert!(!finished.stderr.contains("revokes them"), "{finished:?}");
    }

    fn revoke(&mut self) {
        self.await_renewals();
        let revoked = self.owner.run("key revoke dave --reason stolen").ended_with(0);
        assert!(!revoked.stderr.contains("Not confirmed"), "{revoked:?}");
        let dave = self.people.pop().expect("two people");
        for project in ["fold", "genome"] {
            let refused = dave.run(format!("submit --project {project} true"));
            assert!(refused.code != Some(0) && refused.stderr.contains("stolen"), "{refused:?}");
        }
    }
}

/// The first user id for the simulated hosts. The ids need no entries in `/etc/passwd`.
const FIRST_UID: u32 = 61_001;
