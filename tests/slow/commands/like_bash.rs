//! Tests guarantee U1 on generated jobs: without options, the directory ends as it does after a
//! loop in bash.
//!
//! A job is a directory with a program and its arguments. The program reads files and variables
//! that its command does not name, and chooses the names and modes of its results.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult, is_soak, run_to_end, script};
use crate::rng::Rng;
use crate::wait::{SOON, until_true};

#[test]
fn u1_a_local_run_leaves_the_directory_of_a_bash_loop() {
    let fixture = Fixture::new();
    for job in Job::draw_all(1) {
        let expected = job.run_in_bash(&fixture, "expected", &job.arguments);
        let dir = job.create(&fixture, "actual");
        // Tasks that write one file have a defined result only in the order of the loop.
        let muster = if job.shared_write.is_some() { "muster run -j 1" } else { "muster run" };

        let result = job.run(&fixture, &dir, &job.invocation(muster)).ended_with(0);

        assert!(!result.stderr.contains("warning"), "{job:#?}\n{result:#?}");
        assert_eq!(read_tree(&dir), expected, "{job:#?}");
    }
}

#[test]
fn u1_a_distant_worker_leaves_the_directory_of_a_bash_loop_or_every_version() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "lab");
    for job in Job::draw_all(2) {
        let dir = job.create(&fixture, "actual");
        let mut expected = read_tree(&dir);
        // Files that a task deletes stay.
        expected.extend(job.run_in_bash(&fixture, "expected", &job.arguments));
        let submitted = job.run(&fixture, &dir, &job.invocation("muster submit")).ended_with(0);
        run_out_of_sight(&fixture, &master.address(), &dir);

        let result = job.run(&fixture, &dir, "muster wait .");

        let context = format!("{job:#?}\n{submitted:#?}\n{result:#?}");
        let mut actual = read_tree(&dir);
        if job.shared_write.is_some() {
            assert_eq!(result.code, Some(1), "{context}");
            let versions = remove_versions(&mut actual);
            for (index, argument) in job.arguments.iter().enumerate() {
                let alone = job.run_in_bash(&fixture, &format!("alone{index}"), &[argument]);
                assert!(versions.contains(&alone[SHARED_FILE]), "{versions:#?}\n{context}");
            }
            remove_versions(&mut expected);
        } else {
            assert_eq!(result.code, Some(0), "{context}");
            assert!(!(submitted.stderr + &result.stderr).contains("warning"), "{context}");
        }
        assert_eq!(actual, expected, "{context}");
    }
}

