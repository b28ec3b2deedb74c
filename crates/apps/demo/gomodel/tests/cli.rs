//! End-to-end tests of the `gomodel` executable: its arguments, files, output and exit codes.

#![allow(clippy::unwrap_used, reason = "a test whose preparations fail has failed")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// The native (folded) structure of ubiquitin, the protein that the tests simulate.
const NATIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/data/ubiquitin-ca.pdb");

#[test]
fn chained_runs_are_reproducible() {
    let folder = TestDir::new("chain");
    // Run the same chain of two steps twice, as `a` and as `b`. Chain `a` writes the states `a1`
    // and `a2`, and its last output goes to `a.json`.
    for name in ["a", "b"] {
        let first = folder.step(&["--out", &format!("{name}1"), "--temperature", "0.8"]);
        assert!(first.status.success(), "{}", stderr_of(&first));
        let from = format!("{name}1");
        let to = format!("{name}2");
        let second = folder.step(&["--state", &from, "--out", &to, "--temperature", "0.9"]);
        assert!(second.status.success(), "{}", stderr_of(&second));
        fs::write(folder.path.join(format!("{name}.json")), second.stdout).unwrap();
    }
    for name in ["1", "2", ".json"] {
        assert_eq!(folder.read(&format!("a{name}")), folder.read(&format!("b{name}")), "{name}");
    }
    assert!(
        folder.read("a2").starts_with("gomodel state 1\nsteps 100\ntemperature 0.9\nbeads 76\n")
    );
    assert_ne!(folder.read("a1"), folder.read("a2"));
}

#[test]
fn a_step_prints_one_line_of_json_with_every_measurement() {
    let folder = TestDir::new("json");
    let output = folder.step(&["--out", "o", "--temperature", "0.5"]);
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(text.lines().count(), 1);
    let fields = text.trim_end().strip_prefix('{').and_then(|t| t.strip_suffix('}')).unwrap();
    let names: Vec<&str> =
        fields.split(',').map(|field| field.split_once(':').unwrap().0).collect();
    let expected = [
        "\"energy\"",
        "\"energy_mean\"",
        "\"kinetic_temperature\"",
        "\"contacts\"",
        "\"rmsd\"",
        "\"steps\"",
        "\"temperature\"",
    ];
    assert_eq!(names, expected);
    for field in fields.split(',') {
        let value: f64 = field.split_once(':').unwrap().1.parse().unwrap();
        assert!(value.is_finite());
    }
}

#[test]
fn describe_summarises_the_native_structure() {
    let output = gomodel(Path::new("."), &["describe", "--native", NATIVE]);
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(
        text.starts_with("{\"residues\":76,\"bonds\":75,\"contacts\":151,\"native_energy\":-150.9"),
        "{text}"
    );
}

#[test]
fn a_wrong_command_line_shows_the_usage_and_exits_with_2() {
    let cases: [(&[&str], &str); 7] = [
        (&[], "a command is missing"),
        (&["fold"], "there is no command fold"),
        (&["describe"], "--native is missing"),
        (&["describe", "--seed", "1"], "there is no flag --seed"),
        (&["describe", "--native"], "--native needs a value"),
        (&["describe", "--native", "a", "--native", "b"], "--native is given twice"),
        (
            &[
                "step",
                "--native",
                "a",
                "--out",
                "o",
                "--temperature",
                "-1",
                "--steps",
                "5",
                "--seed",
                "1",
            ],
            "--temperature -1 is not a number above 0",
        ),
    ];
    for (arguments, message) in cases {
        let output = gomodel(Path::new("."), arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
        assert!(output.stdout.is_empty());
        assert!(
            stderr_of(&output).starts_with(&format!("gomodel: {message}\n\nusage: gomodel step")),
            "{}",
            stderr_of(&output)
        );
    }
    let help = gomodel(Path::new("."), &["--help"]);
    assert_eq!(help.status.code(), Some(0));
    assert!(String::from_utf8(help.stdout).unwrap().starts_with("usage: gomodel step"));
}

#[test]
fn bad_input_exits_with_1_and_writes_no_state() {
    let folder = TestDir::new("bad");
    fs::write(folder.path.join("s"), "gomodel state 1\nsteps 5\n").unwrap();
    let truncated = folder.step(&["--state", "s", "--out", "o", "--temperature", "0.8"]);
    assert_eq!(truncated.status.code(), Some(1));
    assert_eq!(
        stderr_of(&truncated),
        "gomodel: s line 3: temperature and a number above 0 should stand here\n"
    );
    let absent = folder.step(&["--state", "none", "--out", "o", "--temperature", "0.8"]);
    assert_eq!(absent.status.code(), Some(1));
    assert!(
        stderr_of(&absent).starts_with("gomodel: cannot read none: "),
        "{}",
        stderr_of(&absent)
    );
    assert!(!folder.path.join("o").exists());
}

fn gomodel(folder: &Path, arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_gomodel"))
        .args(arguments)
        .current_dir(folder)
        .output()
        .unwrap()
}

fn stderr_of(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

/// A temporary directory for one test.
struct TestDir {
    path: PathBuf,
}

impl TestDir {
    fn new(name: &str) -> TestDir {
        let path = std::env::temp_dir().join(format!("gomodel-{name}-{}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        TestDir { path }
    }

    /// Runs `gomodel step` on ubiquitin for 50 time steps.
    fn step(&self, arguments: &[&str]) -> Output {
        let fixed = ["step", "--native", NATIVE, "--steps", "50", "--seed", "1"];
        gomodel(&self.path, &[&fixed, arguments].concat())
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path.join(name)).unwrap()
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        // Ignore a failure. A leftover directory is harmless, because its name includes the process
        // id.
        let _ = fs::remove_dir_all(&self.path);
    }
}
