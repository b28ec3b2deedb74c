//! Formats durations and times for tables.

/// Rounds milliseconds up to minutes and formats them in two units, such as `2h05m`.
pub fn format_minutes(ms: u64) -> String {
    let minutes = ms.div_ceil(60_000);
    let days = minutes / 1_440;
    let hours = minutes / 60 % 24;
    match (days, hours) {
        (0, 0) => format!("{minutes}m"),
        (0, hours) => format!("{hours}h{:02}m", minutes % 60),
        (days, hours) => format!("{days}d{hours:02}h"),
    }
}

/// Formats a Unix timestamp in milliseconds as a local date and time.
pub fn local_time(ms: u64) -> String {
    let time = jiff::Timestamp::from_millisecond(i64::try_from(ms).unwrap_or_default());
    let time = time.unwrap_or_default().to_zoned_datetime(jiff::tz::TimeZone::system());
    time.strftime("%Y-%m-%d %H:%M").to_string()
}
