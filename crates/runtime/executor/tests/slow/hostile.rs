//! A harness that runs malicious tasks. It checks that they cannot trick the executor into changing
//! the protected tree, or affect the next task. `crates/dev/testkit/hostile-cases.md` lists the cases.

use muster_testkit::{ProtectedTree, assert_listed, require_unprivileged, skip};
use rustix::mount::UnmountFlags;

use super::*;

mod inputs;
mod names;
mod outputs;
mod sandboxes;
mod streams;

/// A script that runs in a sandbox with the inputs `in` and `large`, and the expected result.
///
/// The environment variable `PROTECTED` holds the protected tree's path. The script exits with
/// [`EXIT_UNSUPPORTED`] if the machine does not support the case.
struct Case {
    name: &'static str,
    needs: Needs,
    script: &'static str,
    outputs: &'static [&'static str],
    output_bytes_max: u64,
    reason: ExitReason,
    /// The names and contents of the expected outputs.
    collected: Vec<(&'static str, &'static str)>,
    missing: Vec<(String, MissingReason)>,
    /// Names that match `outputs` but must be dropped, because they are not regular sandbox files.
    dropped: Vec<&'static str>,
    /// Whether the last output must be the archive with links and directories.
    has_pack: bool,
}

/// The privileges that a case needs in order to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needs {
    Nothing,
    Root,
    /// A user without root's permissions.
    OrdinaryUser,
    Mounts,
}

/// Creates a case that declares `outputs`. By default, it expects exit status 0 and no collected or
/// missing outputs.
fn case(name: &'static str, script: &'static str, outputs: &'static [&'static str]) -> Case {
    Case {
        name,
        needs: Needs::Nothing,
        script,
        outputs,
        output_bytes_max: muster_proto::limits::OUTPUT_BYTES_MAX,
        reason: ExitReason::Exited(0),
        collected: Vec::new(),
        missing: Vec::new(),
        dropped: Vec::new(),
        has_pack: false,
    }
}

impl Case {
    fn needs(self, needs: Needs) -> Self {
        Self { needs, ..self }
    }

    fn expect_output(mut self, name: &'static str, contents: &'static str) -> Self {
        self.collected.push((name, contents));
        self
    }

    fn expect_missing(mut self, name: impl Into<String>, reason: MissingReason) -> Self {
        self.missing.push((name.into(), reason));
        self
    }

    /// Expects that `name` is dropped, because it is not a regular sandbox file.
    fn expect_dropped(mut self, name: &'static str) -> Self {
        self.dropped.push(name);
        self
    }

    fn expect_pack(self) -> Self {
        Self { has_pack: true, ..self }
    }

    fn expect_exit(self, reason: ExitReason) -> Self {
        Self { reason, ..self }
    }

    fn with_output_limit(self, output_bytes_max: u64) -> Self {
        Self { output_bytes_max, ..self }
    }
}

/// A test `World` with a protected tree and a supervisor.
struct Fixture {
    world: World,
    protected: ProtectedTree,
    supervisor: Supervisor,
    inputs: Vec<InputFile>,
}

impl Fixture {
    fn new(area: &str) -> Self {
        Self::confined(area, Confinement::MountNamespace)
    }

    fn confined(area: &str, confinement: Confinement) -> Self {
        let world = World::confined(area, confinement);
        let protected = ProtectedTree::create(&world.root.join("protected"));
        let supervisor = world.supervisor(0);
        let inputs = world.hostile_inputs();
        Self { world, protected, supervisor, inputs }
    }

    /// Builds an execution with both inputs, the outputs `names`, and `PROTECTED` in its
    /// environment.
    fn build_execution(&self, script: &str, names: &[&str]) -> ExecutionSpec {
        let mut execution = with_outputs(sh(script), names);
        execution.inputs.clone_from(&self.inputs);
        let protected = self.protected.path().canonicalize().expect("the protected tree exists");
        let protected = protected.to_str().expect("text").to_owned();
        execution.environment.push(("PROTECTED".into(), protected));
        execution
    }

