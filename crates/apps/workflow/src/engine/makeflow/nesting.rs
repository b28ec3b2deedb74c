//! Limits the depth of nested workflows while they run.
//!
//! A nested workflow runs as a separate process, either locally or on a worker. An environment
//! variable lists the workflows that enclose it. Most infinite recursion is caught earlier, by
//! [`super::nesting_check`].

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use crate::makeflow::Makeflow;
use crate::makeflow::limits::WORKFLOW_DEPTH;

use super::MakeflowError;

/// This workflow's position in a chain of nested workflows.
#[derive(Clone)]
pub struct Nesting {
    file: PathBuf,
    /// The identities of the enclosing workflows, outermost first.
    parents: Vec<String>,
    /// Identifies this workflow: a hash of its log path, a dot, and a hash of its first commands.
    identity: String,
}

impl Nesting {
    /// Reads the chain of enclosing workflows from this process's environment.
    pub fn of_this_process(file: &Path, log: &Path, makeflow: &Makeflow) -> Nesting {
        let mut hasher = DefaultHasher::new();
        std::path::absolute(log).ok().hash(&mut hasher);
        let log_hash = hasher.finish();
        for rule in makeflow.rules.iter().take(HASHED_RULES_MAX) {
            rule.action.hash(&mut hasher);
        }
        let parents = std::env::var(PARENTS_VARIABLE).unwrap_or_default();
        Nesting {
            file: file.to_owned(),
            parents: parents.split_whitespace().map(str::to_owned).collect(),
            identity: format!("{log_hash:x}.{:x}", hasher.finish()),
        }
    }

    /// Returns the number of enclosing workflows.
    pub fn depth(&self) -> usize {
        self.parents.len()
    }

    /// Returns whether this workflow is nested inside itself. It must then run one rule at a time,
    /// because two recursive rules would double the number of processes at each level.
    pub fn is_recursive(&self) -> bool {
        self.parents.contains(&self.identity)
    }

    /// Returns whether an enclosing workflow uses the same log.
    pub fn shares_log(&self) -> bool {
        self.parents
            .iter()
            .any(|parent| parent.split('.').next() == self.identity.split('.').next())
    }

    /// Returns whether a process runs a rule of a workflow that uses the same log as this workflow.
    pub fn is_own_rule_process(&self, pid: u64) -> bool {
        let process = procfs::process::Process::new(i32::try_from(pid).unwrap_or(0));
        let variables = process.and_then(|process| process.environ()).unwrap_or_default();
        let parents = variables.get(std::ffi::OsStr::new(PARENTS_VARIABLE));
        let parent = parents.and_then(|parents| parents.to_str()?.split_whitespace().last());
        parent.is_some_and(|parent| parent.split('.').next() == self.identity.split('.').next())
    }

    /// Returns the environment variable that passes the chain, including this workflow, to nested
    /// workflows.
    pub fn variable(&self) -> (String, String) {
        (PARENTS_VARIABLE.to_owned(), format!("{} {}", self.parents.join(" "), self.identity))
    }

    /// Returns the variable that passes a hash from a rule to the nested workflow that the rule
    /// starts. If this "context hash" changes, the nested workflow's rules run again.
    pub fn context_variable(hash: u64) -> (String, String) {
        (CONTEXT_VARIABLE.to_owned(), format!("{hash:x}"))
    }

    /// Returns the context hash of the rule that started this workflow.
    pub fn parent_context() -> Option<String> {
        std::env::var(CONTEXT_VARIABLE).ok()
    }

    /// Returns whether a rule's standard error contains a nested workflow's depth limit error.
    pub fn has_too_deep_error(stderr: &[u8]) -> bool {
        String::from_utf8_lossy(stderr).contains(&WORKFLOW_DEPTH.message())
    }

    /// Returns the error for workflows that are nested too deeply.
    pub fn too_deep_error(&self) -> MakeflowError {
        let message = WORKFLOW_DEPTH.message() + "; check whether a workflow includes itself";
        super::invalid(&self.file, &message)
    }
}

const PARENTS_VARIABLE: &str = "MUSTER_WORKFLOW_PARENTS";
const CONTEXT_VARIABLE: &str = "MUSTER_WORKFLOW_CONTEXT";
const HASHED_RULES_MAX: usize = 1_000;
