//! Reads distributions of times.

use toml::de::DeValue;

use super::{
    DISTRIBUTIONS, FoundValue, OverrideReach, TableReader, describe_value, join_path,
    parse_quantity,
};
use crate::scenario::parse::{InvalidScenario, SourceLocation};
use crate::scenario::suggestions::suggest;
use crate::scenario::{Dist, MeasuredTimes, SHAPE_MAX, SHAPE_MIN, SPREAD_MAX};

impl<'d> TableReader<'_, 'd> {
    /// Reads a distribution.
    pub fn dist(&mut self, key: &'static str) -> Result<Option<Dist>, InvalidScenario> {
        let Some(found) = self.find_value(key, self.reach) else {
            return Ok(None);
        };
        let DeValue::Table(table) = found.value else {
            let fixed = parse_quantity(found.value, "a duration such as \"90s\" or a distribution");
            return fixed
                .map(|always| Some(Dist::Fixed(always)))
                .map_err(|complaint| self.error(found.location, key, &complaint));
        };
        let mut entries = table.iter();
        let (Some((kind, parameters)), None) = (entries.next(), entries.next()) else {
            let complaint = format!(
                "must name one distribution, of {}",
                DISTRIBUTIONS.join(", ")
            );
            return Err(self.error(found.location, key, &complaint));
        };
        let location = self.reader.locate(found.location, kind.span());
        let Some(kind) = DISTRIBUTIONS
            .into_iter()
            .find(|known| known == kind.get_ref())
        else {
            let advice = suggest(kind.get_ref(), DISTRIBUTIONS.into_iter());
            let complaint = format!(
                "names the unknown distribution `{}`; {advice}",
                kind.get_ref()
            );
            return Err(self.error(location, key, &complaint));
        };
        let inner = FoundValue {
            value: parameters.get_ref(),
            location,
        };
        if kind == "trace" && inner.value.is_str() {
            let file = inner.value.as_str().unwrap_or_default();
            return self.measured_dist(key, location, file, None).map(Some);
        }
        self.parameters(key, kind, inner)?
            .parse_dist(kind)
            .map(Some)
    }

    /// Returns a reader for a distribution's parameters.
    fn parameters(
        &mut self,
        key: &'static str,
        kind: &'static str,
        found: FoundValue<'d>,
    ) -> Result<TableReader<'_, 'd>, InvalidScenario> {
        let DeValue::Table(table) = found.value else {
            let complaint = format!(
                "must have the parameters of `{kind}` in braces, not {}",
                describe_value(found.value)
            );
            return Err(self.error(found.location, key, &complaint));
        };
        Ok(TableReader {
            title: format!("the {kind} `{key}` of {}", self.title),
            path: join_path(&join_path(&self.path, key), kind),
            reader: self.reader,
            table: Some(table),
            location: found.location,
            reach: OverrideReach::Dotted,
            known_keys: Vec::new(),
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
            "exponential" => Dist::Exponential {
                mean: self.require("mean", Self::nonzero_duration)?,
            },
            "weibull" => Dist::Weibull {
                mean: self.require("mean", Self::nonzero_duration)?,
                shape: self
                    .require("shape", |keys, key| keys.number(key, SHAPE_MIN..=SHAPE_MAX))?,
            },
            "gamma" | "lognormal" => {
                let mean = self.require("mean", Self::nonzero_duration)?;
                let sd = self.require("sd", Self::duration)?;
                if sd.0.as_secs_f64() > SPREAD_MAX * mean.0.as_secs_f64() {
                    let complaint = format!("must be at most {SPREAD_MAX} times `mean`");
                    return Err(self.error(self.location, "sd", &complaint));
                }
                match kind {
                    "gamma" => Dist::Gamma { mean, sd },
                    _ => Dist::Lognormal { mean, sd },
                }
            }
            _ => {
                let file = self.require("file", Self::text)?;
                let column = self.require("column", Self::text)?;
                let place = self.location;
                self.measured_dist("file", place, &file, Some(column))?
            }
        };
        self.finish().map(|()| dist)
    }

    /// Reads a distribution from a file.
    fn measured_dist(
        &mut self,
        key: &'static str,
        place: SourceLocation<'d>,
        file: &str,
        column: Option<String>,
    ) -> Result<Dist, InvalidScenario> {
        let read = self.reader.read_file(file);
        let trace = match &read {
            Ok(text) => MeasuredTimes::read(text, column.as_deref()).map_err(|why| why.to_string()),
            Err(why) => Err(format!("cannot be read: {why}")),
        };
        trace.map(Dist::Measured).map_err(|why| {
            self.error(
                place,
                key,
                &format!("needs the trace `{file}`, which {why}"),
            )
        })
    }
}
