//! Tests for staging inputs, collecting outputs, and resetting the sandbox between tasks.
//!
//! A large input is normally a hard link to the file in the worker's store. A task may get a
//! private copy instead, which stays for the next task. The sandbox is the directory `../box`.

use std::os::unix::fs::MetadataExt;

use super::*;

#[test]
fn stages_inputs_and_collects_declared_outputs() {
    let world = World::new("files");
    let mut supervisor = world.supervisor(0);
    let script = "cat in/deep/one two > out; mkdir -p dir/sub; echo a > dir/a; echo b > dir/sub/b; \
        echo x > dir/sub.c; chmod 755 dir/a; mkdir runs; for i in 2 1 10; do echo $i > runs/r$i.dat; done; \
        echo no > runs/r3.txt; echo secret > .hidden.dat";
    let mut execution = with_outputs(sh(script), &["out", "dir", "runs/*.dat", "*.dat", "nothing"]);
    execution.inputs = vec![world.input("in/deep/one", "1"), world.input("two", "2")];
    // `*.dat` matches nothing, because wildcards skip `.hidden.dat`.
    execution.outputs[3].need = OutputNeed::Optional;
    let finished = supervisor.run(&execution);
    assert_eq!(finished.reason, ExitReason::Exited(0), "{}", text(&finished.stderr));
    let actual: Vec<_> = finished
        .outputs
        .iter()
        .map(|output| {
            let contents = String::from_utf8(world.contents(output.file.digest)).expect("text");
            assert_eq!(contents.len() as u64, output.file.bytes);
            (output.name.as_str(), contents, output.executable)
        })
        .collect();
    // Name, contents, and whether the file is executable.
    let expected = [
        ("out", "12", false),
        ("dir/a", "a\n", true),
        ("dir/sub.c", "x\n", false),
        ("dir/sub/b", "b\n", false),
        ("runs/r1.dat", "1\n", false),
        ("runs/r10.dat", "10\n", false),
        ("runs/r2.dat", "2\n", false),
    ];
    assert_eq!(
        actual,
        expected.map(|(name, contents, executable)| (name, contents.to_owned(), executable))
    );
    let missing = MissingOutput { name: "nothing".into(), reason: MissingReason::Absent };
    assert_eq!(finished.missing, [missing]);
    world.close();
}

#[test]
fn output_declared_twice_is_collected_once() {
    let world = World::new("twice");
    let mut supervisor = world.supervisor(0);
    let script = "mkdir d; echo 1 > d/a; echo 2 > x; ln x y";
    let finished = supervisor.run(&with_outputs(sh(script), &["d", "d/a", "d/?", "x", "*", "x"]));
    let actual: Vec<_> = finished.outputs.iter().map(|output| output.name.as_str()).collect();
    assert_eq!((actual, finished.missing), (vec!["d/a", "x", "y"], vec![]));
    assert_eq!(finished.outputs[1].file, finished.outputs[2].file);
    world.close();
}

#[test]
fn staging_fails_if_input_is_not_in_store() {
    let world = World::new("staging");
    let mut supervisor = world.supervisor(0);
    let mut execution = sh("echo ran");
    execution.inputs = vec![world.input("here", "1"), world.input("lacking", "2")];
    execution.inputs[1].file.digest = Digest([7; 32]);
    let finished = supervisor.run(&execution);
    assert!(
        matches!(&finished.reason, ExitReason::StagingFailed { name, .. } if *name == rel_path("lacking")),
        "{finished:?}"
    );
    assert_eq!(finished.stdout, CapturedStream::default());
    let finished = supervisor.sh("ls -A");
    assert_eq!(
        (finished.reason, finished.stdout),
        (ExitReason::Exited(0), CapturedStream::default())
    );
    world.close();
}

