//! Tests for reading task arguments from CSV and TSV tables.
//!
//! Expected rows are written with spaces between fields and `|` between rows, as in `1 10|2 20`.
//! The prefix `u1_` refers to guarantee U1 in docs/reference/guarantees.md.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use unicode_normalization::UnicodeNormalization;

use super::*;
use crate::arguments::ArgumentSources;

#[test]
fn unambiguous_tables_are_read_without_warnings() {
    // Each case: the table, the columns that the command uses (by name or number), and the rows.
    for (text, names, expected) in [
        ("a,b\n1,10\n2,20\n3,30\n", "a", "1 10|2 20|3 30"),
        // A first row of numbers is data, not a header.
        ("1,10\n2,20\n3,30\n", "1 2", "1 10|2 20|3 30"),
        ("1.5,1\n2.0,7\n", "1 2", "1.5 1|2.0 7"),
        ("n,a,b\nc,NA,NA\nl,5,24\nh,10,48\n", "a", "c NA NA|l 5 24|h 10 48"),
        ("a,b\nw,\"512,256\"\nf,64\n", "b", "w 512,256|f 64"),
        ("a,b\nx,10⁵\ny,5\" disk\n", "b", "x 10⁵|y 5\" disk"),
        (
            // Column a has decimal commas. Column b has lists, which stay as they are.
            "a;b\n0,5;1,2,3\n;1,2\n12,000;x\n",
            "a",
            "0.5 1,2,3| 1,2|12.000 x",
        ),
        ("id   sample\n1    liver\n  2 \"l u\"  \n", "sample", "1 liver|2 l u"),
        ("1 2\n3\t4\n", "2", "1 2|3 4"),
        ("file name\na b.txt\n", "file name", "a b.txt"),
        // One column, whose values contain `|`.
        ("s\nsp|P1|A\nsp|P2|B\n", "s", "sp|P1|A|sp|P2|B"),
        ("name,file\nliver,a.fq\nlung,b.fq\n", "1 2", "liver a.fq|lung b.fq"),
        ("s,2019,2020\nx,1,2\n", "2020", "x 1 2"),
        ("#s,n\n#x,1\n", "n", "#x 1"),
        ("c1\t10\nc2\t20\n", "1", "c1 10|c2 20"),
        ("a,b,c,d\nx,,,\ny,,,\n", "a", "x   |y   "),
        ("sep=;\r\nA ; b;\r\n;;\r\nx; \"y;z\";\r\n", "a", "x y;z"),
        ("```csv\na,b\n1,2\n```\n", "a", "1 2"),
    ] {
        let names = if names == "file name" { vec![names] } else { names.split(' ').collect() };
        let actual = rows(text, &TableOptions::default(), &names);
        assert_eq!(actual, Ok((expected.to_owned(), String::new())), "{text:?}");
    }
}

