//! Parses Makeflow workflows in JSON format.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};

use super::expand::ExpansionBudget;
use super::{Action, DEFAULT_CATEGORY, Makeflow, Rule, RuleFile, RuleResources};

/// A JSON value that is not valid in a workflow.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {message}")]
pub struct InvalidWorkflow {
    /// The path to the value, such as `rules[3].outputs`.
    pub place: String,
    /// What is wrong, in one sentence.
    pub message: String,
}

fn invalid(path: &str, message: impl Into<String>) -> InvalidWorkflow {
    InvalidWorkflow { place: path.to_owned(), message: message.into() }
}

/// Converts a JSON value into a workflow.
///
/// # Errors
/// Fails if the value is not a valid workflow.
pub fn from_json(value: &Value) -> Result<Makeflow, InvalidWorkflow> {
    let known = ["rules", "define", "environment", "categories", "default_category", "options"];
    let mut makeflow = Makeflow::default();
    let workflow = expect_object("the workflow", value, &known, &mut makeflow)?;
    let global_variables = parse_environment("environment", workflow.get("environment"))?;
    let mut categories = BTreeMap::new();
    if let Some(entries) = workflow.get("categories") {
        let entries = entries.as_object();
        for (name, value) in entries.ok_or_else(|| invalid("categories", "must be an object"))? {
            let path = format!("categories.{name}");
            let category = expect_object(
                &path,
                value,
                &["environment", "resources", "allocation"],
                &mut makeflow,
            )?;
            let variables = parse_environment(&path, category.get("environment"))?;
            let resources = parse_resources(&path, category.get("resources"))?;
            makeflow.categories.insert(name.as_str().into(), resources);
            categories.insert(name.clone(), variables);
        }
    }
    let default_category = workflow.get("default_category").and_then(Value::as_str);
    let default_category: Arc<str> = default_category.unwrap_or(DEFAULT_CATEGORY).into();
    let rules = workflow.get("rules").and_then(Value::as_array);
    let rules = rules.ok_or_else(|| invalid("rules", "there must be a list of rules"))?;
    let budget = ExpansionBudget::default();
    // Consecutive rules of a category share one environment if they set the same variables. For
    // each category, this map holds the variables that its last rule set, and the full environment
    // that was built for that rule.
    let mut last_seen = BTreeMap::new();
    for (number, value) in rules.iter().enumerate() {
        let path = format!("rules[{number}]");
        let (category, variables) = parse_rule(&path, value, &default_category, &mut makeflow)?;
        if last_seen.get(&category).is_none_or(|(known, _)| *known != variables) {
            let mut entries = global_variables.clone();
            entries.extend(categories.get(category.as_ref()).cloned().unwrap_or_default());
            entries.insert("CATEGORY".to_owned(), category.to_string());
            entries.extend(variables.clone());
            let bytes = entries
                .iter()
                .map(|(name, value)| size_of::<(String, String)>() + name.len() + value.len());
            budget.charge(bytes.sum()).map_err(|problem| invalid(&path, problem.message))?;
            last_seen.insert(Arc::clone(&category), (variables, Arc::from_iter(entries)));
        }
        if let Some(rule) = makeflow.rules.last_mut() {
            let (_, environment) = &last_seen[&category];
            rule.environment = Arc::clone(environment);
        }
    }
    Ok(makeflow)
}