    /// Runs one case, unless this machine does not support it.
    fn run_case(&mut self, case: &Case) {
        if !case.needs.are_met(case.name, &self.world.root) {
            return;
        }
        println!("{}", case.name);
        let mut execution = self.build_execution(case.script, case.outputs);
        execution.output_bytes_max = case.output_bytes_max;
        let finished = self.supervisor.run(&execution);
        if finished.reason == ExitReason::Exited(EXIT_UNSUPPORTED) {
            skip(case.name, text(&finished.stderr));
        } else {
            self.assert_result(case, &finished);
        }
        self.assert_intact_after(case.name, &finished.corrupted_inputs);
    }

    fn assert_result(&self, case: &Case, finished: &FinishedExecution) {
        let name = case.name;
        assert_eq!(finished.reason, case.reason, "{name}: {}", text(&finished.stderr));
        let dropped = finished.dropped_files.iter();
        let dropped: Vec<_> = dropped.map(|file| file.name.as_str()).collect();
        assert_eq!(dropped, case.dropped, "{name}");
        let mut outputs = finished.outputs.iter();
        if case.has_pack {
            assert_eq!(outputs.next_back().map(|pack| pack.name.as_str()), Some("outputs.tar"));
        }
        let collected = outputs.map(|output| {
            let contents = self.world.contents(output.file.digest);
            assert_eq!(contents.len() as u64, output.file.bytes, "{name}");
            let contents = String::from_utf8(contents).expect("text");
            (output.name.as_str().to_owned(), contents)
        });
        let expected = case.collected.iter();
        let expected = expected.map(|&(name, contents)| (name.to_owned(), contents.to_owned()));
        assert_eq!(collected.collect::<Vec<_>>(), expected.collect::<Vec<_>>(), "{name}");
        let missing = finished.missing.iter();
        let missing = missing.map(|missing| (missing.name.clone(), missing.reason));
        assert_eq!(missing.collect::<Vec<_>>(), case.missing, "{name}");
    }

    /// Checks that the protected tree, the store and the mounts are intact, and that the next task
    /// runs normally.
    fn assert_intact_after(&mut self, case_name: &str, corrupted_inputs: &[Digest]) {
        self.protected.assert_untouched(case_name);
        self.world.assert_store_is_intact(case_name);
        let mounts = fs::read_to_string("/proc/self/mounts").expect("mounts");
        let root = self.world.root.to_str().expect("text");
        assert!(!mounts.contains(root), "{case_name}: nothing stays mounted");
        // An input must be missing from the store if and only if it was reported as corrupted.
        // Afterwards, store the inputs again, as a worker would.
        for input in &self.inputs {
            let is_in_store = self.world.store.contains(input.file.digest).is_some();
            assert!(
                is_in_store != corrupted_inputs.contains(&input.file.digest),
                "{case_name}: {input:?}"
            );
        }
        self.inputs = self.world.hostile_inputs();
        let execution = self.build_execution(FOLLOW_UP_SCRIPT, &["left"]);
        let finished = self.supervisor.run(&execution);
        assert_eq!(
            finished.reason,
            ExitReason::Exited(0),
            "after {case_name}: {}",
            text(&finished.stderr)
        );
        let stdout_digest = finished.stdout.file.expect("long stdout is saved in the store");
        let stdout = String::from_utf8(self.world.contents(stdout_digest)).expect("text");
        // Expect the contents of both inputs, the sandbox's listing and mode, the listing of the
        // sandbox's parent (the slot directory), and 400 lines of filler.
        let slot_listing = ".stderr\n.stdout\nbox\ntmp\n";
        let expected = format!(
            "{SMALL_CONTENTS}{}in\nlarge\n700\n{slot_listing}{}",
            large_contents(),
            "0123456789abcdef\n".repeat(400)
        );
        assert!(stdout == expected, "after {case_name} the next task sees: {stdout:.200}");
        assert_eq!(
            self.world.contents(finished.outputs[0].file.digest),
            b"left\n",
            "after {case_name}"
        );
        self.protected.assert_untouched(case_name);
    }

    fn close(self) {
        self.protected.assert_untouched("the end");
        self.world.close();
    }
}

impl World {
    fn hostile_inputs(&self) -> Vec<InputFile> {
        vec![self.input("in", SMALL_CONTENTS), self.input("large", &large_contents())]
    }

