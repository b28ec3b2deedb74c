//! Tests of packed environments and container images that are shipped with tasks.

use super::*;

/// Packs an environment and returns it as an input. `scripts` gives the name and contents of each
/// file in its `bin` directory.
fn pack_environment(world: &World, scripts: &[(&str, &str)]) -> InputFile {
    let root = world.root.join("packed");
    muster_store::remove_tree::remove_tree(&root).expect("removed");
    fs::create_dir_all(root.join("bin")).expect("a directory");
    for (name, script) in scripts {
        let path = root.join("bin").join(name);
        fs::write(&path, script).expect("a script");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("the mode is set");
    }
    // `outer` is a link to the host's shell, like the `python` link in a virtual environment.
    std::os::unix::fs::symlink("/bin/sh", root.join("bin/outer")).expect("a link");
    let archive = world.root.join("packed.tar.gz");
    let mut tar = Command::new("tar");
    tar.arg("-czf").arg(&archive).arg("-C").arg(&root).arg(".");
    assert!(tar.status().expect("tar starts").success());
    import_software(world, &archive)
}

fn import_software(world: &World, path: &Path) -> InputFile {
    let (digest, bytes) = world.store.import(path).expect("stored");
    InputFile {
        name: rel_path(".software"),
        file: FileRef { digest, bytes },
        kind: InputKind::Data,
    }
}

#[test]
fn an_environment_is_unpacked_once_and_tasks_start_in_it() {
    let world = World::new("software");
    let input = pack_environment(
        &world,
        &[
            ("activate", "PATH=$0/bin:$PATH; ACTIVE=yes; export ACTIVE"),
            ("tool", "#!/usr/bin/env outer\necho $ACTIVE $1 $(ls -A | wc -l)"),
            // Imitate a conda-pack archive, whose `conda-unpack` is run by its own `python`.
            ("python", "#!/bin/sh\nexec sh \"$@\""),
            ("conda-unpack", "echo here >> \"${0%/*}/../relocated\""),
        ],
    );
    for slot in [0, 1, 0] {
        let mut execution = exec(&["tool", "a b"]);
        execution.software = Some(input.clone());
        let finished = world.supervisor(slot).run(&execution);
        assert_eq!(finished.reason, ExitReason::Exited(0), "{finished:?}");
        assert_eq!(
            text(&finished.stdout),
            // `$ACTIVE`, the argument, and the number of files in the sandbox.
            "yes a b 0\n",
            "the environment is active and the sandbox is empty"
        );
    }
    let environment_dir = world.root.join("software").join(input.file.digest.to_string());
    let relocation_log =
        fs::read_to_string(environment_dir.join("relocated")).expect("conda-unpack has run");
    assert_eq!(relocation_log, "here\n", "conda-unpack runs only once");
    world.close();
}

#[test]
fn image_is_run_with_apptainer() {
    let world = World::new("image");
    let path = world.root.join("image.sif");
    fs::write(&path, b"#!/usr/bin/env run-singularity\n\0SIF_MAGIC\0").expect("a file");
    let apptainer = world.root.join("apptainer");
    // This fake Apptainer skips `exec --bind DIR --pwd DIR`, checks that the image exists, and runs
    // the remaining arguments. Like the real one, it drops the search paths unless they have its
    // prefix. `tests/batch/test_apptainer.py` tests the real one.
    let script = "#!/bin/sh\nshift 5\nexport PATH=${APPTAINERENV_PATH-/bin}\n\
                  export LD_LIBRARY_PATH=${APPTAINERENV_LD_LIBRARY_PATH-}\n\
                  [ -f \"$1\" ] && shift && exec \"$@\"";
    fs::write(&apptainer, script).expect("a script");
    fs::set_permissions(&apptainer, fs::Permissions::from_mode(0o755)).expect("the mode is set");
    let mut execution = exec(&["/bin/sh", "-c", "echo in the image: $PATH"]);
    execution.software = Some(import_software(&world, &path));
    let mut supervisor = world.supervisor(0);
    let without_apptainer = supervisor.run(&execution);
    assert_eq!(without_apptainer.reason, ExitReason::Exited(127));
    assert!(text(&without_apptainer.stderr).contains("neither apptainer nor singularity"));
    let path = format!("{}:/usr/bin:/bin", world.root.display());
    execution.environment = vec![("PATH".into(), path)];
    let finished = supervisor.run(&execution);
    assert_eq!(text(&finished.stdout), "in the image: /bin\n", "{finished:?}");
    execution.user_environment = vec![("PATH".into(), "/opt".into())];
    let finished = supervisor.run(&execution);
    assert_eq!(text(&finished.stdout), "in the image: /opt\n", "{finished:?}");
    world.close();
}

