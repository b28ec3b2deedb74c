//! Tests that a sandbox mirrors the user's directory, that only files written by the task are
//! returned, and that programs are started and stopped correctly.

use muster_proto::os_text;

use super::*;

const ATTRIBUTES: FileAttributes =
    FileAttributes { mode: 0o640, modified_ns: 1_500_000_000_123_456_789 };

/// Stores an input with the mode and modification time in `ATTRIBUTES`.
fn input_with_attributes(world: &World, name: &[u8], contents: &str) -> InputFile {
    InputFile {
        name: RelPath::of_bytes(name).expect("a name"),
        kind: InputKind::File(ATTRIBUTES),
        ..world.input("any", contents)
    }
}

#[test]
fn inputs_keep_paths_permissions_and_times() {
    let world = World::new("mirror");
    let mut supervisor = world.supervisor(0);
    let large = "0123456789abcdef".repeat(8 << 10);
    let mut execution =
        sh("cat ../../far ../near $(printf 'caf\\351') 'a\nb'; stat -c '%a %.Y %s' d/large; \
        echo more >> d/large; tail -c 5 d/large; ls; [ \"$PWD\" = \"$MUSTER_SANDBOX\" ]");
    execution.inputs = vec![
        input_with_attributes(&world, b"../../far", "far "),
        input_with_attributes(&world, b"../near", "near "),
        input_with_attributes(&world, b"caf\xe9", "coffee "),
        input_with_attributes(&world, b"a\nb", "break\n"),
        input_with_attributes(&world, b"d/large", &large),
    ];
    // The second execution must not see the line that the first execution appended to `d/large`.
    for _ in 0..2 {
        let finished = supervisor.run(&execution);
        // Expect the four small inputs, then the mode, mtime and size of `d/large`, its appended
        // line, and the directory listing.
        let stdout = String::from_utf8_lossy(&finished.stdout.tail);
        let expected =
            "far near coffee break\n640 1500000000.123456789 131072\nmore\na\nb\ncaf\u{fffd}\nd\n";
        assert_eq!(stdout, expected, "{}", text(&finished.stderr));
        assert_eq!(finished.reason, ExitReason::Exited(0));
    }
    // The next task has no inputs, and starts at the top of an empty sandbox.
    assert_eq!(
        text(&supervisor.sh("pwd; ls -A").stdout),
        format!("{}\n", world.sandbox(0).display())
    );
    world.close();
}

#[test]
fn only_what_a_task_wrote_is_returned() {
    let world = World::new("written");
    let mut supervisor = world.supervisor(0);
    let outputs_and_missing = |finished: &FinishedExecution| {
        let names = finished.outputs.iter().map(|output| output.name.as_str().to_owned());
        let missing = finished.missing.iter().map(|missing| (missing.name.clone(), missing.reason));
        (names.collect::<Vec<_>>(), missing.collect::<Vec<_>>())
    };
    let mut execution = with_outputs(sh("echo new > new; echo more >> changed"), &["*", "same"]);
    execution.outputs[0].need = OutputNeed::Optional;
    execution.inputs = ["same", "changed"]
        .map(|name| input_with_attributes(&world, name.as_bytes(), "old"))
        .into();
    let unchanged = vec![("same".to_owned(), MissingReason::Unchanged)];
    let finished = supervisor.run(&execution);
    assert_eq!(outputs_and_missing(&finished), (vec!["changed".into(), "new".into()], unchanged));
    // With `Present`, the output `same` only has to exist, so it is returned unchanged.
    execution.outputs[1].need = OutputNeed::Present;
    let finished = supervisor.run(&execution);
    assert_eq!(finished.missing, []);
    assert_eq!(finished.outputs.len(), 3);
    assert!(finished.outputs[0].is_for_user());
    let Some(attributes) = finished.outputs[0].attributes else {
        panic!("{finished:?}");
    };
    assert_eq!(attributes.mode, ATTRIBUTES.mode, "a changed file keeps its permissions");
    world.close();
}

