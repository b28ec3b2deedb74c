//! Quotes arguments for a shell, and extracts the shell command from a command line such as
//! `sh -c COMMAND`.
//!
//! The exact text is part of stored data: job logs and the keys of Makeflow's tasks contain it.

/// A command prefix that runs the following shell command in Bash, or with a warning in `sh` if
/// Bash is missing. In both shells, `echo` treats escapes as it does in `sh`.
pub const BASH_OR_SH: [&str; 4] = [
    "sh",
    "-c",
    r#"if ! command -v bash > /dev/null; then
  echo "muster: warning: bash was not found, so the command line runs in sh" >&2
  exec sh -c "$1"
fi
[ "$(echo '\t')" = '\t' ] && exec bash --norc -c "$1"
exec bash --norc -O xpg_echo -c "$1""#,
    "sh",
];

/// Returns the position of `sh` in a command that ends with `sh -c LINE`.
pub fn line_start(words: &[impl AsRef<[u8]>]) -> Option<usize> {
    let [.., shell, option, _] = words else {
        return None;
    };
    let is_sh = matches!(shell.as_ref(), b"sh" | b"/bin/sh");
    (is_sh && option.as_ref() == b"-c").then(|| words.len() - 3)
}

/// Quotes an argument for any POSIX shell, unless it needs no quotes.
pub fn quote(word: &str) -> String {
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        single_quote(word)
    }
}

/// Puts an argument in single quotes, whether it needs them or not.
pub fn single_quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', "'\\''"))
}

/// Quotes a command as a single line, for people and logs. Control characters are written as
/// escapes in `$'...'`, which Bash and Zsh read.
pub fn quote_line(words: &[String]) -> String {
    let quoted: Vec<String> = words.iter().map(|word| quote_printable(word)).collect();
    quoted.join(" ")
}

fn quote_printable(word: &str) -> String {
    // A caret is special only to historic shells.
    if word.contains('^') && word.chars().all(|c| is_plain(c) || c == '^') {
        return word.to_owned();
    }
    if !word.chars().any(char::is_control) {
        return quote(word);
    }
    let mut text = "$'".to_owned();
    for c in word.chars() {
        match c {
            '\'' | '\\' => text.extend(['\\', c]),
            c if c.is_control() => text += &format!("\\u{:04x}", u32::from(c)),
            c => text.push(c),
        }
    }
    text + "'"
}

fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_-./=:,+@%".contains(c)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_would_read_the_same_words() {
        for (word, for_scripts, for_people) in [
            ("plain-1.x", "plain-1.x", "plain-1.x"),
            ("", "''", "''"),
            ("two words", "'two words'", "'two words'"),
            ("it's", "'it'\\''s'", "'it'\\''s'"),
            ("$HOME", "'$HOME'", "'$HOME'"),
            ("2^8", "'2^8'", "2^8"),
            ("a\n'b", "'a\n'\\''b'", "$'a\\u000a\\'b'"),
        ] {
            assert_eq!(quote(word), for_scripts);
            assert_eq!(quote_line(&[word.to_owned()]), for_people);
        }
    }
}
