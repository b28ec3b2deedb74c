//! Parses option values: names, cores (`1.5`), sizes (`2GiB`) and durations (`1h30m`).

use clap::builder::{OsStringValueParser, TypedValueParser};
use muster_proto::os_text;

pub use muster_plan::task_options::values::parse_name;
pub use muster_proto::text::quantity::{
    parse_bytes as parse_size, parse_cores, parse_memory, parse_span,
};

/// Returns a parser for file names and command arguments, which need not be valid UTF-8. See
/// [`os_text`].
pub fn os_text_parser() -> impl TypedValueParser<Value = String> {
    OsStringValueParser::new().map(|text| os_text::encode(text.as_encoded_bytes()).into_owned())
}

/// Parses an ssh destination. Refuses a text that `ssh` would read as an option.
pub fn parse_host(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.starts_with('-') {
        Err("write it as HOST or USER@HOST")
    } else {
        Ok(text.to_owned())
    }
}