#[test]
fn internal_symlinks_are_returned_as_contents_or_as_links() {
    let world = World::new("own-links");
    let mut supervisor = world.supervisor(0);
    let script = "echo 42 > run3; ln -s run3 result; mkdir empty; python3 -c '\
        import socket; socket.socket(socket.AF_UNIX).bind(\"s\")' || mkfifo s";
    // A link that is declared by name is returned as the contents of its target.
    let finished = supervisor.run(&with_outputs(sh(script), &["result"]));
    assert_eq!(world.contents(finished.outputs[0].file.digest), b"42\n");
    // With `*`, the link stays a link, and is returned in an archive along with the empty
    // directory. The socket `s` cannot be returned.
    supervisor.start(&with_outputs(sh(script), &["*"]));
    let Some(FromSupervisor::Finished(finished)) = supervisor.receive() else {
        panic!("no result");
    };
    let dropped_socket =
        muster_proto::outcome::DroppedFile::special(RelPath::new("s").expect("a name"));
    assert_eq!(finished.dropped_files, [dropped_socket]);
    let archive = &finished.outputs[1];
    assert_eq!(archive.name.as_str(), "outputs.tar");
    assert!(archive.is_archive() && archive.is_for_user());
    let tar_file = world.contents(archive.file.digest);
    let mut tar_file = tar::Archive::new(&tar_file[..]);
    let entries = tar_file.entries().expect("an archive").map(|entry| {
        let entry = entry.expect("an entry");
        let target = entry.link_name_bytes().map(|target| target.into_owned());
        (entry.path_bytes().into_owned(), target)
    });
    let expected = vec![(b"empty".to_vec(), None), (b"result".to_vec(), Some(b"run3".to_vec()))];
    assert_eq!(entries.collect::<Vec<_>>(), expected);
    world.close();
}

#[test]
fn many_outputs_are_packed_into_one_archive() {
    let world = World::new("many");
    let mut supervisor = world.supervisor(0);
    let finished =
        supervisor.run(&with_outputs(sh("mkdir d; cd d; seq 10000 | split -l 1 -a 4"), &["d"]));
    assert_eq!(finished.reason, ExitReason::Exited(0));
    let tar_file = finished.outputs.last().expect("an archive");
    assert!(tar_file.is_archive() && tar_file.is_for_user());
    let tar_file = world.contents(tar_file.file.digest);
    let packed_count = tar::Archive::new(&tar_file[..]).entries().expect("an archive").count();
    // Each file is either in the archive or a separate output. Subtract the archive itself.
    assert_eq!(packed_count + finished.outputs.len() - 1, 10_000);
    world.close();
}

#[test]
fn program_gets_sigterm_before_sigkill_and_saved_files_are_returned() {
    let world = World::new("grace");
    let mut supervisor = world.supervisor(0);
    let mut execution = with_outputs(
        sh("trap 'echo saved > state; exit 0' TERM; echo 1 > begun; while :; do sleep 0.01; done"),
        &["state"],
    );
    execution.wall_max = Some(Span::millis(50));
    execution.grace = Span::secs(60);
    let finished = supervisor.run(&execution);
    assert_eq!(finished.reason, ExitReason::TimedOut);
    assert_eq!(world.contents(finished.outputs[0].file.digest), b"saved\n");
    execution.argv = sh("trap '' TERM; while :; do sleep 0.01; done").argv;
    execution.grace = Span::millis(50);
    assert_eq!(
        supervisor.run(&execution).reason,
        ExitReason::TimedOut,
        "a program that ignores SIGTERM is killed"
    );
    execution.wall_max = None;
    execution.grace = Span::secs(60);
    supervisor.start(&execution);
    wait_until("the supervisor is running", || !world.supervisors().is_empty());
    for grace_max in [Span::secs(60), Span::ZERO] {
        supervisor.send(&ToSupervisor::Cancel { execution_id: 1, grace_max });
    }
    assert_eq!(
        supervisor.receive_result().reason,
        ExitReason::Cancelled,
        "a second cancel shortens the grace period"
    );
    world.close();
}

