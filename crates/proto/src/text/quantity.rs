//! Parses sizes, durations and rates such as `64MiB`, `1h30m` and `100Mbit/s`.
//!
//! [`parse_bytes`], [`parse_memory`], [`parse_span`] and [`parse_cores`] parse option values for
//! the command line and the client libraries. [`parse_size`], [`parse_duration`] and [`parse_rate`]
//! are the underlying parsers. They require a unit, as the simulator's scenario files do.

use crate::time::Span;

/// The reason why an option's value is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidValue {
    #[error("expected a number of cores, such as 4 or 0.5")]
    Cores,
    #[error("expected a size with the unit B, K, M, G or T, such as 512M or 4GiB")]
    Size,
    #[error("expected a duration such as 90s, 2m, 1h30m or 250ms")]
    Time,
    #[error("the duration must be greater than zero")]
    ZeroTime,
    /// The size exceeds [`BYTES_MAX`].
    #[error("the size must be at most 1024 PiB")]
    TooLarge,
    /// The duration exceeds [`SPAN_MAX`].
    #[error("the duration must be at most 100 years")]
    TooLong,
}

/// The greatest size: one exbibyte.
pub const BYTES_MAX: u64 = 1 << 60;
/// The longest time: one hundred years.
pub const SPAN_MAX: Span = Span::secs(100 * 365 * 86_400);

/// Parses a number of cores into thousandths.
///
/// # Errors
/// Fails if the text is not a number from 0.001 to a million.
pub fn parse_cores(text: &str) -> Result<u32, InvalidValue> {
    match split_number(text.trim()) {
        Some((cores, "")) if (0.001..=1e6).contains(&cores) => Ok((cores * 1e3).round() as u32),
        Some(_) | None => Err(InvalidValue::Cores),
    }
}

/// Parses a size in bytes: `512`, `100k`, `4G`, `2GiB`, `1.5TB`.
///
/// # Errors
/// Fails if the text is not a size, or the size is too large.
pub fn parse_bytes(text: &str) -> Result<u64, InvalidValue> {
    parse_bytes_with(text, |number| number)
}

/// Parses memory or disk space. A number without a unit means mebibytes, as in Slurm, HTCondor and
/// Work Queue.
///
/// A unitless number of 1 048 576 or more means bytes instead, because scripts do pass byte counts.
/// Read as mebibytes, the number would be at least a terabyte, which no task needs.
///
/// # Errors
/// Fails if the text is not a size, or the size is too large.
pub fn parse_memory(text: &str) -> Result<u64, InvalidValue> {
    const MIB: f64 = (1 << 20) as f64;
    parse_bytes_with(text, |number| if number < MIB { number * MIB } else { number })
}

/// Parses a time: `90` or `90s`, `2m`, `1h30m`, `1d`, `250ms`. As in Slurm, `1:30` is minutes and
/// seconds, `1:30:00` begins with hours, and `2-12` is days and hours.
///
/// # Errors
/// Fails if the text is not a duration, or the duration is zero or too long.
pub fn parse_span(text: &str) -> Result<Span, InvalidValue> {
    let micros = match (parse_slurm_time(text.trim()), parse_duration(text)) {
        (Some(seconds), _) => seconds as f64 * 1e6,
        (None, Ok(micros)) => micros,
        (None, Err(QuantityError::NoUnit { number })) => number * 1e6,
        (None, Err(_)) => return Err(InvalidValue::Time),
    };
    if micros == 0.0 {
        return Err(InvalidValue::ZeroTime);
    }
    if micros > SPAN_MAX.0 as f64 {
        return Err(InvalidValue::TooLong);
    }
    Ok(Span((micros.round() as u64).max(1)))
}

/// Formats a count with a noun whose plural ends in `s`: `1 task`, `2 tasks`.
pub fn counted(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    let ending = if count == "1" { "" } else { "s" };
    format!("{count} {noun}{ending}")
}

/// The reason why a text cannot be parsed as a quantity.
#[derive(Clone, Debug, PartialEq)]
pub enum QuantityError {
    /// The text does not begin with a number: digits and a decimal point, without sign or exponent.
    NoNumber,
    NoUnit {
        number: f64,
    },
    UnknownUnit {
        unit: String,
    },
}

/// Parses a size into bytes.
///
/// `G`, `Gi` and `GiB` are powers of 1024, whereas `GB` is a power of 1000. The same holds for the
/// other prefixes.
///
/// # Errors
/// See [`QuantityError`].
pub fn parse_size(text: &str) -> Result<f64, QuantityError> {
    parse_with(text, bytes_per_unit)
}

