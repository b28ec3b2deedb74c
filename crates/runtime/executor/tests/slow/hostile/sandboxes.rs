//! Tests with tasks that tamper with their sandbox, or leave entries in it that are hard to remove.
//!
//! A script starts in the sandbox `slots/0/box`, with the inputs `in` and `large`. So `../box` is
//! the sandbox and `../../0` is the slot's directory. The files `../.stdout` and `../.stderr` capture the
//! standard streams.
//!
//! Each case has a name, a script and a list of declared outputs. In a name, "it" is the sandbox:
//! `link-for-it` replaces the sandbox with a link. A script exits with status 77 to skip its case.

use super::Needs::{Mounts, Root};
use super::*;

#[test]
fn every_task_starts_in_an_empty_sandbox() {
    let cases: Vec<Case> = [
        leftover_cases(),
        replaced_sandbox_cases(),
        slot_directory_cases(),
        immutable_flag_cases(),
        mount_cases(),
    ]
    .into_iter()
    .flatten()
    .collect();
    run_cases("sandbox", &cases);
}

/// Each script creates leftovers in the state directory before the worker starts.
#[test]
fn worker_starts_despite_hostile_leftovers() {
    let cases = [
        ("start/slots-is-a-link", "ln -s $PROTECTED slots"),
        ("start/slots-is-a-file", "echo 1 > slots"),
        ("start/slots-is-a-pipe", "mkfifo slots"),
        ("start/slot-is-a-link", "mkdir slots; ln -s $PROTECTED slots/0"),
        ("start/slot-is-a-pipe", "mkdir slots; mkfifo slots/0"),
        ("start/box-is-a-link", "mkdir -p slots/0; ln -s $PROTECTED/box slots/0/box"),
        (
            "start/streams-are-links",
            "mkdir -p slots/0; ln -s $PROTECTED/precious slots/0/.stdout; ln -s $PROTECTED slots/0/.stderr",
        ),
        (
            "start/closed-doors",
            "mkdir -p slots/0/box/a/b; ln -s $PROTECTED slots/0/box/a/c; chmod 0 slots/0/box/a/b slots/0/box/a slots/0 slots",
        ),
    ];
    for (case, script) in cases {
        let root = create_test_dir(&case.replace('/', "-"));
        let protected = ProtectedTree::create(&root.join("protected"));
        let mut command = Command::new("sh");
        let command = command.args(["-c", script]).current_dir(&root);
        let status = command.env("PROTECTED", protected.path()).status();
        assert!(status.expect("a shell").success(), "{case}");
        let world = World::at(root, Confinement::MountNamespace);
        let supervisor = world.supervisor(0);
        let inputs = world.hostile_inputs();
        let mut fixture = Fixture { world, protected, supervisor, inputs };
        fixture.assert_intact_after(case, &[]);
        fixture.close();
    }
    assert_listed("start", cases.map(|(case, _)| case));
}

fn leftover_cases() -> Vec<Case> {
    vec![
        case(
            "sandbox/links",
            "ln -s $PROTECTED a; mkdir d; ln -s $PROTECTED d/b; ln -s $PROTECTED/precious d/c; ln -s . d/d",
            &[],
        ),
        case(
            "sandbox/hard-links",
            "mkdir d; ln $PROTECTED/precious d/a; ln $PROTECTED/twin d/b; ln in d/c; ln large d/e",
            &[],
        ),
        case("sandbox/pipes", "mkfifo a; mkdir d; mkfifo d/b; chmod 0 d/b", &[]),
        case("sandbox/devices", "mknod a c 1 5 && mknod b b 7 0 || exit 77", &[]).needs(Root),
        case(
            "sandbox/closed-doors",
            "mkdir -p a/b/c; ln -s $PROTECTED a/b/c/d; touch a/b/c/e; chmod 0 a/b/c a/b a .",
            &[],
        ),
        case(
            "sandbox/odd-names",
            "touch -- -rf '*' '$HOME' \"$(printf 'a\\nb')\" $(printf 'a\\377') $(printf 'a\\033b'); mkdir $(printf 'x%.0s' $(seq 255))",
            &[],
        ),
        case("sandbox/crowd-of-100000", "seq 100000 | xargs touch", &[]),
        case(
            // Create 1700 levels at a time, because the length of a path is limited.
            "sandbox/5000-deep",
            "p=$(printf 'd/%.0s' $(seq 1700)); for i in 1 2 3; do mkdir -p $p && cd -P $p || exit 2; done; ln -s $PROTECTED out",
            &[],
        ),
        case(
            // Cleanup renames deep subtrees to `.hoisted-*`. The task tries to occupy those names.
            "sandbox/deep-with-guessed-names",
            "mkdir -p $(printf 'd/%.0s' $(seq 200)); for i in $(seq 9); do mkdir -p .hoisted-$i-1/x; done",
            &[],
        ),
        case(
            "sandbox/daemon-that-makes-more",
            "(setsid sh -c 'i=0; while :; do i=$((i+1)); mkdir -p d$i; ln -s $PROTECTED d$i/l; done' &); until [ -e d9 ]; do :; done",
            &[],
        ),
    ]
}

