//! Tests tasks with many or large files: inputs that a worker shares between tasks through an
//! overlay mount, and file or argument lists that exceed one protocol frame.

use std::fs;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult, sh};
use crate::wait::SOON;

/// A worker mounts an overlay instead of copying inputs if the copies would exceed its cache.
/// Unless the worker is root, the mount needs a user namespace.
#[test]
fn only_tasks_whose_copies_would_exceed_the_cache_get_a_user_namespace() {
    let is_root = rustix::process::geteuid().is_root();
    let choices = [
        ("--cache 2M", true),
        ("--cache 1G", false),
        ("--cache 2M --overlay never", false),
        ("--cache 1G --overlay always", true),
    ];
    for (options, expects_overlay) in choices {
        let fixture = Fixture::new();
        let mut master = Daemon::master(&fixture, "p");
        let line = format!("worker {} --cores 4 {options}", master.address());
        let mut worker = Daemon::new(&fixture, "worker", line);
        worker.start();
        (0..400).for_each(|number| fixture.write(&format!("data/{number}"), "x".repeat(6_000)));
        // The task prints its number of overlay mounts, and fakes a permission error. In a user
        // namespace, that error makes Muster suggest `--overlay never`.
        let probe =
            sh("grep -c '^muster .* overlay ' /proc/self/mounts; echo 'not permitted' >&2; false");
        let run = |input: &str| fixture.run(format!("run --on p {input} -- {probe}"), SOON);

        let large = run("--input data");
        let small = run("--input data/1");

        // The options only decide about user namespaces. Root needs none, and copies a directory
        // for which the cache has space.
        let is_mounted = if is_root { options.contains("--cache 2M") } else { expects_overlay };
        let mounts = if is_mounted { "1\n" } else { "0\n" };
        assert_eq!([&large.stdout, &small.stdout], [mounts, "0\n"], "{options}");
        let has_overlay_hint = |result: &RunResult| result.stderr.contains("--overlay never");
        assert_eq!(has_overlay_hint(&large), expects_overlay && !is_root, "{options}: {large:?}");
        assert!(!has_overlay_hint(&small), "{options}: {small:?}");
    }
}

#[test]
fn directory_from_another_task_keeps_its_permissions() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    // Counts the files and empty directories by mode. There are three different modes.
    let list = "find e -type f -printf '%m\\n' -o -empty -printf '%m\\n' | sort | uniq -c";
    let make =
        "mkdir -p e/s e/empty; for n in $(seq 300); do echo $n > e/s/$n; done; chmod 700 e/s/1";
    let line = format!("submit --wait --output e -- {}", sh(&format!("{make}; {list}")));
    let produced = fixture.run(line, SOON).ended_with(0);

    let line = format!("run --on p --input-from 1:e -- {}", sh(list));
    let consumer = fixture.run(line, SOON).ended_with(0);

    assert_eq!(consumer.stdout.lines().count(), 3);
    assert!(produced.stdout.ends_with(&consumer.stdout), "{produced:?} {consumer:?}");
}

#[test]
fn outputs_beyond_the_result_limit_stay_sparse() {
    let fixture = Fixture::new();
    // Use long names, so that the result message reaches its size limit well before its limit of
    // 3072 files.
    let dir = format!("frames/{0}/{0}/{0}/{0}/{0}/{0}", "d".repeat(250));
    let script = format!(
        "mkdir -p {dir}; cd {dir}; for n in $(seq 200); do echo $n > $n; done; truncate -s 1100000 *"
    );

    let line = format!("run --quiet --output frames/ -- {}", sh(&script));
    fixture.run(line, SOON).ended_with(0);

    let mut blocks = 0;
    for number in 1..=200 {
        let path = fixture.work().join(&dir).join(number.to_string());
        let contents = fs::read(&path).expect("an output");
        assert!(
            contents.len() == 1_100_000 && contents.starts_with(format!("{number}\n").as_bytes())
        );
        blocks += std::os::unix::fs::MetadataExt::blocks(&path.metadata().expect("an output"));
    }
    // On average, each 1.1 MB file occupies less than 300 kB on disk.
    assert!(blocks * 512 < 200 * 300_000, "{blocks} blocks");
}