/// Parses a duration into microseconds. Several parts add up, as in `1h30m`.
///
/// # Errors
/// See [`QuantityError`].
pub fn parse_duration(text: &str) -> Result<f64, QuantityError> {
    let mut rest = text.trim();
    let mut micros = 0.0;
    loop {
        let (number, after) = split_number(rest).ok_or(QuantityError::NoNumber)?;
        let end = after.find(|c: char| c.is_ascii_digit());
        let (unit, next) = after.split_at(end.unwrap_or(after.len()));
        let unit = unit.trim_end();
        if unit.is_empty() && micros == 0.0 {
            return Err(QuantityError::NoUnit { number });
        }
        let factor = micros_per_unit(unit).ok_or_else(|| unknown_unit_error(unit))?;
        micros += number * factor;
        if next.is_empty() {
            return Ok(micros);
        }
        rest = next;
    }
}

/// Parses a rate into bytes per second. Units such as `Mbit/s` and `Mbps` count bits.
///
/// # Errors
/// See [`QuantityError`].
pub fn parse_rate(text: &str) -> Result<f64, QuantityError> {
    parse_with(text, rate_factor)
}

/// Splits `text` into its leading number and the rest.
pub fn split_number(text: &str) -> Option<(f64, &str)> {
    let is_digit = |c: char| c.is_ascii_digit() || c == '.';
    let end = text.find(|c| !is_digit(c)).unwrap_or(text.len());
    let (digits, rest) = text.split_at(end);
    Some((digits.parse().ok()?, rest.trim_start()))
}

/// Parses a size; `unitless_to_bytes` converts a number without a unit to bytes.
fn parse_bytes_with(text: &str, unitless_to_bytes: fn(f64) -> f64) -> Result<u64, InvalidValue> {
    let bytes = match parse_size(text) {
        Ok(bytes) => bytes,
        Err(QuantityError::NoUnit { number }) => unitless_to_bytes(number),
        Err(_) => return Err(InvalidValue::Size),
    };
    if bytes > BYTES_MAX as f64 {
        return Err(InvalidValue::TooLarge);
    }
    Ok(bytes.round() as u64)
}

/// Parses `MINUTES:SECONDS`, `HOURS:MINUTES:SECONDS` and `DAYS-HOURS[:MINUTES[:SECONDS]]` into
/// seconds.
pub fn parse_slurm_time(text: &str) -> Option<u64> {
    let (days, clock) = match text.split_once('-') {
        Some((days, clock)) => (Some(days), clock),
        None => (None, text),
    };
    let is_digits = |part: &&str| {
        !part.is_empty() && part.len() <= 10 && part.bytes().all(|byte| byte.is_ascii_digit())
    };
    let parts = clock.split(':').map(|part| Some(part).filter(is_digits)?.parse::<u64>().ok());
    let parts: Vec<u64> = parts.collect::<Option<_>>()?;
    let seconds = match (days, &parts[..]) {
        (None, [minutes, seconds]) => minutes * 60 + seconds,
        (None, [hours, minutes, seconds]) => hours * 3_600 + minutes * 60 + seconds,
        (Some(_), [hours]) => hours * 3_600,
        (Some(_), [hours, minutes]) => hours * 3_600 + minutes * 60,
        (Some(_), [hours, minutes, seconds]) => hours * 3_600 + minutes * 60 + seconds,
        _ => return None,
    };
    let days = days.map_or(Some(0), |days| Some(days).filter(is_digits)?.parse::<u64>().ok())?;
    Some(days * 86_400 + seconds)
}

fn parse_with(text: &str, factor: fn(&str) -> Option<f64>) -> Result<f64, QuantityError> {
    let (number, unit) = split_number(text.trim()).ok_or(QuantityError::NoNumber)?;
    if unit.is_empty() {
        return Err(QuantityError::NoUnit { number });
    }
    Ok(number * factor(unit).ok_or_else(|| unknown_unit_error(unit))?)
}

fn unknown_unit_error(unit: &str) -> QuantityError {
    let unit = unit.to_owned();
    QuantityError::UnknownUnit { unit }
}

fn bytes_per_unit(unit: &str) -> Option<f64> {
    let unit = unit.to_ascii_lowercase();
    let prefix = unit.strip_suffix('b').unwrap_or(&unit);
    // `Gi`, `GiB` and a bare `G` are binary units. Only `GB` is decimal.
    let (letter, base) = match prefix.strip_suffix('i') {
        Some("") => return None,
        Some(letter) => (letter, 1024_f64),
        None if prefix == unit => (prefix, 1024_f64),
        None => (prefix, 1000_f64),
    };
    let powers = ["", "k", "m", "g", "t", "p"];
    let power = powers.iter().position(|candidate| *candidate == letter)?;
    Some(base.powi(power as i32))
}

fn micros_per_unit(unit: &str) -> Option<f64> {
    Some(match unit.to_ascii_lowercase().as_str() {
        "us" => 1.0,
        "ms" => 1e3,
        "s" | "sec" | "secs" | "second" | "seconds" => 1e6,
        "m" | "min" | "mins" | "minute" | "minutes" => 60e6,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600e6,
        "d" | "day" | "days" => 86_400e6,
        "w" | "week" | "weeks" => 604_800e6,
        _ => return None,
    })
}

