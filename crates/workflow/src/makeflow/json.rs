//! Reads workflows in JSON.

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

fn invalid(place: &str, message: impl Into<String>) -> InvalidWorkflow {
    InvalidWorkflow {
        place: place.to_owned(),
        message: message.into(),
    }
}

/// Reads a workflow out of JSON.
///
/// # Errors
/// Fails if the value is not a valid workflow.
pub fn from_json(value: &Value) -> Result<Makeflow, InvalidWorkflow> {
    let known = [
        "rules",
        "define",
        "environment",
        "categories",
        "default_category",
        "options",
    ];
    let mut makeflow = Makeflow::default();
    let workflow = object("the workflow", value, &known, &mut makeflow)?;
    let common = environment("environment", workflow.get("environment"))?;
    let mut categories = BTreeMap::new();
    if let Some(all) = workflow.get("categories") {
        let all = all.as_object();
        for (name, value) in all.ok_or_else(|| invalid("categories", "must be an object"))? {
            let place = format!("categories.{name}");
            let category = object(
                &place,
                value,
                &["environment", "resources", "allocation"],
                &mut makeflow,
            )?;
            let own = environment(&place, category.get("environment"))?;
            let resources = resources(&place, category.get("resources"))?;
            makeflow.categories.insert(name.as_str().into(), resources);
            categories.insert(name.clone(), own);
        }
    }
    let usual = workflow.get("default_category").and_then(Value::as_str);
    let usual: Arc<str> = usual.unwrap_or(DEFAULT_CATEGORY).into();
    let rules = workflow.get("rules").and_then(Value::as_array);
    let rules = rules.ok_or_else(|| invalid("rules", "there must be a list of rules"))?;
    let budget = ExpansionBudget::default();
    // Per category, the last rule's variables and environment, which the next rule may share.
    let mut last = BTreeMap::new();
    for (number, value) in rules.iter().enumerate() {
        let place = format!("rules[{number}]");
        let (category, own) = rule(&place, value, &usual, &mut makeflow)?;
        if last.get(&category).is_none_or(|(known, _)| *known != own) {
            let mut all = common.clone();
            all.extend(
                categories
                    .get(category.as_ref())
                    .cloned()
                    .unwrap_or_default(),
            );
            all.insert("CATEGORY".to_owned(), category.to_string());
            all.extend(own.clone());
            let bytes = all
                .iter()
                .map(|(name, value)| size_of::<(String, String)>() + name.len() + value.len());
            budget
                .charge(bytes.sum())
                .map_err(|problem| invalid(&place, problem.message))?;
            last.insert(Arc::clone(&category), (own, Arc::from_iter(all)));
        }
        if let Some(rule) = makeflow.rules.last_mut() {
            rule.environment = Arc::clone(&last[&category].1);
        }
    }
    Ok(makeflow)
}

/// Adds a rule. Returns its category and its own variables.
fn rule(
    place: &str,
    value: &Value,
    usual: &Arc<str>,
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
    let fields = object(place, value, &known, makeflow)?;
    let text = |name: &str| match fields.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.clone())),
        Some(_) => Err(invalid(&format!("{place}.{name}"), "must be a string")),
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
                place,
                "a rule must have exactly one of \"command\" and \"workflow\"",
            ));
        }
    };
    let category = text("category")
        .inspect_err(|_| makeflow.warn("ignoring a category that is not a string".to_owned()));
    let category: Arc<str> = category
        .unwrap_or_default()
        .map_or_else(|| Arc::clone(usual), Into::into);
    let inputs = files(&format!("{place}.inputs"), fields.get("inputs"), makeflow)?;
    let outputs = files(&format!("{place}.outputs"), fields.get("outputs"), makeflow)?;
    let resources = resources(place, fields.get("resources"))?;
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
    Ok((category, environment(place, fields.get("environment"))?))
}

fn object<'a>(
    place: &str,
    value: &'a Value,
    known: &[&str],
    makeflow: &mut Makeflow,
) -> Result<&'a Map<String, Value>, InvalidWorkflow> {
    let fields = value.as_object();
    let fields = fields.ok_or_else(|| invalid(place, "must be an object in braces"))?;
    for name in fields.keys().filter(|name| !known.contains(&name.as_str())) {
        makeflow.warn(format!(
            "ignoring the unknown key {name:?}; known keys: {}",
            known.join(", ")
        ));
    }
    Ok(fields)
}

fn files(
    place: &str,
    value: Option<&Value>,
    makeflow: &mut Makeflow,
) -> Result<Vec<RuleFile>, InvalidWorkflow> {
    let wrong = || {
        let message = "must be a list of names or of {\"dag_name\": ..., \"task_name\": ...}";
        invalid(place, message)
    };
    let list = match value {
        None | Some(Value::Null) => return Ok(Vec::new()),
        Some(value) => value.as_array().ok_or_else(wrong)?,
    };
    let mut files = Vec::with_capacity(list.len());
    for value in list {
        let (name, there) = match value {
            Value::String(name) => (Some(name.as_str()), None),
            Value::Object(fields) => {
                let field = |name: &str| fields.get(name).and_then(Value::as_str);
                (field("dag_name"), field("task_name"))
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) => (None, None),
        };
        let name = name.filter(|name| !name.is_empty()).ok_or_else(wrong)?;
        files.push(RuleFile {
            file: makeflow.files.add(name),
            name_there: there.filter(|there| *there != name).map(Into::into),
        });
    }
    Ok(files)
}

fn environment(
    place: &str,
    value: Option<&Value>,
) -> Result<BTreeMap<String, String>, InvalidWorkflow> {
    let Some(value) = value.filter(|value| !value.is_null()) else {
        return Ok(BTreeMap::new());
    };
    let fields = value.as_object();
    let fields = fields.ok_or_else(|| invalid(place, "variables must be an object"))?;
    let variables = fields.iter().map(|(name, value)| {
        let value = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        (name.clone(), value)
    });
    Ok(variables.collect())
}

fn resources(place: &str, value: Option<&Value>) -> Result<RuleResources, InvalidWorkflow> {
    let mut resources = RuleResources::default();
    let Some(value) = value.filter(|value| !value.is_null()) else {
        return Ok(resources);
    };
    let place = format!("{place}.resources");
    let fields = value.as_object();
    for (name, value) in fields.ok_or_else(|| invalid(&place, "must be an object"))? {
        let upper = name.to_uppercase().replace('-', "_");
        let resource = resources.get_mut(&upper);
        let resource = resource.ok_or_else(|| {
            let known = "cores, memory, disk, gpus, wall-time, mpi-processes";
            invalid(
                &place,
                format!("unknown resource {name:?}; known resources: {known}"),
            )
        })?;
        let number = value
            .as_f64()
            .filter(|number| *number >= 0.0)
            .map(|number| number.ceil() as u64);
        let message = || invalid(&place, format!("{name} must be a number"));
        *resource = Some(number.ok_or_else(message)?);
    }
    Ok(resources)
}
