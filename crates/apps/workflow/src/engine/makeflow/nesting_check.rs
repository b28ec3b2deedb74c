//! Checks, before any rule runs, whether workflows are nested too deeply.
//!
//! A rule can run another workflow in a new process. Checking the depth only as each process starts
//! would be too late: a workflow that runs itself twice doubles its processes at every level.
//!
//! The check therefore reads the nested workflows in advance, depth-first. It skips a file that
//! cannot be read yet. That workflow runs the same check when it starts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::makeflow::jx::{self, External};
use crate::makeflow::limits::WORKFLOW_DEPTH;
use crate::makeflow::{Action, Makeflow, Rule, from_json, parse};
use muster_plan::arguments::plain_text;
use muster_proto::os_text::local_path;

use super::source::{process_variable, read_file};

/// Returns whether a workflow at `depth`, or any workflow that it includes, is known to exceed the
/// depth limit.
pub fn is_too_deep(makeflow: &Makeflow, depth: usize) -> bool {
    let dir = std::env::current_dir().unwrap_or_default();
    Search::default().is_too_deep(makeflow, &Invocation { dir, ..Invocation::default() }, depth)
}

/// Everything that determines the rules of a nested workflow.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Invocation {
    dir: PathBuf,
    file: String,
    arguments: Option<String>,
    /// The variables exported by the enclosing workflows.
    environment: BTreeMap<String, String>,
}

#[derive(Default)]
struct Search {
    /// The current chain of invocations, outermost first.
    stack: Vec<Invocation>,
    /// The invocations that were already read, with their depths.
    visited: BTreeSet<(usize, Invocation)>,
    /// Files that the check must not read, because their contents will differ at run time: rule
    /// outputs and renamed inputs.
    generated: BTreeSet<PathBuf>,
}

impl Search {
    fn is_too_deep(&mut self, makeflow: &Makeflow, current: &Invocation, depth: usize) -> bool {
        if WORKFLOW_DEPTH.check(depth).is_err() {
            return true;
        }
        let mut nested = makeflow.rules.iter().filter_map(|rule| current.nested(rule)).peekable();
        if nested.peek().is_some() {
            let outputs = makeflow.rules.iter().flat_map(|rule| &rule.outputs);
            let inputs = makeflow.rules.iter().flat_map(|rule| &rule.inputs);
            let renamed = inputs.filter_map(|input| {
                input
                    .sandbox_name
                    .as_deref()
                    .filter(|sandbox_name| *sandbox_name != makeflow.name(input))
            });
            let names = outputs.map(|output| makeflow.name(output)).chain(renamed);
            self.generated.extend(names.map(|name| current.dir.join(local_path(name))));
        }
        nested.any(|inner| self.stack.contains(&inner) || self.visit(&inner, depth + 1))
    }

    /// Reads a nested workflow, and returns whether it exceeds the depth limit.
    fn visit(&mut self, inner: &Invocation, depth: usize) -> bool {
        if self.visited.len() >= VISITED_MAX || !self.visited.insert((depth, inner.clone())) {
            return false;
        }
        let Some(makeflow) = inner.read(&self.generated) else {
            return false;
        };
        self.stack.push(inner.clone());
        let is_too_deep = self.is_too_deep(&makeflow, inner, depth);
        self.stack.pop();
        is_too_deep
    }
}

impl Invocation {
    /// Returns the nested workflow that `rule` starts, if any.
    fn nested(&self, rule: &Rule) -> Option<Invocation> {
        let Action::Workflow { file, directory, arguments } = &rule.action else {
            return None;
        };
        let mut environment = self.environment.clone();
        environment.extend(rule.environment.iter().cloned());
        Some(Invocation {
            dir: match directory {
                Some(directory) => self.dir.join(local_path(directory)).canonicalize().ok()?,
                None => self.dir.clone(),
            },
            file: file.clone(),
            arguments: arguments.clone(),
            environment,
        })
    }

    fn read(&self, generated: &BTreeSet<PathBuf>) -> Option<Makeflow> {
        let files = SourceFiles { dir: &self.dir, generated };
        let text = files.read(&self.file).ok()? + "\n";
        if self.arguments.is_none() && !text.trim_start().starts_with('{') {
            let variable =
                |name: &str| self.environment.get(name).cloned().or_else(|| process_variable(name));
            return parse(&text, &variable).ok();
        }
        let variables = self.arguments.as_deref().and_then(|text| serde_json::from_str(text).ok());
        from_json(
            &jx::evaluate(&text, &variables.unwrap_or_default(), &files, jx::Decimals::default())
                .ok()?,
        )
        .ok()
    }
}

/// File access for the check. It reads only regular files that no rule generates.
struct SourceFiles<'a> {
    dir: &'a Path,
    generated: &'a BTreeSet<PathBuf>,
}

impl External for SourceFiles<'_> {
    fn read(&self, file: &str) -> Result<String, String> {
        let path = self.dir.join(local_path(file));
        if !path.is_file() || path.ancestors().any(|path| self.generated.contains(path)) {
            return Err(MAY_CHANGE_ERROR.to_owned());
        }
        read_file(&path).map(|bytes| plain_text(&bytes)).map_err(|error| error.to_string())
    }

    fn list(&self, _: &str) -> Result<Vec<String>, String> {
        Err(MAY_CHANGE_ERROR.to_owned())
    }
}

const MAY_CHANGE_ERROR: &str = "rules may change it";
/// The maximum number of nested workflows that one process checks in advance.
const VISITED_MAX: usize = 1_000;
