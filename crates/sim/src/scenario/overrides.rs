//! Overrides of a scenario: `--set key=value`, sweeps over several values, and the variants defined
//! in a scenario.

use std::collections::BTreeSet;

use toml::de::{DeTable, DeValue};

use super::parse::{InvalidScenario, SourceLocation, line_of};
use super::suggestions::nearest_words;

/// The overrides for one scenario. Tracks which were used, because each must match at least one
/// key.
#[derive(Debug)]
pub(super) struct OverrideSet<'d> {
    all: &'d [ParsedOverride<'d>],
    /// For each override in `all`, whether it has matched a key.
    used: Vec<bool>,
    /// Every key that could be overridden, with and without its path. Used to suggest corrections
    /// for a misspelled key.
    settable: BTreeSet<String>,
}

/// A parsed override.
#[derive(Debug)]
pub(super) struct ParsedOverride<'d> {
    key: &'d str,
    /// The override as `key=value`, for error messages.
    text: String,
    value: DeValue<'d>,
}

impl<'d> ParsedOverride<'d> {
    /// Parses a key and its value. A value that is not valid TOML is taken as a string.
    pub fn new((key, value): &'d (String, String)) -> Self {
        Self {
            key: key.trim(),
            text: format!("{key}={value}"),
            value: DeValue::parse(value.trim())
                .map_or_else(|_| DeValue::String(value.trim().into()), |value| value.into_inner()),
        }
    }
}

impl<'d> OverrideSet<'d> {
    /// The value that removes a key.
    pub const REMOVE: &'static str = "none";

    /// Creates a set of unused overrides.
    pub fn new(all: &'d [ParsedOverride<'d>]) -> Self {
        Self { all, used: vec![false; all.len()], settable: BTreeSet::new() }
    }

    /// Looks up the override for a key, and returns its text and value. `path` is the key's full
    /// dotted path. `bare` is the key without the path, if an override may use that short form. If
    /// several overrides match, the last wins.
    pub fn find(&mut self, path: &str, bare: Option<&str>) -> Option<(&'d str, &'d DeValue<'d>)> {
        self.settable.insert(path.to_owned());
        self.settable.extend(bare.map(str::to_owned));
        let mut last = None;
        for (candidate, used) in self.all.iter().zip(&mut self.used) {
            // A dotted key such as `link.latency` matches every path that ends with it.
            let is_suffix = candidate.key.contains('.')
                && path.strip_suffix(candidate.key).is_some_and(|prefix| prefix.ends_with('.'));
            if candidate.key == path || is_suffix || Some(candidate.key) == bare {
                *used = true;
                last = Some((candidate.text.as_str(), &candidate.value));
            }
        }
        last
    }

    /// Returns whether an override sets a key inside the table at `path`.
    pub fn has_key_below(&self, path: &str) -> bool {
        self.all.iter().any(|candidate| {
            let rest = candidate.key.strip_prefix(path);
            rest.is_some_and(|rest| rest.starts_with('.'))
        })
    }

    /// Fails if an override matched no key.
    pub fn check_all_used(&self) -> Result<(), InvalidScenario> {
        let unused = self.all.iter().zip(&self.used).find(|(_, used)| !**used);
        let Some((unmatched, _)) = unused else {
            return Ok(());
        };
        let is_path = unmatched.key.contains('.');
        let candidates = self.settable.iter().map(String::as_str);
        let suggestions =
            nearest_words(unmatched.key, candidates.filter(|key| key.contains('.') == is_path));
        Err(SourceLocation::Override(&unmatched.text).error(format!(
            "the scenario has no key `{}` to set; the nearest are {suggestions}",
            unmatched.key
        )))
    }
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
        let spec_error =
            |problem: &str| SourceLocation::Whole.error(format!("the change `{spec}` {problem}"));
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

/// Returns the variants in `[variants.NAME]`, in the order of the file.
pub(super) fn variants(text: &str) -> Result<Vec<Variant>, InvalidScenario> {
    let document =
        DeTable::parse(text).map_err(|error| InvalidScenario::invalid_toml(text, &error))?;
    let Some(entry) = document.get_ref().get("variants") else {
        return Ok(Vec::new());
    };
    let format_error = |offset: usize| InvalidScenario {
        line: Some(line_of(text, offset)),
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
