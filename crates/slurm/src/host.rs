//! What the commands need of this host: its name, its user, its local time, and names that are no UTF-8.

use std::ffi::{CStr, CString, OsStr, OsString};
use std::mem;
use std::os::unix::ffi::OsStringExt;

use anyhow::{Context as _, Result};
use muster_proto::os_text;
use muster_transport::clock::wall_ms;

/// Returns a name or argument as a text from which [`os_string`] gets all its bytes back.
pub fn text_of(name: impl AsRef<OsStr>) -> String {
    os_text::encode(name.as_ref().as_encoded_bytes()).into_owned()
}

pub fn os_string(text: impl AsRef<str>) -> OsString {
    OsString::from_vec(os_text::decode(text.as_ref()).into_owned())
}

/// The name of this host, without its domain.
pub fn host_name() -> String {
    let name = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    name.split('.').next().unwrap_or_default().to_owned()
}

pub fn user_id() -> u32 {
    rustix::process::getuid().as_raw()
}

/// The name of this user, or else the number.
pub fn user_name() -> String {
    // SAFETY: no other thread reads the database of users, and the name is copied at once.
    match unsafe { libc::getpwuid(user_id()).as_ref() } {
        Some(user) => unsafe { CStr::from_ptr(user.pw_name) }
            .to_string_lossy()
            .into_owned(),
        None => user_id().to_string(),
    }
}

/// Seconds since 1970.
pub fn now_s() -> u64 {
    wall_ms() / 1_000
}

/// Returns a local time such as `2026-01-31T23:59:00`.
pub fn format_date(at_s: u64) -> String {
    let time = local_time(at_s);
    format!(
        "{}-{:02}-{:02}T{:02}:{:02}:{:02}",
        time.tm_year + 1900,
        time.tm_mon + 1,
        time.tm_mday,
        time.tm_hour,
        time.tm_min,
        time.tm_sec
    )
}

/// Reads a local time: a date, a time of today, both, `today`, `now`, or such as `now-2hours`.
pub fn parse_date(text: &str) -> Result<u64> {
    let found = match text.strip_prefix("now") {
        Some("") => Some(now_s()),
        Some(offset) => parse_offset(offset).map(|offset| now_s().saturating_add_signed(offset)),
        None if matches!(text, "today" | "midnight") => parse_with("0:0", c"%H:%M"),
        None => [
            c"%FT%T",
            c"%FT%R",
            c"%F",
            c"%T",
            c"%R",
            c"%m/%d/%y",
            c"%m/%d",
        ]
        .iter()
        .find_map(|format| parse_with(text, format)),
    };
    found.context("give YYYY-MM-DD[THH:MM[:SS]], HH:MM, today, or such as now-2hours")
}

fn parse_offset(text: &str) -> Option<i64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let units = [
        ("seconds", 1),
        ("minutes", 60),
        ("hours", 3_600),
        ("days", 86_400),
        ("weeks", 604_800),
    ];
    let (_, unit_s) = units
        .iter()
        .find(|(name, _)| name.starts_with(&text[number.len()..]))?;
    number.parse::<i64>().ok()?.checked_mul(*unit_s)
}

fn parse_with(text: &str, format: &CStr) -> Option<u64> {
    let text = CString::new(text).ok()?;
    let mut time = libc::tm {
        tm_hour: 0,
        tm_min: 0,
        tm_sec: 0,
        tm_isdst: -1,
        ..local_time(now_s())
    };
    // SAFETY: both texts end with NUL, and the result points into the first.
    unsafe {
        let rest = libc::strptime(text.as_ptr(), format.as_ptr(), &mut time).as_ref()?;
        (*rest == 0).then(|| libc::mktime(&mut time).try_into().unwrap_or(0))
    }
}

fn local_time(at_s: u64) -> libc::tm {
    // SAFETY: zeros are a valid `tm`.
    unsafe {
        let mut time = mem::zeroed();
        libc::localtime_r(&at_s.cast_signed(), &mut time);
        time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_read_as_they_are_printed() {
        for (text, printed) in [
            ("2026-07-01", "2026-07-01T00:00:00"),
            ("2026-01-31T23:59", "2026-01-31T23:59:00"),
        ] {
            assert_eq!(format_date(parse_date(text).unwrap()), printed);
        }
        assert_eq!(
            ["-2hour", "+30", "-1x"].map(parse_offset),
            [Some(-7_200), Some(30), None]
        );
        assert!(parse_date("2026-01-31 or so").is_err());
    }
}
