//! Tests for expanding a command and its argument lists into tasks. The syntax is GNU parallel's,
//! and `e` stands for any program.
//!
//! `::: a b` lists arguments, and `:::: FILE` reads them from a file. Several sources give one task
//! per combination, unless `:::+` or `::::+` links a source to the previous source. In the command,
//! `{}` stands for all of a task's arguments, `{2}` for the second, and `{#}` for the task number.

use std::io;

use super::*;

/// The command lines that `line` expands to.
fn expand_line(line: &[&str]) -> Vec<Vec<String>> {
    let line: Vec<String> = line.iter().map(|&word| word.to_owned()).collect();
    let (command, groups) = split_command_line(&line, &mut read_fake_file, &Column::parse_lines)
        .expect("a command with sources");
    let sources = ArgumentSources::new(groups).expect("the task count fits in a u64");
    expand_command(&command, &sources)
}

fn expand_command(command: &[String], sources: &ArgumentSources) -> Vec<Vec<String>> {
    let pattern = CommandPattern::new(command, sources).with_appended_arguments(sources);
    (0..sources.len())
        .map(|index| pattern.fill(&sources.row(index).expect("the row index is in range")))
        .collect()
}

fn read_fake_file(file: &str) -> io::Result<String> {
    match file {
        "list" => Ok("one\ntwo words\r\n\nfour\n".to_owned()),
        "empty" => Ok(String::new()),
        _ => Err(io::ErrorKind::NotFound.into()),
    }
}

#[test]
fn command_without_sources_runs_once_unchanged() {
    assert_eq!(
        expand_line(&["sh", "-c", "echo {} {1} {#} {.}"]),
        [["sh", "-c", "echo {} {1} {#} {.}"]]
    );
}

#[test]
fn without_a_placeholder_the_argument_is_appended() {
    assert_eq!(expand_line(&["echo", ":::", "a", "b c"]), [["echo", "a"], ["echo", "b c"]]);
    assert_eq!(expand_line(&["echo", ":::", "a", ":::", "b"]), [["echo", "a", "b"]]);
    assert_eq!(
        expand_line(&["echo", "{#}", ":::", "a"]),
        [["echo", "1"]],
        "the task number counts as a placeholder"
    );
}

#[test]
fn last_source_of_a_product_varies_fastest() {
    assert_eq!(
        expand_line(&["e", "{1}{2}", ":::", "a", "b", ":::", "1", "2"]),
        [["e", "a1"], ["e", "a2"], ["e", "b1"], ["e", "b2"]]
    );
}

#[test]
fn linked_sources_are_zipped_to_the_shortest() {
    assert_eq!(
        expand_line(&["e", "{1}{2}", ":::", "a", "b", "c", ":::+", "1", "2"]),
        [["e", "a1"], ["e", "b2"]]
    );
    assert_eq!(
        expand_line(&["e", "{1}{2}{3}", ":::", "x", "y", ":::", "a", "b", ":::+", "1", "2"]),
        [["e", "xa1"], ["e", "xb2"], ["e", "ya1"], ["e", "yb2"]]
    );
}

#[test]
fn lines_of_files_are_arguments() {
    assert_eq!(
        expand_line(&["e", "::::", "list"]),
        [["e", "one"], ["e", "two words"], ["e", ""], ["e", "four"]]
    );
    assert_eq!(
        expand_line(&["e", ":::", "1", "2", "::::+", "list"]),
        [["e", "1", "one"], ["e", "2", "two words"]]
    );
    assert!(expand_line(&["e", ":::", "a", "::::", "empty"]).is_empty());
    assert!(expand_line(&["e", ":::"]).is_empty());
}