/// Parses a rule and adds it to `makeflow`. Returns its category and the variables that the rule
/// itself sets.
fn parse_rule(
    path: &str,
    value: &Value,
    default_category: &Arc<str>,
    makeflow: &mut Makeflow,
) -> Result<(Arc<str>, BTreeMap<String, String>), InvalidWorkflow> {
    let known = [
        "command",
        "workflow",
        "args",
        "inputs",
        "outputs",
        "local_job",
        "category",
        "resources",
        "allocation",
        "environment",
    ];
    let fields = expect_object(path, value, &known, makeflow)?;
    let text = |name: &str| match fields.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.clone())),
        Some(_) => Err(invalid(&format!("{path}.{name}"), "must be a string")),
    };
    let action = match (text("command")?, text("workflow")?) {
        (Some(command), None) => Action::Command(command),
        (None, Some(file)) => Action::Workflow {
            file,
            directory: None,
            arguments: Some(fields.get("args").unwrap_or(&Value::Null).to_string()),
        },
        _ => {
            return Err(invalid(
                path,
                "a rule must have exactly one of \"command\" and \"workflow\"",
            ));
        }
    };
    let category = text("category")
        .inspect_err(|_| makeflow.warn("ignoring a category that is not a string".to_owned()));
    let category: Arc<str> =
        category.unwrap_or_default().map_or_else(|| Arc::clone(default_category), Into::into);
    let inputs = parse_files(&format!("{path}.inputs"), fields.get("inputs"), makeflow)?;
    let outputs = parse_files(&format!("{path}.outputs"), fields.get("outputs"), makeflow)?;
    let resources = parse_resources(path, fields.get("resources"))?;
    makeflow.rules.push(Rule {
        line: 0,
        action,
        inputs,
        outputs,
        is_local: fields.get("local_job").and_then(Value::as_bool) == Some(true),
        category: Arc::clone(&category),
        resources,
        environment: Arc::new([]),
    });
    Ok((category, parse_environment(path, fields.get("environment"))?))
}

fn expect_object<'a>(
    path: &str,
    value: &'a Value,
    known: &[&str],
    makeflow: &mut Makeflow,
) -> Result<&'a Map<String, Value>, InvalidWorkflow> {
    let fields = value.as_object();
    let fields = fields.ok_or_else(|| invalid(path, "must be an object in braces"))?;
    for name in fields.keys().filter(|name| !known.contains(&name.as_str())) {
        makeflow
            .warn(format!("ignoring the unknown key {name:?}; known keys: {}", known.join(", ")));
    }
    Ok(fields)
}

fn parse_files(
    path: &str,
    value: Option<&Value>,
    makeflow: &mut Makeflow,
) -> Result<Vec<RuleFile>, InvalidWorkflow> {
    let type_error = || {
        let message = "must be a list of names or of {\"dag_name\": ..., \"task_name\": ...}";
        invalid(path, message)
    };
    let list = match value {
        None | Some(Value::Null) => return Ok(Vec::new()),
        Some(value) => value.as_array().ok_or_else(type_error)?,
    };
    let mut files = Vec::with_capacity(list.len());
    for value in list {
        let (name, sandbox_name) = match value {
            Value::String(name) => (Some(name.as_str()), None),
            Value::Object(fields) => {
                let field = |name: &str| fields.get(name).and_then(Value::as_str);
                (field("dag_name"), field("task_name"))
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) => (None, None),
        };
        let name = name.filter(|name| !name.is_empty()).ok_or_else(type_error)?;
        files.push(RuleFile {
            file: makeflow.files.add(name),
            sandbox_name: sandbox_name.filter(|sandbox_name| *sandbox_name != name).map(Into::into),
        });
    }
    Ok(files)
}

fn parse_environment(
    path: &str,
    value: Option<&Value>,
) -> Result<BTreeMap<String, String>, InvalidWorkflow> {
    let Some(value) = value.filter(|value| !value.is_null()) else {
        return Ok(BTreeMap::new());
    };
    let fields = value.as_object();
    let fields = fields.ok_or_else(|| invalid(path, "variables must be an object"))?;
    let variables = fields.iter().map(|(name, value)| {
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        (name.clone(), value)
    });
    Ok(variables.collect())
}

fn parse_resources(path: &str, value: Option<&Value>) -> Result<RuleResources, InvalidWorkflow> {
    let mut resources = RuleResources::default();
    let Some(value) = value.filter(|value| !value.is_null()) else {
        return Ok(resources);
    };
    let path = format!("{path}.resources");
    let fields = value.as_object();
    for (name, value) in fields.ok_or_else(|| invalid(&path, "must be an object"))? {
        let upper = name.to_uppercase().replace('-', "_");
        let resource = resources.get_mut(&upper);
        let resource = resource.ok_or_else(|| {
            let known = "cores, memory, disk, gpus, wall-time, mpi-processes";
            invalid(&path, format!("unknown resource {name:?}; known resources: {known}"))
        })?;
        let number =
            value.as_f64().filter(|number| *number >= 0.0).map(|number| number.ceil() as u64);
        let message = || invalid(&path, format!("{name} must be a number"));
        *resource = Some(number.ok_or_else(message)?);
    }
    Ok(resources)
}
