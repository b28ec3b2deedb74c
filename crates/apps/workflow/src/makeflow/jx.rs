//! Evaluates JX, Makeflow's expression language: JSON with variables, operators, functions and list
//! comprehensions.
//!
//! [`evaluate`] returns plain JSON. A workflow's `define` section sets variables for the rest of
//! the workflow.
//!
//! A short expression can describe a huge value, so the evaluator counts its steps and estimates
//! its memory use, and fails at a limit.

mod decimals;
mod estimate;
mod functions;
mod operators;
mod parse;
mod value;

use std::collections::BTreeMap;
use std::rc::Rc;

use serde_json::Value as Json;

use super::SyntaxError;
use super::limits::{JX_BYTES, JX_DEPTH, JX_ITEMS, JX_RECURSION, JX_STEPS, Limit};

use crate::makeflow::error::Problem;
pub use decimals::Decimals;
use parse::{Expression, Item, Operation, parse};
use value::{SLOT_BYTES, Value};

/// The external data that an expression may read in addition to its variables.
pub trait External {
    /// Returns the contents of a file.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    fn read(&self, file: &str) -> Result<String, String>;

    /// Returns the names in a directory.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    fn list(&self, directory: &str) -> Result<Vec<String>, String>;
}

/// Variables by name.
pub type Variables = BTreeMap<String, Json>;

/// Evaluates a JX workflow. The variables in `overrides` take precedence over the workflow's
/// `define` section.
///
/// # Errors
/// Fails if the text cannot be read or evaluated, or exceeds one of the [limits](super::limits).
pub fn evaluate(
    text: &str,
    overrides: &Variables,
    external: &dyn External,
    decimals: Decimals,
) -> Result<Json, SyntaxError> {
    let variables =
        overrides.iter().map(|(name, value)| (name.as_str().into(), Value::from_json(value)));
    let value = Evaluator {
        text,
        at: 0,
        external,
        decimals,
        variables: variables.collect(),
        fetch_depth: 0,
        usage: Usage::default(),
    }
    .evaluate_document()?;
    Ok(value.into_json())
}

/// Evaluates one file.
struct Evaluator<'a> {
    text: &'a str,
    /// Byte offset of the most recent variable, operator or loop. Errors about an exceeded limit
    /// point to this offset.
    at: usize,
    external: &'a dyn External,
    decimals: Decimals,
    variables: BTreeMap<Rc<str>, Value>,
    /// How deeply this file is nested in calls of `fetch`, the JX function that loads a file.
    fetch_depth: u32,
    usage: Usage,
}

/// The resources that an evaluation has used, including in fetched files.
#[derive(Clone, Copy, Default)]
struct Usage {
    steps: u64,
    recursion: u32,
    /// The estimated memory of all live values.
    held_bytes: u64,
}

impl Usage {
    /// Charges for copying or comparing data, at one step per 256 bytes.
    fn charge_copy(&mut self, bytes: u64) {
        self.steps += bytes / 256;
    }
}

