//! Sets task options by name, for the client libraries.

use std::fmt;
use std::str::FromStr;

use muster_proto::text::quantity::parse_cores;
use muster_proto::{Span, os_text};

use super::host_list::ExcludedNames;
use super::values::{
    SPECULATE_DEFAULT, parse_algorithm, parse_allocation, parse_gpus, parse_grace, parse_jobs,
    parse_memory, parse_multiple, parse_name, parse_named_url, parse_nodes, parse_resource,
    parse_time,
};
use super::{InvalidOption, TaskOptions};
use crate::arguments::Shell;

/// The value of an option, as a library client gives it.
#[derive(Clone, Debug, PartialEq)]
pub enum OptionValue {
    /// A string in command-line syntax.
    Text(String),
    /// A number. Sizes are bytes, and times are seconds.
    Number(f64),
    /// A boolean switch.
    Flag(bool),
    /// A name and its value, such as an environment variable, or an input's name and its path.
    Named(String, String),
}

/// Why a value was rejected. Converted to an `InvalidOption` together with the option's name.
enum SetError {
    Unknown,
    Type(&'static str),
    Value(String),
}

impl TaskOptions {
    /// Sets the `muster submit` option called `name`, which may use dashes or underscores. For a
    /// repeatable option, appends the value.
    ///
    /// # Errors
    /// Fails if there is no such option, or the value is invalid.
    pub fn set(&mut self, name: &str, value: &OptionValue) -> Result<(), InvalidOption> {
        let to_error = |error| {
            let name = name.to_owned();
            match error {
                SetError::Unknown => InvalidOption::Unknown(name),
                SetError::Type(expected_type) => {
                    InvalidOption::Type { name, wanted: expected_type }
                }
                SetError::Value(reason) => {
                    let value = value.to_string();
                    InvalidOption::Value { name, value, reason }
                }
            }
        };
        self.set_field(&name.replace('-', "_"), value).map_err(to_error)
    }

    fn set_field(&mut self, name: &str, value: &OptionValue) -> Result<(), SetError> {
        match name {
            "input" => self.input.push(value.path_and_name()?),
            "exclude_input" => self.exclude_input.push(value.text()?),
            "unpack" => self.unpack.push(value.path_and_name()?),
            "software" => self.software = Some(value.text()?),
            "url" => self.url.push(value.named_url()?),
            "piece" => self.piece.push(value.path_and_name()?),
            "output" => self.output.push(value.text()?),
            "output_on_success" => self.output_on_success.push(value.text()?),
            "output_on_failure" => self.output_on_failure.push(value.text()?),
            "output_at_site" => self.output_at_site.push(value.text()?),
            "output_to" => {
                self.output_to.push(super::split_output_to(&value.name_and_destination()?)?)
            }
            "checkpoint" => self.checkpoint.push(value.text()?),
            "checkpoint_every" => self.checkpoint_every = Some(value.time(parse_time)?),
            "allow_unchanged" => self.allow_unchanged = value.flag()?,
            "in_place" => self.in_place = value.flag()?,
            "sandbox" => self.sandbox = value.flag()?,
            "output_dir" => self.output_dir = Some(value.text()?),
            "cores" => self.cores_milli = Some(value.cores_milli()?),
            "memory" => self.memory_bytes = value.bytes()?,
            "disk" => self.disk_bytes = value.bytes()?,
            "gpus" => self.gpus = parse_gpus(&value.number()?)?,
            "nodes" => self.nodes = parse_nodes(&value.number()?)?,
            "resource" => {
                let (name, amount) = value.named_amount()?;
                self.resource.set(&name, amount);
            }
            "allocation" => self.allocation = parse_allocation(&value.text()?)?,
            "time_limit" => self.time_limit = Some(value.time(parse_time)?),
            "grace" => self.grace = Some(value.time(parse_grace)?),
            "jobs" => self.jobs = Some(parse_jobs(&value.number()?)?),
            "delay" => self.delay = Some(value.time(parse_time)?),
            "feature" => self.feature.push(parse_name(&value.text()?)?),
            "keep_failed" => self.keep_failed = Some(value.time(parse_time)?),
            "priority" => self.priority = value.integer("from -2147483648 to 2147483647")?,
            "retries" => self.retries = value.integer("from 0 to 65535")?,
            "category" => self.category = Some(value.text()?),
            "fast_abort" => self.fast_abort_percent = Some(parse_multiple(&value.number()?)?),
            "speculate" => self.speculate_percent = value.speculation_percent()?,
            "side_effects" => self.side_effects = value.flag()?,
            "algorithm" => self.algorithm = Some(parse_algorithm(&value.text()?)?),
            "prefer" => self.prefer.push(value.text()?),
            "exclude" => self.exclude.extend(ExcludedNames::parse(&value.text()?)?.0),
            "env" => self.env.push(value.variable()?),
            "env_all" => self.env_all = value.flag()?,
            "shell" => self.shell = Shell::parse(&value.text()?)?,
            _ => return Err(SetError::Unknown),
        }
        Ok(())
    }
}

impl OptionValue {
    fn text(&self) -> Result<String, SetError> {
        let OptionValue::Text(text) = self else {
            return Err(SetError::Type("a text"));
        };
        Ok(text.clone())
    }

    fn flag(&self) -> Result<bool, SetError> {
        let OptionValue::Flag(is_set) = self else {
            return Err(SetError::Type("a switch, without a value"));
        };
        Ok(*is_set)
    }

    /// Converts the value to command-line syntax, appending `unit` to a number.
    fn with_unit(&self, unit: &str, expected_type: &'static str) -> Result<String, SetError> {
        match self {
            OptionValue::Text(text) => Ok(text.clone()),
            // Adding zero removes the sign of a negative zero.
            OptionValue::Number(number) => Ok(format!("{}{unit}", number + 0.0)),
            OptionValue::Flag(_) | OptionValue::Named(..) => Err(SetError::Type(expected_type)),
        }
    }

