//! Parses and evaluates the filter expressions that Work Queue's status tools send, for example
//! `project=="fold" and (type=="wq_master" or port>9000)`.

use std::borrow::Cow;
use std::cmp::Ordering;

use regex_lite::Regex;
use serde_json::Value;

use super::Record;

/// An expression whose value depends on the fields of a record.
#[derive(Debug)]
pub enum Expression {
    Literal(Value),
    Field(String),
    Comparison(Box<Expression>, Comparison, Box<Expression>),
    And(Vec<Expression>),
    Or(Vec<Expression>),
}

/// A comparison operator, expressed as a test of how the operands are ordered.
type Comparison = fn(Ordering) -> bool;

impl Expression {
    /// Parses an expression.
    ///
    /// # Errors
    /// Returns a message about the first unsupported part of the expression.
    pub fn parse(text: &str) -> Result<Expression, String> {
        let pattern = Regex::new(TOKEN).expect("the pattern is valid");
        let tokens: Vec<&str> = pattern.find_iter(text).map(|found| found.as_str()).collect();
        let mut parser = Parser { rest: &tokens, nesting: 0 };
        let parsed = parser.parse_disjunction();
        parsed.filter(|_| parser.rest.is_empty()).ok_or_else(|| {
            let bad_token = parser.rest.first().unwrap_or(&"the end");
            format!(
                "the filter is not understood at {bad_token}: it compares fields, numbers \
                 and strings with ==, !=, <, <=, > or >=, and joins comparisons with \
                 && and ||"
            )
        })
    }

    /// Returns whether the expression is true for `record`. Returns `false` if it needs a field
    /// that the record lacks.
    pub fn is_true_for(&self, record: &Record) -> bool {
        self.evaluate(record).as_deref() == Some(&Value::Bool(true))
    }

    /// Evaluates the expression. Returns `None` if a field is missing or an operand has the wrong
    /// type.
    fn evaluate<'a>(&'a self, record: &'a Record) -> Option<Cow<'a, Value>> {
        let is_true = |part: &Expression| part.evaluate(record)?.as_bool();
        let value = match self {
            Expression::Literal(value) => return Some(Cow::Borrowed(value)),
            Expression::Field(name) => return record.get(name).map(Cow::Borrowed),
            Expression::Comparison(left, comparison, right) => {
                compare(&*left.evaluate(record)?, *comparison, &*right.evaluate(record)?)?
            }
            // `and` and `or` stop at the first part that decides the result or cannot be evaluated.
            Expression::And(parts) => {
                let decisive = parts.iter().map(is_true).find(|part| *part != Some(true));
                decisive.unwrap_or(Some(true))?
            }
            Expression::Or(parts) => {
                let decisive = parts.iter().map(is_true).find(|part| *part != Some(false));
                decisive.unwrap_or(Some(false))?
            }
        };
        Some(Cow::Owned(Value::Bool(value)))
    }
}

/// Compares two values. Only two numbers or two strings can be ordered; other values support just
/// `==` and `!=`.
fn compare(left: &Value, comparison: Comparison, right: &Value) -> Option<bool> {
    let order = match (left, right) {
        (Value::Number(left), Value::Number(right)) => left.as_f64().partial_cmp(&right.as_f64()),
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        _ => (left == right).then_some(Ordering::Equal),
    };
    // `==` and `!=` are the only operators that treat `Less` and `Greater` alike.
    let needs_order = comparison(Ordering::Less) != comparison(Ordering::Greater);
    match order {
        Some(order) => Some(comparison(order)),
        None if needs_order => None,
        // The values differ, and `Less` stands in for "not equal".
        None => Some(comparison(Ordering::Less)),
    }
}

/// A recursive-descent parser. Each method consumes tokens from `rest`, and returns `None` on a
/// syntax error.
struct Parser<'a> {
    rest: &'a [&'a str],
    nesting: usize,
}

