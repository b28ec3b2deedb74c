//! The hours of the day at which a pool has workers. A simulation begins at midnight.

use std::str::FromStr;

use muster_proto::{Span, Time};

/// Daily opening hours, in microseconds since midnight. If `closes` is less than `opens`, the pool
/// closes on the next day.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DailyHours {
    opens: u64,
    closes: u64,
}

const DAY: u64 = 24 * 3_600 * 1_000_000;

impl DailyHours {
    /// Whether the pool has workers at this time.
    pub fn is_open(&self, now: Time) -> bool {
        let time_of_day = now.0 % DAY;
        if self.opens < self.closes {
            (self.opens..self.closes).contains(&time_of_day)
        } else {
            time_of_day >= self.opens || time_of_day < self.closes
        }
    }

    /// Returns when the pool next opens.
    pub fn next_open(&self, now: Time) -> Time {
        next_occurrence(now, self.opens)
    }

    /// Returns when the pool next closes.
    pub fn next_close(&self, now: Time) -> Time {
        next_occurrence(now, self.closes)
    }
}

/// Returns the next time after `now` at this time of day.
fn next_occurrence(now: Time, time_of_day: u64) -> Time {
    // The wait is in `1..=DAY`: if it is exactly that time of day now, wait a whole day.
    let wait = (time_of_day + DAY - now.0 % DAY - 1) % DAY + 1;
    now + Span(wait)
}

impl FromStr for DailyHours {
    type Err = String;

    fn from_str(text: &str) -> Result<DailyHours, String> {
        let time = |text: &str| {
            let (hours, minutes) = text.trim().split_once(':')?;
            let hours: u64 = hours.parse().ok()?;
            let minutes: u64 = minutes.parse().ok()?;
            let minutes = (hours <= 24 && minutes < 60).then(|| 60 * hours + minutes)?;
            (minutes <= 24 * 60).then_some(minutes * 60_000_000 % DAY)
        };
        let hours = text.split_once('-');
        let hours = hours.and_then(|(from, to)| Some((time(from)?, time(to)?)));
        match hours {
            Some((opens, closes)) if opens != closes => Ok(DailyHours { opens, closes }),
            _ => Err(format!("must be hours of the day such as \"18:00-08:00\", not {text:?}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opening_hours_may_span_midnight() {
        let nights: DailyHours = "18:00-08:00".parse().expect("hours");
        let hour = |hour: u64| Time(hour * 3_600_000_000);
        assert!(nights.is_open(hour(0)) && nights.is_open(hour(42)) && !nights.is_open(hour(32)));
        assert_eq!(nights.next_close(hour(0)), hour(8));
        assert_eq!(nights.next_close(hour(8)), hour(32));
        assert_eq!(nights.next_open(hour(8)), hour(18));
        let days: DailyHours = "8:00-24:00".parse().expect("hours");
        assert!(!days.is_open(hour(7)) && days.is_open(hour(23)));
        assert_eq!(days.next_close(hour(23)), hour(24));
        for invalid in ["", "8-9", "8:00-8:00", "8:60-9:00", "25:00-26:00"] {
            assert!(invalid.parse::<DailyHours>().is_err(), "{invalid}");
        }
    }
}
