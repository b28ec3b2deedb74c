//! Parses the durations, dates and sizes in the cells of a job list.

use muster_proto::Span;
use muster_proto::text::quantity::{self, BYTES_MAX, InvalidValue, SPAN_MAX};
use toml::value::{Datetime, Offset};

/// Parses a duration as `--time-limit` does, for example `90`, `1h30m` or `2-12:00:00`. A cell may
/// also contain zero, or a number with an exponent.
pub(super) fn parse_span(text: &str) -> Option<Span> {
    match quantity::parse_span(text) {
        Ok(span) => Some(span),
        Err(InvalidValue::ZeroTime) => Some(Span::ZERO),
        Err(_) => seconds_to_span(text.parse().ok()?),
    }
}

/// Parses a point in time: a duration since the start, or an ISO 8601 date as the time since 1970.
pub(in crate::scenario) fn parse_instant(text: &str) -> Option<Span> {
    parse_span(text).or_else(|| parse_date(text))
}

/// Parses a size. A number without a unit is bytes, and may have an exponent.
pub(super) fn parse_bytes(text: &str) -> Option<u64> {
    quantity::parse_bytes(text).ok().or_else(|| {
        let bytes: f64 = text.parse().ok()?;
        (0.0..=BYTES_MAX as f64).contains(&bytes).then_some(bytes as u64)
    })
}

/// Converts seconds to a span, if they are within a century.
pub(super) fn seconds_to_span(seconds: f64) -> Option<Span> {
    let is_valid = (0.0..=SPAN_MAX.as_secs_f64()).contains(&seconds);
    is_valid.then(|| Span((seconds * 1e6).round() as u64))
}

/// Returns the offset to subtract from all times in a list whose earliest time is `first`.
///
/// If `first` is above one year, the times are taken to be dates, and `first` becomes time zero.
/// Otherwise the times are already relative to the start, and the offset is zero.
pub(in crate::scenario) fn time_origin(first: Span) -> Span {
    if first > Span::secs(365 * 86_400) { first } else { Span::ZERO }
}

/// Parses a date with TOML's parser, because this crate must not depend on a library with a clock.
/// A date without an offset counts as UTC.
fn parse_date(text: &str) -> Option<Span> {
    let Datetime { date, time, offset } = text.parse().ok()?;
    let date = date?;
    // Count years from March, so that the leap day comes last and needs no special case.
    let year = i64::from(date.year) - i64::from(date.month < 3);
    // From March on, the month lengths repeat every five months, which have 153 days.
    let day_of_year = (153 * ((i64::from(date.month) + 9) % 12) + 2) / 5 + i64::from(date.day);
    let days = year * 365 + year / 4 - year / 100 + year / 400 + day_of_year - DAYS_BEFORE_1970;
    let mut seconds = days as f64 * 86_400.0;
    if let Some(time) = time {
        seconds += f64::from(time.hour) * 3_600.0 + f64::from(time.minute) * 60.0;
        seconds +=
            f64::from(time.second.unwrap_or(0)) + f64::from(time.nanosecond.unwrap_or(0)) / 1e9;
    }
    if let Some(Offset::Custom { minutes }) = offset {
        seconds -= f64::from(minutes) * 60.0;
    }
    seconds_to_span(seconds)
}

/// The day number of 1 January 1970, counting 1 March of year 0 as day 1.
const DAYS_BEFORE_1970: i64 = 719_469;
