//! Parses workflows in Makeflow's Make-like syntax. A `Part` is a byte range of the workflow's
//! text. A *category* is a named group of rules with common default resources.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::expand::{ExpansionBudget, Part, Scope, Word};
use super::limits::TEXT_BYTES;
use super::{
    Action, BATCH_OPTIONS, DEFAULT_CATEGORY, Makeflow, Rule, RuleFile, RuleResources, SyntaxError,
};
use crate::makeflow::error::Problem;

/// Parses a workflow. `lookup_env` looks up environment variables, which apply unless the workflow
/// defines the same name.
///
/// # Errors
/// Fails if the text is not a valid workflow.
pub fn parse(
    text: &str,
    lookup_env: &dyn Fn(&str) -> Option<String>,
) -> Result<Makeflow, SyntaxError> {
    let mut parser = Parser {
        text,
        offset: 0,
        start_line: 0,
        end_line: 0,
        lookup_env,
        variables: BTreeMap::new(),
        budget: ExpansionBudget::default(),
        exported: BTreeSet::new(),
        category: DEFAULT_CATEGORY.into(),
        last_environment: Arc::new([]),
        makeflow: Makeflow::default(),
    };
    while let Some(line) = parser.next_line() {
        parser.read_line(line)?;
    }
    let declared_outputs = parser.variables.get("MAKEFLOW_OUTPUTS").cloned();
    let mut makeflow = parser.makeflow;
    if let Some(declared_outputs) =
        declared_outputs.filter(|declared_outputs| !declared_outputs.is_empty())
    {
        // The value has already been expanded, so only split it into file names.
        let whole = Part { text: &declared_outputs, start: 0, end: declared_outputs.len() };
        let no_variables = BTreeMap::new();
        let scope = Scope {
            rule: None,
            workflow: &no_variables,
            process: &|_| None,
            budget: &parser.budget,
        };
        let names = whole.words(scope)?.into_iter();
        let names = names.filter_map(|word| match word {
            Word::Name(name) => Some(makeflow.files.add(&name)),
            Word::Arrow => None,
        });
        let outputs: Vec<u32> = names.collect();
        makeflow.outputs = (!outputs.is_empty()).then_some(outputs);
    }
    Ok(makeflow)
}

struct Parser<'a> {
    text: &'a str,
    offset: usize,
    /// The number of the physical line on which the current logical line starts.
    start_line: u32,
    /// The number of the physical line on which the current logical line ends.
    end_line: u32,
    /// Looks up a variable in the process's environment.
    lookup_env: &'a dyn Fn(&str) -> Option<String>,
    variables: BTreeMap<String, String>,
    /// Limits the memory and time that variable expansion uses.
    budget: ExpansionBudget,
    /// Names of the variables that are exported to the rules' commands.
    exported: BTreeSet<String>,
    category: Arc<str>,
    /// The previous rule's environment, which the next rule usually shares.
    last_environment: Arc<[(String, String)]>,
    makeflow: Makeflow,
}

struct Assignment<'a> {
    name: &'a str,
    /// Whether the operator is `+=`.
    appends: bool,
    value: Part<'a>,
}

