//! Overrides of a scenario: `--set key=value`, sweeps over several values, and the variants defined
//! in a scenario.

use std::collections::BTreeSet;

use toml::de::{DeTable, DeValue};

use super::parse::{InvalidScenario, SourceLocation, line_of};
use super::suggestions::nearest_words;

/// Overrides, each of which must apply somewhere.
#[derive(Debug)]
pub(super) struct OverrideSet<'d> {
    all: &'d [ParsedOverride<'d>],
    used: Vec<bool>,
    /// Every key that could be overridden, with and without its path.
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
    /// Parses a key and its value, which need not be TOML.
    pub fn new((key, value): &'d (String, String)) -> Self {
        Self {
            key: key.trim(),
            text: format!("{key}={value}"),
            value: DeValue::parse(value.trim()).map_or_else(
                |_| DeValue::String(value.trim().into()),
                |value| value.into_inner(),
            ),
        }
    }
}

impl<'d> OverrideSet<'d> {
    /// The value that removes a key.
    pub const REMOVE: &'static str = "none";

    /// Creates a set of unused overrides.
    pub fn new(all: &'d [ParsedOverride<'d>]) -> Self {
        Self {
            all,
            used: vec![false; all.len()],
            settable: BTreeSet::new(),
        }
    }

    /// Returns the last override of `path`, or of the `bare` key in any table, with its text.
    pub fn find(&mut self, path: &str, bare: Option<&str>) -> Option<(&'d str, &'d DeValue<'d>)> {
        self.settable.insert(path.to_owned());
        self.settable.extend(bare.map(str::to_owned));
        let mut last = None;
        for (change, used) in self.all.iter().zip(&mut self.used) {
            // A dotted key such as `link.latency` matches every path that ends with it.
            let is_end = change.key.contains('.')
                && path
                    .strip_suffix(change.key)
                    .is_some_and(|prefix| prefix.ends_with('.'));
            if change.key == path || is_end || Some(change.key) == bare {
                *used = true;
                last = Some((change.text.as_str(), &change.value));
            }
        }
        last
    }

    /// Returns whether there is an override below `path`.
    pub fn has_key_below(&self, path: &str) -> bool {
        self.all.iter().any(|change| {
            let rest = change.key.strip_prefix(path);
            rest.is_some_and(|rest| rest.starts_with('.'))
        })
    }

    /// Refuses overrides that applied nowhere.
    pub fn check_all_used(&self) -> Result<(), InvalidScenario> {
        let lost = self.all.iter().zip(&self.used).find(|(_, used)| !**used);
        let Some((change, _)) = lost else {
            return Ok(());
        };
        let is_path = change.key.contains('.');
        let alike = self.settable.iter().map(String::as_str);
        let few = nearest_words(change.key, alike.filter(|key| key.contains('.') == is_path));
        Err(SourceLocation::Override(&change.text).error(format!(
            "the scenario has no key `{}` to set; the nearest are {few}",
            change.key
        )))
    }
}

/// Returns the runs of a sweep. Each spec is `key=value` or `key=one,another`; all values are combined, the last key
/// changing fastest. Commas within quotes, brackets and braces do not separate values.
///
/// # Errors
/// Fails if a spec has no key or no value, or there are more than [`RUNS_MAX`] runs.
pub fn sweep(specs: &[String]) -> Result<Vec<Vec<Override>>, InvalidScenario> {
    let mut runs: Vec<Vec<(String, String)>> = vec![Vec::new()];
    for spec in specs {
        let bad = |what: &str| SourceLocation::Whole.error(format!("the change `{spec}` {what}"));
        let (key, values) = spec
            .split_once('=')
            .ok_or_else(|| bad("must be written as key=value"))?;
        let (key, values) = (key.trim(), split_values(values));
        if key.is_empty() || values.iter().any(String::is_empty) {
            return Err(bad("lacks a key or a value"));
        }
        if runs.len() * values.len() > RUNS_MAX {
            return Err(bad("makes more than 1000 runs"));
        }
        runs = runs
            .iter()
            .flat_map(|run| {
                values.iter().map(|value| {
                    let change = (key.to_owned(), value.clone());
                    run.iter().cloned().chain([change]).collect()
                })
            })
            .collect();
    }
    Ok(runs)
}

/// Splits values at commas outside quotes, brackets and braces.
fn split_values(values: &str) -> Vec<String> {
    let mut all = vec![String::new()];
    let (mut depth, mut quote) = (0_i32, None);
    for letter in values.chars() {
        match (quote, letter) {
            (Some(open), _) if letter == open => quote = None,
            (None, '"' | '\'') => quote = Some(letter),
            (None, '[' | '{') => depth += 1,
            (None, ']' | '}') => depth -= 1,
            _ => {}
        }
        match (letter, quote, depth) {
            (',', None, 0) => all.push(String::new()),
            _ => all
                .iter_mut()
                .last()
                .into_iter()
                .for_each(|value| value.push(letter)),
        }
    }
    for value in &mut all {
        *value = value.trim().to_owned();
    }
    all
}

/// An override of a value in a scenario: key and new value.
pub type Override = (String, String);

/// A name with its overrides.
pub type Variant = (String, Vec<Override>);

/// Returns the variants in `[variants.NAME]`, in the order of the file.
pub(super) fn variants(text: &str) -> Result<Vec<Variant>, InvalidScenario> {
    let document =
        DeTable::parse(text).map_err(|error| InvalidScenario::invalid_toml(text, &error))?;
    let Some(entry) = document.get_ref().get("variants") else {
        return Ok(Vec::new());
    };
    let wrong = |at: usize| InvalidScenario {
        line: Some(line_of(text, at)),
        message:
            "variants are written as [variants.NAME] with a line `key = value` for each change"
                .to_owned(),
    };
    let table = entry.get_ref().as_table();
    let mut all = Vec::new();
    for (name, changes) in table.ok_or_else(|| wrong(entry.span().start))? {
        let table = changes.get_ref().as_table();
        let table = table.ok_or_else(|| wrong(changes.span().start))?;
        let at = name.span().start;
        all.push((at, (name.get_ref().to_string(), flatten(text, table))));
    }
    all.sort_by_key(|(at, _)| *at);
    Ok(all.into_iter().map(|(_, variant)| variant).collect())
}

/// Returns dotted keys and their values as written.
fn flatten(text: &str, table: &DeTable<'_>) -> Vec<(String, String)> {
    let mut flat = Vec::new();
    let mut open: Vec<(String, &DeTable<'_>)> = vec![(String::new(), table)];
    while let Some((path, table)) = open.pop() {
        for (key, value) in table {
            let path = format!("{path}{}", key.get_ref());
            let raw = text.get(value.span()).unwrap_or_default();
            match value.get_ref().as_table() {
                Some(inner) if !raw.starts_with('{') => open.push((format!("{path}."), inner)),
                _ => flat.push((value.span().start, (path, raw.to_owned()))),
            }
        }
    }
    flat.sort_by_key(|(at, _)| *at);
    flat.into_iter().map(|(_, change)| change).collect()
}

/// The maximum number of runs in a sweep. At a second each, they take about a quarter of an hour.
pub const RUNS_MAX: usize = 1_000;
