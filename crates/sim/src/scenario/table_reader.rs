//! Reads one TOML table of a scenario, key by key.
//!
//! The caller requests each allowed key with its type and bounds. [`TableReader::finish`] then
//! rejects any key that was not requested, and suggests the most similar known key. An override
//! from the command line, such as `--set link.latency=1ms`, replaces the value in the file.

mod distributions;

use std::ops::RangeInclusive;
use std::str::FromStr;

use muster_proto::Span;
use toml::Spanned;
use toml::de::{DeString, DeTable, DeValue};

use super::job_list::{self, JobKind, JobList};
use super::overrides::OverrideSet;
use super::parse::{InvalidScenario, LoadContext, SourceLocation};
use super::suggestions::{is_likely_typo, suggest};
use super::validate::{Reference, ReferenceKind};
use super::{Bytes, DailyHours, Dist, Duration, HostTimes, Rate};

/// Reads the keys of one TOML table, and remembers which keys were requested.
#[derive(Debug)]
pub(super) struct TableReader<'r, 'd> {
    context: &'r mut LoadContext<'d>,
    table: Option<&'d DeTable<'d>>,
    location: SourceLocation<'d>,
    /// The table's name in error messages.
    title: String,
    /// The table's dotted path, such as `pool.condor`, by which overrides refer to it. Empty for
    /// the top-level table.
    path: String,
    /// Which forms of override apply to this table.
    override_forms: OverrideForms,
    requested_keys: Vec<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OverrideForms {
    /// Overrides apply with or without a path, for example `latency=1ms`.
    Bare,
    /// Only overrides with a path apply, for example `link.latency=1ms`.
    Dotted,
}

/// A value with its location.
#[derive(Clone, Copy, Debug)]
struct FoundValue<'d> {
    value: &'d DeValue<'d>,
    location: SourceLocation<'d>,
}

impl<'r, 'd> TableReader<'r, 'd> {
    /// Creates a reader for the whole scenario.
    pub fn root(load_context: &'r mut LoadContext<'d>, table: &'d DeTable<'d>) -> Self {
        Self {
            context: load_context,
            table: Some(table),
            location: SourceLocation::Whole,
            title: "the scenario".to_owned(),
            path: String::new(),
            override_forms: OverrideForms::Bare,
            requested_keys: Vec::new(),
        }
    }

