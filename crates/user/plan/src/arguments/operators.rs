//! Refuses shell operators and quotes among the separate arguments of a command.
//!
//! In `muster run sort {} '>' out ::: a`, GNU parallel would pass the `>` to a shell, and bash would
//! pass it to `sort`. The user must say which is meant, unless the program shows it.

use muster_proto::text::shell::{quote, single_quote};

use super::command_pattern::CommandPattern;
use super::error::InvalidArguments;
use super::notation::with_empty_braces;

/// Checks `command`, whose words the user has written as `typed`.
///
/// # Errors
/// Fails if an argument looks like shell syntax. The error has both possible spellings.
pub fn check_operators(command: &CommandPattern, typed: &[String]) -> Result<(), InvalidArguments> {
    let words = command.words.iter().take(typed.len()).take_while(|word| word.script.is_none());
    let words = Vec::from_iter(words.map(|word| with_empty_braces(&word.text)));
    let is_syntax = |index: &usize| {
        let word = &words[*index];
        let is_quoted = word.len() > 2 && word.starts_with('\'') && word.ends_with('\'');
        (is_quoted || has_operator(word)) && !is_for_program(&words[..*index], word)
    };
    let syntax = Vec::from_iter((1..words.len()).filter(is_syntax));
    match syntax.first() {
        None => Ok(()),
        Some(first) => Err(InvalidArguments::ShellSyntax {
            word: typed[*first].clone(),
            for_shell: to_shell_line(typed, &syntax),
            for_program: to_shell_line(typed, &[]),
        }),
    }
}

/// Returns whether `word` has a shell operator. The operator must stand alone, or in a position that
/// is typical of GNU parallel commands, as in `>{}.out` and `{};`. In other positions, the same
/// characters are assumed to be part of a pattern or of code.
fn has_operator(word: &str) -> bool {
    const OPERATORS: [&str; 18] = [
        "2>&1", "1>&2", ">&2", "&>>", "2>>", "<<<", "&>", "2>", "1>", ">>", "||", "&&", "|&", ">",
        "<", "|", ";", "&",
    ];
    let is_plain = |text: &str| text.chars().all(|c| c.is_alphanumeric() || "_-./{}".contains(c));
    let is_file = |text: &str| {
        let has_extension = text.split('.').skip(1).any(|end| end.starts_with(char::is_alphabetic));
        is_plain(text) && (has_extension || text.contains("{}") || text.starts_with("/dev/"))
    };
    OPERATORS.into_iter().any(|operator| {
        let Some((before, after)) = word.split_once(operator) else {
            return false;
        };
        let has_target = operator.ends_with(['>', '<']) && is_file(after.trim_start());
        let has_command = ["|", "||", "&&", ";"].contains(&operator)
            && after.trim_start().starts_with(char::is_alphabetic);
        match (before, after) {
            // For example `|`, `| sort` or `>{}.out`.
            ("", _) => after.is_empty() || has_target || has_command && after.starts_with(' '),
            // For example `{};`.
            (_, "") => matches!(operator, ";" | "&&") && is_plain(before),
            // For example `{}>{}.out` or `{}|sort`.
            _ => before == "{}" && (has_target || has_command),
        }
    })
}

/// Returns whether the words `before` show that a program expects `word` as its own argument.
fn is_for_program(before: &[String], word: &str) -> bool {
    let previous = before.last().map_or("", String::as_str);
    let is_option = |word: &str| word.starts_with('-');
    // For example `cut -d '|'` or `--separator ';'`.
    let is_separator = matches!(word, "|" | "||" | ";" | "&")
        && (matches!(previous, "-d" | "-t" | "-s" | "-F")
            || is_option(previous) && (previous.contains("sep") || previous.contains("delim")));
    // For example `perl -ne 'print;'`.
    let is_code = is_option(previous) && word.len() > 1 && word.ends_with(';');
    let is_expected_by = |(index, program): (usize, &String)| {
        let arguments = &before[index + 1..];
        // A number is probably the value of an option, as in `grep -A 1`.
        let is_operand = |word: &&String| !is_option(word) && word.parse::<u32>().is_err();
        let operand_count = || arguments.iter().filter(is_operand).count();
        match program.rsplit('/').next().unwrap_or(program) {
            "grep" | "egrep" | "fgrep" | "zgrep" | "rg" | "sed" | "awk" => {
                previous == "-e" || operand_count() == 0
            }
            "tr" => operand_count() < 2 - usize::from(arguments.iter().any(|word| word == "-d")),
            "-exec" | "-execdir" | "-ok" | "-okdir" => word == ";",
            // These programs evaluate operators, or pass them to a shell.
            "expr" | "test" | "[" | "ssh" | "parallel" => index == 0,
            _ => false,
        }
    };
    is_separator || is_code || before.iter().enumerate().any(is_expected_by)
}

/// Joins `words` into one quoted shell command, in which the words at `syntax` are shell code.
fn to_shell_line(words: &[String], syntax: &[usize]) -> String {
    let spell = |(index, word): (usize, &String)| {
        let rest = word.replace(['{', '}'], "x").replace("x#x", "x");
        let needs_no_quotes = quote(&rest) == rest && !word.contains(',');
        if syntax.contains(&index) || needs_no_quotes { word.clone() } else { quote(word) }
    };
    let line = Vec::from_iter(words.iter().enumerate().map(spell)).join(" ");
    if line.contains('\'') && !line.contains(['"', '$', '`', '\\', '!']) {
        format!("\"{line}\"")
    } else {
        single_quote(&line)
    }
}
