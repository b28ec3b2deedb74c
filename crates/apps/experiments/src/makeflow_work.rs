//! Converts the rules of a Makeflow workflow to the task list of a simulator scenario.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_sim::scenario::{
    JobKind, ListedTask, NamedFile, ParsedJob, TaskNames, category_name, write_table,
};
use muster_workflow::engine::makeflow::{Language, default_log, read_workflow};
use muster_workflow::makeflow::log::run_times;
use muster_workflow::makeflow::{Action, Graph, Makeflow, Rule, RuleFile};
use serde::de::IgnoredAny;

use super::scenario_source::warn_once;

/// Returns whether a file is a Makeflow workflow: it has a known suffix, or is JSON with a `rules`
/// key.
pub fn is_makeflow(path: &Path, contents: &[u8]) -> bool {
    let name = path.to_string_lossy().to_lowercase();
    let has_rules = |keys: BTreeMap<String, IgnoredAny>| keys.contains_key("rules");
    ["makeflow", "makefile", ".mf", ".jx"].iter().any(|suffix| name.ends_with(suffix))
        || serde_json::from_slice(contents).is_ok_and(has_rules)
}

/// Reads a Makeflow workflow and returns it as a task table, with run times taken from its log.
///
/// # Errors
/// Fails if the workflow cannot be read or is invalid.
pub fn read_as_table(path: &Path) -> Result<String, CommandError> {
    let log = default_log(path);
    let (makeflow, graph) = read_workflow(path, &Language::default(), &log)?;
    let logged_run_times = run_times(&String::from_utf8_lossy(&fs::read(log).unwrap_or_default()));
    let is_local_or_nested =
        |rule: &Rule| rule.is_local || matches!(rule.action, Action::Workflow { .. });
    warn_once(makeflow.rules.iter().any(is_local_or_nested).then(|| {
        "LOCAL rules and nested workflows are simulated as single tasks at workers".to_owned()
    }));
    Ok(write_table(&jobs_of(path, &makeflow, &graph, |rule| logged_run_times.get(&rule).copied())))
}

/// Converts each rule into a `ParsedJob`, the simulator's description of one task, in the order in
/// which the rules start. `run_us` returns a rule's run time in microseconds, given the rule's index.
///
/// File sizes come from the workflow's `.SIZE` directives, or else from the files next to `path`.
pub fn jobs_of(
    path: &Path,
    makeflow: &Makeflow,
    graph: &Graph,
    run_us: impl Fn(u32) -> Option<u64>,
) -> Vec<ParsedJob> {
    let dir = path.parent().unwrap_or(Path::new("."));
    let files = Vec::from_iter((0..).zip(makeflow.files.iter()).map(|(number, name)| {
        let entries = walkdir::WalkDir::new(dir.join(name)).into_iter().flatten();
        let sizes = entries
            .filter_map(|entry| entry.path().metadata().ok())
            .filter(|metadata| metadata.is_file())
            .map(|metadata| metadata.len());
        let bytes =
            makeflow.sizes.get(&number).copied().or_else(|| sizes.reduce(u64::saturating_add));
        NamedFile {
            // `category_name` simplifies the name, and the file's index keeps it unique.
            name: format!("{}.{number}", category_name(name)),
            bytes,
        }
    }));
    let to_named_files = |rule_files: &[RuleFile]| {
        rule_files.iter().map(|rule_file| files[rule_file.file as usize].clone()).collect()
    };
    let job = |(number, rule): (u32, &Rule)| {
        let resources = makeflow.resources(rule);
        let run_time_us = run_us(number);
        ParsedJob {
            kind: JobKind {
                category: rule.category.to_string(),
                cores: resources.cores.unwrap_or(1).clamp(1, 10_000) as u32,
                memory_bytes: resources.memory.unwrap_or(0).saturating_mul(1_000_000),
                ..JobKind::default()
            },
            job: ListedTask {
                run_time: Span(run_time_us.unwrap_or(0)),
                is_untimed: run_time_us.is_none(),
                ..ListedTask::default()
            },
            names: Some(Box::new(TaskNames {
                id: number.to_string(),
                after: graph.predecessors[number as usize].iter().map(u32::to_string).collect(),
                inputs: to_named_files(&rule.inputs),
                outputs: to_named_files(&rule.outputs),
                site_outputs: Vec::new(),
            })),
        }
    };
    let rules = graph.start_order().into_iter();
    rules.map(|number| job((number, &makeflow.rules[number as usize]))).collect()
}
