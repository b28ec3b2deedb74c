//! Tests of tasks that run in the user's directory.

use std::os::unix::fs::{DirBuilderExt, MetadataExt};

use muster_proto::task::InPlace;
use muster_proto::{AttemptNo, Epoch};

use super::*;

/// The user's directory and its marker.
fn place(world: &World) -> InPlace {
    let (directory, marker) = (world.root.join("user"), world.root.join("marker"));
    fs::create_dir(&directory).expect("a directory");
    fs::DirBuilder::new()
        .mode(0o700)
        .create(&marker)
        .expect("a directory");
    let text = |path: PathBuf| path.to_str().expect("text").to_owned();
    InPlace {
        inode: fs::metadata(&directory).expect("a directory").ino(),
        directory: text(directory),
        marker: text(marker),
        umask: 0o027,
        limits: vec![(7, 64, 64)],
    }
}

fn in_place(run: RunSpec, place: &InPlace) -> RunSpec {
    let in_place = RunInPlace {
        place: place.clone(),
        task: "1".into(),
        attempt_no: AttemptNo {
            epoch: Epoch(1),
            n: 1,
        },
    };
    RunSpec {
        in_place: Some(in_place),
        ..run
    }
}

#[test]
fn a_task_runs_in_the_directory_with_its_limits() {
    let world = World::new("in-place");
    let mut supervisor = world.supervisor(0);
    let place = place(&world);
    let run = in_place(
        outputs(
            sh("pwd; umask; ulimit -n; echo $MUSTER_SANDBOX; touch made"),
            &["made"],
        ),
        &place,
    );
    let finished = supervisor.run(&run);
    let directory = world.root.canonicalize().expect("a path").join("user");
    assert_eq!(
        text(&finished.stdout),
        format!("{}\n0027\n64\n\n", directory.display())
    );
    assert_eq!((finished.missing, finished.outputs), (vec![], vec![]));
    let made = fs::metadata(world.root.join("user/made")).expect("it is there");
    assert_eq!(made.mode() & 0o777, 0o640);
    let lazy = in_place(outputs(sh("true"), &["made", "none"]), &place);
    let missing = supervisor
        .run(&lazy)
        .missing
        .into_iter()
        .map(|missing| missing.reason);
    assert_eq!(
        missing.collect::<Vec<_>>(),
        [MissingReason::Unchanged, MissingReason::Absent]
    );
    let names = fs::read_dir(&place.marker).expect("a marker");
    let names = names.map(|entry| entry.expect("an entry").file_name());
    let names: Vec<_> = names.filter_map(|name| name.into_string().ok()).collect();
    assert!(
        matches!(&names[..], [beat] if beat.starts_with("beat-")),
        "no run is left: {names:?}"
    );
    world.close();
}

#[test]
fn a_worker_that_sees_another_directory_does_not_run_the_task() {
    let world = World::new("elsewhere");
    let mut supervisor = world.supervisor(0);
    let place = place(&world);
    for wrong in [
        InPlace {
            inode: place.inode + 1,
            ..place.clone()
        },
        InPlace {
            directory: "/no/such".into(),
            ..place.clone()
        },
        InPlace {
            marker: "/no/such".into(),
            ..place.clone()
        },
    ] {
        let finished = supervisor.run(&in_place(sh("touch made"), &wrong));
        assert_eq!(finished.reason, ExitReason::NoDirectory);
    }
    assert!(!world.root.join("user/made").exists());
    world.close();
}

#[test]
fn a_task_runs_if_its_marker_inherited_the_setgid_bit() {
    let world = World::new("setgid");
    let mut supervisor = world.supervisor(0);
    let place = place(&world);
    rustix::fs::chmod(&place.marker, 0o2700.into()).expect("the mode is set");

    let finished = supervisor.run(&in_place(sh("echo ran"), &place));

    assert_eq!(text(&finished.stdout), "ran\n");
    world.close();
}

#[test]
fn two_attempts_at_a_task_never_run_at_once() {
    let world = World::new("claims");
    let [mut one, mut other] = [world.supervisor(0), world.supervisor(1)];
    let place = place(&world);
    one.start(&in_place(
        sh("echo 1 >> log; until [ -e go ]; do sleep 0.01; done; echo 2 >> log"),
        &place,
    ));
    let log = || fs::read_to_string(world.root.join("user/log")).unwrap_or_default();
    until("the first runs", || log() == "1\n");
    other.start(&in_place(sh("echo 3 >> log"), &place));
    fs::write(world.root.join("user/go"), "").expect("a file");
    assert_eq!(one.finished().reason, ExitReason::Exited(0));
    assert_eq!(other.finished().reason, ExitReason::Exited(0));
    assert_eq!(log(), "1\n2\n3\n");
    world.close();
}
