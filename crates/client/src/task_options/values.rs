//! Parses the texts that options of tasks take. An error says what a valid text looks like.

use muster_proto::Span;
use muster_proto::allocation::AllocationMode;
use muster_proto::peer::is_name;
use muster_proto::quantity::{self, BYTES_MAX, InvalidValue, SPAN_MAX};
use muster_proto::task::Algorithm;

/// The multiple of `speculate` without a value.
pub const SPECULATE_DEFAULT: &str = "2";

const JOBS_MAX: u32 = 1_000_000;

/// Parses memory or disk space in bytes. A size above [`BYTES_MAX`] counts as that.
pub fn parse_memory(text: &str) -> Result<u64, String> {
    match quantity::parse_memory(text) {
        Err(InvalidValue::TooLarge) => Ok(BYTES_MAX),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

/// Parses a time above zero. A time above [`SPAN_MAX`] counts as that.
pub fn parse_time(text: &str) -> Result<Span, String> {
    match quantity::parse_span(text) {
        Err(InvalidValue::TooLong) => Ok(SPAN_MAX),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

/// Parses a time that may be zero.
pub fn parse_grace(text: &str) -> Result<Span, String> {
    if quantity::parse_span(text) == Err(InvalidValue::ZeroTime) {
        return Ok(Span::ZERO);
    }
    parse_time(text)
}

/// Parses a number of tasks at once: `8`, or `50%` of this host's cores; 0 and 100% are all.
pub fn parse_jobs(text: &str) -> Result<u32, String> {
    let wrong = || format!("it is a number up to {JOBS_MAX}, or a part of the cores such as 50%");
    let cores = muster_node::host::cores();
    let jobs = match text.strip_suffix('%') {
        Some(percent) => {
            let percent = percent.parse::<f64>().ok();
            let percent = percent.filter(|percent| (0.0..=1e4).contains(percent));
            percent.map(|percent| (f64::from(cores) * percent / 100.0).ceil() as u32)
        }
        None => text.parse().ok(),
    };
    match jobs.filter(|jobs| *jobs <= JOBS_MAX).ok_or_else(wrong)? {
        0 => Ok(cores),
        jobs => Ok(jobs),
    }
}

/// Parses the name of a project, a site, a process or a feature.
pub fn parse_name(text: &str) -> Result<String, String> {
    if !is_name(text) {
        return Err("a name has 1 to 64 letters, digits, dots, underscores or dashes, no dot or dash in front".to_owned());
    }
    Ok(text.to_owned())
}

/// Parses the name of a mode of allocation.
pub fn parse_allocation(text: &str) -> Result<AllocationMode, String> {
    parse_choice(text, &AllocationMode::ALL)
}

/// Parses the name of an algorithm that chooses workers.
pub fn parse_algorithm(text: &str) -> Result<Algorithm, String> {
    parse_choice(text, &Algorithm::ALL)
}

/// Parses a multiple into percent. A value below 1 would make most attempts stragglers.
pub fn parse_multiple(text: &str) -> Result<u32, String> {
    let multiple = text.parse::<f64>().ok();
    multiple
        .filter(|multiple| (1.0..=1000.0).contains(multiple))
        .map(|multiple| (multiple * 100.0).round() as u32)
        .ok_or_else(|| "it is a number from 1 to 1000, such as 1.5".to_owned())
}

/// Parses `NAME=URL`. Both may contain `=`; the last one before the URL's scheme separates them.
pub fn parse_named_url(text: &str) -> Result<(String, String), String> {
    let before_scheme = text
        .split_once("://")
        .and_then(|(start, _)| start.rfind('='));
    let equals = before_scheme.or_else(|| text.find('='));
    let equals = equals.filter(|at| *at > 0);
    let pair = equals.map(|at| (text[..at].to_owned(), text[at + 1..].to_owned()));
    pair.ok_or_else(|| "it begins with a name and =".to_owned())
}

fn parse_choice<T: Copy>(text: &str, choices: &[(T, &str)]) -> Result<T, String> {
    let found = choices.iter().find(|(_, name)| *name == text);
    found.map(|(choice, _)| *choice).ok_or_else(|| {
        let names: Vec<&str> = choices.iter().map(|(_, name)| *name).collect();
        format!("it is one of {}", names.join(", "))
    })
}
