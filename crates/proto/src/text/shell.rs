//! Quotes arguments for a shell, and finds the `sh -c LINE` at the end of a command.
//!
//! The quoting must stay stable, because its output is stored in job logs and in the keys of
//! Makeflow tasks.

/// A command prefix that runs the following shell command in Bash. If Bash is missing, the prefix
/// prints a warning and uses `sh`.
/// The final `sh` is the script's `$0`.
pub const BASH_OR_SH: [&str; 4] = [
    "sh",
    "-c",
    r#"if ! command -v bash > /dev/null; then
  echo "muster: warning: bash was not found, so the command line runs in sh" >&2
  exec sh -c "$1"
fi
exec bash --norc -c "$1""#,
    "sh",
];

/// Returns the index at which a trailing `sh -c LINE` starts, that is, the index of `sh`.
pub fn line_start(args: &[impl AsRef<[u8]>]) -> Option<usize> {
    let [.., shell, option, _] = args else {
        return None;
    };
    let is_sh = matches!(shell.as_ref(), b"sh" | b"/bin/sh");
    (is_sh && option.as_ref() == b"-c").then(|| args.len() - 3)
}

/// Returns the positions of scripts in a command: `TEXT` in each `sh OPTIONS -c TEXT`.
pub fn script_positions(arguments: &[impl AsRef<str>]) -> Vec<usize> {
    let shells = (0..arguments.len()).filter(|index| is_posix_shell(arguments[*index].as_ref()));
    shells.filter_map(|index| find_script_operand(arguments, index)).collect()
}

/// Returns the index of the script, if the shell at index `shell` is called with `-c`.
pub fn find_script_operand(arguments: &[impl AsRef<str>], shell: usize) -> Option<usize> {
    let mut index = shell + 1;
    let mut has_c_option = false;
    loop {
        let word = arguments.get(index)?.as_ref();
        let letters = word.strip_prefix(['-', '+']);
        let letters = letters.filter(|letters| {
            letters.chars().all(|letter| letter.is_alphanumeric() || letter == '-')
        });
        // Skip each option and its values; the script is the first other argument. `letters` lacks
        // the leading `-`, so `"-"` means `--` and `"-rcfile"` means `--rcfile FILE`.
        index += match letters {
            None => return has_c_option.then_some(index),
            Some("" | "-") => {
                return Some(index + 1).filter(|index| has_c_option && *index < arguments.len());
            }
            Some("-rcfile" | "-init-file") => 2,
            Some(long) if long.starts_with('-') => 1,
            Some(letters) => {
                has_c_option |= letters.contains('c');
                // Skip one more argument for each `o` or `O`, which takes an option name.
                1 + letters.matches(['o', 'O']).count()
            }
        };
    }
}

/// Returns whether a program is a shell that reads the language of `sh`.
pub fn is_posix_shell(program: &str) -> bool {
    const SHELLS: [&str; 9] = ["sh", "bash", "dash", "ksh", "ksh93", "mksh", "zsh", "ash", "yash"];
    SHELLS.contains(&program.rsplit('/').next().unwrap_or(program))
}

/// Quotes an argument for any POSIX shell, unless it needs no quotes.
pub fn quote(arg: &str) -> String {
    if !arg.is_empty() && arg.chars().all(is_shell_safe) {
        arg.to_owned()
    } else {
        single_quote(arg)
    }
}

/// Puts an argument in single quotes, whether it needs them or not.
pub fn single_quote(arg: &str) -> String {
    format!("'{}'", arg.replace('\'', "'\\''"))
}

/// Quotes a command as a single line, for display and logs. Control characters are escaped with the
/// `$'...'` syntax of Bash and Zsh.
pub fn quote_line(args: &[String]) -> String {
    let quoted: Vec<String> = args.iter().map(|arg| quote_printable(arg)).collect();
    quoted.join(" ")
}

fn quote_printable(arg: &str) -> String {
    // Leave carets unquoted for readability, because only historic shells treat them as special.
    if arg.contains('^') && arg.chars().all(|c| is_shell_safe(c) || c == '^') {
        return arg.to_owned();
    }
    if !arg.chars().any(char::is_control) {
        return quote(arg);
    }
    let mut text = "$'".to_owned();
    for c in arg.chars() {
        match c {
            '\'' | '\\' => text.extend(['\\', c]),
            c if c.is_control() => text += &format!("\\u{:04x}", u32::from(c)),
            c => text.push(c),
        }
    }
    text + "'"
}

fn is_shell_safe(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_-./=:,+@%".contains(c)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_are_quoted() {
        for (arg, for_scripts, for_display) in [
            ("plain-1.x", "plain-1.x", "plain-1.x"),
            ("", "''", "''"),
            ("two words", "'two words'", "'two words'"),
            ("it's", "'it'\\''s'", "'it'\\''s'"),
            ("$HOME", "'$HOME'", "'$HOME'"),
            ("2^8", "'2^8'", "2^8"),
            ("a\n'b", "'a\n'\\''b'", "$'a\\u000a\\'b'"),
        ] {
            assert_eq!(quote(arg), for_scripts);
            assert_eq!(quote_line(&[arg.to_owned()]), for_display);
        }
    }

    #[test]
    fn script_is_found_after_shell_options() {
        for (command, script_index) in [
            ("sh -c S", Some(2)),
            ("bash -euo pipefail -c S x", Some(4)),
            ("bash -l -c S", Some(3)),
            ("/bin/bash --login -O extglob +o posix -ce S", Some(7)),
            ("env A=1 bash --rcfile r -c -e -- S", Some(8)),
            ("bash -oc pipefail S", Some(3)),
            ("bash script.sh -c x", None),
            ("bash --norc script.sh", None),
            ("bash -c", None),
        ] {
            let arguments: Vec<&str> = command.split(' ').collect();
            assert_eq!(script_positions(&arguments).pop(), script_index, "{command}");
        }
    }
}
