//! Runs the scheduler scripts in `tests/*.txt`. A script has one command per line, and `#` begins a
//! comment. A command's expected output follows it, on lines that start with `->`. Unexpected and
//! missing output both fail the test.
//!
//! For example, `child w cores=1` adds a worker, `task t1` queues a task, and `place` then prints
//! `t1 -> w`.
//!
//! In the table below:
//!
//! - `CHILD` is the name of a worker or foreman.
//! - `SHAPE` is the resources of one worker or task, written `cores=4[,memory=8][,gpus=1]`. The
//!   suffix `*16` stands for 16 such workers.
//! - `TASKS` is one task, or a range such as `t1..t9`.
//! - `licence:2` is a *counted resource*, with its name and number of units.
//!
//! | command | effect |
//! |---|---|
//! | `child NAME [foreman] [host=H] [site=S] SHAPE... [has=port:4]` | adds a child; `has` gives its first shape counted resources |
//! | `offer CHILD SHAPE...` | replaces the child's shapes |
//! | `pause CHILD`, `resume CHILD` | pauses or resumes the child |
//! | `leave CHILD` | removes the child and prints its leases |
//! | `project licence:2` | sets the project's counted resources |
//! | `task TASKS [SHAPE] [OPTION...]` | queues tasks |
//! | `retry TASK [avoid=CHILD]` | queues the task again, at its original position |
//! | `adopt TASK CHILD` | records that the child already runs the task |
//! | `forget TASK` | removes the task and prints its child |
//! | `started TASK...`, `lost TASK...`, `ran TASKS 100ms` | reports a start, a loss or a run time |
//! | `done TASK`, `failed TASK`, `fault TASK` | reports a success, a failure or a host fault |
//! | `second lost TASK` | ends the task's second (speculative) run; the first continues |
//! | `second first TASK` | ends the task's first run; the second continues |
//! | `after 10s` | advances the time |
//! | `weight OWNER 3` | sets a master's fair-share weight |
//! | `release` | ends the quarantines of failing children, if due, and prints those children |
//! | `place [BUDGET]` | runs a scheduling pass and prints the new leases |
//! | `stranded` | prints the queued tasks that no child can run |
//! | `leases CHILD`, `held CHILD` | prints the child's leases, or their number |
//! | `stragglers`, `deadline`, `counts`, `why TASK` | prints the scheduler's answer to that query |
//!
//! The options of `task` are `category=C`, `priority=P`, `algorithm=A`, and:
//!
//! | option | meaning |
//! |---|---|
//! | `preferred=H,S` | preferred hosts or sites |
//! | `abort=150` | the threshold for aborting a slow run, in percent |
//! | `in=a:10,b:20` | inputs and their sizes |
//! | `at_most=2` | how many of the tasks may be leased at once |
//! | `owner=2`, `by=P` | the tasks' master, and their submitter |
//! | `twice` | allows a speculative second run |
//! | `share=250` | thousandths of a GPU |
//! | `needs=port:2`, `of_project=licence:1` | counted resources of the worker, and of the project |

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use muster_proto::counted::{Counted, CountedWorker};
use muster_proto::fit::Request;
use muster_proto::outcome::{Failure, Loss, RunResult};
use muster_proto::task::{Algorithm, FileRef, Policy};
use muster_proto::{Digest, MasterId, Resources, Span, TaskId, TaskKey, Time};
use muster_sched::{
    ChildId, ChildKind, ClassId, ClassSpec, LimitGroup, PlacementProgress, Scheduler, TaskInputs,
};

#[test]
fn every_script_gives_the_expected_output() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let mut scripts: Vec<_> =
        fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    scripts.retain(|path| path.extension().is_some_and(|kind| kind == "txt"));
    scripts.sort();
    assert!(scripts.len() >= 15, "the scripts are found");
    scripts.retain(|path| std::panic::catch_unwind(|| run(path)).is_err());
    assert!(scripts.is_empty(), "{scripts:?} have failed");
}

fn run(path: &Path) {
    let text = fs::read_to_string(path).unwrap();
    let mut world = World::new();
    let mut output: Vec<String> = Vec::new();
    // The line index and text of the command whose output is being checked.
    let mut last_command = (0, "");
    // An extra `end` line makes the loop check the last command for unexpected output.
    let end = (text.lines().count(), "end");
    for (number, line) in text.lines().enumerate().chain([end]) {
        let line = line.split('#').next().unwrap().trim();
        if line.is_empty() {
            continue;
        }
        let location = format!(
            "{}:{}: `{}`",
            path.file_name().unwrap().display(),
            last_command.0 + 1,
            last_command.1
        );
        if let Some(expected) = line.strip_prefix("->") {
            let expected = expected.trim();
            assert!(!output.is_empty(), "{location} did not print `{expected}`");
            assert_eq!(output.remove(0), expected, "{location}");
            continue;
        }
        assert!(output.is_empty(), "{location} printed extra {output:?}");
        if line != "end" {
            last_command = (number, line);
            output = world.command(line);
            world.sched.check();
        }
    }
}

