//! Run-time values of JX, Makeflow's expression language. Values are reference-counted and cache
//! their size and depth, so reading a variable and checking a limit take constant time.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::rc::Rc;

use serde_json::{Number, Value as Json};

use super::decimals::{Decimals, format_general};
use crate::makeflow::error::Problem;
use crate::makeflow::limits::TEXT_BYTES;

/// An immutable JSON value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    Null,
    Bool(bool),
    Number(Number),
    String(Rc<str>),
    Array(Rc<Container<Value>>),
    /// The fields are sorted by name.
    Object(Rc<Container<(Rc<str>, Value)>>),
}

/// The items of a list, or the fields of an object.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Container<T> {
    bytes: u64,
    depth: u32,
    items: Box<[T]>,
}

/// The bytes that one value occupies inside a list or object.
pub(super) const SLOT_BYTES: u64 = size_of::<Value>() as u64;
/// Estimated overhead of one allocation, including reference counts. A string has one allocation,
/// and a container has two.
const ALLOCATION_BYTES: u64 = 32;

impl Value {
    /// Estimates the value's memory use as if nothing were shared.
    pub fn bytes(&self) -> u64 {
        SLOT_BYTES
            + match self {
                Value::Null | Value::Bool(_) | Value::Number(_) => 0,
                Value::String(text) => ALLOCATION_BYTES + text.len() as u64,
                Value::Array(list) => 2 * ALLOCATION_BYTES + list.bytes,
                Value::Object(fields) => 2 * ALLOCATION_BYTES + fields.bytes,
            }
    }

    /// Estimates the value's memory use, excluding the allocations of its items.
    pub fn shallow_bytes(&self) -> u64 {
        let slots = match self {
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                return self.bytes();
            }
            Value::Array(list) => list.len(),
            Value::Object(fields) => 2 * fields.len(),
        };
        2 * ALLOCATION_BYTES + SLOT_BYTES * (1 + slots as u64)
    }

    /// Returns the nesting depth of lists and objects.
    pub fn depth(&self) -> u32 {
        match self {
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
            Value::Array(list) => list.depth,
            Value::Object(fields) => fields.depth,
        }
    }

    pub fn as_i64(&self) -> Option<i64> {
        let Value::Number(number) = self else {
            return None;
        };
        number.as_i64()
    }

    pub fn as_f64(&self) -> Option<f64> {
        let Value::Number(number) = self else {
            return None;
        };
        number.as_f64()
    }

    pub fn as_str(&self) -> Option<&str> {
        let Value::String(text) = self else {
            return None;
        };
        Some(text)
    }

    pub fn as_object(&self) -> Option<&Container<(Rc<str>, Value)>> {
        let Value::Object(fields) = self else {
            return None;
        };
        Some(fields)
    }

    pub fn from_json(json: &Json) -> Value {
        match json {
            Json::Null => Value::Null,
            Json::Bool(flag) => Value::Bool(*flag),
            Json::Number(number) => Value::Number(number.clone()),
            Json::String(text) => text.as_str().into(),
            Json::Array(list) => list.iter().map(Value::from_json).collect(),
            Json::Object(fields) => Value::object(
                fields
                    .iter()
                    .map(|(name, value)| (name.as_str().into(), Value::from_json(value)))
                    .collect(),
            ),
        }
    }

    pub fn to_json(&self) -> Json {
        match self {
            Value::Null => Json::Null,
            Value::Bool(flag) => Json::Bool(*flag),
            Value::Number(number) => Json::Number(number.clone()),
            Value::String(text) => Json::from(&**text),
            Value::Array(list) => list.iter().map(Value::to_json).collect(),
            Value::Object(fields) => {
                fields.iter().map(|(name, value)| (&**name, value.to_json())).collect()
            }
        }
    }

    /// Converts the value to JSON, freeing each unshared part as soon as it is converted.
    pub fn into_json(mut self) -> Json {
        if let Value::Array(list) = &mut self
            && let Some(list) = Rc::get_mut(list)
        {
            return std::mem::take(&mut list.items).into_iter().map(Value::into_json).collect();
        }
        if let Value::Object(fields) = &mut self
            && let Some(fields) = Rc::get_mut(fields)
        {
            return std::mem::take(&mut fields.items)
                .into_iter()
                .map(|(name, value)| (name.to_string(), value.into_json()))
                .collect();
        }
        self.to_json()
    }

    pub fn object(fields: BTreeMap<Rc<str>, Value>) -> Value {
        let bytes =
            fields.iter().map(|(name, value)| SLOT_BYTES + name.len() as u64 + value.bytes());
        Value::Object(Rc::new(Container {
            bytes: bytes.sum(),
            depth: 1 + fields.values().map(Value::depth).max().unwrap_or(0),
            items: fields.into_iter().collect(),
        }))
    }
}

impl Container<(Rc<str>, Value)> {
    pub fn field(&self, name: &str) -> Option<&Value> {
        let index = self.binary_search_by_key(&name, |(name, _)| name).ok()?;
        let (_, value) = &self.items[index];
        Some(value)
    }
}

impl<T> Deref for Container<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.items
    }
}

impl From<Vec<Value>> for Value {
    fn from(items: Vec<Value>) -> Value {
        Value::Array(Rc::new(Container {
            bytes: items.iter().map(Value::bytes).sum(),
            depth: 1 + items.iter().map(Value::depth).max().unwrap_or(0),
            items: items.into(),
        }))
    }
}

impl FromIterator<Value> for Value {
    fn from_iter<I: IntoIterator<Item = Value>>(items: I) -> Value {
        Vec::from_iter(items).into()
    }
}

impl From<bool> for Value {
    fn from(flag: bool) -> Value {
        Value::Bool(flag)
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Value {
        Value::Number(number.into())
    }
}

impl From<usize> for Value {
    fn from(number: usize) -> Value {
        Value::Number(number.into())
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Value {
        Value::String(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Value {
        Value::String(text.into())
    }
}

/// Formats a value for insertion into a string.
pub(super) fn text_of(value: &Value, decimals: Decimals) -> Result<Cow<'_, str>, Problem> {
    if let (Value::Number(number), Decimals::AsMakeflow) = (value, decimals)
        && let Some(number) = number.as_f64().filter(|_| number.is_f64())
    {
        return Ok(format_general(number, 16).into());
    }
    if let Value::String(text) = value {
        return Ok(Cow::Borrowed(text));
    }
    TEXT_BYTES.check(value.bytes())?;
    Ok(value.to_json().to_string().into())
}

/// Appends `suffix` to `text`. Fails if the result would exceed `TEXT_BYTES`.
pub(super) fn append_text(text: &mut String, suffix: &str) -> Result<(), Problem> {
    TEXT_BYTES.check(text.len() + suffix.len())?;
    text.push_str(suffix);
    Ok(())
}

/// Describes a value's type for error messages.
pub(super) fn kind_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    }
}
