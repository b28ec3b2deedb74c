//! Tests for reading task arguments from tables.
//!
//! Expected rows are written with spaces between fields and `|` between rows, as in `1 10|2 20`.
//! The prefix `u1_` refers to guarantee U1 in docs/reference/guarantees.md.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::arguments::{ArgumentSources, decode_text};

#[test]
fn saved_forms_of_a_table_give_the_same_rows() {
    let clean = "site,depth,note\nnorth,2.5,\"dry, cold\"\nsüd,40,wet\n";
    let with = |separator| clean.replace(", ", "~").replace(',', separator).replace('~', ", ");
    let forms = [
        ["\t", ";", "|", ", ", " , ", ",  ", "   "].map(with).to_vec(),
        ["\r\n", "\r", "\n\n", "\n,,\n", "\n \n", "\n\"\",\"\",\"\"\n", ",\n"]
            .map(|end| clean.replace('\n', end))
            .to_vec(),
        ["\u{feff}", "sep=,\n", "Survey\n", "Survey,,\n,,\n", "# May, 3, a\n# b\n"]
            .map(|start| format!("{start}{clean}"))
            .to_vec(),
        vec![format!("```csv\n{clean}```\n"), clean.replace("depth", " Depth ")],
    ];
    for form in forms.concat() {
        let utf_16 = format!("\u{feff}{}", form.trim_start_matches('\u{feff}'));
        let utf_16 = utf_16.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [form.as_bytes().to_vec(), utf_16] {
            for names in ["depth", "site note", "1 2 3"] {
                let actual = rows(&decode_text(&bytes).unwrap(), "", names);
                let expected = "north 2.5 dry, cold|süd 40 wet";
                assert_eq!(actual.as_deref(), Ok(expected), "{form:?} with {names}");
            }
        }
    }
}

#[test]
fn other_encodings_are_refused() {
    for bytes in [&b"a\nWroc\xb3aw\n"[..], b"a\n\0b\0", b"\xff\xfea\0\n\0\x00\xd8"] {
        let error = decode_text(bytes).unwrap_err().to_string();
        assert!(error.contains("line 2") && error.contains("as UTF-8"), "{error}");
    }
}

#[test]
fn unambiguous_tables_are_read() {
    // Each case: the table, the columns that the command uses (by name or number), and the rows.
    for (text, names, expected) in [
        ("1,10\n2,20\n3,30\n", "1 2", "1 10|2 20|3 30"),
        ("liver,10\nlung,20\n", "1 2", "liver 10|lung 20"),
        ("l,a.fq\nk,b.fq\n", "1", "l a.fq|k b.fq"),
        ("run1\nrun2\n", "1", "run1|run2"),
        ("# by hand\n1,2\n3,4\n", "1", "1 2|3 4"),
        ("name,file\nliver,a.fq\nlung,b.fq\n", "1 2", "liver a.fq|lung b.fq"),
        ("a,b\n1,100\n2,200\n3,300\n", "a b", "1 100|2 200|3 300"),
        ("n,a,b\nc,NA,NA\nl,5,24\nh,10,48\n", "a", "c NA NA|l 5 24|h 10 48"),
        ("a,b\nx,10⁵\ny,5\" disk\n", "b", "x 10⁵|y 5\" disk"),
        // Column a is not used, and column b has lists.
        ("a;b\n0,5;1,2,3\n;1,2\n", "b", "0,5 1,2,3| 1,2"),
        ("id   sample\n1    liver\n  2 \"l u\"  \n", "sample", "1 liver|2 l u"),
        ("1 2\n3\t4\n", "2", "1 2|3 4"),
        ("file\na b.txt\n", "file", "a b.txt"),
        ("s\nsp|P1|A\nsp|P2|B\n", "s", "sp|P1|A|sp|P2|B"),
        ("s,2019,2020\nx,1,2\n", "2020", "x 1 2"),
        ("#s,n\n#x,1\n", "n", "#x 1"),
        ("a,b,c,d\nx,,,\ny,,,\n", "a", "x   |y   "),
        ("sep=;\r\nA ; b;\r\n;;\r\nx; \"y;z\";\r\n", "a", "x y;z"),
        ("S,,\ns,t,u\nx,y,z\n", "s", "x y z"),
        ("Report, May\n\ns,t\nx,y\n", "s", "x y"),
        ("[H]\nv,4\n[Data]\ns,t,u\nx,y,z\n", "s", "x y z"),
    ] {
        assert_eq!(rows(text, "", names).as_deref(), Ok(expected), "{text:?}");
    }
    assert_eq!(rows("a::b\n\"x::y\"::z\n", "--colsep '::'", "a").as_deref(), Ok("x::y z"));
}