impl<'a> Parser<'a> {
    /// Returns the next logical line. A trailing backslash continues a line.
    fn next_line(&mut self) -> Option<Part<'a>> {
        let start = self.offset;
        if start >= self.text.len() {
            return None;
        }
        let bytes = self.text.as_bytes();
        let mut end = start;
        while end < bytes.len() && bytes[end] != b'\n' {
            end += if bytes[end] == b'\\' { 2 } else { 1 };
        }
        let end = end.min(bytes.len());
        self.offset = end + 1;
        self.start_line = self.end_line + 1;
        let breaks = bytes[start..end].iter().filter(|byte| **byte == b'\n');
        self.end_line = self.start_line + u32::try_from(breaks.count()).unwrap_or(u32::MAX);
        // Accept CRLF line endings.
        let end = match bytes[start..end].last() {
            Some(b'\r') => end - 1,
            _ => end,
        };
        Some(Part { text: self.text, start, end: self.text.floor_char_boundary(end) })
    }

    fn error(&self, offset: usize, message: impl Into<Problem>) -> SyntaxError {
        SyntaxError::at(self.text, offset, message)
    }

    fn scope<'s>(&'s self, rule: Option<&'s BTreeMap<String, String>>) -> Scope<'s> {
        Scope { rule, workflow: &self.variables, process: self.lookup_env, budget: &self.budget }
    }

    fn read_line(&mut self, line: Part<'a>) -> Result<(), SyntaxError> {
        let line = trimmed(line);
        let content = &line.text[line.start..line.end];
        let word = content.split_whitespace().next().unwrap_or_default();
        let rest = Part { start: line.start + word.len(), ..line };
        match word {
            "" => Ok(()),
            word if word.starts_with('#') => Ok(()),
            ".MAKEFLOW" => self.read_directive(trimmed(rest)),
            ".SIZE" => self.read_size(trimmed(rest)),
            "export" => self.read_export(trimmed(rest)),
            _ => {
                if let Some(assignment) = self.parse_assignment(line)? {
                    return self.assign(&assignment);
                }
                match line.find(&[':']) {
                    Some(colon) => self.read_rule(line, colon),
                    None => Err(self.error(
                        line.start,
                        "expected a rule (outputs: inputs), a variable (NAME=value) or a directive",
                    )),
                }
            }
        }
    }

    /// Parses `NAME=value` or `NAME+=value`. Returns `None` if the line is not an assignment.
    fn parse_assignment(&self, line: Part<'a>) -> Result<Option<Assignment<'a>>, SyntaxError> {
        let Some(equals) = line.find(&['=', ':']) else {
            return Ok(None);
        };
        if !line.text[equals..].starts_with('=') {
            return Ok(None);
        }
        let left_side = &line.text[line.start..equals];
        let appends = left_side.ends_with('+');
        let name = left_side.trim_end_matches('+').trim();
        let name = name.strip_prefix('@').unwrap_or(name);
        if name.is_empty() {
            return Err(self.error(equals, "the variable has no name"));
        }
        let is_name = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
        if !name.chars().all(is_name) {
            return Err(self.error(line.start, format!("{name:?} is not a valid variable name")));
        }
        let value = trimmed(Part { start: equals + 1, ..line });
        Ok(Some(Assignment { name, appends, value }))
    }

    fn assign(&mut self, assignment: &Assignment<'a>) -> Result<(), SyntaxError> {
        let name = assignment.name;
        let added = assignment.value.expand(self.scope(None))?;
        // Move the old value instead of copying it, so that a million `+=` take linear time.
        let old_value = self.variables.remove(name).or_else(|| (self.lookup_env)(name));
        let value = self.combine(assignment, old_value.unwrap_or_default(), &added)?;
        if name == "CATEGORY" {
            self.category = unquoted(&value).into();
        }
        self.set_resource(name, unquoted(&value));
        self.variables.insert(name.to_owned(), value);
        Ok(())
    }

    /// Sets a resource of the current category. Returns whether `name` is a resource.
    fn set_resource(&mut self, name: &str, value: &str) -> bool {
        let amount = self.parse_amount(name, value);
        let category = Arc::clone(&self.category);
        let resources = self.makeflow.categories.entry(category).or_default();
        let Some(resource) = resources.get_mut(name) else {
            return false;
        };
        *resource = amount;
        true
    }

    /// Parses `value` if `name` is a resource such as `CORES`. An invalid value is only a warning,
    /// because Makeflow accepts it.
    fn parse_amount(&mut self, name: &str, value: &str) -> Option<u64> {
        if !RuleResources::NAMES.contains(&name) {
            return None;
        }
        let number = value.trim_end_matches(char::is_alphabetic);
        let factor = match (name, value[number.len()..].to_uppercase().as_str()) {
            (_, "") | ("MEMORY" | "DISK", "M" | "MB") => Some(1.0),
            ("MEMORY" | "DISK", "G" | "GB") => Some(1_024.0),
            _ => None,
        };
        let number = number.trim().parse::<f64>().ok().filter(|number| *number >= 0.0);
        let amount = number.zip(factor).map(|(number, factor)| (number * factor).ceil() as u64);
        if amount.is_none() {
            let excerpt: String = value.chars().take(40).collect();
            self.makeflow.warn(format!("ignoring {name}={excerpt}: the value is not a number"));
        }
        amount
    }

    /// Evaluates an assignment that applies to only one rule. `rule` holds its variables so far.
    fn rule_value(
        &self,
        assignment: &Assignment<'a>,
        rule: &BTreeMap<String, String>,
    ) -> Result<String, SyntaxError> {
        let scope = self.scope(Some(rule));
        let added = assignment.value.expand(scope)?;
        let old_value =
            scope.get(assignment.name).filter(|_| assignment.appends).unwrap_or_default();
        self.budget
            .charge(old_value.len())
            .map_err(|message| self.error(assignment.value.start, message))?;
        self.combine(assignment, old_value.into_owned(), &added)
    }

    /// Returns a variable's new value, given its `old_value` and the expanded right-hand side
    /// `added`.
    fn combine(
        &self,
        assignment: &Assignment<'a>,
        old_value: String,
        added: &str,
    ) -> Result<String, SyntaxError> {
        if !assignment.appends || old_value.is_empty() {
            self.budget.release(old_value.len());
            return Ok(added.trim().to_owned());
        }
        TEXT_BYTES
            .check(old_value.len() + added.len())
            .map_err(|message| self.error(assignment.value.start, message))?;
        Ok(old_value + " " + added.trim())
    }

    fn read_directive(&mut self, part: Part<'a>) -> Result<(), SyntaxError> {
        let text = part.expand(self.scope(None))?;
        let mut words = text.split_whitespace();
        let name = words.next().unwrap_or_default();
        let value = words.next();
        let Some(value) = value else {
            return Err(self.error(part.start, format!("the directive {name} needs a value")));
        };
        match name {
            "CATEGORY" => {
                self.category = unquoted(value).into();
                let value = unquoted(value).to_owned();
                self.variables.insert("CATEGORY".to_owned(), value);
            }
            "MODE" => {
                if !["FIXED", "MAX_THROUGHPUT", "MIN_WASTE"].contains(&value) {
                    let message = "MODE must be FIXED, MAX_THROUGHPUT or MIN_WASTE";
                    return Err(self.error(part.start, message));
                }
            }
            "SIZE" => {
                let file = unquoted(value).to_owned();
                return self.set_size(part, &file, words.next().unwrap_or_default());
            }
            name => {
                // Like Makeflow, reject a non-numeric value in a directive, although it is
                // tolerated in a variable.
                if RuleResources::NAMES.contains(&name) && self.parse_amount(name, value).is_none()
                {
                    return Err(self.error(part.start, NOT_AN_INTEGER));
                }
                if !self.set_resource(name, value) {
                    let known = RuleResources::NAMES.join(", ");
                    let message = format!(
                        "unknown directive {name}; known directives: CATEGORY, MODE, SIZE, {known}"
                    );
                    return Err(self.error(part.start, message));
                }
            }
        }
        Ok(())
    }

    fn read_size(&mut self, part: Part<'a>) -> Result<(), SyntaxError> {
        let words = part.words(self.scope(None))?;
        match &words[..] {
            [Word::Name(file), Word::Name(size)] => self.set_size(part, file, size),
            _ => Err(self.error(part.start, "expected .SIZE FILE BYTES")),
        }
    }

    fn set_size(&mut self, part: Part<'a>, file: &str, size: &str) -> Result<(), SyntaxError> {
        let size = size.parse().map_err(|_| self.error(part.start, NOT_AN_INTEGER))?;
        let file = self.makeflow.files.add(file);
        self.makeflow.sizes.insert(file, size);
        Ok(())
    }

    fn read_export(&mut self, part: Part<'a>) -> Result<(), SyntaxError> {
        if let Some(assignment) = self.parse_assignment(part)? {
            self.exported.insert(assignment.name.to_owned());
            return self.assign(&assignment);
        }
        let names = part.expand(self.scope(None))?;
        self.exported.extend(names.split_whitespace().map(str::to_owned));
        Ok(())
    }

    fn read_rule(&mut self, line: Part<'a>, colon: usize) -> Result<(), SyntaxError> {
        let line_number = self.start_line;
        let header = |start, end| Part { start, end, ..line };
        let outputs = self.rule_files(header(line.start, colon))?;
        let inputs = self.rule_files(header(colon + 1, line.end))?;
        let mut rule_variables = BTreeMap::new();
        let command = loop {
            let next = self.next_line();
            let Some(next) = next else {
                return Err(self.error(line.start, "this rule has no command"));
            };
            let content = trimmed(next);
            let is_comment = content.text[content.start..content.end].starts_with('#');
            if content.start == content.end || is_comment {
                continue;
            }
            let is_indented = content.start > next.start;
            let is_rule_variable = content.text[content.start..].starts_with('@');
            if is_indented && !is_rule_variable {
                break content;
            }
            match self.parse_assignment(content)? {
                Some(assignment) => {
                    let value = self.rule_value(&assignment, &rule_variables)?;
                    rule_variables.insert(assignment.name.to_owned(), value);
                }
                None => return Err(self.error(line.start, "this rule has no command")),
            }
        };
        let mut resources = RuleResources::default();
        for (name, value) in &rule_variables {
            if let Some(resource) = resources.get_mut(name) {
                *resource = self.parse_amount(name, unquoted(value));
            }
        }
        let category = rule_variables.get("CATEGORY").map(|name| unquoted(name).into());
        let category: Arc<str> = category.unwrap_or_else(|| Arc::clone(&self.category));
        rule_variables.insert("CATEGORY".to_owned(), category.as_ref().to_owned());
        let text = command.expand(self.scope(Some(&rule_variables)))?;
        let (is_local, action) = parse_action(text.trim());
        let is_always_local = rule_variables.get("BATCH_LOCAL").map(|value| unquoted(value));
        let is_always_local = is_always_local.is_some_and(|value| ["1", "TRUE"].contains(&value));
        let environment = self
            .environment(&rule_variables, resources)
            .map_err(|message| self.error(line.start, message))?;
        self.makeflow.rules.push(Rule {
            line: line_number,
            action,
            inputs,
            outputs,
            is_local: is_local || is_always_local,
            category,
            resources,
            environment,
        });
        Ok(())
    }

    fn rule_files(&mut self, part: Part<'a>) -> Result<Vec<RuleFile>, SyntaxError> {
        let words = part.words(self.scope(None))?;
        let mut files: Vec<RuleFile> = Vec::with_capacity(words.len());
        let mut words = words.into_iter();
        while let Some(word) = words.next() {
            match word {
                Word::Name(name) => files
                    .push(RuleFile { file: self.makeflow.files.add(&name), sandbox_name: None }),
                Word::Arrow => match (files.last_mut(), words.next()) {
                    (Some(file), Some(Word::Name(name))) if file.sandbox_name.is_none() => {
                        file.sandbox_name = Some(name.into());
                    }
                    _ => return Err(self.error(part.start, "expected FILE->REMOTE_NAME")),
                },
            }
        }
        Ok(files)
    }

    /// Builds a rule's environment from the exported variables, its category and its resources.
    fn environment(
        &mut self,
        rule_variables: &BTreeMap<String, String>,
        resources: RuleResources,
    ) -> Result<Arc<[(String, String)]>, String> {
        let category = &rule_variables["CATEGORY"];
        let category_resources = self.makeflow.categories.get(category.as_str()).copied();
        let mut resources = resources.or(category_resources.unwrap_or_default());
        let mut environment = vec![("CATEGORY".to_owned(), category.clone())];
        for name in RuleResources::NAMES {
            let value = resources.get_mut(name).and_then(|resource| *resource);
            environment.extend(value.map(|value| (name.to_owned(), value.to_string())));
        }
        // The bytes charged to the memory budget. They are released again if this rule can share
        // the previous rule's environment.
        let mut bytes = 0;
        // If the workflow sets `BATCH_OPTIONS`, the variable is passed on even without `export`.
        let options = BATCH_OPTIONS.to_owned();
        let is_set = rule_variables.contains_key(&options) || self.variables.contains_key(&options);
        for name in self
            .exported
            .iter()
            .chain(Some(&options).filter(|variable| is_set && !self.exported.contains(*variable)))
        {
            let value = rule_variables.get(name).or_else(|| self.variables.get(name));
            let value = value.map(|value| unquoted(value).to_owned());
            let value = value.or_else(|| (self.lookup_env)(name));
            let length = value.as_ref().map_or(0, String::len);
            self.budget.charge(length).map_err(|problem| problem.message)?;
            bytes += length;
            environment.extend(value.map(|value| (name.clone(), value)));
        }
        if *self.last_environment == *environment {
            self.budget.release(bytes);
        } else {
            self.last_environment = environment.into();
        }
        Ok(Arc::clone(&self.last_environment))
    }
}