/// A test case for an ambiguous table. The fields are:
///
/// 1. The table's text.
/// 2. The column that the command uses.
/// 3. The rows read by default, or `None` if reading fails.
/// 4. The option that the warning or error must suggest.
/// 5. The rows read with that option.
type AmbiguousCase = (&'static str, &'static str, Option<&'static str>, &'static str, &'static str);

const AMBIGUOUS_CASES: &[AmbiguousCase] = &[
    (
        // The first row could be a header or data.
        "ctrl,NA\nd1,10\n",
        "1",
        Some("d1 10"),
        "--header none",
        "ctrl NA|d1 10",
    ),
    (
        // The last row looks like a section heading.
        "a,b,c\nx,y,z\n[More],,\n",
        "a",
        Some("x y z|[More]  "),
        "--verbatim",
        "x y z|[More]  ",
    ),
    // The comma may or may not be a decimal mark.
    ("a\tb\n0,1\tx\n", "a", Some("0.1 x"), "--verbatim", "0,1 x"),
    ("a\tb\n0,1\tx\n", "a", Some("0.1 x"), "--decimal-comma", "0.1 x"),
    // Numbers that may have thousands separators.
    ("a\tb\n12,000\tx\n", "a", None, "--verbatim", "12,000 x"),
    ("a;b\n1.250;x\n0,5;y\n", "a", None, "--decimal-comma", "1250 x|0.5 y"),
    ("a;b\n1 250,75;x\n", "a", None, "--decimal-comma", "1250.75 x"),
    ("a,b\n\"1,250.7\",x\n", "a", Some("1,250.7 x"), "--verbatim", "1,250.7 x"),
    (
        // A no-break space.
        "a\nx\u{a0}y\n",
        "a",
        Some("x\u{a0}y"),
        "--verbatim",
        "x\u{a0}y",
    ),
    (
        // This table and the next three have titles above the header.
        "Report,\n\na,b\n1,2\n",
        "a",
        Some("1 2"),
        "--header 3",
        "1 2",
    ),
    ("Report\na,b\n1,2\n", "2", Some("1 2"), "--header 2", "1 2"),
    ("# x, y\ns,f\nl,a\n", "s", Some("l a"), "--header 2", "l a"),
    ("[H]\nv,4\n[Data]\ns,t,u\nx,y,z\n", "s", Some("x y z"), "--header 4", "x y z"),
    // More first rows that could be a header or data.
    ("l,a\nk,b\n", "1", Some("k b"), "--header none", "l a|k b"),
    ("l,a.fq\nk,b.fq\n", "1", Some("l a.fq|k b.fq"), "--header 1", "k b.fq"),
    ("x,NA\ny,1\n", "1", Some("y 1"), "--header none", "x NA|y 1"),
    (
        // The last row looks like totals.
        "a,b\nx,1\ny,2\nTotal,3\n",
        "a",
        Some("x 1|y 2|Total 3"),
        "--verbatim",
        "x 1|y 2|Total 3",
    ),
    (
        // The second row looks like units.
        "a,b\n,K\nx,1\ny,2\n",
        "a",
        Some(" K|x 1|y 2"),
        "--verbatim",
        " K|x 1|y 2",
    ),
    // The separator is unclear.
    ("id n\nx 1\n", "1", Some("x 1"), "--colsep ' '", "x 1"),
    // `parse_option` expands a bare `--colsep` to `--colsep ';' --header 2`.
    ("a\nb,c\nd,e\n", "1", None, "--colsep", "d,e"),
];

#[test]
fn each_ambiguity_suggests_an_option_that_resolves_it() {
    for &(text, name, default_rows, option, rows_with_option) in AMBIGUOUS_CASES {
        let message = match (rows(text, &TableOptions::default(), &[name]), default_rows) {
            (Ok((actual, warnings)), Some(default_rows)) if actual == default_rows => warnings,
            (Err(error), None) => error,
            (other, _) => panic!("{text:?}: {other:?}"),
        };
        assert!(message.contains(option), "{text:?}: {message}");
        let actual = rows(text, &parse_option(option), &[name]);
        assert_eq!(actual, Ok((rows_with_option.to_owned(), String::new())), "{text:?}");
    }
}

#[test]
fn malformed_tables_are_rejected() {
    for (text, expected) in [
        ("", "t is not a table"),
        ("a,b\n\"open", "t is not a table"),
        ("a,b\n1,2\n3\n", "row 3 of t has 1 fields; its header has 2"),
        ("a;b\n1;2\n3\n", "row 3 of t has 1 fields; its header has 2"),
        ("a,b\n\"1\n\",2\n1,2,\n", "row 4 of t has 3 fields; its header has 2"),
    ] {
        let error = rows(text, &TableOptions::default(), &["a"]).expect_err(text);
        assert!(error.contains(expected), "{text:?}: {error}");
    }
}

#[test]
fn measurements_become_plain_csv() {
    let plain = |text| read_measurements("t", text).map(|(plain, _)| plain);
    for text in [
        "run,seconds\n1,2.5\n2,3\n",
        "# in May\nReport;\nrun;seconds\n1;2,5\n \n# later\n2;3\n",
        "sep=,\nrun,seconds\n1,2.5\n2,3\n",
        "run seconds\n1 2.5\n2 3\n",
    ] {
        assert_eq!(plain(text).unwrap(), "run,seconds\n1,2.5\n2,3\n", "{text:?}");
    }
    assert_eq!(plain("1\n2.5\n").unwrap(), "1\n2.5\n");
    assert_eq!(plain("a,b,c\n1,2\n3,4,5\n").unwrap(), "a,b,c\n1,2\n3,4,5\n");
    let error = plain("run,seconds\na,1\nb,2\nTotal,3\n").unwrap_err();
    assert_eq!(error.to_string(), "t, line 4: this row seems to have totals");
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(64),
        failure_persistence: None,
        ..ProptestConfig::with_cases(2_000)
    })]

    /// The `csv` crate writes the table, so that our reader is checked against an independent
    /// implementation.
    #[test]
    fn u1_a_table_with_commas_and_quoted_fields_gives_any_values_back(
        table in (1..5_usize).prop_flat_map(|width| {
            prop::collection::vec(prop::collection::vec(cell_strategy(), width), 1..6)
        }),
        ends_with_crlf: bool,
    ) {
        let mut builder = csv::WriterBuilder::new();
        builder.quote_style(csv::QuoteStyle::Always);
        if ends_with_crlf {
            builder.terminator(csv::Terminator::CRLF);
        }
        let mut writer = builder.from_writer(Vec::new());
        writer.write_record((0..table[0].len()).map(|at| format!("c{at}"))).unwrap();
        table.iter().for_each(|row| writer.write_record(row).unwrap());
        let text = os_text::encode(&writer.into_inner().unwrap()).into_owned();

        let (group, _) = read_table("t", &text, &TableOptions::default(), &["c0"]).unwrap();

        let sources = ArgumentSources::new(vec![group]).unwrap();
        prop_assert_eq!(sources.len(), table.len() as u64);
        for (at, row) in (0..).zip(&table) {
            let read = sources.row(at).unwrap().values;
            let read = Vec::from_iter(read.iter().map(|cell| os_text::decode(cell).into_owned()));
            let wanted = Vec::from_iter(row.iter().map(|cell| String::from_iter(cell.nfc()).into_bytes()));
            prop_assert_eq!(read, wanted);
        }
    }
}

