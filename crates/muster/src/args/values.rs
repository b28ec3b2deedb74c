//! Parses option values: names, cores (`1.5`), sizes (`2GiB`) and durations (`1h30m`).

use clap::builder::{OsStringValueParser, TypedValueParser};
use muster_node::host;
use muster_proto::os_text;
pub use muster_proto::quantity::{
    parse_bytes as parse_size, parse_cores, parse_memory, parse_span,
};

/// Parses a text that names files, programs or their arguments, which may be any bytes. See [`os_text`].
pub fn os_text_parser() -> impl TypedValueParser<Value = String> {
    OsStringValueParser::new().map(|text| os_text::encode(text.as_encoded_bytes()).into_owned())
}

/// Parses the name of a project, a site or a process.
///
/// # Errors
/// A message for the command line.
pub fn parse_name(text: &str) -> Result<String, String> {
    match muster_proto::peer::is_name(text) {
        true => Ok(text.to_owned()),
        false => Err(
            "a name has 1 to 64 letters, digits, dots, underscores or dashes, no dot or dash in front"
                .to_owned(),
        ),
    }
}

/// Parses a number of tasks at once: `8`, or `50%` of the cores; 0 and 100% are all.
///
/// # Errors
/// A message for the command line.
pub fn parse_jobs(text: &str) -> Result<u32, String> {
    let wrong = || format!("it is a number up to {JOBS_MAX}, or a part of the cores such as 50%");
    let cores = host::cores();
    let jobs = match text.strip_suffix('%') {
        Some(part) => {
            let part = part
                .parse::<f64>()
                .ok()
                .filter(|part| (0.0..=1e4).contains(part));
            part.map(|part| (f64::from(cores) * part / 100.0).ceil() as u32)
        }
        None => text.parse().ok(),
    };
    match jobs.filter(|jobs| *jobs <= JOBS_MAX).ok_or_else(wrong)? {
        0 => Ok(cores),
        jobs => Ok(jobs),
    }
}

const JOBS_MAX: u32 = 1_000_000;
