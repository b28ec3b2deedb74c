//! Runs the commands in the README and in `docs/` exactly as written. Each page is one shell
//! session in its own network namespace, so that daemons can use their default ports.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use crate::fixture::{Fixture, run_to_end};
use crate::net;
use crate::wait::LONG;

/// Shell functions that mock `sbatch` and `cargo`. The real `cargo` would take minutes and need the
/// sources, and the program under test is already in `PATH`.
const MOCK_COMMANDS: &str = r#"trap 'kill $(jobs -p) 2> /dev/null || true' EXIT
sbatch() { bash "$1" & }
cargo() {
    case "$*" in
    "install --locked --path crates/muster" | "xtask test") ;;
    "run -- "*) muster "${@:3}" ;;
    *) echo "unexpected: cargo $*" >&2; return 1 ;;
    esac
}
"#;

/// Extracts a page's `sh` code blocks. Skips blocks that use `pip`, because the Python packages'
/// tests run them.
fn commands(page: &str) -> String {
    let blocks = page.split("\n```sh\n").skip(1);
    let blocks = blocks.filter_map(|text| text.split("\n```").next());
    let blocks: Vec<&str> = blocks.filter(|block| !block.contains("/bin/pip")).collect();
    assert!(!blocks.is_empty(), "the page has commands");
    blocks.join("\n")
}

/// Runs a page's commands and returns their output. The commands start in `directory`, inside a
/// temporary tree with a copy of the examples. Fails if any command warns. Returns `None` if the
/// test is skipped because no network namespace can be created.
fn run_page_or_skip(page: &str, directory: &str) -> Option<String> {
    let prefix = net::loopback_only_or_skip()?;
    let fixture = Fixture::new();
    for example in ["first-steps", "planning", "workflows", "workflows/digits"] {
        let examples = fixture.work().join("examples").join(example);
        fs::create_dir_all(&examples).expect("a directory");
        let source = Path::new(env!("CARGO_MANIFEST_DIR"));
        let source = source.join("../examples").join(example);
        for entry in fs::read_dir(source).expect("the examples") {
            let entry = entry.expect("an entry");
            if entry.path().is_file() {
                fs::copy(entry.path(), examples.join(entry.file_name())).expect("a copy");
            }
        }
    }
    let bin = fixture.work().join("target/release");
    fs::create_dir_all(&bin).expect("a directory");
    let muster = fixture.muster(&[]);
    symlink(muster.get_program(), bin.join("muster")).expect("a link");
    // Stub out this host's service managers and batch systems, so that `muster up` does not use
    // them.
    for name in ["systemctl", "crontab", "squeue", "qstat", "qselect", "condor_q"] {
        symlink("/bin/false", bin.join(name)).expect("a link");
    }

    let text = format!("set -e -o pipefail -x\n{MOCK_COMMANDS}{}", commands(page));
    let mut command = Command::new(&prefix[0]);
    let variables = muster.get_envs();
    let path = std::env::var("PATH").expect("a search path");
    command
        .args(&prefix[1..])
        .args(["bash", "-c", &text])
        .current_dir(fixture.work().join(directory))
        .envs(variables.filter_map(|(name, value)| Some((name, value?))))
        .env("HOME", fixture.path("home"))
        .env("PATH", format!("{}:{path}", bin.display()));
    let result = run_to_end(command, LONG).ended_with(0);
    let is_warning = |line: &&str| line.starts_with(" warning: ") || line.contains("; add --");
    let warnings = result.stderr.lines().filter(is_warning);
    // Allow the warning about unoptimised builds, because the pages assume an installed release
    // build.
    let warnings = warnings.filter(|line| !line.contains("unoptimised build"));
    assert_eq!(Vec::from_iter(warnings), [""; 0]);
    Some(result.stdout)
}

/// Runs a page, and checks that each of the page's `text` code blocks appears in the output.
/// `count` is the expected number of those blocks.
fn check_page_output_or_skip(page: &str, directory: &str, count: usize) {
    let Some(stdout) = run_page_or_skip(page, directory) else {
        return;
    };
    let expected_blocks = page.split("\n```text\n").skip(1);
    let expected_blocks: Vec<&str> =
        expected_blocks.filter_map(|text| text.split("\n```").next()).collect();
    assert_eq!(expected_blocks.len(), count);
    for expected in expected_blocks {
        assert!(stdout.contains(expected), "not {expected}\nbut {stdout}");
    }
}

#[test]
fn the_readme_prints_what_it_shows() {
    check_page_output_or_skip(include_str!("../../../README.md"), ".", 2);
}

/// A new user runs this command in a checkout, whose other files must not trigger warnings.
#[test]
fn the_first_command_of_the_readme_prints_only_its_results_and_a_summary() {
    let readme = include_str!("../../../README.md");
    let line = readme.lines().find_map(|line| line.strip_prefix("cargo run -- "));
    let fixture = Fixture::new();
    let program = "examples/first-steps/simulate";
    fixture.write("README.md", readme);
    fixture.write("examples/first-steps/cold.conf", "");
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    symlink(repository.join(program), fixture.work().join(program)).unwrap();

    let result = fixture.run(line.unwrap(), LONG).ended_with(0);

    assert!(readme.contains(&format!("```text\n{}```", result.stdout)), "{result:?}");
    // Standard error may have progress lines on a slow host, so check only for warnings and hints.
    for unwanted in ["README.md", "--input", "warning"] {
        assert!(!result.stderr.contains(unwanted), "{result:?}");
    }
}

