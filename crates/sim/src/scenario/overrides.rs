//! Overrides of a scenario: `--set key=value`, sweeps over several values, and the variants defined
//! in a scenario.

use std::collections::BTreeSet;
use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::Scenario;
use super::parse::{InvalidScenario, Problem, line_of, parse_document};
use super::tables::{Shape, find_conflict, keys_of, shape_of};

/// The value that removes a key.
pub(super) const REMOVE: &str = "none";

/// The overrides for one scenario, each of which must match at least one key.
///
/// Each override has one position after the end of the file. The values that it puts into the
/// document have that position, so that an error can name the override instead of a line.
#[derive(Debug)]
pub(super) struct OverrideSet<'d> {
    all: &'d [Override],
    first_position: usize,
    /// The indexes of the overrides that have matched no key so far.
    unused: BTreeSet<usize>,
    /// Every key that could be overridden, with and without its path, to correct a misspelled key.
    settable: BTreeSet<String>,
}

impl<'d> OverrideSet<'d> {
    pub fn new(all: &'d [Override], file_bytes: usize) -> Self {
        let unused = (0..all.len()).collect();
        Self { all, first_position: file_bytes + 1, unused, settable: BTreeSet::new() }
    }

    /// Returns the override that has this position.
    pub fn at(&self, position: usize) -> Option<&Override> {
        self.all.get(position.checked_sub(self.first_position)?)
    }

    /// Applies the overrides to a document, and adds the tables that have defaults.
    ///
    /// # Errors
    /// Fails if a table is written as something else, or has a key that its other keys exclude.
    pub fn apply(&mut self, document: &mut DeTable<'d>) -> Result<(), Problem> {
        self.apply_to_table(document, "", "")
    }

    /// Fails if an override matched no key.
    pub fn check_all_used(&self) -> Result<(), Problem> {
        let Some(&index) = self.unused.first() else {
            return Ok(());
        };
        let key = self.all[index].0.trim();
        let candidates =
            self.settable.iter().filter(|other| other.contains('.') == key.contains('.'));
        let nearest = candidates.min_by_key(|other| strsim::levenshtein(key, other));
        let hint = nearest.map(|other| format!("; the nearest is `{other}`")).unwrap_or_default();
        Err(Problem::new(
            self.span_of(index),
            format!("the scenario has no key `{key}` to set{hint}"),
        ))
    }

    /// `prefix` is the table's path in overrides, such as `pool.condor.`.
    fn apply_to_table(
        &mut self,
        table: &mut DeTable<'d>,
        kind: &str,
        prefix: &str,
    ) -> Result<(), Problem> {
        for &key in keys_of(kind).iter().filter(|key| **key != "variants") {
            let path = format!("{prefix}{key}");
            let name = if kind.is_empty() { key.to_owned() } else { format!("{kind}.{key}") };
            let shape = shape_of(kind, key);
            let conflict = find_conflict(kind, key, table);
            // `disk` and `from` are also keys of pools, and `[claims]` holds published results.
            let has_list = table.contains_key("from") || table.contains_key("list");
            let is_bare_allowed = shape == Shape::Value
                && kind != "claims"
                && (has_list || !matches!((kind, key), ("work", "from" | "list")));
            let is_settable = !matches!(shape, Shape::Tables { .. }) && path != "disk";
            if is_settable && (conflict.is_none() || table.contains_key(key)) {
                self.set(table, key, &path, is_bare_allowed.then_some(key));
            }
            let inner_prefix = format!("{path}.");
            let first_below =
                self.all.iter().position(|(key, _)| key.trim().starts_with(&inner_prefix));
            if shape == Shape::Table || shape == Shape::OptionalTable && first_below.is_some() {
                let span = first_below.map_or(0..0, |index| self.span_of(index));
                let empty = Spanned::new(span.clone(), DeValue::Table(DeTable::new()));
                table.entry(Spanned::new(span, key.into())).or_insert(empty);
            }
            let Some(value) = table.get_mut(key) else { continue };
            let span = value.span();
            let problem =
                |message: &str| Problem::new(span.clone(), format!("`{name}`: {message}"));
            if let Some(conflict) = conflict {
                return Err(problem(conflict));
            }
            // The keys that a table of costs omits have their measured values.
            if path == "costs" && value.get_ref().as_str() == Some("measured") {
                *value.get_mut() = DeValue::Table(DeTable::new());
            }
            match (shape, value.get_mut()) {
                (Shape::Value, value) => {
                    if key != "runs" && value.as_table().is_some_and(|table| table.len() != 1) {
                        return Err(problem("must be one value, or name one distribution"));
                    }
                    self.apply_to_parameters(value, &inner_prefix);
                }
                (Shape::Table | Shape::OptionalTable, DeValue::Table(inner)) => {
                    self.apply_to_table(inner, key, &inner_prefix)?;
                }
                (Shape::Tables { label }, DeValue::Array(entries)) => {
                    for entry in entries.iter_mut() {
                        let DeValue::Table(inner) = entry.get_mut() else {
                            return Err(problem(&format!("must be written as [[{key}]]")));
                        };
                        let label = inner.get(label).and_then(|label| label.get_ref().as_str());
                        let entry_prefix = format!("{key}.{}.", label.unwrap_or_default());
                        self.apply_to_table(inner, key, &entry_prefix)?;
                    }
                }
                (Shape::Tables { .. }, _) => {
                    return Err(problem(&format!("must be written as [[{key}]]")));
                }
                _ if path == "costs" => return Err(problem("must be a table or \"measured\"")),
                _ => return Err(problem("must be a table")),
            }
        }
        Ok(())
    }

