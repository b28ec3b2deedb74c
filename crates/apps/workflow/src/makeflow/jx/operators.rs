//! Evaluates the operators of JX, Makeflow's expression language.

use std::cmp::Ordering;

use serde_json::Number;

use super::Decimals;
use super::value::{Value, append_text, kind_of, text_of};
use crate::makeflow::error::Problem;
use crate::makeflow::limits::JX_ITEMS;

fn finite_number(value: f64) -> Result<Value, Problem> {
    let number = Number::from_f64(value);
    number.map(Value::Number).ok_or_else(|| "the result is too large".into())
}

pub(super) fn unary(operator: &str, operand: &Value) -> Result<Value, Problem> {
    match (operator, operand) {
        ("not", Value::Bool(flag)) => Ok((!flag).into()),
        ("-", Value::Number(n)) => match n.as_i64() {
            Some(n) => {
                n.checked_neg().map(Value::from).ok_or_else(|| "the result is too large".into())
            }
            None => finite_number(-n.as_f64().unwrap_or_default()),
        },
        ("+", Value::Number(_) | Value::String(_)) => Ok(operand.clone()),
        _ => Err(format!("{operator} cannot take {}", kind_of(operand)).into()),
    }
}

pub(super) fn binary(
    operator: &str,
    left: &Value,
    right: &Value,
    decimals: Decimals,
) -> Result<Value, Problem> {
    let mismatch = || {
        let left = kind_of(left);
        let right = kind_of(right);
        Err(format!("{operator} cannot take {left} and {right}").into())
    };
    match operator {
        "==" => return Ok(equals(left, right).into()),
        "!=" => return Ok((!equals(left, right)).into()),
        _ => {}
    }
    match (operator, left, right) {
        // The caller short-circuits, so the right operand decides the result here.
        ("and", Value::Bool(_), Value::Bool(right)) => Ok((*right).into()),
        ("or", Value::Bool(_), Value::Bool(right)) => Ok((*right).into()),
        ("and" | "or", ..) => mismatch(),
        ("<" | "<=" | ">" | ">=", ..) => match compare(left, right) {
            Some(order) => Ok(match operator {
                "<" => order.is_lt(),
                "<=" => order.is_le(),
                ">" => order.is_gt(),
                _ => order.is_ge(),
            }
            .into()),
            None => mismatch(),
        },
        ("+", Value::Array(left), Value::Array(right)) => {
            JX_ITEMS.check(left.len() + right.len())?;
            Ok(left.iter().chain(right.iter()).cloned().collect())
        }
        // If either operand is a string, the other is converted and concatenated.
        ("+", Value::String(_), _) | ("+", _, Value::String(_)) => {
            let mut text = text_of(left, decimals)?.into_owned();
            append_text(&mut text, &text_of(right, decimals)?)?;
            Ok(text.into())
        }
        (_, Value::Number(left), Value::Number(right)) => arithmetic(operator, left, right),
        _ => mismatch(),
    }
}

fn arithmetic(operator: &str, left: &Number, right: &Number) -> Result<Value, Problem> {
    if let (Some(left), Some(right)) = (left.as_i64(), right.as_i64()) {
        let result = match operator {
            "+" => left.checked_add(right),
            "-" => left.checked_sub(right),
            "*" => left.checked_mul(right),
            _ if right == 0 => return Err("division by zero".into()),
            "/" => left.checked_div(right),
            _ => left.checked_rem(right),
        };
        let result = result.map(Value::from);
        return result.ok_or_else(|| "the result is too large".into());
    }
    let left = left.as_f64().unwrap_or_default();
    let right = right.as_f64().unwrap_or_default();
    finite_number(match operator {
        "+" => left + right,
        "-" => left - right,
        "*" => left * right,
        _ if right == 0.0 => return Err("division by zero".into()),
        "/" => left / right,
        _ => left % right,
    })
}

fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        (Value::Number(left), Value::Number(right)) => match (left.as_i64(), right.as_i64()) {
            (Some(left), Some(right)) => Some(left.cmp(&right)),
            _ => left.as_f64()?.partial_cmp(&right.as_f64()?),
        },
        _ => None,
    }
}

fn equals(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Number(_), Value::Number(_)) => compare(left, right) == Some(Ordering::Equal),
        _ => left == right,
    }
}

/// Resolves an index. A negative index counts from the end.
fn resolve_index(index: &Value, length: usize) -> Option<i64> {
    let index = index.as_i64()?;
    let length = i64::try_from(length).ok()?;
    Some(if index < 0 { index + length } else { index })
}

pub(super) fn index(container: &Value, index: &Value) -> Result<Value, Problem> {
    let element = match (container, index) {
        (Value::Array(list), Value::Number(_)) => {
            let position = resolve_index(index, list.len())
                .and_then(|position| usize::try_from(position).ok());
            position.and_then(|position| list.get(position))
        }
        (Value::Object(fields), Value::String(name)) => fields.field(name),
        _ => {
            let container = kind_of(container);
            let index = kind_of(index);
            return Err(format!("cannot index {container} with {index}").into());
        }
    };
    element
        .cloned()
        .ok_or_else(|| format!("no element has the index or key {}", index.to_json()).into())
}

/// Evaluates `container[start:end]`. `bounds` is `[start, end]`, and is clamped to the list.
pub(super) fn slice(container: &Value, bounds: &[Option<Value>; 2]) -> Result<Value, Problem> {
    let Value::Array(list) = container else {
        return Err(format!("cannot slice {}", kind_of(container)).into());
    };
    let mut ends = [0, list.len()];
    for (end, bound) in ends.iter_mut().zip(bounds) {
        if let Some(bound) = bound {
            let position = resolve_index(bound, list.len());
            let position = position.ok_or_else(|| {
                format!("the bound of a slice must be an integer, not {}", kind_of(bound))
            })?;
            *end = usize::try_from(position.max(0)).unwrap_or(usize::MAX).min(list.len());
        }
    }
    let part = list.get(ends[0]..ends[1]).unwrap_or_default();
    Ok(part.to_vec().into())
}
