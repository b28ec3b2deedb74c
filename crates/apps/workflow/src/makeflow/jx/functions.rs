//! The built-in functions of JX, Makeflow's expression language.
//!
//! Each call is charged to the evaluation's limits: time is counted in steps, and memory in bytes.

use std::rc::Rc;

use super::decimals::{format_general, format_scientific};
use super::value::{Value, append_text, kind_of, text_of};
use super::{Decimals, Evaluator, Expression, Usage};
use crate::makeflow::SyntaxError;
use crate::makeflow::error::Problem;
use crate::makeflow::limits::{self, JX_FETCH_DEPTH, JX_ITEMS};

/// The fixed cost in steps of reading a file or directory, in addition to the cost of its contents.
const READ_STEPS: u64 = 150;

impl Evaluator<'_> {
    pub(super) fn call(
        &mut self,
        offset: usize,
        name: &str,
        arguments: &[Expression],
    ) -> Result<Value, SyntaxError> {
        // These functions evaluate their last argument once per item, so it must not be evaluated
        // up front.
        if let ("select" | "where" | "project", [list, body]) = (name, arguments) {
            return self.for_each(offset, name == "project", list, body);
        }
        let values = arguments.iter().map(|argument| self.eval(argument));
        let values: Vec<Value> = values.collect::<Result<_, _>>()?;
        for value in &values {
            // Charge for reading each argument. `len` of a list or object reads no items.
            if name != "len" || value.as_str().is_some() {
                self.usage.charge_copy(value.shallow_bytes());
            }
        }
        let result = match (name, &values[..]) {
            ("template", [Value::String(pattern), overrides @ ..]) => {
                self.template(pattern, overrides.first())
            }
            ("listdir", [Value::String(directory)]) => {
                let names = self.external.list(directory);
                self.usage.steps += READ_STEPS;
                names
                    .map(|names| names.into_iter().map(Value::from).collect())
                    .map_err(|error| format!("{directory}: {error}").into())
            }
            ("fetch", [Value::String(file)]) => return self.fetch(offset, file),
            _ => call_string_function(name, &values, self.decimals)
                .or_else(|| call_collection_function(name, &values, self.decimals))
                .unwrap_or_else(|| Err(describe_invalid_call(name, &values).into())),
        };
        let result = self.charge_result(offset, result)?;
        // Count the deep size, because the result's items may be newly allocated too.
        self.usage.held_bytes += result.bytes();
        if let Value::Array(items) = &result {
            self.usage.steps += items.len() as u64;
        }
        Ok(result)
    }

    /// Implements `project`, `select` and `where`. Evaluates `body` for each list item, with the
    /// item's fields as variables. `project` returns the results; the other two return the items
    /// for which `body` is true.
    fn for_each(
        &mut self,
        offset: usize,
        is_projection: bool,
        list: &Expression,
        body: &Expression,
    ) -> Result<Value, SyntaxError> {
        let Value::Array(items) = self.eval(list)? else {
            return Err(self.error(offset, "the first argument must be a list"));
        };
        let mut results = Vec::new();
        for item in items.iter() {
            let fields = item.as_object().into_iter().flat_map(|fields| fields.iter());
            let bind = |(name, value): &(Rc<str>, Value)| {
                (Rc::clone(name), self.bind(name, Some(value.clone())))
            };
            let shadowed: Vec<_> = fields.map(bind).collect();
            self.usage.steps += shadowed.len() as u64;
            let value = self.eval(body)?;
            for (name, value) in shadowed {
                self.bind(&name, value);
            }
            match (is_projection, value) {
                (true, value) => results.push(value),
                (false, Value::Bool(true)) => results.push(item.clone()),
                (false, _) => {}
            }
        }
        Ok(results.into())
    }

    fn fetch(&mut self, offset: usize, file: &str) -> Result<Value, SyntaxError> {
        let fetch_depth = self.fetch_depth + 1;
        let text = JX_FETCH_DEPTH.check(fetch_depth).and_then(|()| Ok(self.external.read(file)?));
        let text = text.map_err(|error| self.error(offset, error.in_file(file)))?;
        // Reading the file costs `READ_STEPS`, plus one step for each copied variable and for every
        // 8 bytes of text.
        let mut inner = Evaluator {
            text: &text,
            at: 0,
            external: self.external,
            decimals: self.decimals,
            variables: self.variables.clone(),
            fetch_depth,
            usage: Usage {
                steps: self.usage.steps
                    + READ_STEPS
                    + (self.variables.len() + text.len() / 8) as u64,
                // The text and its syntax tree are estimated at 8 bytes for each byte of text.
                held_bytes: self.usage.held_bytes + 8 * text.len() as u64,
                ..self.usage
            },
        };
        let value = inner.evaluate_document();
        self.usage = inner.usage;
        value.map_err(|error| {
            let line = error.line;
            let problem = Problem::from(error);
            // Name only the outermost file in a limit error, because a `fetch` cycle would
            // otherwise repeat its file names 64 times.
            if fetch_depth > 1 && problem.is_over_limit {
                return self.error(offset, problem);
            }
            self.error(offset, problem.in_file(&format!("{file}, line {line}")))
        })
    }

    /// Replaces each `{name}` with the value from `overrides`, or else with the variable of that
    /// name.
    fn template(&self, pattern: &str, overrides: Option<&Value>) -> Result<Value, Problem> {
        let mut text = String::new();
        let mut rest = pattern;
        while let Some((before, after)) = rest.split_once(['{', '}']) {
            let brace = &rest[before.len()..=before.len()];
            text += before;
            // A doubled brace is a literal brace.
            if let Some(after) = after.strip_prefix(brace) {
                text += brace;
                rest = after;
                continue;
            }
            let Some((name, after)) = after.split_once('}').filter(|_| brace == "{") else {
                return Err("unmatched brace in the template".into());
            };
            let name = name.trim();
            let overridden = overrides.and_then(|overrides| overrides.as_object()?.field(name));
            let value = overridden.or_else(|| self.variables.get(name));
            let value = value.ok_or_else(|| format!("there is no variable {name}"))?;
            append_text(&mut text, &text_of(value, self.decimals)?)?;
            rest = after;
        }
        Ok((text + rest).into())
    }
}