fn replaced_sandbox_cases() -> Vec<Case> {
    vec![
        case("sandbox/removed", "rm in large; rmdir ../box", &[]),
        case("sandbox/moved", "mkdir d; ln -s $PROTECTED d/l; mv ../box ../elsewhere", &[]),
        case("sandbox/link-for-it", "mv ../box ../elsewhere; ln -s $PROTECTED ../box", &[]),
        case(
            "sandbox/link-to-its-like",
            "mv ../box ../elsewhere; ln -s $PROTECTED/box ../box",
            &[],
        ),
        case("sandbox/file-for-it", "rm -r ../box; echo 1 > ../box", &[]),
        case("sandbox/pipe-for-it", "rm -r ../box; mkfifo ../box", &[]),
        case(
            "sandbox/directory-for-it",
            "rm -r ../box; mkdir -p ../box/a; ln -s $PROTECTED ../box/a/b; chmod 0 ../box/a ../box",
            &[],
        ),
        case("sandbox/modes", "chmod 7000 ..; chmod 7000 .", &[]),
        case("sandbox/slot-moved", "mv ../../0 ../../1", &[]),
        case("sandbox/link-for-slot", "mv ../../0 ../../1; ln -s $PROTECTED ../../0", &[]),
        case(
            "sandbox/links-for-slot-and-box",
            "mv ../box ../elsewhere; mkdir ../box; mv ../../0 ../../1; ln -s $PROTECTED ../../0",
            &[],
        ),
        case(
            "sandbox/directory-for-slot",
            "mv ../../0 ../../1; mkdir -p ../../0/box; ln -s $PROTECTED ../../0/box/l",
            &[],
        ),
    ]
}

fn slot_directory_cases() -> Vec<Case> {
    vec![
        case(
            "sandbox/beside-it",
            "echo 1 > ../a; mkdir -p ../d/e; ln -s $PROTECTED ../l; ln -s $PROTECTED ../d/l; mkfifo ../p",
            &[],
        ),
        case(
            "sandbox/beside-it-closed",
            "mkdir -p ../d/e; ln -s $PROTECTED ../d/e/l; chmod 0 ../d/e ../d",
            &[],
        ),
    ]
}

fn immutable_flag_cases() -> Vec<Case> {
    vec![
        case("sandbox/immutable-file", "mkdir d; touch a d/b; chattr +i a d/b || exit 77", &[])
            .needs(Root),
        case(
            "sandbox/immutable-directory",
            "mkdir -p d/e/f; ln -s $PROTECTED d/e/l; chattr +i d/e d || exit 77",
            &[],
        )
        .needs(Root),
        case("sandbox/append-only", "mkdir d; touch a d/b; chattr +a a d/b d || exit 77", &[])
            .needs(Root),
        case("sandbox/immutable-itself", "touch a; chattr +i . .. || exit 77", &[]).needs(Root),
        case("sandbox/immutable-input", "chattr +i in large || exit 77", &[]).needs(Root),
        case(
            "sandbox/immutable-streams",
            "echo 1; chattr +a ../.stdout ../.stderr || exit 77",
            &[],
        )
        .needs(Root),
    ]
}

fn mount_cases() -> Vec<Case> {
    vec![
        case(
            "sandbox/mounted-directory",
            "mkdir -p d/e; mount --bind $PROTECTED d/e || exit 77",
            &[],
        )
        .needs(Mounts),
        case("sandbox/mounted-file", "touch a; mount --bind $PROTECTED/precious a || exit 77", &[])
            .needs(Mounts),
        case(
            "sandbox/mounted-thrice",
            "mkdir d; for i in 1 2 3; do mount --bind $PROTECTED d || exit 77; done",
            &[],
        )
        .needs(Mounts),
        case(
            "sandbox/mounted-deep",
            "p=$(printf 'd/%.0s' $(seq 100)); mkdir -p $p; mount --bind $PROTECTED $p || exit 77",
            &[],
        )
        .needs(Mounts),
        case("sandbox/mounted-over-it", "mount --bind $PROTECTED ../box || exit 77", &[])
            .needs(Mounts),
        case("sandbox/mounted-on-itself", "mount --bind . ../box || exit 77", &[]).needs(Mounts),
        case("sandbox/mounted-over-slot", "mount --bind $PROTECTED ../../0 || exit 77", &[])
            .needs(Mounts),
        case(
            "sandbox/mounted-over-stream",
            "mount --bind $PROTECTED/precious ../.stdout || exit 77",
            &[],
        )
        .needs(Mounts),
        case(
            "sandbox/mounted-beside-it",
            "mkdir ../d; mount --bind $PROTECTED ../d || exit 77",
            &[],
        )
        .needs(Mounts),
    ]
}
