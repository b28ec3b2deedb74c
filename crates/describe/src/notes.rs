//! Notes about the files that a command names.

pub use related_files::{RelatedFiles, relative_words};
pub use sandbox_notice::SandboxNotice;

/// Information about a finished task that the front end provides.
pub trait TaskFacts {
    /// Whether the task is a shell command that should run in bash, if the worker has bash.
    fn prefers_bash(&self) -> bool;
    fn program(&self) -> String;
    /// Returns the directory from which the task's files were uploaded, or `None` if the task ran
    /// with `--in-place` or its files are unknown.
    fn directory(&self) -> Option<&str>;
    /// Returns the paths of the task's inputs that are outside `directory`.
    fn outside_inputs(&self) -> Vec<String>;
    /// Keeps only the paths that are neither inputs nor declared outputs of the task.
    fn retain_unsent(&self, paths: &mut Vec<String>);
}

mod related_files;
mod sandbox_notice;
