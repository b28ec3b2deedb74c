//! Tests per-task resource requests: options such as `--cores {cores}` take their value from each
//! task's row in a table.

use std::fmt::Write as _;

use crate::fixture::sh;
use crate::hosts::Hosts;

#[test]
fn each_task_gets_its_rows_resources_and_number() {
    let hosts = Hosts::new();
    let host = hosts.host("owner");
    let master = host.start("p", "master --project p");
    let line = format!("worker {} --cores 4 --gpus 1", master.address);
    let _worker = host.start("w", line);
    let mut table = "id,cores,gpus\n".to_owned();
    let mut expected = Vec::new();
    for id in 1..=150 {
        let cores = 1 + id / 2 % 3;
        let gpus = u32::from(id % 7 == 0);
        writeln!(table, "{id},{cores},{gpus}").unwrap();
        // A task that requests a GPU sees the worker's only one, device 0.
        let device = if gpus == 1 { " 0" } else { "" };
        expected.push(format!("{id} {cores}{device}\n"));
    }
    host.write("t.csv", &table);
    let script = sh("echo {id} $MUSTER_CORES $CUDA_VISIBLE_DEVICES");

    for command in ["submit --wait", "run --on p", "run --on p --shuf"] {
        let options = "--json --from-csv t.csv --cores {cores} --gpus {gpus}";
        let result = host.run(format!("{command} {options} -- {script}"));

        let mut outcomes = result.ended_with(0).json_lines();
        outcomes.retain(|outcome| outcome["stdout"].is_string());
        outcomes.sort_by_key(|outcome| outcome["task"].as_u64());
        let stdout =
            Vec::from_iter(outcomes.iter().map(|outcome| outcome["stdout"].as_str().unwrap()));
        assert_eq!(stdout, expected, "{command}");
    }
}

#[test]
fn a_retry_keeps_the_request_of_each_row_unless_an_option_replaces_it() {
    let hosts = Hosts::new();
    let host = hosts.host("owner");
    let master = host.start("p", "master --project p");
    let _worker = host.start("w", format!("worker {} --cores 4", master.address));
    host.write("t.csv", "id,cores\na,1\nb,2\nc,3\n");
    let script = sh("echo {id}$MUSTER_CORES");
    host.output(format!("submit --wait --from-csv t.csv --cores {{cores}} -- {script}"));

    for (options, expected) in [("", ["b2", "c3"]), ("--cores 4", ["b4", "c4"])] {
        host.output(format!("retry 2-3 {options}"));

        let stdout = host.output("wait last");
        let mut lines = Vec::from_iter(stdout.lines());
        lines.sort_unstable();
        assert_eq!(lines, expected);
    }
}

#[test]
fn a_corrected_time_limit_runs_only_the_failed_row_again() {
    let hosts = Hosts::new();
    let host = hosts.host("owner");
    let options = "-k --from-csv t.csv --time-limit {time} --memory {mem}M";
    let line = format!("{options} -- {}", sh("sleep 2; echo {id}"));
    host.write("t.csv", "id,time,mem\na,1h,100\nb,100ms,200\n");
    assert_eq!(host.run(format!("run {line}")).ended_with(1).stdout, "a\n");

    host.write("t.csv", "id,time,mem\na,2h,100\nb,1h,200\n");

    let dry_run = host.output(format!("run --dry-run --resume-failed {line}"));
    assert!(dry_run.ends_with("# --memory 200M --time-limit 1h\n"), "{dry_run}");
    assert_eq!(host.output(format!("run --resume-failed {line}")), "b\n");
}

#[test]
fn the_jobs_limit_applies_to_all_rows_together() {
    let hosts = Hosts::new();
    let host = hosts.host("owner");
    // `mkdir` fails if two tasks run at the same time.
    let script = sh("mkdir lock && sleep 0.2 && rmdir lock # {}");

    host.output(format!("run --in-place -j 1 --cores {{}} -- {script} ::: 0.1 0.2 1 0.1 0.3"));
}

#[test]
fn a_bad_cell_is_named_and_nothing_runs() {
    let hosts = Hosts::new();
    let host = hosts.host("owner");
    host.write("t.csv", "id,cores,mem,wide\na,1,1G,1\nb,,lots,9999\n");

    for (option, message) in [
        ("--memory {mem}", r#"row 2 (b  lots 9999): --memory {mem} cannot be "lots""#),
        ("--cores {cores}", r#"--cores {cores} cannot be """#),
        ("--cores {wide}", "row 2 needs 9999 cores"),
        // The message suggests the correct spelling.
        ("--cores {coers}", "{cores}"),
        ("--gpus {devices}", "the names are {id} {cores}"),
        // `{%}` is the placeholder for the slot number, not a column.
        ("--cores {%}", "slot"),
    ] {
        let result = host.run(format!("run --from-csv t.csv {option} -- echo {{id}}"));

        assert!(result.code > Some(1) && result.stdout.is_empty(), "{result:?}");
        assert!(result.stderr.contains(message), "{result:?}");
    }
}
