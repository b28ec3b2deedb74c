//! The part of a job's script that runs the user's prolog.

use muster_proto::text::shell::quote;

use crate::Definition;

/// What a job prints when its prolog fails.
const FAILED: &str = "the prolog failed: ";

/// Returns the lines that start the script at `path` again in a login bash, if the node has one.
/// Only such a shell knows `module` and `conda`. The inherited search path stays in front.
pub(crate) fn login_lines(path: &str) -> String {
    format!(
        r#"if [ "${{1-}}" = --login ]; then
  PATH=$2:$PATH
  cd "$3" || exit 1
elif command -v bash > /dev/null 2>&1; then
  exec bash -l {path} --login "$PATH" "$PWD" "$@"
fi
"#
    )
}

/// Returns the lines that run a prolog. They report a failure, and end the job if the pool checks that.
pub(crate) fn prolog_lines(definition: &Definition, prolog: &str) -> String {
    let (then, in_sh) = if definition.checks_prolog {
        (
            "exit 1",
            "trap 'muster_failed \"$muster_prolog\" $?' EXIT\nset -e\neval \"$muster_prolog\n:\"\nset +e\ntrap - EXIT\n",
        )
    } else {
        (
            "return 0",
            "eval \"$muster_prolog\" || muster_failed \"$muster_prolog\" $?\n",
        )
    };
    format!(
        r#"muster_prolog={}
muster_checked={}
muster_failed() {{ printf 'muster: {FAILED}`%s` ended with code %s\n' "$1" "$2" >&2; {then}; }}
if [ "${{1-}}" = --login ]; then
{}else
{in_sh}fi
"#,
        quote(prolog),
        quote(&unguarded_statements(prolog)),
        include_str!("prolog.bash"),
    )
}

/// Returns the statements that do not handle a failure themselves, each on a line.
fn unguarded_statements(prolog: &str) -> String {
    let is_condition = |statement: &str| {
        matches!(
            statement.split_whitespace().next(),
            Some("if" | "elif" | "while" | "until")
        )
    };
    let statements = prolog
        .split(['\n', ';'])
        .filter(|statement| !statement.contains("||") && !is_condition(statement));
    let words = |statement: &str| {
        Vec::from_iter(statement.replace("&&", " && ").split_whitespace()).join(" ")
    };
    Vec::from_iter(statements.map(words)).join("\n")
}

/// Returns what the output of a job says about the failure of its prolog, if it has failed.
pub fn prolog_failure(output: &str) -> Option<&str> {
    let mut lines = output
        .lines()
        .filter_map(|line| line.split_once("muster: "));
    lines
        .find(|(_, text)| text.starts_with(FAILED))
        .map(|(_, text)| text)
}
