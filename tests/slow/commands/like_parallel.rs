//! Tests that generated commands produce the same bytes under Muster as under GNU parallel with
//! bash, both with `--in-place` and in a sandbox (guarantee U1).
//!
//! For a known difference, Muster may instead refuse the command, and name the difference.
//! Every other case must succeed without a warning. Set `MUSTER_SEED` to rerun a failed case first.

mod generate;

use std::fs;
use std::os::unix::ffi::OsStringExt as _;
use std::panic::catch_unwind;
use std::path::Path;
use std::process::Command;

use muster_testkit::require_program;

use crate::commands::coming_from::files;
use crate::fixture::{Fixture, Running, is_soak};
use crate::wait::SOON;
use generate::Case;

/// How Muster handled a case, ordered from most to least like GNU parallel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    SameBytes,
    Warned,
    Refused,
}

#[test]
fn u1_generated_commands_match_gnu_parallel_or_report_the_difference() {
    if !require_program("the comparison", "parallel") {
        return;
    }
    let variable = |name| std::env::var(name).ok();
    let first_seed: u64 = variable("MUSTER_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let count = match variable("MUSTER_SOAK").as_deref() {
        Some("parallel") => 2_000,
        _ if is_soak() => 200,
        _ => 80,
    };

    let results = (first_seed..first_seed + count)
        .map(|seed| catch_unwind(|| compare(seed)).map_err(|_| seed));
    let results = Vec::from_iter(results);

    let failed = Vec::from_iter(results.iter().filter_map(|result| result.err()));
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
    let verdicts = Vec::from_iter(results.into_iter().flatten());
    let share =
        |verdict| verdicts.iter().filter(|found| **found == verdict).count() as f64 / count as f64;
    let [same, warned, refused] = [Verdict::SameBytes, Verdict::Warned, Verdict::Refused]
        .map(|verdict| 100.0 * share(verdict));
    println!("{count} cases: {same:.1} % same bytes, {warned:.1} % warned, {refused:.1} % refused");
    assert!(same >= 90.0);
}

/// Generates the case for `seed`, and runs it with GNU parallel and in both Muster modes.
fn compare(seed: u64) -> Verdict {
    let fixture = Fixture::new();
    let case = Case::generate(seed);
    let mut parallel = Command::new("parallel");
    parallel.args(["--will-cite", "-k"]).args(case.arguments(&case.parallel_command));
    parallel.env("PARALLEL_SHELL", "bash").env("HOME", fixture.path("tmp"));
    let (expected, stderr) = run(parallel, &case, &fixture.path("parallel"));
    assert!(
        expected.code == Some(0) || case.difference_message.is_some(),
        "seed {seed}: {case:#?}: {stderr}"
    );

    // `--sites=1` stands for the normal mode, in which tasks run in sandboxes.
    let verdicts = ["--in-place", "--sites=1"].map(|mode| {
        let mut muster = fixture.muster(&["run", "-q", "-k", "--workers=1", mode]);
        for output in case.outputs.iter().filter(|_| mode != "--in-place") {
            muster.args(["--output", output]);
        }
        muster.args(case.arguments(&case.muster_command));
        let (actual, stderr) = run(muster, &case, &fixture.path(mode));
        let reports_difference = case.difference_message.is_some_and(|text| stderr.contains(text));
        match actual.code {
            _ if actual == expected && (stderr.is_empty() || reports_difference) => Verdict::SameBytes,
            Some(2) if reports_difference && actual.stdout.is_empty() => Verdict::Refused,
            _ if reports_difference && stderr.contains(" warning: ") => Verdict::Warned,
            _ => {
                panic!("seed {seed}, {mode}: {case:#?}\nwanted {expected:#?}\ngot {actual:#?}\n{stderr}")
            }
        }
    });
    verdicts[0].max(verdicts[1])
}

/// The observable effects of a command. Bytes are escaped to keep failure messages readable.
#[derive(Debug, PartialEq, Eq)]
struct Effects {
    code: Option<i32>,
    stdout: String,
    files: Vec<(String, String)>,
}

/// Runs a command in a directory with the files of `case`. Returns its effects and standard error.
fn run(mut command: Command, case: &Case, root: &Path) -> (Effects, String) {
    let directory = root.join("here");
    for (name, contents) in &case.files {
        let path = directory.join(std::ffi::OsString::from_vec(name.clone()));
        fs::create_dir_all(path.parent().expect("a directory")).expect("the directory is created");
        fs::write(path, contents).expect("a file");
    }
    let before = files(&directory);
    let [stdout, stderr] = ["stdout", "stderr"].map(|name| root.join(name));
    command.current_dir(&directory).env("LC_ALL", "C").stdin(std::process::Stdio::null());
    command.stdout(fs::File::create(&stdout).expect("a file"));
    command.stderr(fs::File::create(&stderr).expect("a file"));
    let code = Running::start_without_capture(command).finish(SOON).code;
    let escape = |bytes: &[u8]| bytes.escape_ascii().to_string();
    let read = |path| escape(&fs::read(path).expect("a stream"));
    let written =
        files(&directory).into_iter().filter(|(path, contents)| before.get(path) != Some(contents));
    let files = written
        .map(|(path, contents)| (escape(path.as_os_str().as_encoded_bytes()), escape(&contents)));
    let stdout = read(stdout);
    let files = files.collect();
    (
        Effects { code, stdout, files },
        String::from_utf8_lossy(&fs::read(stderr).expect("a stream")).into_owned(),
    )
}