#[test]
fn placeholders_select_parts_of_a_path() {
    for (value, stem, base, directory, base_stem) in [
        ("a/b.txt", "a/b", "b.txt", "a", "b"),
        ("b.tar.gz", "b.tar", "b.tar.gz", ".", "b.tar"),
        ("plain", "plain", "plain", ".", "plain"),
        ("d.x/plain", "d.x/plain", "plain", "d.x", "plain"),
        (".hidden", "", ".hidden", ".", ""),
        ("d/.hidden.z", "d/.hidden", ".hidden.z", "d", ".hidden"),
        ("/root.c", "/root", "root.c", "/", "root"),
        ("a/b/", "a/b/", "", "a", ""),
        ("", "", "", ".", ""),
        ("größe/日本.dat", "größe/日本", "日本.dat", "größe", "日本"),
        ("with space.x", "with space", "with space.x", ".", "with space"),
        ("-rf.x", "-rf", "-rf.x", ".", "-rf"),
        ("it's \"q\".x", "it's \"q\"", "it's \"q\".x", ".", "it's \"q\""),
        ("$(rm).x", "$(rm)", "$(rm).x", ".", "$(rm)"),
        ("{}.x", "{}", "{}.x", ".", "{}"),
        ("a\nb.x", "a\nb", "a\nb.x", ".", "a\nb"),
    ] {
        let line = ["e", "{}", "{.}", "{/}", "{//}", "{/.}", ":::", value];
        assert_eq!(
            expand_line(&line),
            [["e", value, stem, base, directory, base_stem]],
            "{value:?}"
        );
        let line = ["e", "{1}", "{1.}", "{1/}", "{1//}", "{1/.}", ":::", value];
        assert_eq!(
            expand_line(&line),
            [["e", value, stem, base, directory, base_stem]],
            "{value:?} by number"
        );
    }
}

#[test]
fn substitution_preserves_word_boundaries_and_other_braces() {
    for (word, expected) in [
        ("<{}>", "<x y>"),
        ("{}{}", "x yx y"),
        ("{ {} }", "{ x y }"),
        ("{{}}", "{x y}"),
        ("{", "{"),
        ("}", "}"),
        ("{}}", "x y}"),
        ("{ }{}", "{ }x y"),
        ("{0}{}", "{0}x y"),
        ("{2}{}", "{2}x y"),
        ("{-4}{+1}{}", "{-4}{+1}x y"),
        ("{print $1}{}", "{print $1}x y"),
        ("a{1,3}{}", "a{1,3}x y"),
        ("${HOME}{}", "${HOME}x y"),
        ("{name}{}", "{name}x y"),
        ("日{}本", "日x y本"),
        ("{99999999999999999999}{}", "{99999999999999999999}x y"),
        ("#{#}", "#1"),
    ] {
        let line = ["e", word, "{#}", ":::", "x y"];
        assert_eq!(expand_line(&line), [["e", expected, "1"]], "{word:?}");
    }
}

#[test]
fn a_placeholder_by_itself_gives_a_word_for_each_argument() {
    assert_eq!(
        expand_line(&["e", "<{}>", "{/.}", ":::", "a/1.x", ":::", "b/2.y"]),
        [["e", "<a/1.x b/2.y>", "1", "2"]]
    );
}

#[test]
fn placeholders_in_arguments_are_not_expanded() {
    assert_eq!(expand_line(&["e", "{1}-{2}", ":::", "{2}", ":::", "{1}"]), [["e", "{2}-{1}"]]);
}

#[test]
fn placeholders_refer_to_columns_by_name() {
    // A CSV file with spaces around a column name, an empty row and quoted
    // cells. `{file.x.}` is the value of the column `file.x` without its extension.
    let text = "temp, file.x ,note\r\n300,a.pdb,\"said \"\"hi\"\", left\"\r\n\r\n310,b.pdb,\"two\nlines\"\n";
    let sources = table(text);
    let command =
        ["e", "{temp}", "{file.x.}", "{note}", "{3}", "{#}", "{other}"].map(str::to_owned);
    assert_eq!(
        expand_command(&command, &sources),
        [
            ["e", "300", "a", "said \"hi\", left", "said \"hi\", left", "1", "{other}"],
            ["e", "310", "b", "two\nlines", "two\nlines", "2", "{other}"],
        ]
    );
}