#[test]
fn sandbox_contents_and_permissions_are_reset_between_tasks() {
    let world = World::new("empty");
    let mut supervisor = world.supervisor(0);
    for script in [
        "true",
        "touch a .b '-rf'; mkdir -p c/d/e; ln -s / root; mkfifo fifo",
        "mkdir -p x/y; touch x/y/z; chmod 0 x/y x .",
        "chmod 777 .",
        "touch $TMPDIR/a; chmod 777 $TMPDIR",
        "rm -r $TMPDIR; ln -s / $TMPDIR",
        "mv ../box ../elsewhere; ln -s /tmp ../box",
        "rmdir ../box",
        "rm -r ../box; mkdir -p ../box/a/b",
        "rm -r ../box; touch ../box",
        // A tree that is about 1,000 directories deep.
        "p=x; for i in 1 2 3 4 5 6 7 8 9 0; do p=$p/$p; mkdir -p $p 2>/dev/null; done",
    ] {
        assert!(matches!(supervisor.sh(script).reason, ExitReason::Exited(_)), "{script}");
        // Both directories must be empty, so only their modes are printed.
        let finished = supervisor.sh("ls -A; stat -c %a .; stat -c %a $TMPDIR; ls -A $TMPDIR");
        assert_eq!(
            (finished.reason, text(&finished.stdout)),
            (ExitReason::Exited(0), "700\n700\n"),
            "after {script}"
        );
    }
    world.close();
}

#[test]
fn replacing_or_moving_input_leaves_store_intact() {
    let world = World::new("reach");
    let mut supervisor = world.supervisor(0);
    let input = world.input("in", "kept");
    let mut execution = with_outputs(sh("rm -f in; echo other > in"), &["in"]);
    execution.inputs = vec![input.clone()];
    let finished = supervisor.run(&execution);
    assert_eq!(world.contents(finished.outputs[0].file.digest), b"other\n");
    assert_eq!(world.contents(input.file.digest), b"kept");
    let mut execution = with_outputs(sh("mv in out"), &["out"]);
    execution.inputs = vec![input.clone()];
    let finished = supervisor.run(&execution);
    assert_eq!(finished.outputs[0].file, input.file);
    assert_eq!(world.contents(input.file.digest), b"kept");
    world.close();
}

#[test]
fn modified_input_is_not_given_to_other_tasks() {
    let world = World::new("spoiled");
    let mut supervisor = world.supervisor(0);
    let small = world.input("small", "good");
    for (n, (script, executable)) in [
        ("echo more >> large", false),
        ("echo more >> large; rm large", false),
        ("echo more >> large; mv large elsewhere", false),
        ("echo bad | dd of=large conv=notrunc; touch -d 2001-01-01 large; chmod 444 large", false),
        ("echo more >> large", true),
    ]
    .into_iter()
    .enumerate()
    {
        let contents = n.to_string().repeat(300_000);
        let large = world.input("large", &contents);
        let mut execution = sh(&format!("chmod u+w small large; echo more >> small; {script}"));
        execution.inputs = vec![small.clone(), large.clone()];
        execution.inputs[1].kind = if executable { InputKind::Program } else { InputKind::Data };
        let finished = supervisor.run(&execution);
        assert_eq!(finished.reason, ExitReason::Exited(0), "{script}");
        // Only `large` is a hard link into the store, so the write to `small` does no harm.
        assert!(world.store.contains(small.file.digest).is_some());
        assert_eq!(finished.corrupted_inputs, [large.file.digest], "{script}");
        let is_in_store = || world.store.contains(large.file.digest).is_some();
        assert!(!is_in_store(), "the corrupt file leaves the store: {script}");
        if require_root("copies after a write") {
            world.input("large", &contents);
            assert_eq!(
                supervisor.run(&execution).corrupted_inputs,
                [],
                "the next execution gets a private copy: {script}"
            );
            assert!(is_in_store(), "{script}");
        }
    }
    world.close();
}

#[test]
fn slots_of_an_earlier_worker_are_removed() {
    let root = create_test_dir("leftover");
    fs::create_dir_all(root.join("slots/5/box/deep")).expect("directories");
    fs::write(root.join("slots/5/box/deep/file"), "old").expect("a file");
    let world = World::at(root, Confinement::MountNamespace);
    assert_eq!(fs::read_dir(world.root.join("slots")).expect("slots").count(), 0);
    world.close();
}

