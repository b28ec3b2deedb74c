//! Prints the warnings and notes about a command's tasks.

use muster_plan::ensemble::{Ensemble, EnsembleSpec};

/// Prints a line to standard error.
pub fn print_note(note: &str) {
    eprintln!(" {note}");
}

/// Returns a hint if a failed run's program is not executable. This happens when the user's shell
/// expands an unquoted `--input` pattern, so that a data file is taken as the program.
pub fn hint_at_expanded_input(spec: &EnsembleSpec, ensemble: &Ensemble) -> Option<String> {
    use std::os::unix::fs::PermissionsExt as _;
    let program = ensemble.given_command_of(0).into_iter().next()?;
    let metadata = std::fs::metadata(&program).ok()?;
    let is_data = metadata.is_file() && metadata.permissions().mode() & 0o111 == 0;
    (is_data && !spec.options.input.is_empty()).then(|| {
        format!(
            "{program} was taken as the program, but is not executable; if the shell has expanded \
             a pattern of --input, put the pattern in quotes"
        )
    })
}