#[test]
fn the_first_run_prints_what_its_page_shows() {
    check_page_output_or_skip(
        include_str!("../../../docs/start/first-run.md"),
        "examples/first-steps",
        3,
    );
}

/// Other tests run the tour's demo, its Folding@Work scenario and its Python script.
#[test]
fn the_tour_shows_what_it_says() {
    let page = include_str!("../../../docs/guides/tour.md");
    let results = "\n```sh\ncat closest.txt scores overlaps.ovl\n```\n";
    let Some(stdout) = run_page_or_skip(&[page, results].concat(), ".") else {
        return;
    };
    // A row of the comparison has a value and a unit for `fcfs`, and adds a ratio for each of
    // `files`, `time`, `hosts` and `random`.
    let ratios = |name: &str| -> Vec<f64> {
        let row = stdout.lines().find_map(|line| line.trim().strip_prefix(name)).expect("the row");
        row.split_whitespace().skip(4).step_by(3).map(|ratio| ratio.parse().unwrap()).collect()
    };
    let makespans = ratios("Makespan");
    assert!(makespans[1] < 1.0 / 3.0 && makespans[2] < 1.0 / 3.0, "{stdout}");
    assert_eq!(ratios("Bytes at the top")[..3], [1.0, 2.0, 2.0], "{stdout}");
    for result in ["\n20 1.2\n", "0b.distance:23.707", "20 20 -1", "{OVL"] {
        assert!(stdout.contains(result), "no {result} in {stdout}");
    }
}

/// The second pass runs with the results of the first pass present.
#[test]
fn the_guides_about_local_runs_run_as_typed_twice() {
    let pages = concat!(
        include_str!("../../../docs/tasks/arguments.md"),
        include_str!("../../../docs/tasks/files.md"),
        include_str!("../../../docs/tasks/resources.md"),
        include_str!("../../../docs/tasks/failures.md"),
    );
    run_page_or_skip(&pages.repeat(2), "examples/first-steps");
}

#[test]
fn the_page_about_results_runs_as_typed() {
    run_page_or_skip(include_str!("../../../docs/tasks/results.md"), "examples/first-steps");
}

/// The page needs the project and the first three tasks of `results.md`.
#[test]
fn the_page_about_monitoring_runs_as_typed() {
    let results = include_str!("../../../docs/tasks/results.md");
    let (begin, _) = results.split_once("## Cancel tasks").expect("results.md has this section");
    let monitoring = include_str!("../../../docs/tasks/monitoring.md");
    let end = "\n```sh\nmuster down\n```\n";
    run_page_or_skip(&[begin, monitoring, end].concat(), "examples/first-steps");
}

/// The other pages need the daemons that `services.md` starts, so they run in the middle of that
/// page.
#[test]
fn the_pages_about_daemons_started_by_hand_run_as_typed() {
    let services = include_str!("../../../docs/reference/services.md");
    let (begin, end) =
        services.split_once("You can kill any of").expect("services.md stops its daemons");
    let outages = include_str!("../../../docs/clusters/outages.md");
    let jobs = include_str!("../../../docs/operation/batch-jobs.md");
    run_page_or_skip(&[begin, outages, jobs, end].concat(), "examples/first-steps");
}

#[test]
fn the_page_about_the_catalog_runs_as_typed() {
    run_page_or_skip(include_str!("../../../docs/reference/sites.md"), "examples/first-steps");
}

#[test]
fn the_page_about_workflows_runs_as_typed() {
    run_page_or_skip(
        concat!(
            include_str!("../../../docs/guides/workflows.md"),
            include_str!("../../../docs/guides/makeflow.md"),
            include_str!("../../../docs/guides/all-pairs.md"),
            include_str!("../../../docs/guides/wavefront.md"),
            include_str!("../../../docs/guides/sand.md"),
        ),
        "examples/workflows",
    );
}

#[test]
fn the_page_about_steps_runs_as_typed() {
    let page = include_str!("../../../docs/tasks/steps.md");
    let Some(stdout) = run_page_or_skip(page, "examples/first-steps") else {
        return;
    };
    assert!(stdout.contains("-1.9688\n-1.2500\n-0.5625\n"), "{stdout}");
}

#[test]
fn the_page_about_reruns_prints_what_it_shows() {
    let page = include_str!("../../../docs/tasks/reruns.md");
    let Some(stdout) = run_page_or_skip(page, "examples/first-steps") else {
        return;
    };
    // An indented line is a note, which goes to standard error.
    let blocks = page.split("\n```text\n").skip(1).filter_map(|text| text.split("\n```").next());
    let shown = Vec::from_iter(blocks.flat_map(str::lines).filter(|line| !line.starts_with(' ')));
    assert_eq!(shown.len(), 4);
    assert!(shown.iter().all(|line| stdout.contains(line)), "{stdout}");
}

#[test]
fn the_page_about_the_simulator_runs_as_typed() {
    run_page_or_skip(include_str!("../../../docs/guides/simulator.md"), "examples/first-steps");
}

#[test]
fn planning_guide_prints_what_it_shows() {
    check_page_output_or_skip(include_str!("../../../docs/guides/planning.md"), ".", 3);
}