#[test]
fn a_private_copy_is_reused_until_a_task_changes_it() {
    let world = World::new("copies");
    let mut supervisor = world.supervisor(0);
    let contents = "0123456789abcdef".repeat(8 << 10);
    let mut execution = sh("");
    // Runs `script` with the input `large`, and returns the inode that the task saw.
    let mut run_script = |script: &str| {
        execution.argv = sh(&format!("stat -c %i large; tail -c 4 large; {script}")).argv;
        execution.inputs = vec![world.input("large", &contents)];
        let finished = supervisor.run(&execution);
        assert_eq!(finished.reason, ExitReason::Exited(0), "{}", text(&finished.stderr));
        let stdout = text(&finished.stdout);
        let (inode, tail) = stdout.split_once('\n').expect("two lines");
        assert_eq!(tail, "cdef", "the task sees the original contents");
        inode.to_owned()
    };
    if !require_root("private copies") {
        return world.close();
    }
    // Overwrite the input once, so that the slot gives later tasks a private copy instead of a link
    // to the store.
    run_script("printf x >> large");
    let first_inode = run_script("");
    assert_eq!(run_script(""), first_inode, "an unchanged copy is reused");
    for modification in [
        "printf x | dd of=large conv=notrunc status=none",
        "truncate -s 3 large",
        "touch -r /etc/hostname large",
        "chmod 777 large",
        "mv large elsewhere",
        "ln large twin",
        "rm large",
    ] {
        run_script(modification);
        // Expect a fresh copy, with mode 644 and one link.
        // Comparing inode numbers would not work, because a new copy may reuse the old number.
        run_script("[ $(stat -c %h%a large) = 1644 ]");
    }
    world.close();
}

#[test]
fn root_tasks_link_store_file_exclusively() {
    if !require_root("exclusive links") {
        return;
    }
    let world = World::new("loans");
    let [mut first_slot, mut second_slot] = [world.supervisor(0), world.supervisor(1)];
    let large = world.input("large", &"0123456789abcdef".repeat(8 << 10));
    let stored_inode =
        fs::metadata(world.store.path(large.file.digest)).expect("the file is in the store");
    let stored_inode = stored_inode.ino().to_string();
    // The first task prints its input's inode, and blocks until the test creates `end`.
    let mut execution =
        sh("stat -c %i large; echo > started; until [ -e end ]; do sleep 0.01; done");
    execution.inputs = vec![large.clone()];
    first_slot.start(&execution);
    let sandbox = world.root.join("slots/0/box");
    wait_until("the first task has started", || sandbox.join("started").exists());
    let mut concurrent_execution = sh("stat -c %i large; echo more >> large");
    concurrent_execution.inputs = vec![large.clone()];
    let finished = second_slot.run(&concurrent_execution);
    assert_ne!(text(&finished.stdout).trim(), stored_inode, "the second slot gets a copy");
    fs::write(sandbox.join("end"), "").expect("a file");
    let finished = first_slot.receive_result();
    assert_eq!(text(&finished.stdout).trim(), stored_inode);
    assert_eq!(finished.corrupted_inputs, []);
    // A changed owner and an immutable flag are repaired, and do not count as corruption.
    let mut execution = sh("chown 12345 large; chattr +i large || :");
    execution.inputs = vec![large.clone()];
    assert_eq!(first_slot.run(&execution).corrupted_inputs, []);
    let metadata =
        fs::metadata(world.store.path(large.file.digest)).expect("the file is still in the store");
    assert_eq!((metadata.uid(), metadata.mode() & 0o7777), (0, 0o444));
    let mut execution = sh("echo more >> large; chattr +i large || :");
    execution.inputs = vec![large.clone()];
    assert_eq!(first_slot.run(&execution).corrupted_inputs, [large.file.digest]);
    world.close();
}

#[test]
fn outputs_are_collected_on_success_or_failure_as_declared() {
    let world = World::new("when");
    let mut supervisor = world.supervisor(0);
    let build_execution = |script: &str| {
        let mut execution = with_outputs(sh(script), &["always", "result", "core*"]);
        execution.outputs[1].when = ReturnWhen::Success;
        execution.outputs[2].when = ReturnWhen::Failure;
        execution.outputs[2].need = OutputNeed::Optional;
        execution
    };
    for (script, reason, expected_outputs, missing) in [
        ("touch always result core.1", ExitReason::Exited(0), &["always", "result"][..], &[][..]),
        ("touch always result core.1; exit 3", ExitReason::Exited(3), &["always", "core.1"], &[]),
        ("touch always core.1; kill -9 $$", ExitReason::Signalled(9), &["always", "core.1"], &[]),
        ("touch always", ExitReason::Exited(0), &["always"], &["result"]),
    ] {
        let finished = supervisor.run(&build_execution(script));
        assert_eq!(finished.reason, reason, "{script}");
        let names = finished.outputs.iter().map(|output| output.name.as_str());
        assert_eq!(names.collect::<Vec<_>>(), expected_outputs, "{script}");
        let names = finished.missing.iter().map(|missing| missing.name.as_str());
        assert_eq!(names.collect::<Vec<_>>(), missing, "{script}");
    }
    world.close();
}