    fn number(&self) -> Result<String, SetError> {
        self.with_unit("", "a number")
    }

    fn integer<T: FromStr>(&self, range: &str) -> Result<T, SetError> {
        const WANTED: &str = "a whole number";
        if matches!(self, OptionValue::Number(number) if number.fract() != 0.0) {
            return Err(SetError::Type(WANTED));
        }
        let parsed = self.with_unit("", WANTED)?.trim().parse();
        parsed.map_err(|_| SetError::Value(format!("expected {WANTED} {range}")))
    }

    fn cores_milli(&self) -> Result<u32, SetError> {
        // Unlike the command line, libraries may pass 0 for a task that occupies no core.
        if matches!(self, OptionValue::Number(cores) if (0.0..0.001).contains(cores)) {
            return Ok(0);
        }
        Ok(parse_cores(&self.number()?).map_err(|error| error.to_string())?)
    }

    fn bytes(&self) -> Result<u64, SetError> {
        let text = self.with_unit("B", "a number of bytes, or a string such as \"4G\"")?;
        Ok(parse_memory(&text)?)
    }

    fn time(&self, parse: fn(&str) -> Result<Span, String>) -> Result<Span, SetError> {
        let text = self.with_unit("s", "a number of seconds, or a string such as \"1h30m\"")?;
        Ok(parse(&text)?)
    }

    fn speculation_percent(&self) -> Result<Option<u32>, SetError> {
        let multiple = match self {
            OptionValue::Flag(false) => return Ok(None),
            OptionValue::Flag(true) => SPECULATE_DEFAULT.to_owned(),
            OptionValue::Text(_) | OptionValue::Number(_) | OptionValue::Named(..) => {
                self.number()?
            }
        };
        Ok(Some(parse_multiple(&multiple)?))
    }

    fn name_and_destination(&self) -> Result<String, SetError> {
        if let OptionValue::Named(name, destination) = self {
            return Ok(format!("{name}={destination}"));
        }
        self.text()
    }

    fn path_and_name(&self) -> Result<String, SetError> {
        if let OptionValue::Named(name, path) = self {
            return Ok(format!("{path}={name}"));
        }
        self.text()
    }

    fn named_url(&self) -> Result<(String, String), SetError> {
        if let OptionValue::Named(name, url) = self {
            return Ok((name.clone(), url.clone()));
        }
        Ok(parse_named_url(&self.text()?)?)
    }

    fn named_amount(&self) -> Result<(String, u32), SetError> {
        if let OptionValue::Named(name, amount) = self {
            return Ok(parse_resource(&format!("{name}={amount}"))?);
        }
        Ok(parse_resource(&self.text()?)?)
    }

    fn variable(&self) -> Result<String, SetError> {
        let OptionValue::Named(name, value) = self else {
            return self.text();
        };
        if name.is_empty() || name.contains('=') {
            let reason = "a variable cannot be set unless it has a name without =";
            return Err(SetError::Value(reason.to_owned()));
        }
        Ok(format!("{name}={value}"))
    }
}

impl fmt::Display for OptionValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // Show only the name of a `Named` value, because a variable's value may be a secret.
            OptionValue::Text(text) | OptionValue::Named(text, _) => {
                write!(f, "{:?}", os_text::display(text))
            }
            OptionValue::Number(number) => write!(f, "{number}"),
            OptionValue::Flag(is_set) => write!(f, "{is_set}"),
        }
    }
}

impl From<String> for SetError {
    fn from(reason: String) -> SetError {
        SetError::Value(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::OptionValue::{Flag, Number};
    use super::*;

    #[test]
    fn numbers_use_base_units_and_strings_use_cli_syntax() {
        let memory = |value| set("memory", &value).unwrap().memory_bytes;
        assert_eq!(memory(Number(4096.0)), 4096);
        // On the command line, a size without a unit is in MiB.
        assert_eq!(memory(text("4096")), 4 << 30);
        assert_eq!(memory(text("4G")), 4 << 30);
        assert_eq!(memory(text("2 GB")), 2_000_000_000);
        let limit = |value| set("time-limit", &value).unwrap().time_limit;
        assert_eq!(limit(Number(0.25)), Some(Span::millis(250)));
        assert_eq!(limit(text("1:30")), Some(Span::secs(90)));
        assert_eq!(set("grace", &Number(0.0)).unwrap().grace, Some(Span::ZERO));
    }

    #[test]
    fn invalid_value_error_names_the_option() {
        for (name, value) in [
            ("memory", Number(-1.0)),
            ("memory", Number(f64::NAN)),
            ("disk", Flag(true)),
            ("time_limit", Number(0.0)),
            ("delay", Number(f64::INFINITY)),
            ("cores", text("0")),
            ("gpus", Number(1.5)),
            ("gpus", Number(0.0001)),
            ("resource", text("matlab=0")),
            ("resource", text("gpus=1")),
            ("retries", Number(65_536.0)),
            ("priority", Number(0.5)),
            ("feature", text("two words")),
            ("speculate", Number(0.5)),
            ("in_place", text("no")),
            ("colour", text("red")),
        ] {
            let error = set(name, &value).unwrap_err().to_string();
            assert!(error.contains(name), "{error}");
        }
    }

    fn set(name: &str, value: &OptionValue) -> Result<TaskOptions, InvalidOption> {
        let mut options = TaskOptions::default();
        options.set(name, value).map(|()| options)
    }

    fn text(text: &str) -> OptionValue {
        OptionValue::Text(text.to_owned())
    }
}