#[test]
fn makeflow_rule_can_have_over_4096_inputs() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    let names = Vec::from_iter((1..=4_200).map(|number| format!("p{number}")));
    let (produced, existing) = names.split_at(3);
    existing.iter().for_each(|name| fixture.write(name, format!("{name}\n")));
    let rules =
        String::from_iter(produced.iter().map(|name| format!("{name}:\n\techo {name} > {name}\n")));
    let merge = format!("total: {}\n\tcat p* | sort -u | wc -l > total\n", names.join(" "));
    fixture.write("Makeflow", rules + &merge);

    fixture.run("makeflow --on p", SOON).ended_with(0);

    assert_eq!(fixture.read("total").trim(), "4200");
}

#[test]
fn a_task_beyond_a_limit_is_refused_with_the_limit_and_its_value() {
    let fixture = Fixture::new();
    let _master = Daemon::master(&fixture, "p");
    let outputs = String::from_iter((0..4_100).map(|number| format!("--output o{number} ")));

    let result = fixture.run(format!("submit --on p {outputs} true"), SOON).ended_with(1);

    assert!(result.stderr.contains("4100 outputs; the limit is 4096"), "{}", result.stderr);
}

#[test]
fn megabyte_command_lines_are_supported() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    let words = Vec::from_iter((0..10_000).map(|number| format!("{number:099}")));
    fixture.write("words", words.join("\n"));
    fixture.write("line", format!("printf '%s\\n' {} | wc -l", vec![words.join(" "); 3].join(" ")));

    let arguments = format!("run -q --on p -- sh -c 'echo $#' sh {}", words.join(" "));
    let arguments = fixture.run(arguments, SOON).ended_with(0);
    // Use the long timeout, because searching 30 000 words for file names takes seconds of CPU
    // time.
    let line = fixture.run("run -q --on p -- sh -c {} :::: line", crate::wait::LONG).ended_with(0);

    assert_eq!([arguments.stdout, line.stdout], ["10000\n", "30000\n"]);
    fixture.run("status --tasks all", SOON).ended_with(0);
}

#[test]
fn task_reads_outputs_of_2000_predecessors() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let name = |number: &str| format!("{}{number}", "part".repeat(50));
    let make = sh(&format!("echo {{}} > {}", name("{}")));
    let line = format!("submit --array 1-2000 --output {} -- {make}", name("{}"));
    fixture.run(line, SOON).ended_with(0);
    let inputs =
        (1..=2_000).map(|task| format!("--input-from {task}:{} ", name(&task.to_string())));
    let merge = sh("cat part* | sort -u | wc -l");
    fixture.run(format!("submit {} -- {merge}", String::from_iter(inputs)), SOON).ended_with(0);

    let _worker = Daemon::worker(&fixture, "w", &master.address(), 2);

    let merged = fixture.run("wait 2001", crate::wait::LONG).ended_with(0);
    assert!(merged.stdout.contains("2000\n"), "{merged:?}");
}

#[test]
fn status_reports_disk_used_by_per_slot_input_copies() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let line = format!("worker {} --cores 4 --overlay never", master.address());
    let mut worker = Daemon::new(&fixture, "worker", line);
    worker.start();
    // Keep the file small enough that even a root worker copies it instead of mounting an overlay.
    fixture.write("database", vec![1; 12 << 20]);

    let line = format!("run -q --on p --input database --array 1-4 -- {}", sh("sleep 2; : {}"));
    fixture.run(line, SOON).ended_with(0);

    crate::wait::until("the status shows the size of the copies", SOON, || {
        let status = fixture.run("status", SOON).stdout;
        // Four slots hold 12 MiB each.
        status.contains("keep 48").then_some(())
    });
}