fn cell_strategy() -> impl Strategy<Value = String> {
    const TRICKY_VALUES: [&str; 14] = [
        "", "NA", "Total", "12,000", "0,5", "1,250.75", "3", "c0", "```", "sep=;", "# x", "１２",
        "\u{ef41}", "e\u{301}",
    ];
    prop_oneof![
        prop::sample::select(&TRICKY_VALUES[..]).prop_map(str::to_owned),
        "[,;\t|\"' \r\n#0-3a\u{a0}]{0,6}",
        any::<String>(),
    ]
}

/// Reads a table, and returns its rows (joined by `|`, with spaces between fields) and its
/// warnings.
fn rows(text: &str, options: &TableOptions, names: &[&str]) -> Result<(String, String), String> {
    let (group, warnings) =
        read_table("t", text, options, names).map_err(|error| error.to_string())?;
    let sources = ArgumentSources::new(vec![group]).unwrap();
    let rows = (0..sources.len()).map(|index| sources.row(index).unwrap().values.join(" "));
    Ok((Vec::from_iter(rows).join("|"), warnings.join("\n")))
}

fn parse_option(option: &str) -> TableOptions {
    let mut options = TableOptions::default();
    match option.split_once(' ').unwrap_or((option, "")) {
        ("--verbatim", _) => options.cells = Cells::Verbatim,
        ("--decimal-comma", _) => options.cells = Cells::DecimalComma,
        ("--header", "none") => options.header = HeaderPlace::Absent,
        ("--header", line) => options.header = HeaderPlace::Line(line.parse().unwrap()),
        ("--colsep", "' '") => options.separator = ColumnSeparator::parse(" ").ok(),
        _ => {
            // The bare `--colsep` case also needs `--header 2` to skip its first line.
            options.separator = ColumnSeparator::parse(";").ok();
            options.header = HeaderPlace::Line(2);
        }
    }
    options
}
