//! Directories and tasks with more files than a frame can name.

use std::fs;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, sh};
use crate::wait::SOON;

#[test]
fn more_large_outputs_than_a_result_lists_come_back_with_their_holes() {
    let fixture = Fixture::new();
    // Long names fill a result long before 3 072 files do.
    let dir = format!("frames/{0}/{0}/{0}/{0}/{0}/{0}", "d".repeat(250));
    let script = format!(
        "mkdir -p {dir}; cd {dir}; for n in $(seq 700); do echo $n > $n; done; truncate -s 1100000 *"
    );

    let line = format!("run --quiet --output frames/ -- {}", sh(&script));
    fixture.run(line, SOON).ended_with(0);

    let mut blocks = 0;
    for number in 1..=700 {
        let path = fixture.work().join(&dir).join(number.to_string());
        let contents = fs::read(&path).expect("an output");
        assert!(
            contents.len() == 1_100_000 && contents.starts_with(format!("{number}\n").as_bytes())
        );
        blocks += std::os::unix::fs::MetadataExt::blocks(&path.metadata().expect("an output"));
    }
    assert!(blocks * 512 < 700 * 300_000, "{blocks} blocks");
}

#[test]
fn a_rule_at_a_project_merges_more_files_than_a_task_lists() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    let names = Vec::from_iter((1..=4_200).map(|number| format!("p{number}")));
    let (made, given) = names.split_at(3);
    given
        .iter()
        .for_each(|name| fixture.write(name, format!("{name}\n")));
    let rules = String::from_iter(made.iter().map(|it| format!("{it}:\n\techo {it} > {it}\n")));
    let merge = format!(
        "total: {}\n\tcat p* | sort -u | wc -l > total\n",
        names.join(" ")
    );
    fixture.write("Makeflow", rules + &merge);

    fixture.run("makeflow --on p", SOON).ended_with(0);

    assert_eq!(fixture.read("total").trim(), "4200");
}

#[test]
fn a_task_beyond_a_limit_is_refused_with_the_limit_and_its_value() {
    let fixture = Fixture::new();
    let _master = Daemon::master(&fixture, "p");
    let outputs = String::from_iter((0..4_100).map(|number| format!("--output o{number} ")));

    let ran = fixture
        .run(format!("submit --on p {outputs} true"), SOON)
        .ended_with(1);

    assert!(
        ran.stderr.contains("4100 outputs; the limit is 4096"),
        "{}",
        ran.stderr
    );
}
