//! Parses option values: names, cores (`1.5`), sizes (`2GiB`) and durations (`1h30m`).

use clap::builder::{OsStringValueParser, TypedValueParser};
pub use muster_frontend::describe::task_options::values::parse_name;
use muster_proto::os_text;
pub use muster_proto::text::quantity::{
    parse_bytes as parse_size, parse_cores, parse_memory, parse_span,
};

/// Parses a text that names files, programs or their arguments, which may be any bytes. See [`os_text`].
pub fn os_text_parser() -> impl TypedValueParser<Value = String> {
    OsStringValueParser::new().map(|text| os_text::encode(text.as_encoded_bytes()).into_owned())
}