    /// Reads a mandatory key with the accessor `get`.
    ///
    /// # Errors
    /// Fails if the key is missing.
    pub fn require<T>(
        &mut self,
        key: &'static str,
        get: impl FnOnce(&mut Self, &'static str) -> Result<Option<T>, InvalidScenario>,
    ) -> Result<T, InvalidScenario> {
        match get(self, key)? {
            Some(value) => Ok(value),
            None => Err(self.missing_key_error(key, &format!("lacks the key `{key}`"))),
        }
    }

    pub fn text(&mut self, key: &'static str) -> Result<Option<String>, InvalidScenario> {
        self.get(key, |value| match value.as_str() {
            Some(text) => Ok(text.to_owned()),
            None => Err(format!("must be a quoted string, not {}", describe_value(value))),
        })
    }

    /// Reads the name of a process or site, short enough to be part of a worker's name.
    pub fn name(&mut self, key: &'static str) -> Result<Option<String>, InvalidScenario> {
        self.get(key, |value| match value.as_str() {
            Some(name) if is_name(name) => Ok(name.to_owned()),
            _ => Err(format!(
                "must be a name of 1 to {NAME_BYTES_MAX} letters, digits, dots, \
                 dashes and underscores, no dot or dash in front, not {}",
                describe_value(value)
            )),
        })
    }

    /// Reads a name that refers to another table, and records it for later validation.
    pub fn reference(
        &mut self,
        key: &'static str,
        kind: ReferenceKind,
    ) -> Result<Option<String>, InvalidScenario> {
        let Some(found) = self.find_value(key, self.override_forms) else {
            return Ok(None);
        };
        let Some(name) = found.value.as_str() else {
            let problem = format!("must be a name in quotes, not {}", describe_value(found.value));
            return Err(self.error(found.location, key, &problem));
        };
        self.context.references.push(Reference {
            location: found.location,
            origin: format!("`{key}` of {}", self.title),
            kind,
            name: name.to_owned(),
        });
        Ok(Some(name.to_owned()))
    }

    pub fn integer(
        &mut self,
        key: &'static str,
        bounds: RangeInclusive<i64>,
    ) -> Result<Option<i64>, InvalidScenario> {
        self.get(key, |value| {
            parse_integer(value).filter(|n| bounds.contains(n)).ok_or_else(|| {
                let min = bounds.start();
                let max = bounds.end();
                format!("must be a whole number from {min} to {max}, not {}", describe_value(value))
            })
        })
    }

    pub fn count(
        &mut self,
        key: &'static str,
        bounds: RangeInclusive<u32>,
    ) -> Result<Option<u32>, InvalidScenario> {
        let bounds = i64::from(*bounds.start())..=i64::from(*bounds.end());
        let count = self.integer(key, bounds)?;
        Ok(count.and_then(|count| u32::try_from(count).ok()))
    }

    pub fn number(
        &mut self,
        key: &'static str,
        bounds: RangeInclusive<f64>,
    ) -> Result<Option<f64>, InvalidScenario> {
        self.get(key, |value| {
            parse_number(value).filter(|n| bounds.contains(n)).ok_or_else(|| {
                let min = bounds.start();
                let max = bounds.end();
                format!("must be a number from {min} to {max}, not {}", describe_value(value))
            })
        })
    }

    pub fn duration(&mut self, key: &'static str) -> Result<Option<Duration>, InvalidScenario> {
        self.get(key, |value| parse_quantity(value, Duration::EXAMPLE))
    }

    /// Reads a duration above zero.
    pub fn nonzero_duration(
        &mut self,
        key: &'static str,
    ) -> Result<Option<Duration>, InvalidScenario> {
        self.get(key, |value| match parse_quantity(value, Duration::EXAMPLE)? {
            zero if zero == Duration::default() => {
                Err(format!("must be longer than 0, and is {}", describe_value(value)))
            }
            duration => Ok(duration),
        })
    }

    /// Reads a distribution with a mean above zero, so that repeated events make progress.
    pub fn nonzero_dist(&mut self, key: &'static str) -> Result<Option<Dist>, InvalidScenario> {
        let location = self.location_of(key);
        match self.dist(key)? {
            Some(zero) if zero.mean() < MEAN_MIN => {
                Err(self.error(location, key, "must be 1ms or longer on average"))
            }
            other => Ok(other),
        }
    }

    pub fn bytes(&mut self, key: &'static str) -> Result<Option<Bytes>, InvalidScenario> {
        self.get(key, parse_bytes)
    }

    /// Reads a list of non-zero file sizes.
    pub fn file_sizes(&mut self, key: &'static str) -> Result<Option<Vec<Bytes>>, InvalidScenario> {
        self.get(key, |value| {
            let files = value
                .as_array()
                .filter(|files| files.len() < muster_proto::limits::FILES_PER_TASK_MAX)
                .ok_or_else(|| {
                    format!(
                        "must be a list such as [\"64MiB\", \"2KiB\"], not {}",
                        describe_value(value)
                    )
                })?;
            files
                .iter()
                .map(|file| match parse_bytes(file.get_ref())? {
                    Bytes(0) => Err("must hold lengths above 0".to_owned()),
                    length => Ok(length),
                })
                .collect()
        })
    }

    /// Reads a bandwidth.
    pub fn rate(&mut self, key: &'static str) -> Result<Option<Rate>, InvalidScenario> {
        self.get(key, |value| parse_quantity(value, Rate::EXAMPLE))
    }

    /// Reads a string that must be one of `choices`.
    pub fn one_of<T: Copy>(
        &mut self,
        key: &'static str,
        choices: &[(T, &'static str)],
    ) -> Result<Option<T>, InvalidScenario> {
        self.get(key, |value| {
            let chosen = choices.iter().find(|(_, name)| value.as_str() == Some(name));
            chosen.map(|(choice, _)| *choice).ok_or_else(|| {
                let names: Vec<&str> = choices.iter().map(|(_, name)| *name).collect();
                format!("must be one of {}, not {}", names.join(", "), describe_value(value))
            })
        })
    }

    pub fn boolean(&mut self, key: &'static str) -> Result<Option<bool>, InvalidScenario> {
        self.get(key, |value| {
            value
                .as_bool()
                .ok_or_else(|| format!("must be true or false, not {}", describe_value(value)))
        })
    }

    /// Reads a string, or a list of strings.
    pub fn texts(&mut self, key: &'static str) -> Result<Option<Vec<String>>, InvalidScenario> {
        let text = |value: &DeValue<'_>| {
            value
                .as_str()
                .map(str::to_owned)
                .ok_or_else(|| format!("must have names in quotes, not {}", describe_value(value)))
        };
        self.get(key, |value| match value.as_array() {
            Some(all) => all.iter().map(|element| text(element.get_ref())).collect(),
            None => Ok(vec![text(value)?]),
        })
    }

    /// Reads a table of durations with any keys.
    pub fn durations(
        &mut self,
        key: &'static str,
    ) -> Result<Option<Vec<(String, Duration)>>, InvalidScenario> {
        self.get(key, |value| {
            let table = value.as_table().ok_or("must be a table such as { align = \"5min\" }")?;
            let entries = table.iter().map(|(name, duration)| {
                Ok((
                    name.get_ref().to_string(),
                    parse_quantity(duration.get_ref(), Duration::EXAMPLE)?,
                ))
            });
            entries.collect()
        })
    }

    /// Parses the string value of `key` as a job list.
    pub fn inline_jobs(
        &mut self,
        key: &'static str,
        defaults: &JobKind,
    ) -> Result<Option<JobList>, InvalidScenario> {
        self.get(key, |value| {
            job_list::read(key, value.as_str().unwrap_or_default(), defaults)
                .map_err(|cause| cause.to_string())
        })
    }

    /// Reads the list of jobs in the file that `key` names.
    pub fn jobs(
        &mut self,
        key: &'static str,
        defaults: &JobKind,
    ) -> Result<Option<JobList>, InvalidScenario> {
        let Some(file) = self.text(key)? else {
            return Ok(None);
        };
        let jobs = match self.context.read_file(&file) {
            Ok(text) => job_list::read(&file, &text, defaults).map_err(|cause| cause.to_string()),
            Err(cause) => Err(format!("cannot be read: {cause}")),
        };
        let jobs = jobs.map_err(|cause| {
            let problem = format!("needs the jobs from `{file}`, which {cause}");
            self.error(self.location, key, &problem)
        });
        jobs.map(Some)
    }

    /// Reads host availability from the file that `key` names.
    pub fn host_times(&mut self, key: &'static str) -> Result<Option<HostTimes>, InvalidScenario> {
        let Some(file) = self.text(key)? else {
            return Ok(None);
        };
        let hosts = match self.context.read_file(&file) {
            Ok(text) => HostTimes::read(&text).map_err(|cause| cause.to_string()),
            Err(cause) => Err(format!("cannot be read: {cause}")),
        };
        let (hosts, skipped) = hosts.map_err(|cause| {
            let problem = format!("needs the hosts from `{file}`, which {cause}");
            self.error(self.location, key, &problem)
        })?;
        self.context.skipped_rows.extend(skipped.map(|note| format!("{file}: {note}")));
        Ok(Some(hosts))
    }

    /// Reads hours of the day.
    pub fn daily_hours(
        &mut self,
        key: &'static str,
    ) -> Result<Option<DailyHours>, InvalidScenario> {
        self.get(key, |value| value.as_str().unwrap_or_default().parse())
    }

    /// Returns a reader for the table under `key`, which is empty if there is none.
    pub fn table(&mut self, key: &'static str) -> Result<TableReader<'_, 'd>, InvalidScenario> {
        self.table_or_word(key, None)
    }

    /// Like `table`, but also accepts the string `word` in place of an empty table.
    pub fn table_or_word(
        &mut self,
        key: &'static str,
        word: Option<&str>,
    ) -> Result<TableReader<'_, 'd>, InvalidScenario> {
        let found = self.find_value(key, OverrideForms::Dotted);
        let (table, location) = match found.map(|found| (found.value, found.location)) {
            None => (None, self.location),
            Some((DeValue::Table(table), location)) => (Some(table), location),
            Some((DeValue::String(text), location)) if word == Some(text) => (None, location),
            Some((other, location)) => {
                let or_word = word.map(|word| format!(" or {word:?}")).unwrap_or_default();
                let problem = format!("must be a table{or_word}, not {}", describe_value(other));
                return Err(self.error(location, key, &problem));
            }
        };
        Ok(TableReader {
            title: if self.path.is_empty() {
                format!("[{key}]")
            } else {
                format!("`{key}` of {}", self.title)
            },
            path: join_path(&self.path, key),
            context: self.context,
            table,
            location,
            override_forms: OverrideForms::Bare,
            requested_keys: Vec::new(),
        })
    }

    /// Returns whether the table under `key` is in the file or in an override.
    pub fn has(&mut self, key: &'static str) -> bool {
        let path = join_path(&self.path, key);
        self.find_value(key, OverrideForms::Dotted).is_some()
            || self.context.overrides.has_key_below(&path)
    }

    /// Calls `read` for each `[[key]]` table. `label` is the key that identifies a table in
    /// overrides. For example, with the label `name`, `pool.condor` is the pool named `condor`.
    pub fn each<T>(
        &mut self,
        key: &'static str,
        label: &'static str,
        mut read: impl FnMut(TableReader<'_, 'd>) -> Result<T, InvalidScenario>,
    ) -> Result<Vec<T>, InvalidScenario> {
        self.requested_keys.push(key);
        let Some((location, value)) = self.find_in_file(key) else {
            return Ok(Vec::new());
        };
        let entries = value.as_array().map(|entries| entries.iter());
        let problem = format!("must be written as [[{key}]], once for each");
        let mut items = Vec::new();
        for entry in entries.ok_or_else(|| self.error(location, key, &problem))? {
            let DeValue::Table(table) = entry.get_ref() else {
                return Err(self.error(location, key, &problem));
            };
            let name = table.get(label).and_then(|name| name.get_ref().as_str());
            let location = self.context.locate(location, entry.span());
            self.context.entry_locations.push((key, location));
            items.push(read(TableReader {
                title: name.map_or_else(|| format!("[[{key}]]"), |name| format!("{key} `{name}`")),
                path: join_path(key, name.unwrap_or_default()),
                context: self.context,
                table: Some(table),
                location,
                override_forms: OverrideForms::Bare,
                requested_keys: Vec::new(),
            })?);
        }
        Ok(items)
    }

    /// Reads those `known` keys that are present, as numbers. This is for `[claims]`, the table of
    /// published results.
    pub fn numbers(
        &mut self,
        known: &[&'static str],
    ) -> Result<Vec<(String, f64)>, InvalidScenario> {
        let mut values = Vec::new();
        for key in known {
            if let Some(number) = self.number(key, 0.0..=CLAIM_MAX)? {
                values.push(((*key).to_owned(), number));
            }
        }
        Ok(values)
    }

    /// Consumes the reader. Fails if the table has a key that was not requested.
    pub fn finish(self) -> Result<(), InvalidScenario> {
        self.reject_unknown_keys()
    }

    /// Fails if the table has a key that was not requested.
    pub fn reject_unknown_keys(&self) -> Result<(), InvalidScenario> {
        match self.unknown_keys().next() {
            None => Ok(()),
            Some(key) => Err(self.unknown_key_error(key)),
        }
    }

    /// Creates an error about this table as a whole.
    pub fn table_error(&self, problem: &str) -> InvalidScenario {
        self.location.error(format!("{} {problem}", self.title))
    }

    /// Returns the error for a scenario without any `[[key]]` table.
    pub fn missing_table_error(&self, key: &'static str) -> InvalidScenario {
        self.missing_key_error(key, &format!("needs at least one [[{key}]]"))
    }

    /// Accepts a key that is read elsewhere.
    pub fn ignore(&mut self, key: &'static str) {
        self.requested_keys.push(key);
    }

    fn get<T>(
        &mut self,
        key: &'static str,
        read: impl FnOnce(&DeValue<'_>) -> Result<T, String>,
    ) -> Result<Option<T>, InvalidScenario> {
        match self.find_value(key, self.override_forms) {
            None => Ok(None),
            Some(found) => read(found.value)
                .map(Some)
                .map_err(|problem| self.error(found.location, key, &problem)),
        }
    }

    /// Returns the value from an override, or else from the file. The override `key=none` removes
    /// the value.
    fn find_value(&mut self, key: &'static str, forms: OverrideForms) -> Option<FoundValue<'d>> {
        self.requested_keys.push(key);
        // `[claims]` holds published results to compare with. An override without a path, such as
        // `workers=10`, must not change them.
        let bare = (forms == OverrideForms::Bare && self.path != "claims").then_some(key);
        match self.context.overrides.find(&join_path(&self.path, key), bare) {
            Some((text, value)) => {
                Some(FoundValue { value, location: SourceLocation::Override(text) })
                    .filter(|found| found.value.as_str() != Some(OverrideSet::REMOVE))
            }
            None => self.find_in_file(key).map(|(location, value)| FoundValue { value, location }),
        }
    }

    fn location_of(&mut self, key: &'static str) -> SourceLocation<'d> {
        self.find_value(key, self.override_forms).map_or(self.location, |found| found.location)
    }

    fn find_in_file(&self, key: &str) -> Option<(SourceLocation<'d>, &'d DeValue<'d>)> {
        let value = self.table?.get(key)?;
        Some((self.context.locate(self.location, value.span()), value.get_ref()))
    }

    fn unknown_keys(&self) -> impl Iterator<Item = &'d Spanned<DeString<'d>>> {
        let keys = self.table.map(|table| table.keys());
        keys.into_iter()
            .flatten()
            .filter(|key| !self.requested_keys.contains(&key.get_ref().as_ref()))
    }

    /// Returns the error for a missing or misspelled `key`.
    fn missing_key_error(&self, key: &'static str, problem: &str) -> InvalidScenario {
        let typo = self.unknown_keys().find(|found| is_likely_typo(found.get_ref(), key));
        match typo {
            Some(typo) => self.unknown_key_error(typo),
            None => self.table_error(problem),
        }
    }

    fn unknown_key_error(&self, key: &Spanned<DeString<'_>>) -> InvalidScenario {
        let suggestion = suggest(key.get_ref(), self.requested_keys.iter().copied());
        self.context.locate(self.location, key.span()).error(format!(
            "{} has no key `{}`; {suggestion}",
            self.title,
            key.get_ref()
        ))
    }

    fn error(&self, location: SourceLocation<'_>, key: &str, problem: &str) -> InvalidScenario {
        location.error(format!("`{key}` of {} {problem}", self.title))
    }
}

fn join_path(path: &str, key: &str) -> String {
    match path {
        "" => key.to_owned(),
        path => format!("{path}.{key}"),
    }
}

fn is_name(name: &str) -> bool {
    muster_proto::peer::is_name(name) && name.len() <= NAME_BYTES_MAX && name != OverrideSet::REMOVE
}

fn parse_quantity<T: FromStr>(value: &DeValue<'_>, expected: &str) -> Result<T, String>
where
    T::Err: std::fmt::Display,
{
    match value.as_str() {
        Some(text) => text.parse().map_err(|cause: T::Err| cause.to_string()),
        None => Err(format!("must be {expected}, not {}", describe_value(value))),
    }
}

fn parse_bytes(value: &DeValue<'_>) -> Result<Bytes, String> {
    match parse_integer(value) {
        Some(plain) => {
            plain.to_string().parse().map_err(|cause: super::InvalidQuantity| cause.to_string())
        }
        None => parse_quantity(value, Bytes::EXAMPLE),
    }
}

fn parse_integer(value: &DeValue<'_>) -> Option<i64> {
    let integer = value.as_integer()?;
    i64::from_str_radix(integer.as_str(), integer.radix()).ok()
}

fn parse_number(value: &DeValue<'_>) -> Option<f64> {
    let float = value.as_float().and_then(|float| float.as_str().parse().ok());
    float.or_else(|| parse_integer(value).map(|whole| whole as f64))
}

/// Formats a value for error messages.
fn describe_value(value: &DeValue<'_>) -> String {
    match value {
        DeValue::String(text) => format!("{text:?}"),
        DeValue::Integer(integer) => integer.to_string(),
        DeValue::Float(float) => float.to_string(),
        DeValue::Boolean(boolean) => boolean.to_string(),
        DeValue::Datetime(_) => "a date".to_owned(),
        DeValue::Array(_) => "a list".to_owned(),
        DeValue::Table(_) => "a table".to_owned(),
    }
}

/// The names of the supported distributions.
const DISTRIBUTIONS: [&str; 6] =
    ["uniform", "exponential", "weibull", "gamma", "lognormal", "trace"];
/// Minimum mean interval between repeated events, so that simulated time advances. Real intervals
/// are longer.
const MEAN_MIN: Span = Span::millis(1);
/// Maximum value in `[claims]`, the table of published results. It is above any reported value, and
/// small enough to be an exact integer in an `f64`.
const CLAIM_MAX: f64 = 1e15;
/// The maximum length of a name. A worker's name, such as `campus12-condor-345678`, must have space
/// for a site name, a pool name and two numbers.
const NAME_BYTES_MAX: usize = 24;
/// The longest site number (5 digits) plus the longest worker number (8 digits).
const DIGITS_MAX: usize = 5 + 8;
// Two names, two numbers and two dashes must fit in a worker's name.
const _: () = assert!(2 * NAME_BYTES_MAX + DIGITS_MAX + 2 <= muster_proto::limits::NAME_BYTES_MAX);
