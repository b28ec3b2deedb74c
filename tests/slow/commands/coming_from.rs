//! Tests the page "Coming from GNU parallel, xargs, make, sbatch". Each example runs with both
//! Muster and the other tool, and their output and files are compared.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use muster_testkit::{require_program, skip};

use crate::fixture::{Fixture, run_to_end, script};
use crate::wait::SOON;

const PAGE: &str = include_str!("../../../docs/guides/coming-from.md");

/// Returns the rows of the page's first table: the other tool's command and Muster's equivalent.
fn example_commands() -> Vec<(String, String)> {
    let rows = PAGE.lines().skip_while(|line| !line.starts_with("|---"));
    let rows = rows.skip(1).take_while(|line| line.starts_with('|'));
    let command = |cell: &str| cell.trim().trim_matches('`').replace("\\|", "|");
    rows.map(|row| {
        let (left, right) = row[1..row.len() - 1].split_once("` | `").expect("two commands");
        (command(left), command(right))
    })
    .collect()
}

fn create_sample_files(dir: &Path) {
    fs::create_dir(dir).expect("a directory");
    for (name, contents) in [
        ("a.txt", "1\n2\n"),
        ("b.txt", "3\n"),
        ("two words.dat", "4\n"),
        ("pairs.csv", "name,size\nx,1\ny,2\n"),
        ("list.lst", "p\nq\n"),
        ("commands.lst", "echo one > one\necho two > two\n"),
        ("Makefile", "%.out: %.txt\n\t@sort -r $< > $@; echo made $@\n"),
    ] {
        fs::write(dir.join(name), contents).expect("a file");
    }
}

/// The files below a directory with their contents.
pub fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = fs::read_dir(dir).expect("a directory");
    let entries = entries.map(|entry| entry.expect("an entry"));
    let found = entries.flat_map(|entry| {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            files(&entry.path())
                .into_iter()
                .map(|(relative_path, contents)| (name.join(relative_path), contents))
                .collect()
        } else {
            vec![(name, fs::read(entry.path()).expect("a file"))]
        }
    });
    found.collect()
}

/// Returns whether `program` is available, and records a skip otherwise. `sbatch` also needs
/// `SLURM_CONF` to point to a cluster.
fn is_usable_or_skip(program: &str) -> bool {
    if program == "sbatch" && std::env::var_os("SLURM_CONF").is_none() {
        skip(program, "SLURM_CONF names no Slurm cluster");
        return false;
    }
    require_program(program, program)
}

#[test]
fn muster_matches_the_other_tool_in_each_example() {
    let fixture = Fixture::new();
    let pairs = example_commands();
    assert!(pairs.len() > 15, "the table is read: {pairs:?}");
    for (number, (theirs, ours)) in pairs.iter().enumerate() {
        let program = ["parallel", "sbatch", "xargs", "make"];
        let program = program.into_iter().find(|program| theirs.contains(program));
        if !is_usable_or_skip(program.expect("a known program")) {
            continue;
        }
        let run = |side: &str, text: &str| {
            let dir = fixture.path(&format!("{number}-{side}"));
            create_sample_files(&dir);
            // Use the executable under test. In `'muster exec sh'`, switch to double quotes so that
            // the shell expands `$MUSTER`.
            let text = text
                .replace("muster ", "$MUSTER ")
                .replace("'$MUSTER exec", "\"$MUSTER exec")
                .replace("exec sh'", "exec sh\"");
            let mut command = script(&fixture, &text);
            command.current_dir(&dir).env("HOME", fixture.path("home"));
            let result = run_to_end(command, SOON).ended_with(0);
            let mut lines: Vec<String> = result.stdout.lines().map(str::to_owned).collect();
            lines.sort();
            (lines, files(&dir))
        };
        // The file `will-cite` silences GNU parallel's citation notice.
        fs::create_dir_all(fixture.path("home/.parallel")).expect("a directory");
        fs::write(fixture.path("home/.parallel/will-cite"), "").expect("a file");
        assert_eq!(run("theirs", theirs), run("ours", ours), "{theirs}\n{ours}");
    }
}
