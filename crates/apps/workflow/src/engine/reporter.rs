//! The interface through which a workflow engine shows messages and progress.

/// Shows the messages and the progress of a workflow. Control characters in the messages are
/// already escaped.
pub trait Reporter {
    /// Prints a message that later progress lines do not overwrite.
    fn message(&self, text: &str);

    /// Returns whether progress is shown. If not, an engine need not compute it.
    fn shows_progress(&self) -> bool;

    /// Replaces the progress line.
    fn progress(&self, text: &str);

    /// Removes the progress line.
    fn clear_progress(&self);

    /// Prints a job's standard output and standard error.
    fn job_output(&self, stdout: &[u8], stderr: &[u8]);
}
