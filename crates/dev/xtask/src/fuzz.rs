//! `cargo xtask fuzz`: runs the fuzz targets with cargo-fuzz, one after the other.

use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Result, ensure};

use crate::steps::StepRunner;
use crate::{cargo, parse_numeric_options};

/// Runs the named targets, or all targets if none is named, for `--seconds` each.
pub fn run(args: &[&str]) -> Result<ExitCode> {
    let first_option = args.iter().position(|arg| arg.starts_with('-'));
    let (selected, options) = args.split_at(first_option.unwrap_or(args.len()));
    let [seconds] = parse_numeric_options(options, [("--seconds", 300)])?;
    let target_names = TARGETS.map(|(name, _)| name);
    ensure!(
        selected.iter().all(|name| target_names.contains(name)),
        "the targets are {}",
        target_names.join(", ")
    );
    ensure!(
        cargo::succeeds(&["fuzz", "--version"]),
        "cargo-fuzz is missing: install it with `cargo install --locked cargo-fuzz`."
    );
    let mut steps = StepRunner::default();
    let result = TARGETS
        .iter()
        .filter(|(name, _)| selected.is_empty() || selected.contains(name))
        .try_for_each(|(name, crates)| steps.run(name, &mut fuzz_command(name, crates, seconds)?));
    steps.print_times();
    steps.finish(result)
}

fn fuzz_command(name: &str, crates: &[&str], seconds: u64) -> Result<Command> {
    let fuzz_dir = cargo::target()?.join("fuzz");
    let corpus = fuzz_dir.join("corpus").join(name);
    fs::create_dir_all(&corpus)?;
    for crate_name in crates {
        add_golden_files(crate_name, &corpus)?;
    }
    // Run without sanitizers, because they need a nightly compiler and the parsers have no unsafe
    // code.
    let mut command = cargo::command(&["fuzz", "run", "--sanitizer=none", "--no-cfg-fuzzing"]);
    command
        .args(["--features=libfuzzer", "--codegen-units=16", "--target-dir"])
        .args([&fuzz_dir, Path::new(name), &corpus])
        .arg(format!("fuzz/seeds/{name}"))
        .args(["--", "-verbosity=0", "-print_final_stats=1", "-timeout=60"])
        .args(["-max_len=4096", &format!("-max_total_time={seconds}")])
        .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1")
        .env("CARGO_PROFILE_RELEASE_STRIP", "none");
    // Put temporary files in memory, which makes journal commits much faster.
    if Path::new("/dev/shm").is_dir() {
        command.env("TMPDIR", "/dev/shm");
    }
    Ok(command)
}

/// Seeds `corpus` from a crate's golden files, in which each line is one hex-encoded input.
fn add_golden_files(crate_name: &str, corpus: &Path) -> Result<()> {
    let golden = cargo::root().join(format!("crates/{crate_name}/tests/golden"));
    for entry in fs::read_dir(golden)? {
        let entry = entry?;
        for (number, line) in fs::read_to_string(entry.path())?.lines().enumerate() {
            let name = format!("{crate_name}-{}-{number}", entry.file_name().display());
            let bytes = data_encoding::HEXLOWER.decode(line.as_bytes())?;
            fs::write(corpus.join(name), bytes)?;
        }
    }
    Ok(())
}

/// Each fuzz target, with the crates whose golden files seed its corpus.
const TARGETS: [(&str, &[&str]); 7] = [
    ("frames", &["proto"]),
    ("journal", &[]),
    ("records", &["master", "foreman", "catalog"]),
    ("jx", &[]),
    ("makeflow", &[]),
    ("sbatch", &[]),
    ("placeholders", &[]),
];