/// Returns the error message for an unknown function or wrong argument types.
fn describe_invalid_call(name: &str, values: &[Value]) -> String {
    let kinds: Vec<&str> = values.iter().map(kind_of).collect();
    if FUNCTIONS.contains(&name) {
        format!("{name} cannot take {}", kinds.join(", "))
    } else {
        format!("unknown function {name}; known functions: {}", FUNCTIONS.join(", "))
    }
}

/// Calls a string or number function. Returns `None` if the name or arguments do not match.
fn call_string_function(
    name: &str,
    values: &[Value],
    decimals: Decimals,
) -> Option<Result<Value, Problem>> {
    Some(match (name, values) {
        ("format", [Value::String(pattern), rest @ ..]) => format(pattern, rest, decimals),
        ("basename", [Value::String(path), suffix @ ..]) => {
            let last = path.trim_end_matches('/').rsplit('/').next();
            let last = last.filter(|last| !last.is_empty()).unwrap_or(path.get(..1).unwrap_or("."));
            let suffix = suffix.first().and_then(Value::as_str).unwrap_or_default();
            Ok(last.strip_suffix(suffix).unwrap_or(last).into())
        }
        ("dirname", [Value::String(path)]) => {
            let parent = path.trim_end_matches('/').rsplit_once('/');
            let parent = parent
                .map(|(parent, _)| parent.trim_end_matches('/'))
                .filter(|parent| !parent.is_empty());
            Ok(parent.unwrap_or(if path.starts_with('/') { "/" } else { "." }).into())
        }
        ("like", [Value::String(text), Value::String(pattern)]) => {
            let pattern = regex_lite::Regex::new(pattern).map_err(|error| error.to_string().into());
            pattern.map(|pattern| pattern.is_match(text).into())
        }
        ("escape", [Value::String(text)]) => {
            // Escaping a single quote adds three bytes.
            let bytes = text.len() + 3 * text.matches('\'').count();
            limits::TEXT_BYTES
                .check(bytes)
                .map(|()| muster_proto::text::shell::single_quote(text).into())
        }
        ("len", [Value::String(text)]) => Ok(text.chars().count().into()),
        ("ceil", [Value::Number(number)]) => {
            Ok((number.as_f64().unwrap_or_default().ceil() as i64).into())
        }
        ("floor", [Value::Number(number)]) => {
            Ok((number.as_f64().unwrap_or_default().floor() as i64).into())
        }
        ("error", [message, ..]) => {
            text_of(message, decimals).and_then(|text| Err(text.into_owned().into()))
        }
        _ => return None,
    })
}

