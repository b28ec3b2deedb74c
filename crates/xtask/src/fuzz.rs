//! `cargo xtask fuzz`: runs the fuzz targets with cargo-fuzz, one after the other.

use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Result, ensure};

use crate::steps::StepRunner;
use crate::{cargo, numbers};

/// Runs the named targets, or all, for some seconds each.
pub fn run(words: &[&str]) -> Result<ExitCode> {
    let first_option = words.iter().position(|word| word.starts_with('-'));
    let (named, options) = words.split_at(first_option.unwrap_or(words.len()));
    let [seconds] = numbers(options, [("--seconds", 300)])?;
    let all = TARGETS.map(|(name, _)| name);
    ensure!(
        named.iter().all(|name| all.contains(name)),
        "the targets are {}",
        all.join(", ")
    );
    ensure!(
        cargo::answers(&["fuzz", "--version"]),
        "cargo-fuzz is missing: install it with `cargo install --locked cargo-fuzz`."
    );
    let mut steps = StepRunner::default();
    let ended = TARGETS
        .iter()
        .filter(|(name, _)| named.is_empty() || named.contains(name))
        .try_for_each(|(name, crates)| steps.run(name, &mut command(name, crates, seconds)?));
    steps.print_times();
    steps.finish(ended)
}

fn command(name: &str, crates: &[&str], seconds: u64) -> Result<Command> {
    let place = cargo::target()?.join("fuzz");
    let corpus = place.join("corpus").join(name);
    fs::create_dir_all(&corpus)?;
    for source in crates {
        add_golden_files(source, &corpus)?;
    }
    // Sanitizers need a nightly compiler, and the parsers have no unsafe code.
    let mut command = cargo::command(&["fuzz", "run", "--sanitizer=none", "--no-cfg-fuzzing"]);
    command
        .args(["--features=libfuzzer", "--codegen-units=16", "--target-dir"])
        .args([&place, Path::new(name), &corpus])
        .arg(format!("fuzz/seeds/{name}"))
        .args(["--", "-verbosity=0", "-print_final_stats=1", "-timeout=60"])
        .args(["-max_len=4096", &format!("-max_total_time={seconds}")])
        .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1")
        .env("CARGO_PROFILE_RELEASE_STRIP", "none");
    // Journal commits are much faster on a memory-backed file system.
    if Path::new("/dev/shm").is_dir() {
        command.env("TMPDIR", "/dev/shm");
    }
    Ok(command)
}

/// Adds each line of the golden files of a crate to a corpus.
fn add_golden_files(source: &str, corpus: &Path) -> Result<()> {
    let golden = cargo::root().join(format!("crates/{source}/tests/golden"));
    for entry in fs::read_dir(golden)? {
        let entry = entry?;
        for (number, line) in fs::read_to_string(entry.path())?.lines().enumerate() {
            let name = format!("{source}-{}-{number}", entry.file_name().display());
            let bytes = data_encoding::HEXLOWER.decode(line.as_bytes())?;
            fs::write(corpus.join(name), bytes)?;
        }
    }
    Ok(())
}

/// Each target, and the crates whose golden files are inputs for it.
const TARGETS: [(&str, &[&str]); 7] = [
    ("frames", &["proto"]),
    ("journal", &[]),
    ("records", &["master", "foreman", "catalog"]),
    ("jx", &[]),
    ("makeflow", &[]),
    ("sbatch", &[]),
    ("placeholders", &[]),
];