#[test]
fn programs_are_started_as_a_shell_does() {
    let world = World::new("shell");
    let mut supervisor = world.supervisor(0);
    let program = |contents: &str| InputFile {
        kind: InputKind::File(FileAttributes { mode: 0o755, modified_ns: 0 }),
        ..world.input("job", contents)
    };
    for (contents, reason, stdout) in [
        ("echo hello $1", ExitReason::Exited(0), "hello you\n"),
        ("#!/bin/sh\r\necho hi\r\n", ExitReason::NoInterpreter("/bin/sh\\r".into()), ""),
        ("#!/no/such\n", ExitReason::NoInterpreter("/no/such".into()), ""),
        ("\u{7f}ELF\0\0", ExitReason::NotExecutable, ""),
    ] {
        let mut execution = exec(&["./job", "you"]);
        execution.inputs = vec![program(contents)];
        let finished = supervisor.run(&execution);
        assert_eq!((finished.reason, text(&finished.stdout)), (reason, stdout), "{contents}");
    }
    let mut execution = exec(&["job"]);
    execution.inputs = vec![
        InputFile { name: rel_path("a/job/file"), ..program("") },
        InputFile { name: rel_path("b/job"), ..program("echo found") },
    ];
    execution.environment = vec![("PATH".into(), "a:b:/bin".into())];
    assert_eq!(
        text(&supervisor.run(&execution).stdout),
        "found\n",
        "the PATH search skips directories"
    );
    world.close();
}

#[test]
fn non_utf8_arguments_and_variables_are_preserved() {
    let world = World::new("bytes-in-words");
    let mut supervisor = world.supervisor(0);
    let argument = os_text::encode(b"caf\xe9");
    let mut execution =
        exec(&["sh", "-c", "printf '%s %s' \"$1\" \"$NAME\" | od -An -tx1", "sh", &argument]);
    execution.user_environment =
        vec![("NAME".into(), argument.into_owned()), ("TMPDIR".into(), "/var/tmp".into())];
    assert_eq!(
        text(&supervisor.run(&execution).stdout).trim(),
        // The bytes of `caf\xe9` twice, separated by a space.
        "63 61 66 e9 20 63 61 66 e9"
    );
    execution.argv = exec(&["printenv", "TMPDIR"]).argv;
    assert_eq!(text(&supervisor.run(&execution).stdout), "/var/tmp\n", "the user's variables win");
    world.close();
}

#[test]
fn large_input_is_copied_on_write() {
    let world = World::new("layer");
    let contents = "0123456789abcdef".repeat((20 << 20) / 16);
    let input = |name: &str| input_with_attributes(&world, name.as_bytes(), &contents);
    let large = input("large").file;
    let mut supervisor = world.supervisor(0);
    let mut execution = with_outputs(
        sh(
            "stat -c '%a %Y %s' data/large; echo more >> data/large; mv data/large new; tail -c 5 new; \
            grep -c '^muster .* overlay ' /proc/self/mounts",
        ),
        &["*"],
    );
    execution.inputs = vec![input("data/large")];
    // The second execution must get the original input again.
    for _ in 0..2 {
        let finished = supervisor.run(&execution);
        let stdout = text(&finished.stdout);
        // The last line is the number of overlay mounts.
        let Some(stdout) = stdout.strip_suffix("1\n") else {
            return muster_testkit::skip("layer", "no overlay can be mounted here");
        };
        // The input's original mode, mtime and size, then the appended line.
        assert_eq!(stdout, "640 1500000000 20971520\nmore\n");
        let output = &finished.outputs[0];
        assert_eq!((output.name.as_str(), output.file.bytes), ("new", (20 << 20) + 5));
        assert!(finished.corrupted_inputs.is_empty());
        assert!(world.store.verify(large.digest).expect("the input is still in the store"));
    }
    // Unchanged inputs are not returned, even if they are above the working directory.
    let mut execution = with_outputs(sh("cat ../large | wc -c"), &["*"]);
    execution.outputs[0].need = OutputNeed::Optional;
    execution.inputs = vec![input("../large")];
    let finished = supervisor.run(&execution);
    assert_eq!(text(&finished.stdout).trim(), "20971520");
    assert!(finished.outputs.is_empty(), "{:?}", finished.outputs);
    world.close();
}