#[test]
fn invalid_software_archive_is_reported_by_name() {
    let world = World::new("no-software");
    let path = world.root.join("text");
    fs::write(&path, "no archive").expect("a file");
    let mut execution = exec(&["true"]);
    execution.software = Some(import_software(&world, &path));
    let finished = world.supervisor(0).run(&execution);
    assert!(
        matches!(&finished.reason, ExitReason::BadArchive { name, .. } if *name == rel_path(".software")),
        "{finished:?}"
    );
    world.close();
}

#[test]
fn a_virtual_environment_is_activated_where_it_is_unpacked() {
    let world = World::new("software-venv");
    let activate = "export VIRTUAL_ENV=/elsewhere; PATH=$VIRTUAL_ENV/bin:$PATH";
    // `PATH` should be `$VIRTUAL_ENV/bin:/usr/bin:/bin`. The task prints it without the leading
    // `$VIRTUAL_ENV`.
    let mut execution = exec(&["outer", "-c", "echo ${PATH#$VIRTUAL_ENV}"]);
    execution.software =
        Some(pack_environment(&world, &[("activate", activate), ("../pyvenv.cfg", "")]));
    let finished = world.supervisor(0).run(&execution);
    assert_eq!(text(&finished.stdout), "/bin:/usr/bin:/bin\n", "{finished:?}");
    world.close();
}

#[test]
fn concurrent_slots_share_new_environments() {
    let world = World::new("software-at-once");
    let mut supervisors: Vec<_> = (0..8).map(|slot| world.supervisor(slot)).collect();
    // Use more environments than the worker keeps, so that they are also evicted and unpacked
    // again.
    let executions = (0..7).map(|version| {
        let mut execution = exec(&["tool"]);
        execution.software =
            Some(pack_environment(&world, &[("tool", &format!("exit {version}"))]));
        (version, execution)
    });
    let executions: Vec<_> = executions.collect();
    for (version, execution) in executions.iter().cycle().take(21) {
        supervisors.iter_mut().for_each(|supervisor| supervisor.start(execution));
        for supervisor in &mut supervisors {
            assert_eq!(supervisor.receive_result().reason, ExitReason::Exited(*version));
        }
    }
    world.close();
}

#[test]
fn a_shared_lock_of_another_slot_does_not_delay_unpacking() {
    let world = World::new("software-shared");
    let mut execution = exec(&["true"]);
    let digest = execution.software.insert(pack_environment(&world, &[])).file.digest;
    fs::create_dir(world.root.join("software")).expect("a directory");
    let lock = world.root.join(format!("software/{digest}.lock"));
    let lock = fs::File::create(lock).expect("a file");
    lock.lock_shared().expect("locked");
    assert_eq!(world.supervisor(0).run(&execution).reason, ExitReason::Exited(0));
    world.close();
}

#[test]
fn another_slot_takes_over_from_an_unpacker_that_is_killed_or_cancelled() {
    let cancel = ToSupervisor::Cancel { execution_id: 1, grace_max: Span::ZERO };
    for interruption in ["cancel", "supervisor", "fork server"] {
        let world = World::confined("software-death", Confinement::Subreaper);
        let mark = unique_marker("software-death");
        // The first `conda-unpack` creates the directory `once`, deletes `tool`, and hangs. Later
        // ones find `once` and succeed. So `tool` can only exit with status 3 if the environment is
        // unpacked again.
        let unpack_script = format!(
            "cd ${{0%/*}}; mkdir ../../once || exit 0; rm tool; MARK={mark} setsid -w sleep 1000"
        );
        let scripts = [
            ("python", "#!/bin/sh\nexec sh \"$@\""),
            ("conda-unpack", &unpack_script),
            ("tool", "exit 3"),
        ];
        let mut execution = exec(&["tool"]);
        execution.software = Some(pack_environment(&world, &scripts));
        let mut unpacker = world.supervisor(0);
        let unpacker_pid = world.supervisors()[0];
        unpacker.start(&execution);
        wait_until("conda-unpack runs", || !find_marked_processes(&mark).is_empty());
        // A second slot waits for the unpacker. First check that this wait can be cancelled.
        let mut waiter = world.supervisor(1);
        // Add an input, whose appearance in the sandbox shows that the execution has started to
        // wait.
        execution.inputs.push(world.input("staged", ""));
        waiter.start(&execution);
        wait_for_file(&world.sandbox(1).join("staged"));
        waiter.send(&cancel);
        assert_eq!(waiter.receive_result().reason, ExitReason::Cancelled);
        waiter.start(&execution);

        // Cancel the unpacker's execution, or kill the named process.
        match interruption {
            "cancel" => unpacker.send(&cancel),
            "supervisor" => send_signal(unpacker_pid, Signal::KILL),
            _ => {
                send_signal(world.fork_server_pid(), Signal::KILL);
                waiter = world.supervisor(2);
                waiter.start(&execution);
            }
        }

        assert_eq!(waiter.receive_result().reason, ExitReason::Exited(3), "{interruption}");
        wait_until("conda-unpack is dead", || find_marked_processes(&mark).is_empty());
        world.close();
    }
}
