//! Lists, genome reads and logs in real-world formats are either parsed correctly or rejected with
//! a reason.

use std::fs;
use std::process::Command;

use muster_proto::rng::Rng;

use crate::fixture::Fixture;
use crate::wait::LONG;

fn utf_16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect()
}

#[test]
fn a_job_log_that_was_saved_again_is_read_or_refused() {
    let fixture = Fixture::new();
    fixture.write("step", "echo $1 >> ran; test $1 != b\n");
    let run = |options: &str| {
        fixture.write("ran", "");
        let code = fixture
            .run(
                format!("run -q -j 1 --in-place --joblog log {options} sh step ::: a b c"),
                LONG,
            )
            .code;
        (code, fixture.read("ran"))
    };
    run("");
    let log = fixture.read("log");
    for saved in [
        utf_16(&log.replace('\n', "\r\n")),
        format!("\u{feff}{log}").into(),
        log.replace('\n', "\r").into(),
    ] {
        fixture.write("log", saved);
        for _ in 0..2 {
            assert_eq!(run("--resume-failed"), (Some(1), "b\n".to_owned()));
        }
    }
    for saved in [
        log.replace('\t', ","),
        log.replace("Seq\tHost", "Host\tSeq"),
        log.replace("\t0\t0\tsh", "\tok\t0\tsh"),
    ] {
        fixture.write("log", &saved);
        assert_eq!(
            (run("--resume-failed").1, fixture.read("log")),
            (String::new(), saved)
        );
    }
}

#[test]
fn reads_give_the_same_overlaps_however_they_are_saved() {
    let (fixture, mut rng) = (Fixture::new(), Rng::new(1));
    let genome = String::from_iter((0..1_400).map(|_| *rng.pick(&['A', 'C', 'G', 'T'])));
    let fasta = |name: fn(usize) -> String| {
        String::from_iter(
            (0..6).map(|at| format!(">{}\n{}\n", name(at), &genome[200 * at..][..400])),
        )
    };
    let plain = fasta(|at| format!("r{at}"));
    fixture.write("plain", &plain);
    let gzipped = Command::new("gzip")
        .arg("-c")
        .arg(fixture.work().join("plain"))
        .output()
        .unwrap()
        .stdout;
    let texts = [
        plain.clone(),
        fasta(|at| format!("run:{} {}", at / 2, at % 2)),
        fasta(|at| format!(" r{at}")),
        plain.replace('T', "u"),
        plain.replace('\n', "\r"),
        format!("\u{feff}{plain}"),
    ];
    for (at, saved) in texts
        .map(String::into_bytes)
        .into_iter()
        .chain([gzipped, utf_16(&plain)])
        .enumerate()
    {
        fixture.write("reads", saved);
        for step in [
            format!("compress reads c{at}"),
            format!("filter c{at} p{at}"),
            format!("align -q 0.04 --format ovl_new p{at} c{at} o{at}"),
        ] {
            fixture.run(format!("sand {step}"), LONG).ended_with(0);
        }
        assert_eq!(
            fixture.read(&format!("o{at}")).lines().count(),
            5,
            "form {at}"
        );
    }
}

#[test]
fn each_cell_has_the_whole_result_of_its_own_pair() {
    let fixture = Fixture::new();
    for name in ["a", "b", "c", "d"] {
        fixture.write(name, format!("{name}\n"));
    }
    fixture.write("one", "a\nb\nc\na\n");
    fixture.write("two", "c\nd\na\nb\n");
    let table = |name: &str, options: &str| {
        fixture
            .run(format!("allpairs -o {name} {options} one two sort"), LONG)
            .ended_with(0);
        fixture.read(name)
    };
    let whole = table("whole.csv", "");
    assert_eq!(whole.matches("\"a\nc\"").count(), 3, "{whole}");
    assert!(!whole.contains(",,") && !whole.contains(",\r"), "{whole}");
    assert_eq!(table("half.csv", "--symmetric"), whole);
}

#[test]
fn a_wavefront_without_all_its_borders_fails() {
    let fixture = Fixture::new();
    fixture.write("borders", "0 0 0\n0 1 0\n1 0 0\n");
    let failed = fixture
        .run("wavefront echo 2 2 borders cells", LONG)
        .ended_with(1);
    assert!(failed.stderr.contains("1 of 4 cells"), "{failed:?}");
    assert_eq!(
        fs::read_to_string(fixture.work().join("cells"))
            .unwrap()
            .lines()
            .count(),
        1
    );
}
