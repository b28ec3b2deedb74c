//! Operating system helpers for the emulated Slurm commands: host and user names, local times, and
//! strings that are not valid UTF-8.

use std::ffi::CStr;

use anyhow::{Context as _, Result};
use jiff::civil::DateTime;
use jiff::fmt::strtime;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use muster_host::clock::wall_ms;
use muster_node::host::local_now;

/// Returns this host's name without its domain.
pub fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    name.split('.').next().unwrap_or_default().to_owned()
}

pub fn user_id() -> u32 {
    rustix::process::getuid().as_raw()
}

/// Returns the current user's name, or the numeric ID if the user has no name.
pub fn user_name() -> String {
    // SAFETY: no other thread calls `getpwuid`, and the name is copied immediately.
    match unsafe { libc::getpwuid(user_id()).as_ref() } {
        Some(user) => unsafe { CStr::from_ptr(user.pw_name) }.to_string_lossy().into_owned(),
        None => user_id().to_string(),
    }
}

/// Returns the current Unix time in seconds.
pub fn now_s() -> u64 {
    wall_ms() / 1_000
}

/// Formats a Unix time as a local time, such as `2026-01-31T23:59:00`.
pub fn format_date(at_s: u64) -> String {
    let time = Timestamp::from_second(at_s.cast_signed()).unwrap_or(Timestamp::MAX);
    let time = time.to_zoned_datetime(TimeZone::system());
    time.strftime("%FT%T").to_string()
}

/// Parses a local time: a date, a time of day, both, `today`, `now`, or an offset like
/// `now-2hours`.
pub fn parse_date(text: &str) -> Result<u64> {
    let parsed = parse_date_at(text, &local_now());
    parsed
        .context("use YYYY-MM-DD[THH:MM[:SS]], HH:MM, today, or a relative time such as now-2hours")
}

/// Parses `text` relative to `now`, and returns a Unix time in seconds. Times before 1970 become 0.
fn parse_date_at(text: &str, now: &ZonedDateTime) -> Option<u64> {
    let at_s = match text.strip_prefix("now") {
        Some("") => now.timestamp().as_second(),
        Some(offset) => now.timestamp().as_second().saturating_add(parse_offset(offset)?),
        None if matches!(text, "today" | "midnight") => parse_with("0:0", "%H:%M", now)?,
        None => FORMATS.iter().find_map(|format| parse_with(text, format, now))?,
    };
    Some(at_s.try_into().unwrap_or(0))
}

const FORMATS: [&str; 7] = ["%FT%T", "%FT%H:%M", "%F", "%T", "%H:%M", "%m/%d/%y", "%m/%d"];

/// Parses an offset such as `-2hours` into seconds. The unit may be abbreviated or omitted.
fn parse_offset(text: &str) -> Option<i64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let units =
        [("seconds", 1), ("minutes", 60), ("hours", 3_600), ("days", 86_400), ("weeks", 604_800)];
    let (_, unit_s) = units.iter().find(|(name, _)| name.starts_with(&text[number.len()..]))?;
    number.parse::<i64>().ok()?.checked_mul(*unit_s)
}

/// Parses `text` with one `strftime` format. The date defaults to today's, and the time to
/// midnight.
fn parse_with(text: &str, format: &str, now: &ZonedDateTime) -> Option<i64> {
    let parts = strtime::parse(format, text).ok()?;
    let time = DateTime::new(
        parts.year().unwrap_or(now.year()),
        parts.month().unwrap_or(now.month()),
        parts.day().unwrap_or(now.day()),
        parts.hour().unwrap_or(0),
        parts.minute().unwrap_or(0),
        parts.second().unwrap_or(0),
        0,
    );
    Some(now.time_zone().to_timestamp(time.ok()?).ok()?.as_second())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsed_dates_format_back() {
        for (text, printed) in
            [("2026-07-01", "2026-07-01T00:00:00"), ("2026-01-31T23:59", "2026-01-31T23:59:00")]
        {
            assert_eq!(format_date(parse_date(text).unwrap()), printed);
        }
    }

    #[test]
    fn dates_are_local_times_with_daylight_saving() {
        let utc = |text: &str| text.parse::<Timestamp>().unwrap();
        let new_york = TimeZone::posix("EST5EDT,M3.2.0,M11.1.0").unwrap();
        // Noon of the day on which daylight saving begins.
        let now = utc("2027-03-14T16:00Z").to_zoned_datetime(new_york);
        for (text, expected) in [
            ("now", "2027-03-14T16:00Z"),
            ("now-2hour", "2027-03-14T14:00Z"),
            ("now+30", "2027-03-14T16:00:30Z"),
            ("now-1days", "2027-03-13T16:00Z"),
            ("today", "2027-03-14T05:00Z"),
            ("midnight", "2027-03-14T05:00Z"),
            ("1:05", "2027-03-14T06:05Z"),
            // The clocks skip 02:30 on this day, so it is read as 03:30.
            ("02:30", "2027-03-14T07:30Z"),
            ("08:00:09", "2027-03-14T12:00:09Z"),
            ("2027-1-5", "2027-01-05T05:00Z"),
            ("2027-07-01T08:00", "2027-07-01T12:00Z"),
            // 01:30 occurs twice when daylight saving ends. The first occurrence is used.
            ("2027-11-07T01:30:00", "2027-11-07T05:30Z"),
            ("7/4", "2027-07-04T04:00Z"),
            ("12/25/26", "2026-12-25T05:00Z"),
            ("1969-01-01", "1970-01-01T00:00Z"),
        ] {
            let expected = utc(expected).as_second().cast_unsigned();
            assert_eq!(parse_date_at(text, &now), Some(expected), "{text}");
        }
        for text in ["", "now-1x", "2026-01-31 or so", "25:00", "13/1"] {
            assert_eq!(parse_date_at(text, &now), None, "{text}");
        }
    }
}
