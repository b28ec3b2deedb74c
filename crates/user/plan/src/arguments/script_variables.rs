//! Inserts arguments into shell scripts so that each argument stays one word, whatever it contains.
//!
//! An argument without special characters is inserted literally. Any other argument is assigned to
//! a variable. For example, `cat {}` with the argument `a b` becomes
//! `muster_1='a b'; cat "${muster_1}"`. This way, no part of the argument is executed as shell
//! code, even if Muster misjudges the `Context`: the kind of quotes around the placeholder `{}`.
//!
//! The generated text must stay stable, because it is stored in job logs and hashed into task
//! digests.

use muster_proto::text::script::Context;
use muster_proto::text::shell::single_quote;

use super::InvalidArguments;

/// The language of a shell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// The language of `sh`. Variables are assigned at the start of the script.
    Posix,
    /// Any other language, such as csh or fish. Variables come from the environment.
    Other,
}

/// The variables generated for one script's arguments.
pub(super) struct Variables {
    dialect: Dialect,
    values: Vec<String>,
}

impl Variables {
    pub(super) fn new(dialect: Dialect) -> Variables {
        let values = Vec::new();
        Variables { dialect, values }
    }

    /// Returns the script text that replaces one placeholder with the arguments `values`. The text
    /// is safe to run only if [`check_value`] accepts every value.
    pub(super) fn substitute(&mut self, values: &[String], context: Context) -> String {
        if values.iter().all(|value| needs_no_quotes(value)) {
            return values.join(" ");
        }
        match context {
            // The placeholder is outside quotes.
            Context::Plain => {
                let words = values.iter().map(|value| format!("\"{}\"", self.assign(value)));
                words.collect::<Vec<_>>().join(" ")
            }
            Context::Double => self.assign(&values.join(" ")),
            // Close the single quotes, insert the variable in double quotes, and reopen them.
            Context::Single => format!("'\"{}\"'", self.assign(&values.join(" "))),
            // The same for `$'...'`.
            Context::Escaped => format!("'\"{}\"$'", self.assign(&values.join(" "))),
            // A variable does not help here: `$((...))` evaluates its value, and a literal here
            // document does not expand it. `check_value` rejects the unsafe values.
            Context::Arithmetic | Context::Literal => values.join(" "),
            // Replace line breaks, which would end the comment. This is harmless, because no
            // program reads the text.
            Context::Comment => values.join(" ").replace(['\n', '\r'], " "),
        }
    }

    /// Stores `value` in a new variable, and returns the shell text that expands the variable.
    fn assign(&mut self, value: &str) -> String {
        self.values.push(value.to_owned());
        match self.dialect {
            Dialect::Posix => format!("${{muster_{}}}", self.values.len()),
            // fish has no `${name}`, so empty quotes end the name.
            Dialect::Other => format!("$muster_{}\"\"", self.values.len()),
        }
    }

    /// Returns the variable assignments to prepend to a POSIX script.
    pub(super) fn assignments(&self) -> String {
        let assign =
            |(value, number): (&String, u32)| format!("muster_{number}={}; ", single_quote(value));
        self.values.iter().zip(1..).map(assign).collect()
    }

    /// Returns the arguments of `env` that set the variables for a script in another dialect.
    pub(super) fn environment(&self) -> impl Iterator<Item = String> {
        let numbered = self.values.iter().zip(1_u32..);
        numbered.map(|(value, number)| format!("muster_{number}={value}"))
    }
}

/// Rejects a value that the shell could execute, because it cannot be quoted in `context`.
pub(super) fn check_value(value: &str, context: Context) -> Result<(), InvalidArguments> {
    let (place, remedy) = match context {
        Context::Arithmetic if !needs_no_quotes(value) => ("$(( ))", "pass a number"),
        Context::Literal if value.contains('\n') => {
            ("a here document with a quoted delimiter", "remove the quotes from the delimiter")
        }
        Context::Plain
        | Context::Double
        | Context::Single
        | Context::Escaped
        | Context::Arithmetic
        | Context::Literal
        | Context::Comment => return Ok(()),
    };
    Err(InvalidArguments::Unquotable { value: value.to_owned(), place, remedy })
}

