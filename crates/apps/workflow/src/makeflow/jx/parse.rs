//! A recursive descent parser for JX, Makeflow's expression language: JSON with variables,
//! operators, function calls and list comprehensions.

use std::rc::Rc;

use serde_json::Number;

use super::value::Value;
use crate::makeflow::SyntaxError;
use crate::makeflow::error::Problem;
use crate::makeflow::limits::{JX_DEPTH, JX_RECURSION};

/// A syntax tree node. The `usize` fields are byte offsets for error messages.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Expression {
    /// A literal.
    Value(Value),
    /// A variable.
    Name(usize, String),
    /// `[a, b for x in list]`
    List(Vec<Item>),
    /// `{name: value}`
    Object(Vec<(Expression, Expression)>),
    /// `-a`
    Unary(usize, &'static str, Box<Expression>),
    /// `a + b - c`: left-associative operators of equal precedence. They are stored flat, so that a
    /// long chain does not deepen the tree.
    Chain(Box<Expression>, Vec<Operation>),
    /// `a[b]`
    Index(usize, Box<(Expression, Expression)>),
    /// `a[b:c]`
    Slice(usize, Box<Expression>, Box<[Option<Expression>; 2]>),
    /// `name(a, b)`
    Call(usize, String, Vec<Expression>),
}

/// One operator in a `Chain`, with its right operand.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Operation {
    pub at: usize,
    pub operator: &'static str,
    pub right: Expression,
}

/// A list element, which is a comprehension if it has `for` clauses.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Item {
    pub value: Expression,
    /// The item's `for` clauses, outermost first.
    pub loops: Vec<Loop>,
}

/// `for name in list if condition`
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Loop {
    /// The byte offset of `for`.
    pub at: usize,
    /// The loop variable.
    pub name: Rc<str>,
    pub list: Expression,
    pub condition: Option<Expression>,
}

/// Parses `text` as a single expression.
///
/// # Errors
/// Fails if the text is not exactly one expression.
pub(super) fn parse(text: &str) -> Result<Expression, SyntaxError> {
    let mut parser = Parser { text, at: 0, depth: 0, deepest: 0 };
    let expression = parser.expression()?;
    parser.skip_trivia();
    if parser.at == text.len() {
        Ok(expression)
    } else {
        Err(parser.error("unexpected text after the expression"))
    }
}

struct Parser<'a> {
    text: &'a str,
    /// The current byte offset in `text`.
    at: usize,
    /// The number of nested expressions that are being parsed at the current position.
    depth: usize,
    /// The greatest depth of the syntax tree within the current operand. It can exceed `depth`:
    /// `a[0][0][0]` is parsed in a loop, but each `[0]` adds a level to the tree.
    deepest: usize,
}

/// The binary operators, lowest precedence first.
const PRECEDENCE_LEVELS: [&[&str]; 5] =
    [&["or"], &["and"], &["==", "!=", "<=", ">=", "<", ">"], &["+", "-"], &["*", "/", "%"]];
/// The index of the comparisons in `PRECEDENCE_LEVELS`. `not` is parsed just before this level, so
/// `not a == b` means `not (a == b)`.
const COMPARISON_LEVEL: usize = 2;