impl Evaluator<'_> {
    /// Evaluates the document. Existing variables override its `define` section.
    fn evaluate_document(&mut self) -> Result<Value, SyntaxError> {
        let expression = parse(self.text)?;
        if let Expression::Object(fields) = &expression {
            let is_definition = |name: &Expression| *name == Expression::Value("define".into());
            let definitions = fields.iter().find(|(name, _)| is_definition(name));
            if let Some((_, Expression::Object(definitions))) = definitions {
                let overrides = self.variables.clone();
                for (name, value) in definitions {
                    if let Value::String(name) = self.eval(name)?
                        && !overrides.contains_key(&name)
                    {
                        let value = self.eval(value)?;
                        self.variables.insert(name, value);
                    }
                }
            }
        }
        self.eval(&expression)
    }

    /// Evaluates an expression and enforces the limits. All evaluation goes through this function.
    fn eval(&mut self, expression: &Expression) -> Result<Value, SyntaxError> {
        self.usage.steps += 1;
        self.usage.recursion += 1;
        self.check(JX_STEPS, self.usage.steps)?;
        self.check(JX_RECURSION, self.usage.recursion.into())?;
        let held_before = self.usage.held_bytes;
        let value = self.compute(expression)?;
        self.usage.recursion -= 1;
        self.release_temporaries(held_before, &value)?;
        Ok(value)
    }

    fn compute(&mut self, expression: &Expression) -> Result<Value, SyntaxError> {
        match expression {
            Expression::Value(value) => Ok(value.clone()),
            Expression::Name(offset, name) => {
                self.at = *offset;
                let value = self.variables.get(name.as_str()).cloned();
                value.ok_or_else(|| self.error(*offset, format!("there is no variable {name}")))
            }
            Expression::Object(fields) => self.object(fields),
            Expression::List(items) => self.list(items),
            Expression::Unary(offset, operator, operand) => {
                let operand = self.eval(operand)?;
                self.charge_result(*offset, operators::unary(operator, &operand))
            }
            Expression::Chain(first, operations) => self.evaluate_chain(first, operations),
            Expression::Index(offset, parts) => {
                let (container, index) = &**parts;
                let container = self.eval(container)?;
                let index = self.eval(index)?;
                operators::index(&container, &index).map_err(|message| self.error(*offset, message))
            }
            Expression::Slice(offset, container, ends) => {
                let container = self.eval(container)?;
                let mut bounds = [None, None];
                for (bound, end) in bounds.iter_mut().zip(ends.iter()) {
                    *bound = end.as_ref().map(|end| self.eval(end)).transpose()?;
                }
                self.charge_result(*offset, operators::slice(&container, &bounds))
            }
            Expression::Call(offset, name, arguments) => self.call(*offset, name, arguments),
        }
    }

    fn evaluate_chain(
        &mut self,
        first: &Expression,
        operations: &[Operation],
    ) -> Result<Value, SyntaxError> {
        let held_before = self.usage.held_bytes;
        let mut left = self.eval(first)?;
        for Operation { at: offset, operator, right } in operations {
            // Short-circuit, because the right operand may be invalid unless it is needed.
            if let ("and", Value::Bool(false)) | ("or", Value::Bool(true)) = (*operator, &left) {
                break;
            }
            let right = self.eval(right)?;
            self.usage.charge_copy(left.bytes().min(right.bytes()));
            left = self.charge_result(
                *offset,
                operators::binary(operator, &left, &right, self.decimals),
            )?;
            self.release_temporaries(held_before, &left)?;
        }
        Ok(left)
    }

    fn object(&mut self, fields: &[(Expression, Expression)]) -> Result<Value, SyntaxError> {
        let mut object = BTreeMap::new();
        for (name, value) in fields {
            let name = self.eval(name)?;
            let name = if let Value::String(name) = name {
                name
            } else {
                let text = value::text_of(&name, self.decimals)
                    .map_err(|message| self.error(self.at, message))?;
                self.usage.charge_copy(name.bytes());
                self.usage.held_bytes += text.len() as u64;
                text.into()
            };
            // For duplicate keys the first wins, as in Makeflow.
            let value = self.eval(value)?;
            object.entry(name).or_insert(value);
        }
        self.charge_result(self.at, Ok(Value::object(object)))
    }

    fn list(&mut self, items: &[Item]) -> Result<Value, SyntaxError> {
        let mut list = Vec::with_capacity(items.len());
        for item in items {
            if let Some(first) = item.loops.first() {
                self.at = first.at;
                let min_size = estimate::min_size(item, &self.variables);
                self.check(JX_ITEMS, min_size.items)?;
                self.check(JX_BYTES, min_size.bytes)?;
            }
            self.add_items(&item.value, &item.loops, &mut list)?;
        }
        self.charge_result(self.at, Ok(list.into()))
    }

    /// Appends a list item's value for each iteration of its loops. Returns the bytes added.
    fn add_items(
        &mut self,
        item: &Expression,
        loops: &[parse::Loop],
        list: &mut Vec<Value>,
    ) -> Result<u64, SyntaxError> {
        let Some((outer_loop, inner_loops)) = loops.split_first() else {
            self.check(JX_ITEMS, list.len() as u64 + 1)?;
            list.push(self.eval(item)?);
            return Ok(list.last().map_or(0, Value::bytes));
        };
        let held_before = self.usage.held_bytes;
        let Value::Array(elements) = self.eval(&outer_loop.list)? else {
            return Err(self.error(outer_loop.at, "expected a list after `in`"));
        };
        self.usage.recursion += 1;
        let shadowed = self.bind(&outer_loop.name, None);
        let mut added_bytes = 0;
        for element in elements.iter() {
            self.bind(&outer_loop.name, Some(element.clone()));
            if self.is_condition_met(outer_loop.condition.as_ref())? {
                added_bytes += self.add_items(item, inner_loops, list)?;
                self.check(JX_BYTES, added_bytes)?;
            }
        }
        self.bind(&outer_loop.name, shadowed);
        self.usage.recursion -= 1;
        // The list that the loop iterated over is temporary, so only the added items still count.
        self.usage.held_bytes = self.usage.held_bytes.min(held_before + added_bytes);
        Ok(added_bytes)
    }

    /// Evaluates a loop's condition. A missing condition counts as true.
    fn is_condition_met(&mut self, condition: Option<&Expression>) -> Result<bool, SyntaxError> {
        let held_before = self.usage.held_bytes;
        let value = condition.map(|condition| self.eval(condition)).transpose()?;
        self.usage.held_bytes = held_before;
        Ok(matches!(value, None | Some(Value::Bool(true))))
    }

    /// Sets or removes a variable, and returns its former value.
    fn bind(&mut self, name: &Rc<str>, value: Option<Value>) -> Option<Value> {
        match value {
            Some(value) => self.variables.insert(Rc::clone(name), value),
            None => self.variables.remove(name),
        }
    }

    /// Charges the time and memory for the result of the operation at `offset`.
    fn charge_result(
        &mut self,
        offset: usize,
        result: Result<Value, Problem>,
    ) -> Result<Value, SyntaxError> {
        self.at = offset;
        let value = result.map_err(|message| self.error(offset, message))?;
        self.usage.charge_copy(value.shallow_bytes());
        self.usage.held_bytes += value.shallow_bytes();
        Ok(value)
    }

    /// Removes a computation's temporaries from the memory estimate, and checks the limits.
    ///
    /// Only the result, `value`, survives. The estimate is therefore at most `held_before` plus the
    /// size of `value`. `SLOT_BYTES` is the fixed overhead of a value.
    fn release_temporaries(&mut self, held_before: u64, value: &Value) -> Result<(), SyntaxError> {
        self.usage.held_bytes =
            (self.usage.held_bytes + SLOT_BYTES).min(held_before + value.bytes());
        self.check(JX_DEPTH, value.depth().into())?;
        self.check(JX_BYTES, value.bytes().max(self.usage.held_bytes))
    }

    fn check(&self, limit: Limit, amount: u64) -> Result<(), SyntaxError> {
        limit.check(amount).map_err(|message| self.error(self.at, message))
    }

    fn error(&self, offset: usize, message: impl Into<Problem>) -> SyntaxError {
        SyntaxError::at(self.text, offset, message)
    }
}
