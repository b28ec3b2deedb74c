//! Tests that input files in real-world variants are either parsed correctly or rejected. The
//! variants include UTF-16, byte order marks, other line endings and duplicate entries.
//!
//! The files are job logs and the inputs of three commands: `sand` finds overlaps between DNA
//! fragments (reads), `allpairs` compares all pairs of files, and `wavefront` fills a table from
//! its borders.

use std::fs;
use std::process::Command;

use muster_proto::rng::Rng;

use crate::fixture::Fixture;
use crate::wait::LONG;

fn utf_16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn edited_job_log_is_parsed_or_rejected() {
    let fixture = Fixture::new();
    // Each task appends its argument to `ran`, and only `b` fails. So a log that is parsed makes
    // `b` run again, while a rejected log runs nothing and stays unchanged.
    fixture.write("step", "echo $1 >> ran; test $1 != b\n");
    let run = |options: &str| {
        fixture.write("ran", "");
        let code = fixture
            .run(format!("run -q -j 1 --in-place --joblog log {options} sh step ::: a b c"), LONG)
            .code;
        (code, fixture.read("ran"))
    };
    run("");
    let log = fixture.read("log");
    // Other encodings and line endings are parsed.
    for variant in [
        utf_16(&log.replace('\n', "\r\n")),
        format!("\u{feff}{log}").into(),
        log.replace('\n', "\r").into(),
    ] {
        fixture.write("log", variant);
        // The second run checks that the first run has left a readable log.
        for _ in 0..2 {
            assert_eq!(run("--resume-failed"), (Some(1), "b\n".to_owned()));
        }
    }
    // Commas as separators, swapped column names and a non-numeric exit status are rejected.
    for variant in [
        log.replace('\t', ","),
        log.replace("Seq\tHost", "Host\tSeq"),
        log.replace("\t0\t0\tsh", "\tok\t0\tsh"),
    ] {
        fixture.write("log", &variant);
        assert_eq!((run("--resume-failed").1, fixture.read("log")), (String::new(), variant));
    }
}

#[test]
fn sand_finds_the_same_overlaps_in_every_fasta_variant() {
    let fixture = Fixture::new();
    let mut rng = Rng::new(1);
    let genome = String::from_iter((0..1_400).map(|_| *rng.pick(&['A', 'C', 'G', 'T'])));
    // Six reads of 400 bases start 200 bases apart, which gives five overlaps between neighbours.
    let fasta = |name: fn(usize) -> String| {
        String::from_iter(
            (0..6).map(|index| format!(">{}\n{}\n", name(index), &genome[200 * index..][..400])),
        )
    };
    let plain = fasta(|index| format!("r{index}"));
    fixture.write("plain", &plain);
    let gzipped =
        Command::new("gzip").arg("-c").arg(fixture.work().join("plain")).output().unwrap().stdout;
    let texts = [
        plain.clone(),
        // Pairs of names differ only after the space.
        fasta(|index| format!("run:{} {}", index / 2, index % 2)),
        fasta(|index| format!(" r{index}")),
        // RNA has U in place of T.
        plain.replace('T', "u"),
        plain.replace('\n', "\r"),
        format!("\u{feff}{plain}"),
    ];
    for (index, variant) in
        texts.map(String::into_bytes).into_iter().chain([gzipped, utf_16(&plain)]).enumerate()
    {
        fixture.write("reads", variant);
        for step in [
            format!("compress reads c{index}"),
            format!("filter c{index} p{index}"),
            format!("align -q 0.04 --format ovl_new p{index} c{index} o{index}"),
        ] {
            fixture.run(format!("sand {step}"), LONG).ended_with(0);
        }
        assert_eq!(fixture.read(&format!("o{index}")).lines().count(), 5, "form {index}");
    }
}

#[test]
fn allpairs_handles_duplicate_entries_and_multiline_results() {
    let fixture = Fixture::new();
    for name in ["a", "b", "c", "d"] {
        fixture.write(name, format!("{name}\n"));
    }
    // The two lists of files to compare. The first list names `a` twice.
    fixture.write("one", "a\nb\nc\na\n");
    fixture.write("two", "c\nd\na\nb\n");
    let table = |name: &str, options: &str| {
        fixture.run(format!("allpairs -o {name} {options} one two sort"), LONG).ended_with(0);
        fixture.read(name)
    };
    let full_table = table("whole.csv", "");
    // `sort` prints `a` and `c` for three pairs: (a, c) twice, and (c, a) once.
    assert_eq!(full_table.matches("\"a\nc\"").count(), 3, "{full_table}");
    // No cell is empty.
    assert!(!full_table.contains(",,") && !full_table.contains(",\r"), "{full_table}");
    assert_eq!(table("half.csv", "--symmetric"), full_table);
}

#[test]
fn a_wavefront_without_all_its_borders_fails() {
    let fixture = Fixture::new();
    // Each line has two coordinates and a value. These three cells suffice only for cell (1, 1).
    fixture.write("borders", "0 0 0\n0 1 0\n1 0 0\n");
    let failed = fixture.run("wavefront echo 2 2 borders cells", LONG).ended_with(1);
    assert!(failed.stderr.contains("1 of 4 cells"), "{failed:?}");
    assert_eq!(fs::read_to_string(fixture.work().join("cells")).unwrap().lines().count(), 1);
}