#[test]
fn each_refusal_names_the_option_that_settles_it() {
    // Each case: the table, the used column, the cause, the option, and the rows with that option.
    for (text, name, cause, option, expected) in [
        ("control,NA\nd1,10\n", "1", "header or data", "--header none", "control NA|d1 10"),
        ("wt,n.d.\nko,10\n", "1", "header or data", "--header none", "wt n.d.|ko 10"),
        ("wt,<0.1\nko,10\n", "1", "header or data", "--header none", "wt <0.1|ko 10"),
        ("README\na.txt\n", "1", "header or data", "--header none", "README|a.txt"),
        ("wt\ns1\ns2\n", "1", "header or data", "--header none", "wt|s1|s2"),
        ("name,tissue\nk,b\n", "1", "header or data", "--header 1", "k b"),
        ("gene,0,6\nx,5,3\n", "1", "header or data", "--header 1", "x 5 3"),
        ("a,1\ns,n\nt,2\n", "s", "above the header", "--header 2", "t 2"),
        ("a;b\nx;1,2\n", "b", "decimal comma", "--verbatim", "x 1,2"),
        ("a\tb\n0,1\tx\n", "a", "decimal comma", "--decimal-comma", "0.1 x"),
        ("a,b\n\"0,1\",x\n", "a", "decimal comma", "--decimal-comma", "0.1 x"),
        ("a;b\n1.250;x\n1\u{a0}250,5;y\n", "a", "line 3", "--decimal-comma", "1250 x|1250.5 y"),
        ("a,b\n\"1,250.7\",x\n", "a", "thousands", "--verbatim", "1,250.7 x"),
        ("a\nx\u{a0}y\n", "a", "no-break space", "--verbatim", "x\u{a0}y"),
        ("a\ne\u{301}\n", "a", "accent", "--verbatim", "e\u{301}"),
        ("a,b\nx,1\ny,2\nTotal,3\n", "a", "totals", "--verbatim", "x 1|y 2|Total 3"),
        ("a,b\nx,1\ny,2\n,3\n", "a", "totals", "--verbatim", "x 1|y 2| 3"),
        ("a,b\n,K\nx,1\ny,2\n", "a", "units", "--verbatim", " K|x 1|y 2"),
        ("a,b\nm/s,K\n1,1\n", "a", "units", "--verbatim", "m/s K|1 1"),
        ("a,b\nx,1\na,b\n", "a", "repeats the header", "--verbatim", "x 1|a b"),
        ("a,b,c\nx,y,z\n[More],,\n", "a", "section", "--verbatim", "x y z|[More]  "),
        ("a,a\nx,y\n", "a", "two columns", "--verbatim", "x y"),
        ("id n\nx 1\n", "1", "separator", "--colsep ' '", "x 1"),
        ("x\t1,2\ny\t3,4\n", "1", "separator", r"--colsep '\t'", "x 1,2|y 3,4"),
    ] {
        let message = rows(text, "", name).expect_err(text);
        assert!(message.contains(cause) && message.contains(option), "{text:?}: {message}");
        assert_eq!(rows(text, option, name).as_deref(), Ok(expected), "{text:?}");
    }
}

#[test]
fn malformed_tables_are_refused() {
    for (text, expected) in [
        ("", "line 1: the table is empty"),
        ("a,b\n\"open", "line 2: a quote"),
        ("a;b\r\n\r\n1;\"open\r\n2;x", "line 3: a quote"),
        ("a,b\n\"x\" or \"y\",1\n", "line 2: a quote"),
        ("a;b\r1;2\r3\r", "line 3: this row has 1 fields"),
        ("a,b\n\"1\n\",2\n1,2,\n", "line 4: this row has 3 fields"),
    ] {
        let error = rows(text, "", "a").expect_err(text);
        assert!(error.contains(expected), "{text:?}: {error}");
    }
}

#[test]
fn measurements_become_plain_csv() {
    let plain = |text| read_measurements("t", text);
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

    #[test]
    fn u1_a_table_with_commas_and_quoted_fields_gives_any_values_back(
        mut table in (1..5_usize).prop_flat_map(|width| {
            prop::collection::vec(prop::collection::vec(cell_strategy(), width), 1..6)
        }),
        line_end in prop::sample::select(&["\n", "\r\n"][..]),
    ) {
        let header = Vec::from_iter((0..table[0].len()).map(|at| format!("c{at}")));
        let quote = |cell: &String| format!("\"{}\"", cell.replace('"', "\"\""));
        let line = |row: &Vec<String>| Vec::from_iter(row.iter().map(quote)).join(",") + line_end;
        let text = String::from_iter([&header].into_iter().chain(&table).map(line));

        let read = Table::read("t", &text, &TableOptions::default(), &["c0"]).unwrap();

        table.retain(|row| !row.concat().is_empty());
        let actual = Vec::from_iter(read.layout.rows.into_iter().map(|row| row.cells));
        prop_assert_eq!(actual, table);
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

/// Reads a table with `option`, for a command that uses the columns `names`.
fn rows(text: &str, option: &str, names: &str) -> Result<String, String> {
    let mut options = TableOptions::default();
    match option.split_once(' ').unwrap_or((option, "")) {
        ("--verbatim", _) => options.is_verbatim = true,
        ("--decimal-comma", _) => options.has_decimal_commas = true,
        ("--header", "none") => options.header = HeaderPlace::Absent,
        ("--header", line) => options.header = HeaderPlace::Line(line.parse().unwrap()),
        (_, separator) => {
            options.separator = ColumnSeparator::parse(separator.trim_matches('\'')).ok();
        }
    }
    let names = Vec::from_iter(names.split(' '));
    let table = Table::read("t", text, &options, &names).map_err(|error| error.to_string())?;
    let sources = ArgumentSources::new(vec![table.to_group()]).unwrap();
    let is_used = |column: usize| {
        names
            .iter()
            .any(|name| sources.find(name) == Some(column) || name.parse() == Ok(column + 1))
    };
    table.check(is_used).map_err(|error| error.to_string())?;
    let rows = (0..sources.len()).map(|index| sources.row(index).unwrap().values.join(" "));
    Ok(Vec::from_iter(rows).join("|"))
}