fn rate_factor(unit: &str) -> Option<f64> {
    let bits = unit.strip_suffix("bps");
    let bits = bits.or_else(|| unit.strip_suffix("bit/s"));
    let Some(prefix) = bits else {
        let bytes = unit.strip_suffix("/s").or_else(|| unit.strip_suffix("ps"));
        return bytes_per_unit(bytes?);
    };
    let powers = ["", "k", "M", "G", "T"];
    let power = powers.iter().position(|candidate| *candidate == prefix)?;
    Some(1000_f64.powi(power as i32) / 8.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_count_of_one_has_the_singular() {
        assert_eq!(counted(0, "task"), "0 tasks");
        assert_eq!(counted(1, "task"), "1 task");
        assert_eq!(counted(21, "task"), "21 tasks");
    }

    #[test]
    fn parse_size_distinguishes_binary_and_decimal_units() {
        for (text, bytes) in [
            ("512B", 512.0),
            ("1k", 1024.0),
            ("1KiB", 1024.0),
            ("1kB", 1000.0),
            ("2 GiB", 2_147_483_648.0),
            ("1PB", 1e15),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        assert_eq!(parse_size("1.5"), Err(QuantityError::NoUnit { number: 1.5 }));
        for invalid in ["", "-1B", "B", "1iB", "1X", "1e9"] {
            assert!(parse_size(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn parts_of_a_duration_add_up() {
        for (text, micros) in [
            ("250ms", 250e3),
            ("90 s", 90e6),
            ("1h30m", 5_400e6),
            ("2w", 1_209_600e6),
            ("20 minutes", 1_200e6),
            ("1 hour 30 min", 5_400e6),
        ] {
            assert_eq!(parse_duration(text), Ok(micros), "{text}");
        }
        for invalid in ["", "s", "-5s", "1h30", "1 month", "1.2.3s"] {
            assert!(parse_duration(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn rates_count_bits_or_bytes() {
        assert_eq!(parse_rate("100Mbit/s"), Ok(12_500_000.0));
        assert_eq!(parse_rate("50MB/s"), Ok(50_000_000.0));
        assert_eq!(parse_rate("1 Gbps"), Ok(125_000_000.0));
        assert_eq!(parse_rate("50MBps"), Ok(50_000_000.0));
        assert!(parse_rate("1Gbit").is_err());
    }

    #[test]
    fn cores_may_be_fractional_but_not_zero() {
        assert_eq!(parse_cores("4"), Ok(4_000));
        assert_eq!(parse_cores("0.5"), Ok(500));
        for invalid in ["", "0", "-1", "0.0001", "1e3", "inf", "NaN", "four", "9999999"] {
            assert!(parse_cores(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn parse_bytes_accepts_optional_units() {
        for (text, bytes) in [
            ("0", 0),
            ("512", 512),
            ("512B", 512),
            ("1k", 1 << 10),
            ("1K", 1 << 10),
            ("1KiB", 1 << 10),
            ("1kB", 1_000),
            // 1.5 GiB is 3 * 2^29 bytes.
            ("1.5G", 3 << 29),
            ("2 GiB", 2 << 30),
            ("2Gi", 2 << 30),
            ("2 GB", 2_000_000_000),
            ("4TB", 4_000_000_000_000),
        ] {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for invalid in ["", "B", "G", "-1", "1X", "1GG", "1iB", "99999999T", "1e9"] {
            assert!(parse_bytes(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn unitless_memory_is_mebibytes_unless_very_large() {
        for (text, bytes) in [
            ("4096", 4 << 30),
            ("0", 0),
            // 1.5 MiB is 3 * 2^19 bytes.
            ("1.5", 3 << 19),
            ("4G", 4 << 30),
            ("2097152", 2 << 20),
            ("512B", 512),
        ] {
            assert_eq!(parse_memory(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn spans_accept_units_and_slurm_formats() {
        for (text, expected) in [
            ("90", Span::secs(90)),
            ("90s", Span::secs(90)),
            ("2m", Span::secs(120)),
            (" 2 MIN ", Span::secs(120)),
            ("1h30m", Span::secs(5_400)),
            ("1d", Span::secs(86_400)),
            ("250ms", Span::millis(250)),
            ("1.5s", Span::millis(1_500)),
            ("1:30", Span::secs(90)),
            ("1:30:00", Span::secs(5_400)),
            ("2-12", Span::secs(60 * 3_600)),
            ("1-0:30", Span::secs(88_200)),
        ] {
            assert_eq!(parse_span(text), Ok(expected), "{text}");
        }
        for invalid in ["", "0", "s", "1x", "-5s", "1h30", "1 month", "1000000d"] {
            assert!(parse_span(invalid).is_err(), "{invalid:?}");
        }
    }
}