/// Parses the `LOCAL` and `MAKEFLOW` prefixes. Returns whether the command has the `LOCAL` prefix,
/// and the action: a nested workflow after `MAKEFLOW`, and otherwise a shell command.
fn parse_action(text: &str) -> (bool, Action) {
    let strip_keyword = |text: &str, word: &str| {
        let rest = text.strip_prefix(word)?;
        rest.starts_with(char::is_whitespace).then(|| rest.trim_start().to_owned())
    };
    let local = strip_keyword(text, "LOCAL");
    let is_local = local.is_some();
    let command = local.unwrap_or_else(|| text.to_owned());
    let Some(nested) = strip_keyword(&command, "MAKEFLOW") else {
        return (is_local, Action::Command(command));
    };
    let mut words = nested.split_whitespace().map(|word| unquoted(word).to_owned());
    let action = Action::Workflow {
        file: words.next().unwrap_or_default(),
        directory: words.next(),
        arguments: None,
    };
    (is_local, action)
}

fn trimmed(part: Part<'_>) -> Part<'_> {
    let content = &part.text[part.start..part.end];
    let start = part.start + (content.len() - content.trim_start().len());
    let end = (part.start + content.trim_end().len()).max(start);
    Part { start, end, ..part }
}

/// Strips the quotes that enclose a whole value, if any.
fn unquoted(value: &str) -> &str {
    let inner = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    inner('"').or_else(|| inner('\'')).unwrap_or(value)
}

const NOT_AN_INTEGER: &str = "the value must be an integer";
