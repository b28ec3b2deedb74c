//! Generates the part of a job script that runs the prolog: the user's shell commands that prepare
//! the environment before the worker starts.

use muster_proto::task::variables::{PATHS_BEFORE_PROLOG, PROLOG_VARIABLES, SEARCH_PATHS};
use muster_proto::text::shell::quote;

use crate::Definition;

/// Prefix of the message that a job prints when its prolog fails.
const FAILURE_PREFIX: &str = "the prolog failed: ";

/// Returns shell code that re-executes the script at `path` in a bash login shell, if the node has
/// bash. This is needed because `module` and `conda` are only defined in login shells.
///
/// The second execution gets the arguments `--login PATH DIRECTORY`. Because the login profile may
/// change both values, the script then prepends the original `PATH` and returns to `DIRECTORY`.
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

/// Returns shell code that runs `prolog`. The code reports a failure, and also exits if
/// `definition.checks_prolog` is set. It then tells the worker which variables the prolog has set.
pub(crate) fn prolog_lines(definition: &Definition, prolog: &str) -> String {
    // `plain_sh_code` runs the prolog on nodes without bash. Other nodes use `prolog.bash`.
    let (on_failure, plain_sh_code) = if definition.checks_prolog {
        // `set -e` exits at the first failed command, and the `EXIT` trap reports the failure.
        (
            "exit 1",
            "trap 'muster_failed \"$muster_prolog\" $?' EXIT\nset -e\neval \"$muster_prolog\n:\"\nset +e\ntrap - EXIT\n",
        )
    } else {
        ("return 0", "eval \"$muster_prolog\" || muster_failed \"$muster_prolog\" $?\n")
    };
    format!(
        r#"muster_prolog={}
muster_checked={}
muster_failed() {{ printf 'muster: {FAILURE_PREFIX}`%s` ended with code %s\n' "$1" "$2" >&2; {on_failure}; }}
export {PATHS_BEFORE_PROLOG}="${{{}-}}"
muster_inherited=$(echo; command -p env; echo .)
if [ "${{1-}}" = --login ]; then
{}else
{plain_sh_code}fi
{PROLOG_VARIABLES}="${{{PROLOG_VARIABLES}-}} "{}$(command -p env | while IFS= read -r muster_line; do
  case $muster_inherited in (*"
$muster_line
"*) ;; (*) printf ' %s' "${{muster_line%%=*}}" ;; esac
done)
export {PROLOG_VARIABLES}
"#,
        quote(prolog),
        quote(&unguarded_statements(prolog)),
        SEARCH_PATHS.join("-}:${"),
        include_str!("prolog.bash"),
        quote(&assigned_names(prolog)),
    )
}

/// Returns the names that the prolog's text assigns, separated by spaces. Comparing environments
/// misses an assignment that repeats the inherited value.
fn assigned_names(prolog: &str) -> String {
    let is_name_char = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let names = prolog
        .match_indices('=')
        .filter_map(|(index, _)| prolog[..index].rsplit(|letter| !is_name_char(letter)).next());
    Vec::from_iter(names).join(" ")
}

/// Returns the prolog's statements that have no error handling of their own (`||` or a condition),
/// one per line and with normalised whitespace. For example, `a; b || true` gives `a`.
/// `prolog.bash` gets this list as `$muster_checked`, and uses it to decide whether to report a
/// failed command.
fn unguarded_statements(prolog: &str) -> String {
    let is_condition = |statement: &str| {
        matches!(statement.split_whitespace().next(), Some("if" | "elif" | "while" | "until"))
    };
    let statements = prolog
        .split(['\n', ';'])
        .filter(|statement| !statement.contains("||") && !is_condition(statement));
    let normalize = |statement: &str| {
        Vec::from_iter(statement.replace("&&", " && ").split_whitespace()).join(" ")
    };
    Vec::from_iter(statements.map(normalize)).join("\n")
}

/// Returns the prolog's failure message in a job's output, if there is one.
pub fn prolog_failure(output: &str) -> Option<&str> {
    let mut lines = output.lines().filter_map(|line| line.split_once("muster: "));
    lines.find(|(_, text)| text.starts_with(FAILURE_PREFIX)).map(|(_, text)| text)
}