impl Parser<'_> {
    fn error(&self, message: impl Into<Problem>) -> SyntaxError {
        SyntaxError::at(self.text, self.at, message)
    }

    fn rest(&self) -> &str {
        &self.text[self.at..]
    }

    /// Skips whitespace and comments.
    fn skip_trivia(&mut self) {
        loop {
            let rest = self.rest();
            self.at += rest.len() - rest.trim_start().len();
            if !self.rest().starts_with('#') {
                return;
            }
            self.at += self.rest().find('\n').unwrap_or(self.rest().len());
        }
    }

    /// Consumes `token` if it comes next, and returns whether it did.
    fn take(&mut self, token: &str) -> bool {
        self.skip_trivia();
        let rest = self.rest();
        let is_word = token.starts_with(|c: char| c.is_ascii_alphabetic());
        let after_token = rest.get(token.len()..).unwrap_or_default();
        let continues_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let is_next =
            rest.starts_with(token) && !(is_word && after_token.starts_with(continues_word));
        if is_next {
            self.at += token.len();
        }
        is_next
    }

    /// Like `take`, but also accepts `&&` for `and` and `||` for `or`.
    fn take_operator(&mut self, operator: &str) -> bool {
        self.take(operator)
            || match operator {
                "or" => self.take("||"),
                "and" => self.take("&&"),
                _ => false,
            }
    }

    fn expect(&mut self, token: &str) -> Result<(), SyntaxError> {
        if self.take(token) {
            Ok(())
        } else {
            Err(self.error(format!("{token:?} is expected here")))
        }
    }

    /// Records that the syntax tree reaches `depth`, and fails if that exceeds the limit.
    fn check_depth(&mut self, depth: usize) -> Result<(), SyntaxError> {
        self.deepest = self.deepest.max(depth);
        JX_DEPTH.check(depth).map_err(|message| self.error(message))
    }

    fn expression(&mut self) -> Result<Expression, SyntaxError> {
        self.depth += 1;
        self.check_depth(self.depth)?;
        let expression = self.binary(0);
        self.depth -= 1;
        expression
    }

    fn binary(&mut self, level: usize) -> Result<Expression, SyntaxError> {
        let Some(operators) = PRECEDENCE_LEVELS.get(level) else {
            return self.unary();
        };
        self.skip_trivia();
        let offset = self.at;
        if level == COMPARISON_LEVEL && self.take("not") {
            self.depth += 1;
            self.check_depth(self.depth)?;
            let operand = self.binary(level)?;
            self.depth -= 1;
            return Ok(Expression::Unary(offset, "not", Box::new(operand)));
        }
        let first = self.binary(level + 1)?;
        let mut operations = Vec::new();
        loop {
            self.skip_trivia();
            let offset = self.at;
            let Some(operator) = operators.iter().find(|operator| self.take_operator(operator))
            else {
                break;
            };
            let right = self.binary(level + 1)?;
            operations.push(Operation { at: offset, operator, right });
        }
        if operations.is_empty() {
            return Ok(first);
        }
        Ok(Expression::Chain(Box::new(first), operations))
    }

    fn unary(&mut self) -> Result<Expression, SyntaxError> {
        self.skip_trivia();
        let offset = self.at;
        for (token, sign) in [("-", "-"), ("+", "+"), ("!", "not")] {
            if self.take(token) {
                self.depth += 1;
                self.check_depth(self.depth)?;
                let operand = self.unary()?;
                self.depth -= 1;
                return Ok(Expression::Unary(offset, sign, Box::new(operand)));
            }
        }
        let outer_deepest = std::mem::replace(&mut self.deepest, self.depth);
        let mut base = self.primary()?;
        loop {
            self.skip_trivia();
            let offset = self.at;
            if self.take("[") {
                base = self.index_or_slice(offset, base)?;
            } else if self.rest().starts_with('.') {
                self.at += 1;
                // `a.f(b)` is shorthand for `f(a, b)`.
                let name = self.name()?;
                self.expect("(")?;
                let mut arguments = vec![base];
                arguments.extend(self.arguments()?);
                base = Expression::Call(offset, name, arguments);
            } else {
                self.deepest = self.deepest.max(outer_deepest);
                return Ok(base);
            }
            self.check_depth(self.deepest + 1)?;
        }
    }

    fn index_or_slice(
        &mut self,
        offset: usize,
        base: Expression,
    ) -> Result<Expression, SyntaxError> {
        let mut bounds = [None, None];
        if !self.take(":") {
            let first = self.expression()?;
            if self.take("]") {
                return Ok(Expression::Index(offset, Box::new((base, first))));
            }
            bounds[0] = Some(first);
            self.expect(":")?;
        }
        if !self.take("]") {
            bounds[1] = Some(self.expression()?);
            self.expect("]")?;
        }
        Ok(Expression::Slice(offset, Box::new(base), Box::new(bounds)))
    }

    fn name(&mut self) -> Result<String, SyntaxError> {
        self.skip_trivia();
        let rest = self.rest();
        let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let length = rest.find(|c| !is_name(c)).unwrap_or(rest.len());
        let name = rest[..length].to_owned();
        if name.is_empty() || name.starts_with(|first: char| first.is_ascii_digit()) {
            return Err(self.error("a name is expected here"));
        }
        self.at += length;
        Ok(name)
    }

    fn arguments(&mut self) -> Result<Vec<Expression>, SyntaxError> {
        let mut arguments = Vec::new();
        while !self.take(")") {
            arguments.push(self.expression()?);
            if !self.take(",") {
                self.expect(")")?;
                break;
            }
        }
        Ok(arguments)
    }

    fn primary(&mut self) -> Result<Expression, SyntaxError> {
        self.skip_trivia();
        let offset = self.at;
        match self.rest().chars().next() {
            Some('(') => {
                self.at += 1;
                let inner = self.expression()?;
                self.expect(")").map(|()| inner)
            }
            Some('[') => {
                self.at += 1;
                self.list()
            }
            Some('{') => {
                self.at += 1;
                self.object()
            }
            Some('"') => self.string_literal(),
            Some(c) if c.is_ascii_digit() || c == '.' => self.number(),
            Some(c) if c.is_ascii_alphabetic() || c == '_' => {
                let name = self.name()?;
                match name.as_str() {
                    "true" => return Ok(Expression::Value(true.into())),
                    "false" => return Ok(Expression::Value(false.into())),
                    "null" => return Ok(Expression::Value(Value::Null)),
                    _ => {}
                }
                if self.take("(") {
                    Ok(Expression::Call(offset, name, self.arguments()?))
                } else {
                    Ok(Expression::Name(offset, name))
                }
            }
            _ => Err(self.error("a value is expected here")),
        }
    }

    fn list(&mut self) -> Result<Expression, SyntaxError> {
        let mut items = Vec::new();
        while !self.take("]") {
            let value = self.expression()?;
            let loops = self.loops()?;
            items.push(Item { value, loops });
            if !self.take(",") {
                self.expect("]")?;
                break;
            }
        }
        items.shrink_to_fit();
        Ok(Expression::List(items))
    }

    fn loops(&mut self) -> Result<Vec<Loop>, SyntaxError> {
        let mut loops = Vec::new();
        loop {
            self.skip_trivia();
            let offset = self.at;
            if !self.take("for") {
                return Ok(loops);
            }
            let name = self.name()?;
            self.expect("in")?;
            let list = self.expression()?;
            let condition = self.take("if").then(|| self.expression()).transpose()?;
            JX_RECURSION.check(loops.len()).map_err(|message| self.error(message))?;
            loops.push(Loop { at: offset, name: name.into(), list, condition });
        }
    }

    fn object(&mut self) -> Result<Expression, SyntaxError> {
        let mut fields = Vec::new();
        while !self.take("}") {
            let name = self.expression()?;
            self.expect(":")?;
            fields.push((name, self.expression()?));
            if !self.take(",") {
                self.expect("}")?;
                break;
            }
        }
        Ok(Expression::Object(fields))
    }

    fn string_literal(&mut self) -> Result<Expression, SyntaxError> {
        let bytes = self.rest().as_bytes();
        let mut end = 1;
        while bytes.get(end).is_some_and(|byte| *byte != b'"') {
            end += if bytes[end] == b'\\' { 2 } else { 1 };
        }
        if end >= bytes.len() {
            return Err(self.error("this string is not closed"));
        }
        let quoted = &self.rest()[..=end];
        let value = serde_json::from_str::<String>(&as_json(quoted));
        let value =
            value.map_err(|_| self.error("this string has an invalid escape or character"))?;
        self.at += end + 1;
        Ok(Expression::Value(value.into()))
    }

    fn number(&mut self) -> Result<Expression, SyntaxError> {
        let rest = self.rest();
        let mut length = 0;
        let mut previous = ' ';
        for c in rest.chars() {
            let is_exponent = matches!(previous, 'e' | 'E') && matches!(c, '+' | '-');
            if !(c.is_ascii_digit() || matches!(c, '.' | 'e' | 'E') || is_exponent) {
                break;
            }
            length += 1;
            previous = c;
        }
        let text = &rest[..length];
        let integer = text.parse::<i64>().ok().map(Number::from);
        let number = integer.or_else(|| Number::from_f64(text.parse().ok()?));
        let number = number.ok_or_else(|| self.error("invalid number"))?;
        self.at += length;
        Ok(Expression::Value(Value::Number(number)))
    }
}

/// Converts a JX string literal to JSON. Escapes raw newlines and tabs, and drops the backslash of
/// an unknown escape.
fn as_json(quoted: &str) -> String {
    let mut json = String::with_capacity(quoted.len());
    let mut is_escaped = false;
    for c in quoted.chars() {
        if is_escaped && !"\"\\/bfnrtu".contains(c) {
            json.pop();
        }
        is_escaped = c == '\\' && !is_escaped;
        match c {
            '\n' => json += "\\n",
            '\t' => json += "\\t",
            c => json.push(c),
        }
    }
    json
}