struct World {
    sched: Scheduler,
    now: Time,
    children: Vec<String>,
    /// Each task's name and class (its set of requirements). A task's id is its index plus one.
    tasks: Vec<(String, ClassId)>,
    inputs: Inputs,
}

#[derive(Default)]
struct Inputs(BTreeMap<TaskKey, Vec<FileRef>>);

impl TaskInputs for Inputs {
    fn for_each_input(&self, key: TaskKey, visit: &mut dyn FnMut(FileRef)) {
        self.0.get(&key).into_iter().flatten().for_each(|file| visit(*file));
    }
}

impl World {
    fn new() -> Self {
        Self {
            sched: Scheduler::new(7),
            now: Time(1_000_000),
            children: Vec::new(),
            tasks: Vec::new(),
            inputs: Inputs::default(),
        }
    }

    /// Runs one command, and returns its output lines.
    fn command(&mut self, line: &str) -> Vec<String> {
        let mut args = line.split_whitespace();
        let verb = args.next().unwrap();
        let args = args.collect::<Vec<_>>();
        match verb {
            "child" => self.join(&args),
            "offer" => self.sched.set_offer(self.child(args[0]), &shapes(&args[1..])),
            "pause" => self.sched.pause(self.child(args[0])),
            "resume" => self.sched.resume(self.child(args[0])),
            "task" => self.submit(args[0], &args[1..]),
            "retry" => self.retry(&args),
            "adopt" => {
                let class = self.class_of(args[0]);
                self.sched.adopt(self.key(args[0]), class, self.child(args[1]));
            }
            "started" => {
                self.for_each_task(&args, |world, key| world.sched.mark_started(world.now, key))
            }
            "lost" => self.for_each_task(&args, |world, key| world.sched.remove(key)),
            "ran" => {
                let wall = parse_duration(args[1]);
                self.for_each_task(&args[..1], |world, key| world.sched.complete(key, wall));
            }
            "after" => {
                self.now = self.now + parse_duration(args[0]);
                self.sched.advance_drains(self.now);
            }
            "weight" => {
                let [owner, weight] = [args[0], args[1]].map(|arg| arg.parse().unwrap());
                self.sched.set_weight(MasterId(owner), 1_000 * weight as u32);
            }
            _ => return self.run_query(verb, &args),
        }
        Vec::new()
    }

    /// Runs a command that may produce output.
    fn run_query(&mut self, verb: &str, args: &[&str]) -> Vec<String> {
        let mut out = Vec::new();
        match verb {
            "place" => {
                let budget = args.first().map_or(100_000, |arg| arg.parse().unwrap());
                let placed = self.sched.place(budget, &self.inputs, &mut out);
                let more = (placed == PlacementProgress::BudgetSpent).then(|| "more".to_owned());
                let lines =
                    out.iter().map(|placed| self.format_placement(placed.key, placed.child));
                lines.chain(more).collect()
            }
            "stragglers" => {
                let late = self.sched.take_stragglers(self.now);
                let speculative_runs = late.speculative_copies.iter();
                let speculative_runs = speculative_runs
                    .map(|run| format!("{} too", self.format_placement(run.key, run.child)));
                let aborted = late.aborted.iter();
                let aborted = aborted.map(|late| self.format_placement(late.key, late.child));
                aborted.chain(speculative_runs).collect()
            }
            "done" | "failed" | "fault" => self.end_attempt(verb, args[0]),
            "second" => {
                self.end_copy_or_original(args[0], args[1]);
                Vec::new()
            }
            "release" => {
                let released = self.sched.end_quarantines(self.now);
                let names = released.into_iter().map(|child| self.child_name(child));
                names.collect()
            }
            "stranded" => {
                let stranded = self.sched.take_stranded(|_| false);
                stranded.iter().map(|(key, _)| self.name(*key)).collect()
            }
            "leave" => {
                let held = self.sched.remove_child(self.child(args[0]));
                held.iter().map(|key| self.name(*key)).collect()
            }
            "forget" => {
                let child = self.sched.forget(self.key(args[0]));
                child.map(|child| self.child_name(child)).into_iter().collect()
            }
            "deadline" => {
                let deadline = self.sched.deadline();
                vec![deadline.map_or("never".into(), |deadline| {
                    format!("in {}", deadline.at.since(self.now))
                })]
            }
            "counts" => {
                let counts = self.sched.counts();
                vec![format!("ready {} leased {}", counts.ready, counts.leased)]
            }
            "leases" => {
                let keys: Vec<_> = self.sched.leases_of(self.child(args[0])).collect();
                keys.iter().map(|key| self.name(*key)).collect()
            }
            "project" => {
                self.sched.set_project_resources(counted(Some(args[0])));
                Vec::new()
            }
            "held" => vec![self.sched.lease_count(self.child(args[0])).to_string()],
            "why" => vec![format!("{:?}", self.sched.explain_wait(self.key(args[0])))],
            _ => panic!("no such command: {verb}"),
        }
    }

