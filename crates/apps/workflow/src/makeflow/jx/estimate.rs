//! Estimates the minimum size of a list comprehension in JX (Makeflow's expression language), so
//! that an oversized list is rejected before it fills memory.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::functions::range_numbers;
use super::parse::{Expression, Item};
use super::value::{SLOT_BYTES, Value};

/// A lower bound on the number of items and bytes that a comprehension produces.
pub(super) struct MinSize {
    pub items: u64,
    pub bytes: u64,
}

/// Returns a lower bound on what one list item expands to. For example, `x for x in range(10) for y
/// in range(20)` produces 200 values, each of at least `SLOT_BYTES` bytes.
pub(super) fn min_size(item: &Item, variables: &BTreeMap<Rc<str>, Value>) -> MinSize {
    Estimator { variables, loop_variables: Vec::new() }.min_size(item)
}

struct Estimator<'a> {
    variables: &'a BTreeMap<Rc<str>, Value>,
    /// The variables of the enclosing loops. Their values are not known.
    loop_variables: Vec<&'a str>,
}

impl<'a> Estimator<'a> {
    fn min_size(&mut self, item: &'a Item) -> MinSize {
        let outer_count = self.loop_variables.len();
        let mut items = 1_u64;
        for clause in &item.loops {
            // A loop with an `if` or an unknown length may yield nothing, so it counts as zero.
            let iterations = self.known_length(&clause.list).filter(|_| clause.condition.is_none());
            items = items.saturating_mul(iterations.unwrap_or(0) as u64);
            self.loop_variables.push(&clause.name);
        }
        let mut bytes = SLOT_BYTES;
        if let Expression::List(list) = &item.value {
            bytes = list
                .iter()
                .map(|inner| self.min_size(inner).bytes)
                .fold(bytes, u64::saturating_add);
        }
        self.loop_variables.truncate(outer_count);
        MinSize { items, bytes: bytes.saturating_mul(items) }
    }

    fn known_length(&self, list: &Expression) -> Option<usize> {
        if let Expression::Call(_, name, arguments) = list
            && name == "range"
        {
            let values: Option<Vec<_>> =
                arguments.iter().map(|argument| self.known_value(argument)).collect();
            return Some(range_numbers(&values?).ok()?.len());
        }
        let Value::Array(list) = self.known_value(list)? else {
            return None;
        };
        Some(list.len())
    }

    fn known_value(&self, expression: &Expression) -> Option<Value> {
        if let Expression::Name(_, name) = expression
            && !self.loop_variables.contains(&name.as_str())
        {
            return self.variables.get(name.as_str()).cloned();
        }
        let Expression::Value(value) = expression else {
            return None;
        };
        Some(value.clone())
    }
}
