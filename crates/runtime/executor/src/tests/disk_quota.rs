//! Tests for a task's disk space, file count and memory limits.

use muster_proto::outcome::Resource;

use super::*;

const QUOTA_BYTES: u64 = 1 << 20;

fn sh_with_quota(script: &str) -> ExecutionSpec {
    ExecutionSpec { disk_bytes_max: Some(QUOTA_BYTES), ..sh(script) }
}

/// A task that exceeds its quota is killed, and the next task gets a clean sandbox (guarantee W3).
#[test]
fn a_task_over_its_disk_quota_is_killed() {
    let world = World::new("quota-over");
    let mut supervisor = world.supervisor(0);
    for script in [
        "head -c 2M /dev/zero > x",
        "head -c 800K /dev/zero > x; head -c 800K /dev/zero > .y",
        "mkdir -p a/b/c; head -c 2M /dev/zero > a/b/c/x",
        "head -c 2M /dev/zero > x; ln x y; rm x",
        "mkdir a; cd a; head -c 2M /dev/zero > x; chmod 000 x",
        // This script never exits by itself.
        "while :; do head -c 64K /dev/zero >> x; done",
    ] {
        let finished = supervisor.run(&sh_with_quota(script));
        let ExitReason::Exhausted { resource: Resource::Disk, measured, limit: QUOTA_BYTES } =
            finished.reason
        else {
            panic!("{script}: {:?}", finished.reason)
        };
        assert!(measured > QUOTA_BYTES, "{script}: {measured}");
        assert_eq!(supervisor.sh("ls -A").stdout, CapturedStream::default(), "{script}");
    }
    world.close();
}

/// Holes in sparse files, additional hard links, freed space and link targets are not charged.
#[test]
fn task_within_disk_quota_succeeds() {
    let world = World::new("quota-under");
    let mut supervisor = world.supervisor(0);
    for script in [
        "head -c 900K /dev/zero > x",
        "truncate -s 1G x",
        "head -c 800K /dev/zero > x; ln x y; ln x z",
        "head -c 2M /dev/zero > x; : > x",
        "ln -s /dev x; mkfifo y",
    ] {
        let finished = supervisor.run(&sh_with_quota(script));
        assert_eq!(finished.reason, ExitReason::Exited(0), "{script}");
    }
    world.close();
}

#[test]
fn inputs_do_not_count_towards_the_quota_but_copies_of_them_do() {
    let world = World::new("quota-inputs");
    let mut supervisor = world.supervisor(0);
    let input = world.input("big", &"x".repeat(3 << 20));
    let with_input =
        |script| ExecutionSpec { inputs: vec![input.clone()], ..sh_with_quota(script) };
    let finished = supervisor.run(&with_input("head -c 500K big > part"));
    assert_eq!(finished.reason, ExitReason::Exited(0));
    // Both scripts create a new file that is larger than the quota.
    for script in ["cp big copy", "chmod u+w big; cat big big > x; mv x big"] {
        let finished = supervisor.run(&with_input(script));
        assert!(matches!(finished.reason, ExitReason::Exhausted { .. }), "{script}");
    }
    world.close();
}

#[test]
fn too_many_files_exceed_the_quota() {
    let world = World::new("quota-files");
    let mut supervisor = world.supervisor(0);
    let many_files_execution =
        ExecutionSpec { files_max: 500, ..sh("mkdir d; cd d; seq 2000 | xargs touch; sleep 60") };
    let finished = supervisor.run(&many_files_execution);
    assert!(
        matches!(
            finished.reason,
            ExitReason::Exhausted { resource: Resource::Files, limit: 500, .. }
        ),
        "{:?}",
        finished.reason
    );
    world.close();
}

#[test]
fn memory_limit_covers_all_task_processes_together() {
    let world = World::new("memory");
    let mut supervisor = world.supervisor(0);
    // Two processes of 40 MB each; neither alone exceeds the limit.
    let allocate_40_mb = "head -c 40000000 /dev/zero | tail -c 40000000 | (read x; sleep 100)";
    let mut execution = sh(&format!("({allocate_40_mb}) & ({allocate_40_mb}) & wait"));
    execution.memory_bytes_max = Some(60_000_000);
    let finished = supervisor.run(&execution);
    let ExitReason::Exhausted { resource: Resource::Memory, measured, limit: 60_000_000 } =
        finished.reason
    else {
        panic!("{finished:?}");
    };
    assert!(measured > 60_000_000 && finished.rss_bytes_max >= measured);
    execution = sh("echo small");
    execution.memory_bytes_max = Some(60_000_000);
    assert_eq!(supervisor.run(&execution).reason, ExitReason::Exited(0));
    drop(supervisor);
    world.close();
}