#[test]
fn braces_of_other_languages_stay_text() {
    let sources = table("sample,n\nliver,3\n");
    for text in [
        "awk '{print}' x",
        "awk '{s += $1} END {print s}' x",
        "sed -n '/a/{p;q}; /b/{=}' x",
        r#"echo '{"a": {"b": 1}}' '{a: 1}'"#,
        "SAMPLE=1; echo ${SAMPLE} ${HOME%/*} ${#SAMPLE} ${x:-y}",
        "for sample in a; do echo ${sample}; done",
        r"grep -E '[0-9]{4}|(ab){3}|A{10}|x{1,2}|\d{5}' x",
        "cp x{,.bak} R{1,2} {a..c} {1..3}",
        r"curl -w '%{http_code}' && echo '\begin{document}' && git log @{u}",
        "python -c 'print(f\"{other} {x:>3}\")'",
        "f() { true; }; { f; }",
        "grep -E '[0-9]{2}' out_{''7}.txt '{''file}'",
    ] {
        let line = CommandPattern::shell_line(&format!("{text} {{n}}"), Shell::default(), &sources);
        check_notation(&line, &[], &sources, &|_| false).expect(text);
        // The command is `sh -c SCRIPT`, and only the appended `{n}` in the script is replaced.
        assert_eq!(line.fill(&sources.row(0).unwrap())[2], format!("{text} 3"));
    }
}

#[test]
fn braces_that_look_like_a_placeholder_are_refused() {
    let sources = table("sample,n\nliver,3\n");
    for (text, expected) in [
        ("e {= $_=uc =}", "Perl"),
        ("e {= s/(?=a)/b/ =}", "Perl"),
        ("e {= s/a/$x/ =}", "Perl"),
        ("e {= s/a/b/e =}", "Perl"),
        (r"e {= s/(a)/\U$1/ =}", "Perl"),
        ("e {3}", "{3}"),
        ("e {n} > '{3/.}'", "{3/.}"),
        ("e x{=3 s/a/b/ =}", "{=3"),
        ("e out/{file}.txt {#}", "{sample} {n}"),
        ("e {n} {sampel/}", "{sample}?"),
        ("e {n} --in={file}", "{file}"),
        ("e {n} {3}.out", "{3}"),
        ("e {n} {%.fq}", "--plus"),
        ("e ${n} {sample}", "${n}"),
        ("e {sample} {n:.2f}", "{n:.2f}"),
    ] {
        let line = CommandPattern::shell_line(text, Shell::default(), &sources);
        let error = check_notation(&line, &[], &sources, &|_| false).expect_err(text);
        assert!(error.to_string().contains(expected), "{text}: {error}");
    }
}

#[test]
fn separate_shell_operators_are_refused_unless_the_program_expects_them() {
    let sources = table("a\nx\n");
    let is_refused = |command: &str| {
        let words = Vec::from_iter(command.split(' ').map(str::to_owned));
        check_operators(&CommandPattern::new(&words, &sources), &words).is_err()
    };
    for command in [
        "e {} > f",
        "e {} 2>&1",
        "e >{}.out",
        "e {} >>all.txt",
        "e {}; f",
        "e {}|wc",
        "cd d&& f {}",
        "e 'a' {}",
        "wc -l < {}",
        "sort -n | head",
        "grep -c > {} > n",
        "tr a b < {}",
        "find {} -exec e ; | wc",
        "echo test > f",
    ] {
        assert!(is_refused(command), "{command}");
    }
    for command in [
        "find {} -exec e ;",
        "grep >chr1 {}",
        "timeout 9 grep -A 1 > {}",
        "tr | ,",
        "cut -f 2 -d | {}",
        "expr 1 > 2",
        "perl -ne print; {}",
        "e --sep ; -x >0.5",
        "e <{}>",
        "sed s/a/b/;p {}",
        "e u?a={}&b",
        "sh -c : >",
    ] {
        assert!(!is_refused(command), "{command}");
    }
}

