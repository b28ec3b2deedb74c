//! The interface through which an engine talks to the user.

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

    /// Shows what a job has written.
    fn job_output(&self, stdout: &[u8], stderr: &[u8]);
}
