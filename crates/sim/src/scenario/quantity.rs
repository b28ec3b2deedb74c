//! Parses the durations, sizes and rates in a scenario, such as `"188min"`, `"64MiB"` and
//! `"1Gbit/s"`.

use std::str::FromStr;

use muster_proto::Span;
use muster_proto::text::quantity::{self, QuantityError};

/// A length of time, at most a century.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Duration(pub Span);

/// A number of bytes, at most an exbibyte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bytes(pub u64);

/// Bytes per second, at least one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rate(pub u64);

/// Why a text is not a valid quantity. The message completes a sentence that begins with the
/// quantity's name. In each variant, `found` is the text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidQuantity {
    /// The text does not begin with a number.
    #[error("must be {wanted}, not {found:?}")]
    NoNumber {
        /// An example of a valid quantity.
        wanted: &'static str,
        found: String,
    },
    #[error("must not be negative, and is {found:?}")]
    Negative { found: String },
    /// The unit is not valid for this quantity.
    #[error("is {found:?}, whose unit {unit:?} is not among {}", units.join(", "))]
    Unit {
        found: String,
        unit: String,
        /// The valid units.
        units: Vec<&'static str>,
    },
    #[error("is {found:?} and lacks a unit, one of {}", units.join(", "))]
    NoUnit {
        found: String,
        /// The valid units.
        units: Vec<&'static str>,
    },
    #[error("must be at least {least}, and is {found:?}")]
    TooSmall { least: &'static str, found: String },
    #[error("must be at most {most}, and is {found:?}")]
    TooGreat { most: &'static str, found: String },
}

impl FromStr for Duration {
    type Err = InvalidQuantity;

    fn from_str(text: &str) -> Result<Self, InvalidQuantity> {
        let micros = parse_amount(text, quantity::parse_duration, Self::EXAMPLE, &TIME_UNITS)?;
        if micros <= TIME_MICROS_MAX {
            Ok(Self(Span(micros.round() as u64)))
        } else {
            Err(InvalidQuantity::TooGreat { most: "a century, 36500d", found: text.to_owned() })
        }
    }
}

impl FromStr for Bytes {
    type Err = InvalidQuantity;

    fn from_str(text: &str) -> Result<Self, InvalidQuantity> {
        let bytes = match text.trim().parse::<u64>() {
            Ok(plain) => plain as f64,
            Err(_) => parse_amount(text, quantity::parse_size, Self::EXAMPLE, &SIZE_UNITS)?,
        };
        if bytes <= SIZE_BYTES_MAX {
            Ok(Self(bytes.round() as u64))
        } else {
            Err(InvalidQuantity::TooGreat { most: "1024PiB", found: text.to_owned() })
        }
    }
}

impl FromStr for Rate {
    type Err = InvalidQuantity;

    fn from_str(text: &str) -> Result<Self, InvalidQuantity> {
        let rate = parse_amount(text, quantity::parse_rate, Self::EXAMPLE, &RATE_UNITS)?;
        let found = || text.to_owned();
        match rate {
            rate if rate < 1.0 => Err(InvalidQuantity::TooSmall { least: "1B/s", found: found() }),
            rate if rate > SIZE_BYTES_MAX => {
                Err(InvalidQuantity::TooGreat { most: "1024PiB/s", found: found() })
            }
            rate => Ok(Self(rate.round() as u64)),
        }
    }
}

impl Duration {
    /// An example for error messages.
    pub(super) const EXAMPLE: &str = "a duration such as \"90s\" or \"1.5h\"";
}

impl Bytes {
    /// An example for error messages.
    pub(super) const EXAMPLE: &str = "a number of bytes such as \"64KiB\" or 0";
}

impl Rate {
    /// An example for error messages.
    pub(super) const EXAMPLE: &str = "a rate such as \"100Mbit/s\" or \"50MB/s\"";
}

/// Parses a quantity that needs a unit. `example` and `units` are only used in error messages.
fn parse_amount(
    text: &str,
    parse: fn(&str) -> Result<f64, QuantityError>,
    example: &'static str,
    units: &[&'static str],
) -> Result<f64, InvalidQuantity> {
    let found = text.to_owned();
    let units = || units.to_vec();
    match text.trim().strip_prefix('-') {
        Some(rest) if quantity::split_number(rest).is_some() => {
            return Err(InvalidQuantity::Negative { found });
        }
        Some(_) | None => {}
    }
    parse(text).map_err(|error| match error {
        QuantityError::NoNumber => InvalidQuantity::NoNumber { wanted: example, found },
        QuantityError::NoUnit { .. } => InvalidQuantity::NoUnit { found, units: units() },
        QuantityError::UnknownUnit { unit } => {
            InvalidQuantity::Unit { found, unit, units: units() }
        }
    })
}

const TIME_UNITS: [&str; 7] = ["us", "ms", "s", "min", "h", "d", "w"];
const SIZE_UNITS: [&str; 11] =
    ["B", "kB", "KiB", "MB", "MiB", "GB", "GiB", "TB", "TiB", "PB", "PiB"];
const RATE_UNITS: [&str; 12] = [
    "bit/s", "kbit/s", "Mbit/s", "Gbit/s", "Tbit/s", "B/s", "kB/s", "KiB/s", "MB/s", "MiB/s",
    "GB/s", "GiB/s",
];
/// The longest accepted duration: a century.
const TIME_MICROS_MAX: f64 = 36_500.0 * 86_400e6;
/// The largest accepted size: one exbibyte, which exceeds any disk and is exact as an `f64`.
const SIZE_BYTES_MAX: f64 = (1_u64 << 60) as f64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_units() {
        for (text, micros) in [
            ("90s", 90_000_000),
            ("1.5h", 5_400_000_000),
            ("20ms", 20_000),
            ("280us", 280),
            ("188min", 11_280_000_000),
            ("30 d", 2_592_000_000_000),
            ("2w", 1_209_600_000_000),
            ("0s", 0),
        ] {
            assert_eq!(text.parse(), Ok(Duration(Span(micros))), "{text}");
        }
        assert_rejected::<Duration>(&["", "s", "5", "-5s", "NaNs", "1e3s", "1.2.3s", "40000d"]);
    }

    #[test]
    fn sizes_accept_decimal_binary_or_no_unit() {
        for (text, bytes) in [
            ("0", 0),
            ("512", 512),
            ("64KiB", 65_536),
            ("64MB", 64_000_000),
            ("1TB", 1_000_000_000_000),
            ("1.5GiB", 3 << 29),
        ] {
            assert_eq!(text.parse(), Ok(Bytes(bytes)), "{text}");
        }
        assert_rejected::<Bytes>(&[
            "",
            "KiB",
            "-1",
            "-1B",
            "1.5",
            "2000PiB",
            "99999999999999999999",
        ]);
    }

    #[test]
    fn rates_are_positive_bits_or_bytes_per_second() {
        for (text, rate) in [
            ("100Mbit/s", 12_500_000),
            ("1Gbit/s", 125_000_000),
            ("50MB/s", 50_000_000),
            ("8bit/s", 1),
        ] {
            assert_eq!(text.parse(), Ok(Rate(rate)), "{text}");
        }
        assert_rejected::<Rate>(&["", "0Mbit/s", "4bit/s", "1Gbit", "-1B/s", "2000000000GiB/s"]);
    }

    #[test]
    fn errors_describe_the_problem() {
        let error_for = |text: &str| text.parse::<Duration>().unwrap_err().to_string();
        assert_eq!(error_for("-5min"), "must not be negative, and is \"-5min\"");
        assert_eq!(
            error_for("5mm"),
            "is \"5mm\", whose unit \"mm\" is not among us, ms, s, min, h, d, w"
        );
        assert_eq!(
            error_for("soon"),
            "must be a duration such as \"90s\" or \"1.5h\", not \"soon\""
        );
    }

    fn assert_rejected<T: FromStr>(texts: &[&str]) {
        for text in texts {
            assert!(text.parse::<T>().is_err(), "{text:?}");
        }
    }
}
