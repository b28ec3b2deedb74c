//! Tests for in-place tasks, which run in the user's own directory instead of a sandbox.

use std::os::unix::fs::{DirBuilderExt, MetadataExt};

use muster_proto::task::InPlace;
use muster_proto::{AttemptNo, Epoch};

use super::*;

/// Creates the user's directory and a marker directory. A worker looks for the marker to check that
/// it shares the user's file system.
fn create_user_directory(world: &World) -> InPlace {
    let directory = world.root.join("user");
    let marker = world.root.join("marker");
    fs::create_dir(&directory).expect("a directory");
    fs::DirBuilder::new().mode(0o700).create(&marker).expect("a directory");
    let text = |path: PathBuf| path.to_str().expect("text").to_owned();
    InPlace {
        inode: fs::metadata(&directory).expect("a directory").ino(),
        directory: text(directory),
        marker: text(marker),
        umask: 0o027,
        // (resource, soft limit, hard limit), where resource 7 is `RLIMIT_NOFILE`.
        limits: vec![(7, 64, 64)],
    }
}

fn in_place(execution: ExecutionSpec, user_dir: &InPlace) -> ExecutionSpec {
    let in_place = InPlaceSpec {
        place: user_dir.clone(),
        task: "1".into(),
        attempt_no: AttemptNo { epoch: Epoch(1), n: 1 },
        lacks_variables: false,
    };
    ExecutionSpec { in_place: Some(in_place), ..execution }
}

#[test]
fn a_task_runs_in_the_directory_with_its_limits() {
    let world = World::new("in-place");
    let mut supervisor = world.supervisor(0);
    let user_dir = create_user_directory(&world);
    let execution = in_place(
        with_outputs(sh("pwd; umask; ulimit -n; echo $MUSTER_SANDBOX; touch made"), &["made"]),
        &user_dir,
    );
    let finished = supervisor.run(&execution);
    let directory = world.root.canonicalize().expect("a path").join("user");
    assert_eq!(
        text(&finished.stdout),
        // The directory, the umask, the open file limit, and an empty `MUSTER_SANDBOX`.
        format!("{}\n0027\n64\n\n", directory.display())
    );
    // The output is found but not returned, because it is already in the user's directory.
    assert_eq!((finished.missing, finished.outputs), (vec![], vec![]));
    let output_metadata = fs::metadata(world.root.join("user/made")).expect("the output exists");
    assert_eq!(output_metadata.mode() & 0o777, 0o640);
    // `made` is left over from the first execution, so it does not count as an output of this
    // execution.
    let without_writes = in_place(with_outputs(sh("true"), &["made", "none"]), &user_dir);
    let missing = supervisor.run(&without_writes).missing.into_iter().map(|missing| missing.reason);
    assert_eq!(missing.collect::<Vec<_>>(), [MissingReason::Unchanged, MissingReason::Absent]);
    let names = fs::read_dir(&user_dir.marker).expect("the marker directory can be listed");
    let names = names.map(|entry| entry.expect("an entry").file_name());
    let names: Vec<_> = names.filter_map(|name| name.into_string().ok()).collect();
    assert!(
        matches!(&names[..], [beat] if beat.starts_with("beat-")),
        "only the heartbeat file remains in the marker: {names:?}"
    );
    world.close();
}

#[test]
fn a_worker_that_sees_another_directory_does_not_run_the_task() {
    let world = World::new("elsewhere");
    let mut supervisor = world.supervisor(0);
    let user_dir = create_user_directory(&world);
    for wrong_dir in [
        InPlace { inode: user_dir.inode + 1, ..user_dir.clone() },
        InPlace { directory: "/no/such".into(), ..user_dir.clone() },
        InPlace { marker: "/no/such".into(), ..user_dir.clone() },
    ] {
        let finished = supervisor.run(&in_place(sh("touch made"), &wrong_dir));
        assert_eq!(finished.reason, ExitReason::NoDirectory);
    }
    assert!(!world.root.join("user/made").exists());
    world.close();
}

#[test]
fn a_task_runs_if_its_marker_inherited_the_setgid_bit() {
    let world = World::new("setgid");
    let mut supervisor = world.supervisor(0);
    let user_dir = create_user_directory(&world);
    rustix::fs::chmod(&user_dir.marker, 0o2700.into()).expect("the mode is set");

    let finished = supervisor.run(&in_place(sh("echo ran"), &user_dir));

    assert_eq!(text(&finished.stdout), "ran\n");
    world.close();
}

#[test]
fn two_attempts_at_a_task_never_run_at_once() {
    let world = World::new("claims");
    let [mut first_slot, mut second_slot] = [world.supervisor(0), world.supervisor(1)];
    let user_dir = create_user_directory(&world);
    // The first attempt logs 1, blocks until the file `go` exists, and logs 2. The second attempt
    // must not log its 3 in between.
    first_slot.start(&in_place(
        sh("echo 1 >> log; until [ -e go ]; do sleep 0.01; done; echo 2 >> log"),
        &user_dir,
    ));
    let read_log = || fs::read_to_string(world.root.join("user/log")).unwrap_or_default();
    wait_until("the first attempt is running", || read_log() == "1\n");
    second_slot.start(&in_place(sh("echo 3 >> log"), &user_dir));
    fs::write(world.root.join("user/go"), "").expect("a file");
    assert_eq!(first_slot.receive_result().reason, ExitReason::Exited(0));
    assert_eq!(second_slot.receive_result().reason, ExitReason::Exited(0));
    assert_eq!(read_log(), "1\n2\n3\n");
    world.close();
}
