//! Human-readable formatting of counts, sizes and durations: `283 830`, `1.23 GB`, `2.1 h`.

/// Formats a count; numbers of five and more digits are grouped in threes.
pub fn count(number: u64) -> String {
    group_digits(&number.to_string())
}

/// Formats a count with its noun, in the singular or plural.
pub fn counted(count: u32, singular: &str, plural: &str) -> String {
    format!("{count} {}", if count == 1 { singular } else { plural })
}

/// Formats a number with about four significant digits.
pub fn number(number: f64) -> String {
    if !number.is_finite() {
        return UNKNOWN.to_owned();
    }
    let magnitude = number.abs();
    let decimals = match magnitude {
        0.0 => 0,
        magnitude if magnitude >= 1000.0 => 0,
        magnitude if magnitude >= 100.0 => 1,
        magnitude if magnitude >= 1.0 => 2,
        _ => 3,
    };
    let formatted = format!("{number:.decimals$}");
    match formatted.strip_prefix('-') {
        Some(rest) => format!("-{}", group_digits(rest)),
        None => group_digits(&formatted),
    }
}

/// Formats bytes in powers of 1000.
pub fn bytes(bytes: f64) -> String {
    let units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    let mut amount = bytes;
    for unit in units {
        if amount < 999.5 {
            let formatted = match unit {
                "B" => format!("{amount:.0}"),
                _ => three_digits(amount),
            };
            return format!("{formatted} {unit}");
        }
        amount /= 1000.0;
    }
    format!("{} ZB", number(amount))
}

/// Formats a duration in the most suitable unit, from milliseconds to days.
pub fn seconds(seconds: f64) -> String {
    let magnitude = seconds.abs();
    let (amount, unit) = match magnitude {
        0.0 => (0.0, "s"),
        magnitude if magnitude < 1.0 => (seconds * 1e3, "ms"),
        magnitude if magnitude < 100.0 => (seconds, "s"),
        magnitude if magnitude < 2.0 * HOUR_S => (seconds / 60.0, "min"),
        magnitude if magnitude < 2.0 * DAY_S => (seconds / HOUR_S, "h"),
        _ => (seconds / DAY_S, "d"),
    };
    format!("{} {unit}", three_digits(amount))
}

/// Formats an estimated duration, rounded to whole units, for example "about 3 h".
pub fn about(seconds: f64) -> String {
    let (amount, unit) = match seconds {
        ..100.0 => (seconds, "s"),
        magnitude if magnitude < 2.0 * HOUR_S => (seconds / 60.0, "min"),
        magnitude if magnitude < 2.0 * DAY_S => (seconds / HOUR_S, "h"),
        _ => (seconds / DAY_S, "d"),
    };
    format!("about {} {unit}", count(amount.round().max(1.0) as u64))
}

/// Formats a number with three significant digits.
fn three_digits(number: f64) -> String {
    let decimals = match number.abs() {
        magnitude if magnitude >= 99.95 => 0,
        magnitude if magnitude >= 9.995 => 1,
        0.0 => 0,
        _ => 2,
    };
    group_digits(&format!("{number:.decimals$}"))
}

/// Formats a fraction as a percentage.
pub fn percent(share: f64) -> String {
    if share.is_finite() { format!("{:.1} %", share * 100.0) } else { UNKNOWN.to_owned() }
}

/// Formats the quotient of `value` and `base`.
pub fn ratio(value: f64, base: f64) -> String {
    let ratio = value / base;
    match ratio.is_finite() {
        true if ratio.abs() < 10.0 => format!("{ratio:.3}"),
        true => number(ratio),
        false => UNKNOWN.to_owned(),
    }
}

/// Returns `part` as a share of `whole`; 0 if `whole` is 0.
pub fn share(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { part / whole } else { 0.0 }
}

/// Chooses the unit for a time axis of this length. Returns the unit's length in seconds and its
/// name.
pub fn time_unit(span_s: f64) -> (f64, &'static str) {
    match span_s {
        span if span < 300.0 => (1.0, "seconds"),
        span if span < 5.0 * HOUR_S => (60.0, "minutes"),
        span if span < 5.0 * DAY_S => (HOUR_S, "hours"),
        _ => (DAY_S, "days"),
    }
}

/// Groups digits in threes, from the decimal point to the left. Four digits stay together.
fn group_digits(formatted: &str) -> String {
    let (whole, rest) = match formatted.find('.') {
        Some(point) => formatted.split_at(point),
        None => (formatted, ""),
    };
    let mut grouped = String::new();
    for (n, digit) in whole.chars().enumerate() {
        if whole.len() > 4 && n > 0 && (whole.len() - n).is_multiple_of(3) {
            grouped.push(' ');
        }
        grouped.push(digit);
    }
    grouped + rest
}

/// The placeholder for a missing number.
pub const UNKNOWN: &str = "-";

const HOUR_S: f64 = 3600.0;
const DAY_S: f64 = 86_400.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_counts_sizes_and_durations() {
        assert_eq!([count(7), count(5000), count(283_830)], ["7", "5000", "283 830"]);
        assert_eq!(
            [number(0.0), number(0.0625), number(124.97), number(-1_234_567.8)],
            ["0", "0.062", "125.0", "-1 234 568"]
        );
        assert_eq!(
            [bytes(0.0), bytes(999.0), bytes(1e3), bytes(999_700.0), bytes(1.5e12)],
            ["0 B", "999 B", "1.00 kB", "1.00 MB", "1.50 TB"]
        );
        assert_eq!(
            [seconds(0.0), seconds(0.02), seconds(90.0), seconds(600.0), seconds(2.6e6)],
            ["0 s", "20.0 ms", "90.0 s", "10.0 min", "30.1 d"]
        );
        assert_eq!([percent(0.43), ratio(2.0, 1.0), ratio(1.0, 0.0)], ["43.0 %", "2.000", "-"]);
    }

    #[test]
    fn invalid_numbers_are_shown_as_unknown() {
        for text in [number(f64::NAN), percent(f64::NAN), ratio(0.0, 0.0)] {
            assert_eq!(text, UNKNOWN);
        }
        assert_eq!(share(0.0, 0.0), 0.0);
    }
}
