//! Tests scheduling under contention: a multi-core ("wide") task among single-core tasks, and
//! masters that share a site.
//!
//! The tests check the number and order of executed tasks, not their timing.

use std::fs;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, sh};
use crate::wait::{LONG, SOON, until_true};

/// Returns the labels of the finished tasks in order. Each task appends its label to the file
/// `ran`.
fn finished_labels(fixture: &Fixture) -> Vec<String> {
    let text = fs::read_to_string(fixture.path("ran")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

fn submit(fixture: &Fixture, project: &str, options: &str, label: &str, seconds: f64) {
    let log_path = fixture.path("ran");
    let script = sh(&format!("sleep {seconds}; echo {label} >> {}", log_path.display()));
    let line = format!("submit --project {project} {options} -- {script}");
    fixture.run(line, SOON).ended_with(0);
}

#[test]
fn wide_task_is_not_starved_by_small_tasks() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 4);
    submit(&fixture, "p", "--array 1-100 --category small", "small", 0.2);
    until_true("some small tasks have run", SOON, || finished_labels(&fixture).len() > 8);
    submit(&fixture, "p", "--cores 4 --priority 1", "wide", 0.0);
    until_true("the wide task has run", LONG, || {
        finished_labels(&fixture).contains(&"wide".to_owned())
    });
    // A starved task would finish after all 100 small tasks.
    let wide_position = finished_labels(&fixture).iter().position(|label| label == "wide");
    assert!(
        wide_position.is_some_and(|wide_position| wide_position < 30),
        "{wide_position:?} of 100"
    );
}

/// Masters get weighted shares of a site, measured in run time instead of task count (guarantee
/// Q1).
#[test]
fn site_shares_follow_weights_regardless_of_task_length() {
    // The two masters' weights, and their tasks' durations in tenths of a second.
    for (weights, tenths) in [([1, 3], [2, 2]), ([1, 1], [2, 8])] {
        let fixture = Fixture::new();
        let projects = ["a", "b"];
        let mut masters = projects.map(|project| Daemon::master(&fixture, project));
        let parents: Vec<String> = masters.iter_mut().map(Daemon::address).collect();
        let parents: String = parents.iter().map(|parent| format!(" --parent {parent}")).collect();
        let shares = format!("--weight a={} --weight b={}", weights[0], weights[1]);
        let line = format!("foreman --site campus{parents} {shares}");
        let mut foreman = Daemon::listening(&fixture, "campus", line);
        for (project, tenths) in projects.into_iter().zip(tenths) {
            submit(&fixture, project, "--array 1-600", project, f64::from(tenths) / 10.0);
        }
        let _worker = Daemon::worker(&fixture, "w1", &foreman.address(), 8);
        let used_tenths = || {
            let labels = finished_labels(&fixture);
            let count =
                |project: &str| labels.iter().filter(|label| *label == project).count() as u32;
            [count("a") * tenths[0], count("b") * tenths[1]]
        };
        until_true("the tasks have run for 80 s in total", LONG, || {
            used_tenths().iter().sum::<u32>() >= 800
        });
        let [a, b] = used_tenths();
        let fair_share = f64::from(weights[0]) / f64::from(weights[0] + weights[1]);
        let ratio_to_fair_share = f64::from(a) / f64::from(a + b) / fair_share;
        println!("{weights:?}, {tenths:?}: {ratio_to_fair_share:.2} of its share");
        assert!((0.7..1.3).contains(&ratio_to_fair_share), "{a} and {b}");
    }
}
