//! Tests the four overwrite rules of `docs/tasks/results.md` with commands.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use muster_tests::rng::Rng;

use crate::daemon::Daemon;
use crate::fixture::Fixture;
use crate::wait::LONG;

#[test]
fn generated_submits_waits_and_edits_follow_the_rules() {
    let mut rng = Rng::from_env_or(1);
    let fixture = Fixture::new();
    let _daemons = start(&fixture);
    let mut last_task = 0;
    for history in 0..8 {
        let mut model = Model { name: format!("out{history}"), ..Model::default() };
        for step in 1..=12 {
            let pending =
                Vec::from_iter(model.tasks.values().filter(|task| task.delivered.is_none()));
            match rng.below(7) {
                0 => model.edit(&fixture, step),
                1..=3 if !pending.is_empty() => {
                    let task = pending[rng.below(pending.len() as u64) as usize].id;
                    model.wait(&fixture, step, task);
                }
                _ => {
                    last_task += 1;
                    model.submit(&fixture, step, last_task, &mut rng);
                }
            }
        }
    }
}

/// The history of one path. Times are step numbers.
#[derive(Debug, Default)]
struct Model {
    name: String,
    tasks: BTreeMap<u64, Task>,
    /// When the file was last written, and by which task unless it was the user.
    written: Option<(u64, Option<u64>)>,
}

#[derive(Clone, Debug)]
struct Task {
    id: u64,
    succeeds: bool,
    declares_file: bool,
    ancestors: BTreeSet<u64>,
    submitted: u64,
    delivered: Option<u64>,
}

impl Model {
    fn edit(&mut self, fixture: &Fixture, now: u64) {
        println!("edit {}", self.name);
        fixture.write(&self.name, format!("edit {now}\n"));
        self.written = Some((now, None));
    }

    fn submit(&mut self, fixture: &Fixture, now: u64, id: u64, rng: &mut Rng) {
        let mut task = Task {
            id,
            succeeds: rng.below(4) > 0,
            declares_file: rng.below(3) == 0,
            ancestors: BTreeSet::new(),
            submitted: now,
            delivered: None,
        };
        let output = if task.declares_file { &self.name } else { "." };
        let mut line = format!("submit --input job --output {output}");
        if let Some(last) = self.tasks.values().rfind(|other| other.succeeds)
            && rng.below(3) == 0
        {
            task.ancestors = last.ancestors.iter().copied().chain([last.id]).collect();
            line += &format!(" --after {}", last.id);
        }
        line += &format!(" -- sh job {} {id} {}", &self.name[3..], u8::from(!task.succeeds));
        println!("{line}");
        fixture.run(line, LONG).ended_with(0);
        self.tasks.insert(id, task);
    }

    fn wait(&mut self, fixture: &Fixture, now: u64, id: u64) {
        println!("wait {id}");
        let task = self.tasks[&id].clone();
        let before = self.versions(fixture);
        let is_concurrent = |other: &Task| other.delivered > Some(task.submitted);
        let is_ordered = |other: &Task| {
            task.declares_file && other.declares_file
                || task.ancestors.contains(&other.id)
                || other.ancestors.contains(&id)
        };
        let is_rival = |other: &Task| other.succeeds && is_concurrent(other) && !is_ordered(other);
        let has_conflict = task.succeeds && self.tasks.values().any(is_rival);
        let holder = self.written.and_then(|(_, holder)| self.tasks.get(&holder?));
        let gets_name = !has_conflict
            && match (self.written, holder) {
                (None, _) => true,
                (Some((at, _)), None) => at < task.submitted && task.succeeds,
                (_, Some(holder)) if task.succeeds => holder.id < id,
                (_, Some(holder)) => {
                    !holder.succeeds
                        && holder.id < id
                        && (!is_concurrent(holder) || is_ordered(holder))
                }
            };
        let may_lose_file =
            gets_name && holder.is_none_or(|old| !is_concurrent(old) || is_ordered(old));

        let status = i32::from(has_conflict || !task.succeeds);
        let waited = fixture.run(format!("wait {id}"), LONG).ended_with(status);

        let after = self.versions(fixture);
        let name = if gets_name { self.name.clone() } else { format!("{}.t{id}", self.name) };
        assert_eq!(after.get(&name), Some(&format!("task {id}\n")), "{after:?} {waited:?}");
        assert!(gets_name || waited.stderr.contains(&name), "{waited:?}");
        for (name, text) in before.iter().filter(|(name, _)| !may_lose_file || **name != self.name)
        {
            assert!(after.values().any(|kept| kept == text), "{name} is lost: {after:?}");
        }
        if has_conflict {
            fixture.run(format!("wait {id}"), LONG).ended_with(1);
        }
        if gets_name {
            self.written = Some((now, Some(id)));
        }
        self.tasks.insert(id, Task { delivered: Some(now), ..task });
    }

    fn versions(&self, fixture: &Fixture) -> BTreeMap<String, String> {
        let entries = fs::read_dir(fixture.work()).expect("the directory exists").flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let names = names.filter(|name| name.starts_with(&self.name));
        names.map(|name| (name.clone(), fixture.read(&name))).collect()
    }
}

#[test]
fn a_loop_of_submits_that_append_to_an_input_fails_until_it_is_settled() {
    let fixture = Fixture::new();
    let _daemons = start(&fixture);
    for output in ["a", "."] {
        fixture.write("a", "0\n");
        for line in 1..=2 {
            let submit = format!("submit --input a --output {output} 'echo {line}{output} >> a'");
            fixture.run(submit, LONG).ended_with(0);
        }

        for wait in ["wait", "wait", "wait .", "wait last"] {
            fixture.run(wait, LONG).ended_with(1);
        }

        fixture.run("retry .", LONG).ended_with(0);
        fixture.run("wait .", LONG).ended_with(0);
        assert_eq!(fixture.read("a"), format!("0\n1{output}\n2{output}\n"));
    }
}

#[test]
fn tasks_of_one_run_conflict_only_if_their_files_differ() {
    let fixture = Fixture::new();
    fixture.write("job", "echo $1 > out");
    let run = |arguments: &str| {
        fixture.run(format!("run -j 1 --input job --output . sh job {arguments}"), LONG)
    };

    run("same {} ::: a b").ended_with(0);
    // Each local run numbers its tasks from 1.
    let failures = [run("::: a b").ended_with(1), run("::: c d").ended_with(1)];

    assert!(
        failures.iter().all(|failure| failure.stderr.contains("tasks 1 and 2")),
        "{failures:?}"
    );
    assert_eq!(["out", "out.t2", "out.t2.2"].map(|name| fixture.read(name)), ["c\n", "b\n", "d\n"]);
}

#[test]
fn temporary_files_are_no_inputs() {
    let fixture = Fixture::new();
    for name in ["d/result", "d/.muster-0-1-2-3.part", ".muster-0-1-2-4.part"] {
        fixture.write(name, "");
    }

    for line in ["--input d find .", "--input . find .", "--input d/result find d"] {
        let found = fixture.run(format!("run {line} -type f"), LONG).ended_with(0).stdout;

        assert_eq!(found.trim_start_matches("./"), "d/result\n", "{line}");
    }
}

/// Starts a master and a worker with one slot. `sh job N TASK STATUS` writes the file `outN`.
fn start(fixture: &Fixture) -> [Daemon<'_>; 2] {
    fixture.write("job", "echo task $2 > out$1; exit $3");
    let mut master = Daemon::master(fixture, "p");
    [Daemon::worker(fixture, "w", &master.address(), 1), master]
}
