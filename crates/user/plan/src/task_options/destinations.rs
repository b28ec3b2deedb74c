//! Parses `--output-to`, which writes a task's output to a site's storage instead of downloading
//! it.

use muster_proto::os_text;
use muster_proto::task::{DataPlace, OutputFile, OutputLocation, ReturnWhen, SiteDestination};
use muster_store::glob::is_pattern;

use super::InvalidOption;
use crate::sandbox_name::parse_name;

/// Splits `NAME=SITE:DATA/PATH` at the last `=` before the site. Both parts may contain `=`.
///
/// # Errors
/// Fails if the text has another form.
pub fn split_output_to(text: &str) -> Result<(String, String), String> {
    let splits = text.match_indices('=').map(|(offset, _)| (&text[..offset], &text[offset + 1..]));
    let mut splits = splits.filter(|(name, destination)| {
        !name.is_empty() && destination.split_once(':').is_some_and(|(site, _)| !site.contains('='))
    });
    match splits.next() {
        Some((name, _)) if is_pattern(name) => {
            Err("name a file or a directory, not a pattern".to_owned())
        }
        Some((name, destination)) => Ok((name.to_owned(), destination.to_owned())),
        None => Err(SYNTAX_HINT.to_owned()),
    }
}

/// Parses `(name, destination)` pairs, and checks them against the task's `outputs`. As with `cp`,
/// a destination that ends in a slash gets the output's file name appended.
pub fn parse_destinations(
    texts: impl Iterator<Item = (String, String)>,
    outputs: &[OutputFile],
) -> Result<Vec<SiteDestination>, InvalidOption> {
    let mut destinations: Vec<SiteDestination> = Vec::new();
    for (name, mut destination) in texts {
        let value = format!("{name}={destination}");
        let invalid = |reason: &str| InvalidOption::Value {
            name: "output_to".to_owned(),
            value: value.clone(),
            reason: reason.to_owned(),
        };
        let name = parse_name(&name).map_err(|error| invalid(&error.to_string()))?;
        if destination.ends_with('/') {
            let file_name = os_text::decode(name.parts().last().unwrap_or_default());
            destination += &*os_text::encode_except(&file_name, char::is_control);
        }
        let parts =
            Vec::from_iter(destination.split('/').filter(|part| !matches!(*part, "" | ".")));
        let place = DataPlace::parse(&parts.join("/")).ok_or_else(|| invalid(SYNTAX_HINT))?;
        let is_downloaded = |output: &&OutputFile| {
            output.location == OutputLocation::Master
                && matches!(output.when, ReturnWhen::Always | ReturnWhen::Success)
        };
        if let Some(other) =
            outputs.iter().filter(is_downloaded).find(|output| output.overlaps(&name))
        {
            return Err(invalid(&format!(
                "the output {} returns the same files; name each file once",
                other.name
            )));
        }
        if destinations.iter().any(|other| other.place == place) {
            return Err(invalid("another output of the task has the same destination"));
        }
        destinations.push(SiteDestination { name, place });
    }
    Ok(destinations)
}

const SYNTAX_HINT: &str =
    "write it as NAME=SITE:DATA/PATH, such as out.bam=nd:results/run1/out.bam";