    /// Checks that every file in the store is read-only and matches its digest.
    fn assert_store_is_intact(&self, case_name: &str) {
        use std::os::unix::fs::MetadataExt;
        for objects_dir in ["objects", "objects-x"] {
            for dir in fs::read_dir(self.root.join("store").join(objects_dir)).expect("objects") {
                for entry in fs::read_dir(dir.expect("an entry").path()).expect("objects") {
                    let entry = entry.expect("an entry");
                    // The mask 0o7222 below covers the write, set-ID and sticky bits.
                    let metadata = entry.metadata().expect("metadata");
                    assert!(
                        metadata.is_file() && metadata.mode() & 0o7222 == 0,
                        "{case_name}: {entry:?}"
                    );
                }
            }
        }
        for stored in self.store.list() {
            let digest = stored.expect("an object").digest;
            assert!(
                self.store.verify(digest).expect("readable"),
                "{case_name}: stored file {digest} matches its digest"
            );
        }
    }
}

impl Needs {
    /// Returns whether `case` can run here, and records it as skipped otherwise.
    fn are_met(self, case: &str, scratch: &Path) -> bool {
        match self {
            Self::Nothing => true,
            Self::Root => require_root(case),
            Self::OrdinaryUser => require_unprivileged(case),
            Self::Mounts if rustix::process::geteuid().is_root() && !may_mount(scratch) => {
                skip(case, "it needs the right to mount");
                false
            }
            Self::Mounts => require_root(case),
        }
    }
}

fn may_mount(scratch: &Path) -> bool {
    let dir = scratch.join("mountable");
    fs::create_dir(&dir).expect("a directory");
    let mount_result = rustix::mount::mount_bind(&dir, &dir);
    if mount_result.is_ok() {
        rustix::mount::unmount(&dir, UnmountFlags::DETACH).expect("unmounted");
    }
    fs::remove_dir(&dir).expect("removed");
    mount_result.is_ok()
}

/// Runs `cases` in order in one slot, and checks that `hostile-cases.md` lists them. `area` is the
/// prefix of their names, such as `input` in `input/appended`.
fn run_cases(area: &str, cases: &[Case]) {
    run_cases_in(Fixture::new(area), area, cases);
}

fn run_cases_in(mut fixture: Fixture, area: &str, cases: &[Case]) {
    for case in cases {
        fixture.run_case(case);
    }
    fixture.close();
    assert_listed(area, cases.iter().map(|case| case.name));
}

/// The contents of an input that is small enough to be copied.
const SMALL_CONTENTS: &str = "small\n";

/// Returns the contents of an input that is large enough for a hard link or a private copy.
fn large_contents() -> String {
    "0123456789abcde\n".repeat(8 << 10)
}

/// The exit code of a script if the machine does not support the case.
const EXIT_UNSUPPORTED: i32 = 77;

/// The task that runs after each case. It prints its inputs and its slot's contents, writes a long
/// stream, and creates an output.
const FOLLOW_UP_SCRIPT: &str = "cat in large; ls -A; stat -c %a .; [ -z \"$(ls -A $TMPDIR)\" ] || exit 1; LC_ALL=C ls -A .. | grep -v copies; \
    i=0; while [ $i -lt 400 ]; do i=$((i+1)); echo 0123456789abcdef; done; echo left > left";

#[test]
fn outputs_beyond_the_limit_fail_the_run() {
    let world = World::new("bytes");
    let mut supervisor = world.supervisor(0);
    let mut execution = with_outputs(sh("echo 12345 > a; echo 12345 > b"), &["a", "b"]);
    // Each of the two outputs has 6 bytes.
    execution.output_bytes_max = 12;
    assert_eq!(supervisor.run(&execution).outputs.len(), 2);
    execution.output_bytes_max = 11;
    assert_eq!(supervisor.run(&execution).reason, ExitReason::TooMuchOutput);
    assert_eq!(supervisor.sh("ls -A").stdout, CapturedStream::default());
    world.close();
}

#[test]
fn files_behind_links_count_towards_the_output_limit() {
    let world = World::new("linked-bytes");
    let mut supervisor = world.supervisor(0);
    let mut execution = with_outputs(sh("echo 12345 > x; ln -s x a; ln -s x b"), &["a", "b"]);
    execution.output_bytes_max = 12;
    assert_eq!(supervisor.run(&execution).outputs.len(), 2);
    execution.output_bytes_max = 11;
    assert_eq!(supervisor.run(&execution).reason, ExitReason::TooMuchOutput);
    world.close();
}