    /// Overrides the keys inside a value, such as the parameters of a distribution.
    fn apply_to_parameters(&mut self, value: &mut DeValue<'d>, prefix: &str) {
        let DeValue::Table(table) = value else { return };
        for key in Vec::from_iter(table.keys().map(|key| key.get_ref().to_string())) {
            self.set(table, &key, &format!("{prefix}{key}"), None);
            if let Some(inner) = table.get_mut(key.as_str()) {
                self.apply_to_parameters(inner.get_mut(), &format!("{prefix}{key}."));
            }
        }
    }

    /// Sets or removes `key` if an override matches its dotted `path` or the short form `bare`. If
    /// several overrides match, the last wins.
    fn set(&mut self, table: &mut DeTable<'d>, key: &str, path: &str, bare: Option<&str>) {
        // A table without a name is reached only by bare keys.
        if !path.contains("..") {
            self.settable.insert(path.to_owned());
        }
        self.settable.extend(bare.map(str::to_owned));
        for (index, (candidate, text)) in self.all.iter().enumerate() {
            let candidate = candidate.trim();
            // A dotted key such as `link.latency` matches every path that ends with it.
            let is_suffix = candidate.contains('.')
                && path.strip_suffix(candidate).is_some_and(|prefix| prefix.ends_with('.'));
            if candidate != path && !is_suffix && Some(candidate) != bare {
                continue;
            }
            self.unused.remove(&index);
            table.remove(key);
            // A value that is not valid TOML is taken as a string.
            let value = DeValue::parse(text.trim())
                .map_or_else(|_| DeValue::String(text.trim().into()), Spanned::into_inner);
            if value.as_str() != Some(REMOVE) {
                let span = self.span_of(index);
                table.insert(
                    Spanned::new(span.clone(), key.to_owned().into()),
                    move_to(value, &span),
                );
            }
        }
    }

    fn span_of(&self, index: usize) -> Range<usize> {
        let position = self.first_position + index;
        position..position
    }
}

/// Gives a value, and everything inside it, the position `span`.
fn move_to<'d>(mut value: DeValue<'d>, span: &Range<usize>) -> Spanned<DeValue<'d>> {
    if let DeValue::Table(table) = &mut value {
        let entries = std::mem::take(table).into_iter().map(|(key, inner)| {
            (Spanned::new(span.clone(), key.into_inner()), move_to(inner.into_inner(), span))
        });
        *table = entries.collect();
    } else if let DeValue::Array(elements) = &mut value {
        for element in elements.iter_mut() {
            *element = move_to(element.get_ref().clone(), span);
        }
    }
    Spanned::new(span.clone(), value)
}

