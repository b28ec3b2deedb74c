//! Reads a scenario key whose value is a distribution of durations, such as
//! `{ exponential = { mean = "1h" } }`.

use toml::de::DeValue;

use super::{
    DISTRIBUTIONS, FoundValue, OverrideForms, TableReader, describe_value, join_path,
    parse_quantity,
};
use crate::scenario::parse::{InvalidScenario, SourceLocation};
use crate::scenario::suggestions::suggest;
use crate::scenario::{Dist, MeasuredTimes, SHAPE_MAX, SHAPE_MIN, SPREAD_MAX};

impl<'d> TableReader<'_, 'd> {
    /// Reads a distribution. A plain duration gives a constant one.
    pub fn dist(&mut self, key: &'static str) -> Result<Option<Dist>, InvalidScenario> {
        let Some(found) = self.find_value(key, self.override_forms) else {
            return Ok(None);
        };
        let DeValue::Table(table) = found.value else {
            let fixed = parse_quantity(found.value, "a duration such as \"90s\" or a distribution");
            return fixed
                .map(|duration| Some(Dist::Fixed(duration)))
                .map_err(|problem| self.error(found.location, key, &problem));
        };
        let mut entries = table.iter();
        let (Some((kind, parameters)), None) = (entries.next(), entries.next()) else {
            let problem = format!("must name one distribution, of {}", DISTRIBUTIONS.join(", "));
            return Err(self.error(found.location, key, &problem));
        };
        let location = self.context.locate(found.location, kind.span());
        let Some(kind) = DISTRIBUTIONS.into_iter().find(|name| name == kind.get_ref()) else {
            let suggestion = suggest(kind.get_ref(), DISTRIBUTIONS.into_iter());
            let problem =
                format!("names the unknown distribution `{}`; {suggestion}", kind.get_ref());
            return Err(self.error(location, key, &problem));
        };
        let inner = FoundValue { value: parameters.get_ref(), location };
        // The short form `{ trace = "FILE" }` has no table of parameters.
        if kind == "trace" && inner.value.is_str() {
            let file = inner.value.as_str().unwrap_or_default();
            return self.measured_dist(key, location, file, None).map(Some);
        }
        self.parameters(key, kind, inner)?.parse_dist(kind).map(Some)
    }

    /// Returns a reader for a distribution's parameters.
    fn parameters(
        &mut self,
        key: &'static str,
        kind: &'static str,
        found: FoundValue<'d>,
    ) -> Result<TableReader<'_, 'd>, InvalidScenario> {
        let DeValue::Table(table) = found.value else {
            let problem = format!(
                "must have the parameters of `{kind}` in braces, not {}",
                describe_value(found.value)
            );
            return Err(self.error(found.location, key, &problem));
        };
        Ok(TableReader {
            title: format!("the {kind} `{key}` of {}", self.title),
            path: join_path(&join_path(&self.path, key), kind),
            context: self.context,
            table: Some(table),
            location: found.location,
            override_forms: OverrideForms::Dotted,
            requested_keys: Vec::new(),
        })
    }

    /// Reads the parameters of this kind of distribution.
    fn parse_dist(mut self, kind: &'static str) -> Result<Dist, InvalidScenario> {
        let dist = match kind {
            "uniform" => {
                let low = self.require("low", Self::duration)?;
                let high = self.require("high", Self::nonzero_duration)?;
                if low > high {
                    return Err(self.error(self.location, "low", "must not be above `high`"));
                }
                Dist::Uniform { low, high }
            }
            "exponential" => {
                Dist::Exponential { mean: self.require("mean", Self::nonzero_duration)? }
            }
            "weibull" => Dist::Weibull {
                mean: self.require("mean", Self::nonzero_duration)?,
                shape: self
                    .require("shape", |keys, key| keys.number(key, SHAPE_MIN..=SHAPE_MAX))?,
            },
            "gamma" | "lognormal" => {
                let mean = self.require("mean", Self::nonzero_duration)?;
                let sd = self.require("sd", Self::duration)?;
                if sd.0.as_secs_f64() > SPREAD_MAX * mean.0.as_secs_f64() {
                    let problem = format!("must be at most {SPREAD_MAX} times `mean`");
                    return Err(self.error(self.location, "sd", &problem));
                }
                match kind {
                    "gamma" => Dist::Gamma { mean, sd },
                    _ => Dist::Lognormal { mean, sd },
                }
            }
            // The only remaining kind is "trace".
            _ => {
                let file = self.require("file", Self::text)?;
                let column = self.require("column", Self::text)?;
                let location = self.location;
                self.measured_dist("file", location, &file, Some(column))?
            }
        };
        self.finish().map(|()| dist)
    }

    /// Reads a distribution of measured durations from a trace file.
    fn measured_dist(
        &mut self,
        key: &'static str,
        location: SourceLocation<'d>,
        file: &str,
        column: Option<String>,
    ) -> Result<Dist, InvalidScenario> {
        let contents = self.context.read_file(file);
        let trace = match &contents {
            Ok(text) => {
                MeasuredTimes::read(text, column.as_deref()).map_err(|cause| cause.to_string())
            }
            Err(cause) => Err(format!("cannot be read: {cause}")),
        };
        let (trace, skipped) = trace.map_err(|cause| {
            self.error(location, key, &format!("needs the trace `{file}`, which {cause}"))
        })?;
        self.context.skipped_rows.extend(skipped.map(|note| format!("{file}: {note}")));
        Ok(Dist::Measured(trace))
    }
}
