//! Parses dates in the grammar of GNU `date -d`.

use jiff::ZonedDateTime;
use muster_node::host::local_now;
use parse_datetime::{ParsedDateTime, parse_datetime_at_date};

/// Parses a date to milliseconds since 1970.
pub fn parse_date(text: &str) -> Result<u64, String> {
    let seconds = parse_date_at(text, &local_now());
    seconds.map(|seconds| seconds * 1_000).ok_or_else(|| {
        "expected a date such as 'Fri 18:00', '2027-01-31 08:00' or 'now + 2 hours'".to_owned()
    })
}

/// Parses a date relative to `now`, and returns seconds since 1970.
fn parse_date_at(text: &str, now: &ZonedDateTime) -> Option<u64> {
    if text.trim().is_empty() {
        return None;
    }
    match parse_datetime_at_date(now.clone(), text).ok()? {
        ParsedDateTime::InRange(time) => time.timestamp().as_second().try_into().ok(),
        ParsedDateTime::Extended(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use jiff::tz::TimeZone;

    use super::*;

    /// The expected times come from GNU `date -d`.
    #[test]
    fn dates_are_local_times_with_daylight_saving() {
        for (text, expected) in [
            ("now", "2027-03-12T17:00Z"),
            ("@90", "1970-01-01T00:01:30Z"),
            ("18:00", "2027-03-12T23:00Z"),
            ("6pm", "2027-03-12T23:00Z"),
            ("today 6:30 PM", "2027-03-12T23:30Z"),
            ("Fri 18:00", "2027-03-12T23:00Z"),
            ("next friday", "2027-03-19T04:00Z"),
            ("Mon 08:00", "2027-03-15T12:00Z"),
            ("8am Monday", "2027-03-15T12:00Z"),
            ("tomorrow", "2027-03-13T17:00Z"),
            ("tomorrow 08:00", "2027-03-13T13:00Z"),
            ("now + 2 hours", "2027-03-12T19:00Z"),
            ("+30 min", "2027-03-12T17:30Z"),
            ("1 hour ago", "2027-03-12T16:00Z"),
            ("48 hours", "2027-03-14T17:00Z"),
            ("08:00 2 days", "2027-03-14T12:00Z"),
            ("2027-01-31 08:00", "2027-01-31T13:00Z"),
            ("2027-07-01T08:00:05", "2027-07-01T12:00:05Z"),
            ("2027-07-01", "2027-07-01T04:00Z"),
            ("20270701", "2027-07-01T04:00Z"),
            ("7/1 8:00", "2027-07-01T12:00Z"),
            ("Jul 1 08:00", "2027-07-01T12:00Z"),
            ("1 July 2027 8am", "2027-07-01T12:00Z"),
            ("2027-11-07 01:30", "2027-11-07T05:30Z"),
            ("2027-07-01 08:00 UTC", "2027-07-01T08:00Z"),
            ("2027-07-01T08:00+02:00", "2027-07-01T06:00Z"),
            ("Thu Jul  1 08:00:00 CEST 2027", "2027-07-01T06:00Z"),
            ("Thu, 01 Jul 2027 08:00:00 -0700", "2027-07-01T15:00Z"),
            ("TZ=\"UTC0\" 2027-07-01 08:00", "2027-07-01T08:00Z"),
        ] {
            let expected: Timestamp = expected.parse().unwrap();
            let expected = expected.as_second().cast_unsigned();
            assert_eq!(parse_date_at(text, &now()), Some(expected), "{text}");
        }
    }

    #[test]
    fn invalid_dates_are_rejected() {
        for text in ["", " ", "Friyay", "2027-02-30", "25:00", "1969-01-01"] {
            assert_eq!(parse_date_at(text, &now()), None, "{text}");
        }
    }

    /// Friday noon in New York, two days before daylight saving begins.
    fn now() -> ZonedDateTime {
        let now: Timestamp = "2027-03-12T17:00Z".parse().unwrap();
        now.to_zoned_datetime(TimeZone::posix("EST5EDT,M3.2.0,M11.1.0").unwrap())
    }
}