/// Whether a shell reads the text as one literal word, both inside and outside quotes.
fn needs_no_quotes(value: &str) -> bool {
    let is_ordinary = |character: char| {
        // The excluded range is Unicode's private use area.
        character.is_alphanumeric() && !('\u{e000}'..='\u{f8ff}').contains(&character)
            || "_-./:@%+".contains(character)
    };
    !value.is_empty() && value.chars().all(is_ordinary)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use muster_proto::text::script::{Script, Token};

    use super::*;

    /// Parses a script in which `@` is a placeholder.
    fn parse(script: &str) -> (Vec<Token>, Script) {
        let tokens = Vec::from_iter(script.chars().map(|character| match character {
            '@' => Token::Placeholder,
            character => Token::Character(character),
        }));
        let parsed = Script::read(&tokens);
        (tokens, parsed)
    }

    /// Runs a script with `value` substituted for each `@`, and returns its output.
    fn run(shell: &str, script: &str, value: &str) -> String {
        let (tokens, parsed) = parse(script);
        let mut contexts = parsed.contexts.into_iter();
        let mut variables = Variables::new(Dialect::Posix);
        let mut filled = String::new();
        for token in tokens {
            match token {
                Token::Character(character) => filled.push(character),
                Token::Placeholder => {
                    let context = contexts.next().expect("each placeholder has a context");
                    filled += &variables.substitute(&[value.to_owned()], context);
                }
            }
        }
        let output = Command::new(shell).arg("-c").arg(variables.assignments() + &filled).output();
        String::from_utf8_lossy(&output.expect("a shell").stdout).into_owned()
    }

    #[test]
    fn arguments_pass_through_scripts_unchanged() {
        let values = [
            "plain.txt",
            "two words",
            "it's",
            "a\"b",
            "$HOME",
            "`id`",
            "$(id)",
            "x;id;",
            "a\\nb",
            "a\nb",
            "-n",
            "*",
            "~",
            "",
            " ",
            "'",
            "'; id; '",
            "\\",
            "a&b",
            "#x",
            "é日",
            "!!",
        ];
        let scripts = [
            "printf %s @",
            "printf %s \"@\"",
            "printf %s '@'",
            "printf %s \"$(printf %s @)\"",
            "printf %s \"`printf %s @`\"",
            "echo \\' >/dev/null; printf %s @",
            ": # it's\nprintf %s @",
            "case @ in *) printf %s @;; esac",
            "x=@; printf %s \"$x\"",
            "(printf %s @)",
            "printf %s '' \"a\" >/dev/null; printf %s \"\"@''",
        ];
        for script in scripts {
            for value in values {
                assert_eq!(run("sh", script, value), value, "{script}");
            }
        }
        for value in values {
            let document = run("sh", "cat <<END\n@\nEND\n", value);
            assert_eq!(document, format!("{value}\n"));
        }
    }

    /// The expected output comes from running the same script in bash with the argument in a quoted
    /// variable.
    #[test]
    fn arguments_and_files_are_found_in_nested_contexts() {
        const CONTEXTS: [&str; 11] = [
            "INNER",
            "( INNER )",
            "echo \"$( INNER )\"",
            "echo \"`INNER`\"",
            "echo $(( 2 * ($( ( INNER ) | cksum | cut -c1-5) + 1) ))",
            "echo \"$(( $(( `( INNER ) | cksum | cut -c1-5` )) ))\"",
            "(( n = $( ( INNER ) | cksum | cut -c1-5) )); echo $n",
            "cat <( INNER )",
            "case x in y) ;; x) INNER ;; esac",
            "echo \"${unset:-$( INNER )}\"",
            "{ cat <<END\nit's $( INNER )\nEND\n}",
        ];
        for (outer, inner) in CONTEXTS.iter().flat_map(|outer| CONTEXTS.map(|inner| (outer, inner)))
        {
            // Bash itself cannot parse these combinations.
            if outer.contains('`') && inner.contains('`')
                || outer.contains("((") && (inner.starts_with("case") || inner.contains("<<"))
            {
                continue;
            }
            let nested = outer.replace("END", "OUTER").replace("INNER", inner);
            let script = nested.replace("INNER", "printf '<%s>' data.txt @");
            let reference = format!("v=@; {}", script.replace('@', "\"$v\""));

            let words = parse(&script).1.words;
            assert!(
                words.iter().any(|word| word.literal().as_deref() == Some("data.txt")),
                "{script}"
            );
            let value = "liver  1 * it's $(id)\n\"";
            let expected = run("bash", &reference, value);
            assert!(expected.len() > 3, "{reference}");
            assert_eq!(run("bash", &script, value), expected, "{script}");
        }
    }

    #[test]
    fn a_value_that_cannot_be_quoted_is_refused() {
        for (script, value, output) in [
            // `@` is the placeholder. An output of `None` means that the value is refused.
            ("echo $((@ + 1))", "41", Some("42\n")),
            ("echo $((@ + 1))", "a[$(echo ran)]", None),
            ("cat <<END\n$((@ + 1))\nEND\n", "1 2", None),
            ("cat <<'END'\n@\nEND\n", "$(id)\r", Some("$(id)\r\n")),
            ("cat <<'END'\n@\nEND\n", "1\nEND\necho ran", None),
            ("true # @\n", "1\necho ran", Some("")),
        ] {
            let check_result = check_value(value, parse(script).1.contexts[0]).ok();
            assert_eq!(
                check_result.map(|()| run("sh", script, value)).as_deref(),
                output,
                "{script}"
            );
        }
    }
}
