//! A project's weight. A higher weight attracts more workers and gets a larger share of a site.

use std::str::FromStr;

use muster_proto::diagnostic::{Diagnostic, ExitCode};
use serde::Deserialize;

/// A weight in thousandths; the default is 1000.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "f64")]
pub struct Weight(pub u32);

/// The input is not a number in the valid range.
#[derive(Debug, thiserror::Error)]
#[error("{0} is not a valid weight: use a number from 0.001 to 1000000")]
pub struct BadWeight(String);

impl Diagnostic for BadWeight {
    fn code(&self) -> &'static str {
        "MU0713"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

impl TryFrom<f64> for Weight {
    type Error = BadWeight;

    fn try_from(weight: f64) -> Result<Weight, BadWeight> {
        if VALID_RANGE.contains(&weight) {
            Ok(Weight((weight * 1_000.0).round() as u32))
        } else {
            Err(BadWeight(weight.to_string()))
        }
    }
}

impl FromStr for Weight {
    type Err = BadWeight;

    fn from_str(text: &str) -> Result<Weight, BadWeight> {
        let weight: Option<f64> = text.parse().ok();
        let weight = weight.and_then(|weight| Weight::try_from(weight).ok());
        weight.ok_or_else(|| BadWeight(format!("{text:?}")))
    }
}

const VALID_RANGE: std::ops::RangeInclusive<f64> = 0.001..=1_000_000.0;
