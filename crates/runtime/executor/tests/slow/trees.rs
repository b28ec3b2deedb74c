//! Tests for trees: large input directories that are unpacked once and cached.

use muster_proto::outcome::Resource;
use muster_store::archive::ArchiveWriter;

use super::*;

#[test]
fn tree_is_unpacked_per_worker_with_overlay_and_per_slot_without() {
    for confinement in all_confinements() {
        let world = World::confined(&format!("trees-once-{confinement:?}"), confinement);
        let mut supervisors = [0, 1].map(|slot| world.supervisor(slot));
        // The task prints a file's inode and ctime, which identify the unpacked copy, and then the
        // number of overlay mounts.
        let mut execution =
            sh("stat -c '%i %.Z' data/a/f1; grep -c '^muster .* overlay ' /proc/self/mounts");
        execution.inputs = directory_inputs(&world);

        let stdout =
            [0, 1, 0, 1].map(|slot| text(&supervisors[slot].run(&execution).stdout).to_owned());

        let has_overlay = stdout[0].ends_with("\n1\n");
        if confinement != Confinement::Subreaper && !has_overlay {
            muster_testkit::skip("layer", "no overlay can be mounted here");
        }
        // Each slot sees the same copy in both of its executions.
        assert_eq!([&stdout[0], &stdout[1]], [&stdout[2], &stdout[3]], "{confinement:?}");
        // The two slots share a copy if and only if there is an overlay.
        assert_eq!(stdout[0] == stdout[1], has_overlay, "{confinement:?}: {stdout:?}");
        for supervisor in &mut supervisors {
            supervisor.send(&ToSupervisor::DropIdleCopies);
            // Run a task, to make sure that the supervisor has processed the request.
            supervisor.sh("true");
        }
        for dir in ["trees", "slots/0/box", "slots/1/box"] {
            let entries = fs::read_dir(world.root.join(dir)).into_iter().flatten();
            assert_eq!(entries.count(), 0, "{confinement:?}: {dir}");
        }
        world.close();
    }
}

#[test]
fn only_added_data_counts_towards_disk_quota() {
    for confinement in all_confinements() {
        let world = World::confined(&format!("trees-disk-{confinement:?}"), confinement);
        let mut supervisor = world.supervisor(0);
        // The quota is 32 KiB, although the inputs alone exceed 1 MB.
        let mut run_script = |script: &str| {
            let mut execution = sh(script);
            (execution.inputs, execution.disk_bytes_max) =
                (directory_inputs(&world), Some(32 << 10));
            supervisor.run(&execution).reason
        };

        let after_small_writes =
            run_script("for file in data/*/f* data/large; do echo >> $file; done");
        let after_move = run_script("mv data/large large; mv data moved");
        let after_large_write = run_script("head -c 100000 /dev/urandom >> data/a/f0");

        assert_eq!(
            [after_small_writes, after_move],
            [ExitReason::Exited(0), ExitReason::Exited(0)],
            "{confinement:?}"
        );
        let exceeds_disk_quota =
            matches!(after_large_write, ExitReason::Exhausted { resource: Resource::Disk, .. });
        assert!(exceeds_disk_quota, "{confinement:?}: {after_large_write:?}");
        world.close();
    }
}

#[test]
fn large_input_next_to_tree_gets_its_new_mtime() {
    for confinement in all_confinements() {
        let world = World::confined(&format!("trees-touched-{confinement:?}"), confinement);
        let mut supervisor = world.supervisor(0);
        for seconds in [1_500_000_000, 1_600_000_000] {
            let attributes = FileAttributes { mode: 0o644, modified_ns: seconds * 1_000_000_000 };
            let mut execution = sh("stat -c '%s %Y' sample");
            execution.inputs = directory_inputs(&world);
            execution.inputs.push(InputFile {
                kind: InputKind::File(attributes),
                ..world.input("sample", &"ACGT".repeat(500_000))
            });

            let stdout = text(&supervisor.run(&execution).stdout).to_owned();

            assert_eq!(stdout, format!("2000000 {seconds}\n"), "{confinement:?}");
        }
        world.close();
    }
}

/// Returns the two inputs that make up the directory `data`: the file `data/large`, and an archive
/// of everything else. Zero bytes make the archive large enough to be shared.
fn directory_inputs(world: &World) -> Vec<InputFile> {
    let attributes = |mode| FileAttributes { mode, modified_ns: 1_500_000_000_123_456_789 };
    let mut tar_data = ArchiveWriter::new(Vec::new());
    for name in ["./", "a", "b"] {
        let result = tar_data.add_directory(name.as_bytes(), attributes(0o750));
        result.expect("writing to a Vec succeeds");
    }
    for number in 0..8 {
        let name = format!("{}/f{}", ["a", "b"][number / 4], number % 4);
        let contents = name.repeat(3_000);
        let bytes = contents.len() as u64;
        let result =
            tar_data.add_file(name.as_bytes(), attributes(0o644), bytes, contents.as_bytes());
        result.expect("writing to a Vec succeeds");
    }
    (tar_data.add_link(b"link", b"a/f0", attributes(0o777))).expect("writing to a Vec succeeds");
    let tar_data =
        [tar_data.finish().expect("writing to a Vec succeeds"), vec![0; 1 << 20]].concat();
    let large = InputFile {
        kind: InputKind::File(attributes(0o640)),
        ..world.input("data/large", &"0123456789".repeat(110_000))
    };
    vec![large, archive(world, "data", &tar_data)]
}