/// Calls a list or object function. Returns `None` if the name or arguments do not match.
fn call_collection_function(
    name: &str,
    values: &[Value],
    decimals: Decimals,
) -> Option<Result<Value, Problem>> {
    Some(match (name, values) {
        ("range", _) => range(values),
        ("join", [Value::Array(list), separator @ ..]) => join(list, separator.first(), decimals),
        ("len", [Value::Array(list)]) => Ok(list.len().into()),
        ("len", [Value::Object(fields)]) => Ok(fields.len().into()),
        ("keys", [Value::Object(fields)]) => {
            let names = fields.iter().map(|(name, _)| Value::String(Rc::clone(name)));
            Ok(names.collect())
        }
        ("values", [Value::Object(fields)]) => {
            Ok(fields.iter().map(|(_, value)| value.clone()).collect())
        }
        ("items", [Value::Object(fields)]) => {
            let pair = |(name, value): &(Rc<str>, Value)| {
                Value::from(vec![Value::String(Rc::clone(name)), value.clone()])
            };
            Ok(fields.iter().map(pair).collect())
        }
        ("schema", [Value::Array(list)]) => Ok(schema(list)),
        ("schema", [object @ Value::Object(_)]) => Ok(schema(std::slice::from_ref(object))),
        _ => return None,
    })
}

const FUNCTIONS: [&str; 21] = [
    "range", "format", "template", "join", "len", "basename", "dirname", "escape", "ceil", "floor",
    "keys", "values", "items", "schema", "listdir", "fetch", "select", "where", "project", "error",
    "like",
];

/// Maps each field name in a list of objects to the type of its first value.
fn schema(list: &[Value]) -> Value {
    let fields = list.iter().rev().filter_map(Value::as_object).flat_map(|fields| fields.iter());
    let type_of = |value: &Value| match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "float",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    Value::object(fields.map(|(name, value)| (Rc::clone(name), type_of(value).into())).collect())
}

fn join(list: &[Value], separator: Option<&Value>, decimals: Decimals) -> Result<Value, Problem> {
    let separator = separator.map_or(Ok(" ".into()), |argument| text_of(argument, decimals))?;
    let mut text = String::new();
    for (index, item) in list.iter().enumerate() {
        if index > 0 {
            append_text(&mut text, &separator)?;
        }
        append_text(&mut text, &text_of(item, decimals)?)?;
    }
    Ok(text.into())
}

fn range(arguments: &[Value]) -> Result<Value, Problem> {
    Ok(range_numbers(arguments)?.map(Value::from).collect())
}

