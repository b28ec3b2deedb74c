//! Checks the names in a task's settings against the limits of the wire format. A master can only
//! close the connection of a client that exceeds them, without saying why.

use muster_proto::limits::{
    ENVIRONMENT_MAX, HOST_BYTES_MAX, NAME_BYTES_MAX, PREFERRED_MAX, TEXT_BYTES_MAX,
};
use muster_proto::task::Template;

use super::InvalidOption;
use super::host_list::check_excluded;

/// # Errors
/// Names the first option with a value that a master would refuse.
pub fn check_names(template: &Template) -> Result<(), InvalidOption> {
    check_excluded(&template.excluded)?;
    check_count("prefer", template.policy.preferred.len(), PREFERRED_MAX)?;
    check_count("env", template.environment.len(), ENVIRONMENT_MAX)?;
    let check_line = |option, name, bytes_max| check(option, name, bytes_max, char::is_control);
    let check_text = |option, text| check(option, text, TEXT_BYTES_MAX, |char| char == '\0');
    check_line("category", &template.category, NAME_BYTES_MAX)?;
    for (option, hosts) in [("prefer", &template.policy.preferred), ("exclude", &template.excluded)]
    {
        hosts.iter().try_for_each(|host| check_line(option, host, HOST_BYTES_MAX))?;
    }
    for (name, value) in &template.environment {
        check_line("env", name, TEXT_BYTES_MAX)?;
        // Show only the name, because the value may be a secret.
        check_text("env", value).map_err(|_| {
            let reason =
                format!("a value has at most {TEXT_BYTES_MAX} bytes, and no NUL character");
            invalid("env", shortened(name), reason)
        })?;
    }
    template.features.iter().try_for_each(|feature| check_text("feature", feature))?;
    template.excluded_paths.iter().try_for_each(|pattern| check_text("exclude_input", pattern))
}

fn check(
    option: &str,
    text: &str,
    bytes_max: usize,
    is_forbidden: fn(char) -> bool,
) -> Result<(), InvalidOption> {
    let reason = match text.chars().find(|char| is_forbidden(*char)) {
        _ if text.len() > bytes_max => {
            format!("it has {} bytes, and the limit is {bytes_max}", text.len())
        }
        Some(char) => format!("it contains the control character {char:?}"),
        None => return Ok(()),
    };
    Err(invalid(option, shortened(text), reason))
}

fn check_count(option: &str, count: usize, count_max: usize) -> Result<(), InvalidOption> {
    if count > count_max {
        return Err(invalid(option, format!("{count} names"), format!("the limit is {count_max}")));
    }
    Ok(())
}

fn invalid(option: &str, value: String, reason: String) -> InvalidOption {
    InvalidOption::Value { name: option.to_owned(), value, reason }
}

/// Quotes the start of `text`.
fn shortened(text: &str) -> String {
    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}

const SHOWN_CHARS_MAX: usize = 40;
