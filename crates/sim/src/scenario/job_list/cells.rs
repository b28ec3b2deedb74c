//! Parses the durations, dates and sizes in the cells of a job list.

use jiff::civil::Time;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use muster_proto::Span;
use muster_proto::text::quantity::{self, BYTES_MAX, InvalidValue, SPAN_MAX};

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

/// Parses an ISO 8601 date. A date without an offset counts as UTC.
fn parse_date(text: &str) -> Option<Span> {
    let pieces = Pieces::parse(text).ok()?;
    let time = pieces.date().to_datetime(pieces.time().unwrap_or(Time::MIN));
    let instant = pieces.to_numeric_offset().unwrap_or(Offset::UTC).to_timestamp(time).ok()?;
    seconds_to_span(instant.as_duration().as_secs_f64())
}
