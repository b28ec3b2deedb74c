//! Exports a Makeflow workflow as a Graphviz graph or as JSON, and measures its depth and width.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::{Map, Value, json};

use super::{Action, Graph, Makeflow, Rule, RuleFile};

/// Returns a graph for Graphviz: ellipses for rules, boxes for files.
pub fn to_dot(makeflow: &Makeflow) -> String {
    // Files are numbered in order of first use, starting from the last rule.
    let mut numbers = BTreeMap::new();
    let rules = || (0..makeflow.rules.len()).rev();
    for rule in rules() {
        let rule = &makeflow.rules[rule];
        for file in rule.inputs.iter().chain(&rule.outputs) {
            let next = numbers.len();
            numbers.entry(makeflow.name(file)).or_insert(next);
        }
    }
    let mut text =
        "digraph {\n\nnode [shape=ellipse,color = green,style = unfilled,fixedsize = false];\n"
            .to_owned();
    // Writing to a String cannot fail.
    for number in rules() {
        let command = makeflow.rules[number].command();
        let program = command.split_whitespace().next().unwrap_or_default();
        let program = program.rsplit('/').next().unwrap_or_default();
        let _written = writeln!(text, "N{number} [label=\"{}\"];", escape(program));
    }
    text += "\nnode [shape=box,color=blue,style=unfilled,fixedsize=false];\n";
    for (name, number) in &numbers {
        let _written = writeln!(text, "F{number} [label = \"{}\"];", escape(name));
    }
    text.push('\n');
    for number in rules() {
        let rule = &makeflow.rules[number];
        for file in &rule.inputs {
            let _written = writeln!(text, "F{} -> N{number};", numbers[makeflow.name(file)]);
        }
        for file in &rule.outputs {
            let _written = writeln!(text, "N{number} -> F{};", numbers[makeflow.name(file)]);
        }
    }
    text + "}\n"
}

fn escape(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"")
}

/// Converts a workflow to JSON that is itself a valid workflow.
pub fn to_json(makeflow: &Makeflow) -> Value {
    let rules = makeflow.rules.iter().map(|rule| rule_json(makeflow, rule));
    let categories = makeflow.categories.iter().map(|(name, resources)| {
        (name.to_string(), json!({ "resources": resources_json(*resources) }))
    });
    json!({
        "categories": categories.collect::<Map<String, Value>>(),
        "rules": rules.collect::<Vec<Value>>(),
    })
}

fn rule_json(makeflow: &Makeflow, rule: &Rule) -> Value {
    let files = |files: &[RuleFile]| -> Vec<Value> {
        let file = |file: &RuleFile| match &file.sandbox_name {
            Some(sandbox_name) => {
                json!({ "dag_name": makeflow.name(file), "task_name": sandbox_name })
            }
            None => makeflow.name(file).into(),
        };
        files.iter().map(file).collect()
    };
    let variables = rule.environment.iter();
    let variables = variables.map(|(name, value)| (name.clone(), Value::from(value.as_str())));
    let mut fields = json!({
        "inputs": files(&rule.inputs),
        "outputs": files(&rule.outputs),
        "category": rule.category.as_ref(),
        "environment": variables.collect::<Map<String, Value>>(),
    });
    match &rule.action {
        Action::Command(command) => fields["command"] = command.as_str().into(),
        Action::Workflow { file, arguments, .. } => {
            fields["workflow"] = file.as_str().into();
            let arguments = arguments.as_deref().and_then(|text| serde_json::from_str(text).ok());
            fields["args"] = arguments.unwrap_or(Value::Null);
        }
    }
    if rule.is_local {
        fields["local_job"] = true.into();
    }
    let resources = resources_json(rule.resources);
    if resources.as_object().is_some_and(|resources| !resources.is_empty()) {
        fields["resources"] = resources;
    }
    fields
}

fn resources_json(resources: super::RuleResources) -> Value {
    let amounts = [
        ("cores", resources.cores),
        ("memory", resources.memory),
        ("disk", resources.disk),
        ("gpus", resources.gpus),
        ("wall-time", resources.wall_time),
        ("mpi-processes", resources.mpi_processes),
    ];
    let amounts =
        amounts.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?.into())));
    Value::Object(amounts.collect())
}

/// A workflow's depth and width: how many rules run in sequence, and how many can run in parallel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    pub rules: usize,
    /// The length of the longest dependency chain.
    pub depth: usize,
    /// The maximum number of concurrent rules, assuming equal run times.
    pub width: usize,
}

impl Shape {
    /// Computes the depth and width of a dependency graph.
    pub fn of(graph: &Graph) -> Shape {
        let mut levels = vec![0_usize; graph.predecessors.len()];
        let mut widths: BTreeMap<usize, usize> = BTreeMap::new();
        for rule in graph.order() {
            let needed = &graph.predecessors[rule as usize];
            let predecessor_level = needed.iter().map(|needed| levels[*needed as usize]).max();
            let level = predecessor_level.map_or(1, |predecessor_level| predecessor_level + 1);
            levels[rule as usize] = level;
            *widths.entry(level).or_default() += 1;
        }
        Shape {
            rules: levels.len(),
            depth: widths.len(),
            width: widths.values().copied().max().unwrap_or(0),
        }
    }
}