impl Parser<'_> {
    fn parse_disjunction(&mut self) -> Option<Expression> {
        self.parse_separated(["or", "||"], Expression::Or, |parser| {
            parser.parse_separated(["and", "&&"], Expression::And, Self::parse_comparison)
        })
    }

    /// Parses one or more parts with `part`, separated by either spelling in `operators`. Several
    /// parts are combined with `join`.
    fn parse_separated(
        &mut self,
        operators: [&str; 2],
        join: fn(Vec<Expression>) -> Expression,
        part: fn(&mut Self) -> Option<Expression>,
    ) -> Option<Expression> {
        let first = part(self)?;
        let mut parts = vec![first];
        while self.rest.first().is_some_and(|next| operators.contains(next)) {
            self.rest = &self.rest[1..];
            parts.push(part(self)?);
        }
        match parts.len() {
            1 => parts.pop(),
            _ => Some(join(parts)),
        }
    }

    fn parse_comparison(&mut self) -> Option<Expression> {
        let left = self.parse_operand()?;
        let next = self.rest.first();
        let Some((_, comparison)) = COMPARISONS.iter().find(|(name, _)| Some(name) == next) else {
            return Some(left);
        };
        self.rest = &self.rest[1..];
        let right = self.parse_operand()?;
        Some(Expression::Comparison(left.into(), *comparison, right.into()))
    }

    fn parse_operand(&mut self) -> Option<Expression> {
        let (token, rest) = self.rest.split_first()?;
        let operand = if *token == "(" && self.nesting < NESTING_MAX {
            self.rest = rest;
            self.nesting += 1;
            let inner = self.parse_disjunction()?;
            self.nesting -= 1;
            self.rest.first().filter(|next| **next == ")")?;
            inner
        } else if let Ok(value) = serde_json::from_str(token) {
            Expression::Literal(value)
        } else if token.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_') {
            Expression::Field((*token).to_owned())
        } else {
            return None;
        };
        self.rest = &self.rest[1..];
        Some(operand)
    }
}

/// Regular expression for one token: a string, name, number or operator.
const TOKEN: &str = r#""(?:[^"\\]|\\.)*"|[A-Za-z_]\w*|-?\d[\w.]*|&&|\|\||[=!<>]=|\S"#;

const COMPARISONS: [(&str, Comparison); 6] = [
    ("==", Ordering::is_eq),
    ("!=", Ordering::is_ne),
    ("<", Ordering::is_lt),
    ("<=", Ordering::is_le),
    (">", Ordering::is_gt),
    (">=", Ordering::is_ge),
];

/// The maximum nesting depth of parentheses.
const NESTING_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_filters_evaluate_and_invalid_filters_are_rejected() {
        let record = serde_json::json!({"type": "wq_master", "project": "a \"b\"", "port": 9123, "load": 0.5});
        let record = record.as_object().expect("the record is a JSON object");
        let nest = |levels| "(".repeat(levels) + "true" + &")".repeat(levels);
        // An expected value of `None` means a syntax error.
        for (text, expected) in [
            // Filters sent by `vine_status` and by several releases of `work_queue_status`.
            (r#"project!="b" and port>0 and type=="wq_manager" or type=="wq_master""#, Some(true)),
            (r#"true and (type=="wq_manager" or type=="wq_master")"#, Some(true)),
            (r#"true and type=="vine_manager""#, Some(false)),
            (r#"type=="wq_master" && project=="a \"b\"""#, Some(true)),
            (r#"type != "wq_master" || port == 9123.0"#, Some(true)),
            ("port>9000 and port>=9123 and port<=9123 and port<9124\n", Some(true)),
            ("port > 1e4 or load < -0.5", Some(false)),
            (r#"project<"b""#, Some(true)),
            // `and` has higher precedence than `or`.
            ("true or true and false", Some(true)),
            ("(true or true) and false", Some(false)),
            // Values of different types, and fields that are missing.
            (r#"port=="9123""#, Some(false)),
            (r#"port!="9123""#, Some(true)),
            (r#"port<"9123" or true"#, Some(false)),
            ("owner==1 or true", Some(false)),
            ("true or owner==1", Some(true)),
            ("port", Some(false)),
            (&nest(NESTING_MAX), Some(true)),
            (&nest(NESTING_MAX + 1), None),
            ("", None),
            ("port+1==9124", None),
            ("port==", None),
            ("(port==9123", None),
            ("port==9123)", None),
            (r#"project=="a"#, None),
            ("len(project)==5", None),
            ("port 9123", None),
        ] {
            let expression = Expression::parse(text).ok();
            let found = expression.map(|expression| expression.is_true_for(record));
            assert_eq!(found, expected, "{text}");
        }
    }
}