#[test]
fn shell_line_is_split_into_words_as_in_bash() {
    let sources = table("a\nx *\n");
    let words = |text: &str| {
        let line = CommandPattern::shell_line(text, Shell::default(), &sources);
        let words = [line.shared_words(), line.row_words(&sources.row(0).unwrap())].concat();
        // In the expected text, `|` separates words and a trailing `?` marks a glob.
        let render = |word: &CommandWord| {
            format!("{}{}", word.text, word.pattern.as_ref().map_or("", |_| "?"))
        };
        Vec::from_iter(words.iter().map(render)).join("|")
    };
    // The words of nested commands are listed too. Operators, comments and words whose value is
    // known only at run time, such as `$v/k`, are left out.
    for (text, expected) in [
        ("cat 'a b' <in|sort -k\"2\" &>out;x # no", "cat|a b|in|sort|-k2|out|x"),
        ("e \"$(cat f)\" `g h`x <(i j) $v/k", "e|cat|f|g|h|i|j"),
        ("e *.c '*.d' \\* {a} {a}_[12]", "e|*.c?|*.d|*|x *|x *_[12]?"),
        ("e R{1,2}{a,b} n{08..10} '{c,d}'", "e|R1a|R1b|R2a|R2b|n08|n09|n10|{c,d}"),
        ("case $x in *) ((y * 2));; esac; e $((2 * 3))", "case|in|esac|e"),
        ("timeout 5 bash -ec 'cat f'", "timeout|5|bash|-ec|cat f|cat|f"),
        ("plot <<END\nload \"d.txt\"\nEND", "plot|load|d.txt|END"),
    ] {
        assert_eq!(words(text), expected, "{text}");
    }
}

#[test]
fn a_separator_is_a_pattern_unless_every_entry_contains_it() {
    // An entry is an argument to split, and `expected` is its parts joined with `|`.
    for (separator, entry, expected) in [
        (" +", "a   b", "a|b"),
        ("|", "a| b", "a|b"),
        (".", "a.b", "a|b"),
        ("[,;]", "a;b,c", "a|b|c"),
        ("\\t", "a b\tc", "a b|c"),
        ("\\s*,\\s*", "a , b", "a|b"),
        ("||", "a||b", "a|b"),
        (" | ", "a c | b", "a c|b"),
    ] {
        let mut group = Group::from(Column::unnamed(vec![entry.to_owned()]));
        group.split_values(&ColumnSeparator::parse(separator).unwrap());
        let row = ArgumentSources::new(vec![group]).unwrap().row(0).unwrap();
        assert_eq!(row.values.join("|"), expected, "{separator}");
    }
    assert!(ColumnSeparator::parse("(?<=a),").is_err());
}

/// Parses CSV text whose first row names the columns.
fn table(text: &str) -> ArgumentSources {
    let options = TableOptions { header: HeaderPlace::First, ..TableOptions::default() };
    let group = Table::read("t.csv", text, &options, &["a"]).expect("a table").to_group();
    ArgumentSources::new(vec![group]).expect("the row count fits in a u64")
}

#[test]
fn arrays_are_generated_lazily() {
    let parse_array = |text: &str| -> Vec<String> {
        let sources = ArgumentSources::new(vec![Column::parse_array(text).expect(text).into()])
            .expect("the array length fits in a u64");
        (0..sources.len())
            .filter_map(|index| sources.row(index))
            .map(|row| row.values.concat())
            .collect()
    };
    assert_eq!(parse_array("1-3"), ["1", "2", "3"]);
    assert_eq!(parse_array("0-10:5"), ["0", "5", "10"]);
    assert_eq!(parse_array("7"), ["7"]);
    for invalid in ["", "a", "3-1", "1-3:0", "1-", "-3", "1-2-3", "1-18446744073709551615"] {
        assert!(Column::parse_array(invalid).is_err(), "{invalid:?}");
    }
    let huge: Group = Column::parse_array("0-18446744073709551614").expect("a range").into();
    let sources = ArgumentSources::new(vec![huge.clone()]).expect("u64::MAX tasks are allowed");
    let last = sources.row(sources.len() - 1).map(|row| row.values);
    assert_eq!(last, Some(vec!["18446744073709551614".to_owned()]));
    assert!(ArgumentSources::new(vec![huge.clone(), huge]).is_err());
}

#[test]
fn invalid_command_lines_are_reported() {
    let error_message = |line: &[&str]| {
        let line: Vec<String> = line.iter().map(|&word| word.to_owned()).collect();
        split_command_line(&line, &mut read_fake_file, &Column::parse_lines)
            .expect_err("the command line is invalid")
            .to_string()
    };
    assert!(error_message(&[]).contains("no command"));
    assert!(error_message(&[":::", "a"]).contains("no command"));
    assert!(error_message(&["e", ":::+", "a"]).contains(":::+ needs an earlier :::"));
    assert!(error_message(&["e", "::::", "gone"]).contains("gone"));
}