/// Runs the waiting tasks on a new worker that has another umask, while `dir` does not exist.
fn run_out_of_sight(fixture: &Fixture, master: &str, dir: &Path) {
    let hidden = fixture.path("hidden");
    fs::rename(dir, &hidden).unwrap();
    let prefix = ["sh", "-c", r#"umask 077; exec "$0" "$@""#].map(str::to_owned).to_vec();
    let mut worker =
        Daemon::spawn_with_prefix(fixture, "w", format!("worker {master} --cores 2"), prefix);
    until_true("the tasks end", SOON, || {
        let tasks = &fixture.status("--project lab")["tasks"];
        tasks["waiting"] == 0 && tasks["leased"] == 0
    });
    worker.stop();
    fs::rename(&hidden, dir).unwrap();
}

#[derive(Debug)]
struct Job {
    number: u64,
    umask: &'static str,
    /// The command, with `{}` for the argument.
    command: &'static str,
    arguments: Vec<&'static str>,
    /// Whether each task is submitted by a command of its own.
    is_loop: bool,
    program: String,
    /// How all tasks write different contents to [`SHARED_FILE`], if they do.
    shared_write: Option<&'static str>,
}

impl Job {
    fn draw_all(seed: u64) -> Vec<Job> {
        let mut rng = Rng::from_env_or(seed);
        (0..if is_soak() { 300 } else { 16 }).map(|number| Job::draw(&mut rng, number)).collect()
    }

    fn draw(rng: &mut Rng, number: u64) -> Job {
        let mut some = |lines: &[&'static str]| {
            Vec::from_iter(lines.iter().copied().filter(|_| rng.below(2) == 0)).join("\n")
        };
        let reads = some(&READS);
        let writes = some(&WRITES);
        let mut one = |choices: &[&'static str]| choices[rng.below(choices.len() as u64) as usize];
        let shared_write = Some(one(&SHARED_WRITES)).filter(|line| !line.is_empty());
        let program = format!(
            "#!/bin/bash\nname=$(basename \"$1\" .conf)\ntext=$(cat \"$1\" 2> /dev/null; echo \"$1\"\n{reads}\n)\n\
             echo \"$text\" > \"$name.out\"\n{writes}\n{}\n",
            shared_write.unwrap_or_default()
        );
        Job {
            number,
            umask: one(&["022", "002", "027", "077"]),
            command: one(&COMMANDS),
            arguments: one(&ARGUMENTS).split(',').collect(),
            is_loop: rng.below(3) == 0,
            program,
            shared_write,
        }
    }

    /// Creates the job's directory as it is before any task runs.
    fn create(&self, fixture: &Fixture, kind: &str) -> PathBuf {
        let name = format!("{}-{kind}", self.number);
        fixture.write(&format!("{name}/sim"), &self.program);
        let dir = fixture.work().join(name);
        self.run(fixture, &dir, SET_UP).ended_with(0);
        dir
    }

    /// Returns the shell command that gives the job to `muster`.
    fn invocation(&self, muster: &str) -> String {
        let is_shell_command = self.command.contains(['>', '|', '&']);
        let call = |command: &str| match command {
            _ if is_shell_command => format!("{muster} {}", quote(command)),
            words => format!("{muster} {words}"),
        };
        if self.is_loop {
            return self.for_each(&self.arguments, call);
        }
        let arguments = Vec::from_iter(self.arguments.iter().map(|argument| quote(argument)));
        format!("{} ::: {}", call(self.command), arguments.join(" "))
    }

    fn run_in_bash(&self, fixture: &Fixture, kind: &str, arguments: &[&str]) -> Tree {
        let dir = self.create(fixture, kind);
        let waiting = |command: &str| format!("{command}\nwait");
        self.run(fixture, &dir, &self.for_each(arguments, waiting)).ended_with(0);
        read_tree(&dir)
    }

    fn for_each(&self, arguments: &[&str], call: impl Fn(&str) -> String) -> String {
        let commands =
            arguments.iter().map(|argument| self.command.replace("{}", &quote(argument)));
        Vec::from_iter(commands.map(|command| format!("{{ {}\n}}", call(&command)))).join(" && ")
    }

    /// Runs `line` in bash, in `dir`, with the user's variables and umask.
    fn run(&self, fixture: &Fixture, dir: &Path, line: &str) -> RunResult {
        let mut command = script(fixture, r#"exec bash --norc -c "$LINE""#);
        let line =
            format!(r#"unset LINE; muster() {{ "$MUSTER" "$@"; }}; umask {}; {line}"#, self.umask);
        command.current_dir(dir).env("LINE", line).env("MUSTER_PROJECT", "lab");
        command.env("SCALE", format!("{} times", self.number)).env("MEMORY", "8G");
        run_to_end(command, SOON)
    }
}

/// The mode and contents of each entry below a directory. A symbolic link has its target instead.
type Tree = BTreeMap<String, String>;

fn read_tree(root: &Path) -> Tree {
    let mut tree = Tree::new();
    let mut pending = vec![root.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let metadata = path.symlink_metadata().unwrap();
            let mode = metadata.permissions().mode() & 0o777;
            let description = if metadata.is_symlink() {
                format!("link to {}", path.read_link().unwrap().display())
            } else if metadata.is_dir() {
                pending.push(path.clone());
                format!("directory {mode:o}")
            } else {
                format!("file {mode:o}: {}", fs::read_to_string(&path).unwrap())
            };
            tree.insert(path.strip_prefix(root).unwrap().display().to_string(), description);
        }
    }
    tree
}

/// Removes and returns [`SHARED_FILE`] and its copies, whatever suffix they have.
fn remove_versions(tree: &mut Tree) -> Vec<String> {
    let versions = tree.extract_if(.., |path, _| path.starts_with(SHARED_FILE));
    versions.map(|(_, description)| description).collect()
}

fn quote(text: &str) -> String {
    shlex::try_quote(text).unwrap().into_owned()
}

const SET_UP: &str = "chmod +x sim; mkdir -p lib/deep cases empty; echo dt=5 > config.ini
    echo 1 2 3 > lib/deep/table; echo private > lib/key; chmod 600 lib/key; ln -s deep/table lib/latest
    echo start > all.txt; for name in a b 'c d' cases/e cases/f; do echo \"$name\" > \"$name.conf\"; done";

const COMMANDS: [&str; 5] =
    ["./sim {}", "bash sim {}", "./sim {} > /dev/null", "./sim {} | cat", "./sim {} &"];

const ARGUMENTS: [&str; 4] =
    ["a.conf,b.conf,c d.conf", "cases/e.conf,cases/f.conf", "1,2,3,4,5", r"x\ty,it's"];

/// What a program may read. Each line succeeds whether or not it finds its file or variable.
const READS: [&str; 9] = [
    "dt=1; [ -f config.ini ] && . ./config.ini; echo $dt",
    "cat lib/deep/table 2> /dev/null",
    "cat lib/latest 2> /dev/null",
    "stat -c %a lib/key lib/deep sim 2> /dev/null",
    "[ -d empty ] && echo has empty",
    "ls lib 2> /dev/null",
    "echo ${SCALE:-1}",
    "echo ${MEMORY:-unset}",
    "umask",
];

/// What a program may write, in such a way that the order of the tasks does not matter.
const WRITES: [&str; 12] = [
    r#"mkdir -p "out/$name" && echo "$text" > "out/$name/result""#,
    r#"mkdir "$name.empty""#,
    r#"mkdir -m 700 "$name.private" && echo "$text" > "$name.private/x""#,
    r#"echo "$text" > "lib/deep/../../$name.key"; chmod 600 "$name.key""#,
    r#"echo "$text" > "$name.open"; chmod 666 "$name.open""#,
    r#"echo "$text" > "$name.sh"; chmod 555 "$name.sh""#,
    r#"echo "$text" > ".$name.hidden""#,
    r#"echo "$text" > "empty/$name""#,
    r#"ln -s "$name.out" "$name.link""#,
    r#"[ ! -f "$1" ] || echo edited >> "$1""#,
    r#"[ "$name" != b ] || rm "$1""#,
    "echo the same > version",
];

const SHARED_FILE: &str = "all.txt";
const SHARED_WRITES: [&str; 6] =
    ["", "", "", "", r#"echo "$name" >> all.txt"#, r#"echo "$name" > all.txt"#];