    fn end_attempt(&mut self, verb: &str, name: &str) -> Vec<String> {
        let key = self.key(name);
        let changed = match verb {
            "done" => self.sched.note_run(self.now, key, &result(Ok(()))),
            "failed" => {
                let failed = result(Err(Failure::Exit(1)));
                self.sched.note_run(self.now, key, &failed)
            }
            _ => self.sched.note_loss(self.now, key, Loss::HostFault),
        };
        self.sched.remove(key);
        let output = changed.then(|| "begins or ends a quarantine".to_owned());
        output.into_iter().collect()
    }

    /// Runs the `second` command on a task that has a speculative copy. `lost` ends the copy, and
    /// `first` ends the original attempt.
    fn end_copy_or_original(&mut self, ended: &str, name: &str) {
        let other = match ended {
            "lost" => self.sched.end_speculative_copy(self.key(name)),
            _ => self.sched.end_original_lease(self.key(name)),
        };
        assert!(other.is_some(), "{name} has a speculative copy");
    }

    fn join(&mut self, args: &[&str]) {
        let name = args[0];
        if !self.children.iter().any(|candidate| candidate == name) {
            self.children.push(name.to_owned());
        }
        let value = |key| args.iter().find_map(|arg| arg.strip_prefix(key)).unwrap_or("");
        let kind = if args.contains(&"foreman") { ChildKind::Foreman } else { ChildKind::Worker };
        let child = self.child(name);
        self.sched.add_child(child, kind, value("site="), value("host="));
        let offered: Vec<&str> =
            args[1..].iter().copied().filter(|arg| arg.starts_with("cores=")).collect();
        let offered = shapes(&offered);
        if !value("has=").is_empty() {
            let (shape, count) = offered[0];
            let counted = counted(Some(value("has=")));
            self.sched.set_counted_workers(child, &[(CountedWorker { shape, counted }, count)]);
        }
        self.sched.set_offer(child, &offered);
    }

    fn submit(&mut self, names: &str, args: &[&str]) {
        let value = |key| args.iter().find_map(|arg| arg.strip_prefix(key));
        let mut policy = Policy::default();
        if let Some(name) = value("algorithm=") {
            policy.algorithm =
                Algorithm::ALL.into_iter().find(|(_, candidate)| *candidate == name).unwrap().0;
        }
        policy.priority = value("priority=").map_or(0, |arg| arg.parse().unwrap());
        policy.fast_abort_percent = value("abort=").map(|arg| arg.parse().unwrap());
        policy.preferred = value("preferred=")
            .into_iter()
            .flat_map(|list| list.split(','))
            .map(str::to_owned)
            .collect();
        let request =
            args.iter().find(|arg| arg.starts_with("cores=")).copied().unwrap_or("cores=1");
        let category = value("category=").unwrap_or("").to_owned();
        let class = self.sched.acquire_class(ClassSpec {
            owner: MasterId(value("owner=").map_or(1, |arg| arg.parse().unwrap())),
            request: Request {
                resources: shapes(&[request])[0].0,
                gpu_share_milli: value("share=").map_or(0, |arg| arg.parse().unwrap()),
                counted: counted(value("needs=")),
            },
            project_resources: counted(value("of_project=")),
            policy,
            category,
            place: String::new(),
            features: String::new(),
            server: 0,
            has_speculation: args.contains(&"twice"),
            leased_max: value("at_most=").map(|arg| arg.parse().unwrap()),
            submitter: value("by=").unwrap_or_default().to_owned(),
            needs_permits: false,
            excluded: Vec::new(),
            time_need: None,
            group: value("at_most=")
                .map(|_| LimitGroup::Template(muster_proto::TemplateId(self.tasks.len() as u32))),
            start_interval: None,
            template: None,
            trust: muster_proto::protection::TrustFacts::default(),
        });
        for name in expand_names(names) {
            self.tasks.push((name.clone(), class));
            let key = self.key(&name);
            let inputs = value("in=").into_iter().flat_map(|list| list.split(',')).map(file);
            self.inputs.0.insert(key, inputs.collect());
            self.sched.enqueue(key, class, None);
        }
    }

