//! Finds the lines of a failed program's standard error that say what went wrong.
//!
//! The last line is often useless: R ends with "Execution halted", and Fortran and Java end with a
//! backtrace. Every command that shows failures therefore uses [`ErrorExcerpt`].

/// The informative part of a program's standard error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErrorExcerpt<'a> {
    /// The error message in one line. It is empty if nothing was written.
    pub cause: String,
    /// Whether the program wrote only a backtrace or a line such as `ERROR STOP 1`.
    pub lacks_message: bool,
    /// The lines that state the cause and the last few lines, in their original order.
    pub lines: Vec<&'a str>,
}

impl ErrorExcerpt<'_> {
    /// Finds the cause: the last line that announces an error, or else the last line that is not
    /// boilerplate.
    pub fn of(stderr: &str) -> ErrorExcerpt<'_> {
        let non_empty_lines = || stderr.lines().filter(|line| !line.trim().is_empty());
        let mut lines = Vec::from_iter(non_empty_lines().filter(|line| !is_boilerplate(line)));
        let lacks_message = lines.is_empty();
        if lacks_message {
            lines.extend(
                non_empty_lines()
                    .find(|line| announces_error(line))
                    .or_else(|| non_empty_lines().next()),
            );
        }
        let Some(last) = lines.len().checked_sub(1) else {
            return ErrorExcerpt::default();
        };
        // Take the later of the last error message and the last Python exception.
        let start = lines
            .iter()
            .rposition(|line| announces_error(line))
            .max(end_of_traceback(&lines))
            .unwrap_or(last);
        // If the line ends with a colon, include the next line, where R and Rust put long messages.
        let end = last.min(start + usize::from(lines[start].trim_end().ends_with(':')));
        let cause = Vec::from_iter(lines[start..=end].iter().map(|line| line.trim())).join(" ");
        let shown_indices = (0..=last)
            .filter(|index| (start..=end).contains(index) || index + TRAILING_LINES_SHOWN > last);
        ErrorExcerpt {
            cause,
            lacks_message,
            lines: shown_indices.map(|index| lines[index]).collect(),
        }
    }
}

/// Returns the index of the exception line in the last Python traceback, regardless of the
/// exception's class name.
fn end_of_traceback(lines: &[&str]) -> Option<usize> {
    let frame = lines.iter().rposition(|line| line.starts_with("  File \""))?;
    (frame..lines.len()).find(|index| !lines[*index].starts_with(' '))
}

/// Returns whether a line is a stack frame or a generic message that says nothing about the cause.
fn is_boilerplate(line: &str) -> bool {
    const STARTS: [&str; 11] = [
        "abnormal termination of ",
        "Execution halted",
        "Calls: ",
        "In addition: Warning",
        "Backtrace",
        "Error termination",
        "Could not print backtrace",
        "Note: The following floating-point",
        "note: run with `RUST_BACKTRACE",
        "srun: error: ",
        "make: *** [",
    ];
    let text = line.trim();
    let is_indented = line.starts_with([' ', '\t']);
    // Besides `STARTS`, match native stack frames (`#0 0x7f`), Java stack frames (`at ...`) and
    // Fortran's `STOP 1`.
    let stop_code = text.trim_start_matches("ERROR ").strip_prefix("STOP");
    STARTS.iter().any(|start| text.starts_with(start))
        || text.starts_with('#')
            && text.split_whitespace().nth(1).is_some_and(|word| word.starts_with("0x"))
        || is_indented && (text.starts_with("at ") || text.starts_with("... "))
        || stop_code.is_some_and(|code| code.trim().chars().all(|digit| digit.is_ascii_digit()))
}

/// Returns whether a line begins an error message. A measured value, as in `L2 error: 0.03`, does not.
fn announces_error(line: &str) -> bool {
    const STARTS: [&str; 7] = [
        "Error in ",
        "ERROR",
        "FATAL",
        "Exception in thread",
        "Caused by: ",
        "Program received signal",
        "forrtl: ",
    ];
    const PARTS: [&str; 3] = [": Assertion ", " panicked at ", "  what(): "];
    let lower = line.to_lowercase();
    // A label such as `error:` does not count after "warning", or if only a number follows it.
    let has_message = |label: &&str| {
        lower.split_once(label).is_some_and(|(before, message)| {
            !before.contains("warning") && message.trim().parse::<f64>().is_err()
        })
    };
    STARTS.iter().any(|start| line.starts_with(start))
        || PARTS.iter().any(|part| line.contains(part))
        || !line.starts_with("  ") && ["error:", "exception:", "fatal:"].iter().any(has_message)
}

const TRAILING_LINES_SHOWN: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_is_the_last_error_message_or_else_the_last_line_with_content() {
        for (stderr, cause) in [
            ("", ""),
            ("Execution halted\n", "Execution halted"),
            ("L2 error: 0.03\nthe solver has diverged\n", "the solver has diverged"),
            (
                "dt is too large\nERROR STOP 3\n\nError termination. Backtrace:\n#0  0x7f in ???\n",
                "dt is too large",
            ),
            (
                "Error in f(x) : \n  no column\nCalls: g -> f\nExecution halted\n",
                "Error in f(x) : no column",
            ),
            (
                "error: retrying\nTraceback (most recent call last):\n  File \"a\", line 1\n    f()\nDiverged: at 3\nbye\n",
                "Diverged: at 3",
            ),
        ] {
            assert_eq!(ErrorExcerpt::of(stderr).cause, cause);
        }
    }

    #[test]
    fn excerpt_has_the_cause_and_the_last_lines() {
        let excerpt = ErrorExcerpt::of("start\nerror: no mesh\na\nb\nc\nd\n");

        assert_eq!(excerpt.lines, ["error: no mesh", "b", "c", "d"]);
    }
}