/// Expands a parameter sweep to the overrides of each run. Each spec is `key=value` or
/// `key=first,second,...`. The result is the Cartesian product, with the last key changing fastest.
/// Commas within quotes, brackets and braces do not separate values.
///
/// # Errors
/// Fails if a spec has no key or no value, or there are more than [`RUNS_MAX`] runs.
pub fn sweep(specs: &[String]) -> Result<Vec<Vec<Override>>, InvalidScenario> {
    let mut runs: Vec<Vec<(String, String)>> = vec![Vec::new()];
    for spec in specs {
        let spec_error = |problem: &str| InvalidScenario {
            line: None,
            message: format!("the change `{spec}` {problem}"),
        };
        let (key, values) =
            spec.split_once('=').ok_or_else(|| spec_error("must be written as key=value"))?;
        let key = key.trim();
        let values = split_values(values);
        if key.is_empty() || values.iter().any(String::is_empty) {
            return Err(spec_error("lacks a key or a value"));
        }
        if runs.len() * values.len() > RUNS_MAX {
            return Err(spec_error("makes more than 1000 runs"));
        }
        runs = runs
            .iter()
            .flat_map(|run| {
                values.iter().map(|value| {
                    let pair = (key.to_owned(), value.clone());
                    run.iter().cloned().chain([pair]).collect()
                })
            })
            .collect();
    }
    Ok(runs)
}

/// Splits values at commas outside quotes, brackets and braces.
fn split_values(values: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut depth = 0_i32;
    let mut quote = None;
    for character in values.chars() {
        match (quote, character) {
            (Some(open), _) if character == open => quote = None,
            (None, '"' | '\'') => quote = Some(character),
            (None, '[' | '{') => depth += 1,
            (None, ']' | '}') => depth -= 1,
            _ => {}
        }
        match (character, quote, depth) {
            (',', None, 0) => parts.push(String::new()),
            _ => parts.iter_mut().last().into_iter().for_each(|value| value.push(character)),
        }
    }
    for value in &mut parts {
        *value = value.trim().to_owned();
    }
    parts
}

/// An override of a value in a scenario: key and new value.
pub type Override = (String, String);

/// A named set of overrides.
pub type Variant = (String, Vec<Override>);

impl Scenario {
    /// Returns a scenario's variants, in order.
    ///
    /// # Errors
    /// Fails if the text is not TOML, or `variants` are not tables of overrides. Overrides are
    /// checked only when they are applied.
    pub fn variants(text: &str) -> Result<Vec<Variant>, InvalidScenario> {
        let document = parse_document(text)?;
        let Some(entry) = document.get_ref().get("variants") else {
            return Ok(Vec::new());
        };
        let format_error = |offset: usize| InvalidScenario {
            line: line_of(text, offset),
            message:
                "variants are written as [variants.NAME] with a line `key = value` for each change"
                    .to_owned(),
        };
        let table = entry.get_ref().as_table();
        let mut found = Vec::new();
        for (name, overrides) in table.ok_or_else(|| format_error(entry.span().start))? {
            let table = overrides.get_ref().as_table();
            let table = table.ok_or_else(|| format_error(overrides.span().start))?;
            let offset = name.span().start;
            found.push((offset, (name.get_ref().to_string(), flatten(text, table))));
        }
        found.sort_by_key(|(offset, _)| *offset);
        Ok(found.into_iter().map(|(_, variant)| variant).collect())
    }
}

/// Flattens a table to dotted keys and their raw TOML values, in file order.
fn flatten(text: &str, table: &DeTable<'_>) -> Vec<(String, String)> {
    let mut flat = Vec::new();
    let mut pending: Vec<(String, &DeTable<'_>)> = vec![(String::new(), table)];
    while let Some((path, table)) = pending.pop() {
        for (key, value) in table {
            let path = format!("{path}{}", key.get_ref());
            let raw = text.get(value.span()).unwrap_or_default();
            match value.get_ref().as_table() {
                // An inline table, such as a distribution, stays a single value.
                Some(inner) if !raw.starts_with('{') => pending.push((format!("{path}."), inner)),
                _ => flat.push((value.span().start, (path, raw.to_owned()))),
            }
        }
    }
    flat.sort_by_key(|(offset, _)| *offset);
    flat.into_iter().map(|(_, pair)| pair).collect()
}

/// The maximum number of runs in a sweep. At a second each, they take about a quarter of an hour.
pub const RUNS_MAX: usize = 1_000;