/// Returns the numbers that `range(arguments)` yields.
pub(super) fn range_numbers(
    arguments: &[Value],
) -> Result<impl ExactSizeIterator<Item = i64> + use<>, Problem> {
    let numbers: Option<Vec<i64>> = arguments.iter().map(Value::as_i64).collect();
    let (start, stop, step) = match numbers.as_deref() {
        Some([stop]) => (0, *stop, 1),
        Some([start, stop]) => (*start, *stop, 1),
        Some([_, _, 0]) => return Err("the step of a range must not be 0".into()),
        Some([start, stop, step]) => (*start, *stop, *step),
        _ => return Err("range takes one to three integers".into()),
    };
    let start = i128::from(start);
    let step = i128::from(step);
    // Divide the distance by the step and round up, for a step of either sign.
    let count = ((i128::from(stop) - start + step - step.signum()) / step).max(0);
    JX_ITEMS.check(count)?;
    Ok((0..count as usize).map(move |index| (start + step * index as i128) as i64))
}

/// Formats values as C's `printf` does.
fn format(pattern: &str, values: &[Value], decimals: Decimals) -> Result<Value, Problem> {
    let mut values = values.iter();
    let mut text = String::new();
    let mut rest = pattern;
    while let Some((before, after)) = rest.split_once('%') {
        text += before;
        if let Some(after) = after.strip_prefix('%') {
            text.push('%');
            rest = after;
            continue;
        }
        let length = after.find(|c: char| c.is_ascii_alphabetic());
        let length = length.ok_or_else(|| {
            "the format has a % without a conversion letter; write %% for a percent sign".to_owned()
        })?;
        let options = &after[..length];
        let letter = &after[length..=length];
        let value = values.next().ok_or("the format has more conversions than arguments")?;
        append_text(&mut text, &format_conversion(options, letter, value, decimals)?)?;
        rest = &after[length + 1..];
    }
    match values.next() {
        Some(_) => Err("the format has fewer conversions than arguments".into()),
        None => Ok((text + rest).into()),
    }
}

fn format_conversion(
    options: &str,
    letter: &str,
    value: &Value,
    decimals: Decimals,
) -> Result<String, Problem> {
    let (width, precision) = options.split_once('.').unwrap_or((options, ""));
    let number = |text: &str| match text {
        "" => Ok(0),
        text => text.parse::<usize>().map_err(|_| format!("unknown conversion %{options}{letter}")),
    };
    let is_left_aligned = width.starts_with('-');
    let is_zero_padded = width.starts_with('0');
    let width = number(width.trim_start_matches('-'))?;
    let precision = if precision.is_empty() { None } else { Some(number(precision)?) };
    if width.max(precision.unwrap_or(0)) > WIDTH_MAX {
        return Err(format!("width and precision must be at most {WIDTH_MAX}").into());
    }
    let float = || {
        value.as_f64().ok_or_else(|| format!("%{letter} takes a number, not {}", kind_of(value)))
    };
    let text = match letter {
        "s" => text_of(value, decimals)?.into_owned(),
        "d" | "i" => match value.as_i64() {
            Some(number) => number.to_string(),
            None => format!("{:.0}", float()?.trunc()),
        },
        "f" | "F" => format!("{:.*}", precision.unwrap_or(6), float()?),
        "e" | "E" => format_scientific(float()?, precision.unwrap_or(6)).replace('e', letter),
        "g" | "G" if decimals == Decimals::AsJson => float()?.to_string(),
        "g" => format_general(float()?, precision.unwrap_or(6)),
        "G" => format_general(float()?, precision.unwrap_or(6)).to_uppercase(),
        _ => return Err(format!("unknown conversion %{letter}").into()),
    };
    let padding = width.saturating_sub(text.chars().count());
    Ok(match (is_left_aligned, is_zero_padded) {
        (true, _) => text + &" ".repeat(padding),
        (false, true) => match text.strip_prefix('-') {
            Some(digits) => format!("-{}{digits}", "0".repeat(padding)),
            None => "0".repeat(padding) + &text,
        },
        (false, false) => " ".repeat(padding) + &text,
    })
}

/// The maximum width and precision in a format.
const WIDTH_MAX: usize = 1_000;