    fn retry(&mut self, args: &[&str]) {
        let avoid =
            args.iter().find_map(|arg| arg.strip_prefix("avoid=")).map(|name| self.child(name));
        let class = self.class_of(args[0]);
        self.sched.enqueue(self.key(args[0]), class, avoid);
    }

    fn for_each_task(&mut self, args: &[&str], mut act: impl FnMut(&mut Self, TaskKey)) {
        for name in args.iter().flat_map(|arg| expand_names(arg)) {
            let key = self.key(&name);
            act(self, key);
        }
    }

    fn child(&self, name: &str) -> ChildId {
        let index = self.children.iter().position(|candidate| candidate == name);
        ChildId(index.unwrap_or_else(|| panic!("no child {name}")) as u32)
    }

    fn child_name(&self, child: ChildId) -> String {
        self.children[child.0 as usize].clone()
    }

    fn key(&self, name: &str) -> TaskKey {
        let index = self.tasks.iter().position(|(candidate, _)| candidate == name);
        let index = index.unwrap_or_else(|| panic!("no task {name}")) as u64;
        TaskKey { master: MasterId(1), task: TaskId(index + 1) }
    }

    fn class_of(&self, name: &str) -> ClassId {
        self.tasks.iter().find(|(candidate, _)| candidate == name).unwrap().1
    }

    fn name(&self, key: TaskKey) -> String {
        self.tasks[key.task.0 as usize - 1].0.clone()
    }

    fn format_placement(&self, key: TaskKey, child: ChildId) -> String {
        format!("{} -> {}", self.name(key), self.child_name(child))
    }
}

fn result(result: Result<(), Failure>) -> RunResult {
    RunResult::without_run(String::new(), result)
}

/// Expands `t3..t5` to `t3`, `t4` and `t5`.
fn expand_names(names: &str) -> Vec<String> {
    let Some((first, last)) = names.split_once("..") else {
        return vec![names.to_owned()];
    };
    let stem = first.trim_end_matches(|c: char| c.is_ascii_digit());
    let number = |name: &str| -> u32 { name.strip_prefix(stem).unwrap().parse().unwrap() };
    (number(first)..=number(last)).map(|n| format!("{stem}{n}")).collect()
}

/// Parses worker shapes. For example, `cores=4,memory=8*16` means 16 workers, each with 4 cores and
/// 8 bytes of memory.
fn shapes(args: &[&str]) -> Vec<(Resources, u32)> {
    args.iter().map(|arg| shape(arg)).collect()
}

fn shape(arg: &str) -> (Resources, u32) {
    let (amounts, count) = arg.split_once('*').unwrap_or((arg, "1"));
    let mut resources = Resources::default();
    for amount in amounts.split(',') {
        match amount.split_once('=').unwrap() {
            ("cores", n) => resources.cores_milli = n.parse::<u32>().unwrap() * 1_000,
            ("gpus", n) => resources.gpus = n.parse().unwrap(),
            ("memory", n) => resources.memory_bytes = n.parse().unwrap(),
            ("disk", n) => resources.disk_bytes = n.parse().unwrap(),
            (other, _) => panic!("no such resource: {other}"),
        }
    }
    (resources, count.parse().unwrap())
}

/// Parses counted resources such as `port:2,scanner:1`.
fn counted(list: Option<&str>) -> Counted {
    let amounts = list.into_iter().flat_map(|list| list.split(','));
    let amounts = amounts.map(|arg| arg.split_once(':').unwrap());
    amounts.map(|(name, amount)| (name, amount.parse().unwrap())).collect()
}

/// Parses a file such as `data:10`, which has 10 bytes and a digest derived from its name.
fn file(arg: &str) -> FileRef {
    let (name, bytes) = arg.split_once(':').unwrap();
    let mut digest = [0; 32];
    digest[..name.len()].copy_from_slice(name.as_bytes());
    FileRef { digest: Digest(digest), bytes: bytes.parse().unwrap() }
}

fn parse_duration(arg: &str) -> Span {
    for (unit, us) in [("us", 1), ("ms", 1_000), ("s", 1_000_000)] {
        if let Some(n) = arg.strip_suffix(unit).and_then(|n| n.parse::<u64>().ok()) {
            return Span(n * us);
        }
    }
    panic!("no such time: {arg}")
}
