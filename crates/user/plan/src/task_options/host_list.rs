//! Parses Slurm-style host lists such as `n[01-03,7],login`, and validates `--exclude`.

use std::collections::BTreeSet;

use muster_proto::fit::names_host;
use muster_proto::limits::{EXCLUDED_BYTES_MAX, EXCLUDED_MAX, HOST_BYTES_MAX};

use super::InvalidOption;

/// The hosts, workers and sites in one `--exclude` value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExcludedNames(pub Vec<String>);

impl ExcludedNames {
    /// Parses a name, or a list such as `n[01-03,7],login`.
    ///
    /// # Errors
    /// Fails if the list is empty or malformed, or contains an invalid host name.
    pub fn parse(text: &str) -> Result<ExcludedNames, String> {
        let names = expand_hosts(text)?;
        let is_name_character =
            |character: char| character.is_alphanumeric() || "._-".contains(character);
        let is_name =
            |name: &String| name.len() <= HOST_BYTES_MAX && name.chars().all(is_name_character);
        if names.is_empty() || !names.iter().all(is_name) {
            return Err(
                "expected the name of a host or site, or a list such as node[01-04],login2"
                    .to_owned(),
            );
        }
        Ok(ExcludedNames(names))
    }
}

/// Checks the excluded names against the per-task limits.
///
/// # Errors
/// Fails if there are too many names, or their total length is too great.
pub fn check_excluded(names: &[String]) -> Result<(), InvalidOption> {
    let bytes: usize = names.iter().map(String::len).sum();
    if names.len() <= EXCLUDED_MAX && bytes <= EXCLUDED_BYTES_MAX {
        return Ok(());
    }
    Err(InvalidOption::Value {
        name: "exclude".to_owned(),
        value: format!("{} names with {bytes} bytes", names.len()),
        reason: format!(
            "the limit is {EXCLUDED_MAX} names with {EXCLUDED_BYTES_MAX} bytes; exclude their site, \
             or choose workers by a feature"
        ),
    })
}

/// Returns a warning if some of the excluded names are not among the `known` ones.
pub fn describe_unknown(excluded: &[String], known: &BTreeSet<String>) -> Option<String> {
    let is_unknown = |name: &&String| !known.iter().any(|host| names_host(name, host));
    let mut unknown = excluded.iter().filter(is_unknown);
    let first = unknown.next()?;
    let others = match unknown.count() {
        0 => String::new(),
        count => format!(" (nor {count} more of the names)"),
    };
    let candidates = known.iter().filter(|host| !excluded.contains(host));
    // Suggest a host within two edits, allowing at most one edit for every three characters.
    let nearest = candidates
        .map(|host| host.split('.').next().unwrap_or(host))
        .map(|host| (strsim::osa_distance(&host.to_lowercase(), &first.to_lowercase()), host))
        .filter(|(distance, _)| *distance <= 2 && distance * 3 <= first.len())
        .min();
    let hint = nearest.map(|(_, name)| format!("; did you mean {name}?"));
    Some(format!(
        "--exclude: no connected host, worker or site is called {first}{others}{}",
        hint.unwrap_or_default()
    ))
}

/// Expands a host list such as `n[01-03,7],login`.
///
/// # Errors
/// Fails if a range is malformed, or the list has too many hosts.
pub fn expand_hosts(list: &str) -> Result<Vec<String>, String> {
    let mut hosts = Vec::new();
    let mut partial_names = vec![String::new()];
    let mut rest = list;
    while !rest.is_empty() {
        let (text, after) = rest.split_at(rest.find([',', '[']).unwrap_or(rest.len()));
        partial_names.iter_mut().for_each(|name| name.push_str(text));
        rest = after.get(1..).unwrap_or_default();
        if after.starts_with('[') {
            let ranges;
            (ranges, rest) = rest.split_once(']').ok_or("the host list lacks a closing ]")?;
            let numbers = expand_numbers(ranges)?;
            if hosts.len() + partial_names.len() * numbers.len() > HOSTS_MAX {
                return Err(format!("a host list can have at most {HOSTS_MAX} hosts"));
            }
            partial_names = partial_names
                .iter()
                .flat_map(|name| numbers.iter().map(move |number| format!("{name}{number}")))
                .collect();
        } else {
            hosts.append(&mut partial_names);
            partial_names.push(String::new());
        }
    }
    hosts.append(&mut partial_names);
    hosts.retain(|name| !name.is_empty());
    Ok(hosts)
}

/// Expands ranges such as `01-03,7`, keeping leading zeros. Stops at `HOSTS_MAX + 1` numbers, so
/// that the caller can detect an oversized list.
fn expand_numbers(ranges: &str) -> Result<Vec<String>, String> {
    let mut numbers = Vec::new();
    for range in ranges.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let bounds = first.parse::<u64>().ok().zip(last.parse().ok());
        let (low, high) = bounds
            .filter(|(low, high)| low <= high)
            .ok_or_else(|| format!("[{range}] is not a range of numbers such as [01-04]"))?;
        let values = (low..=high).take(HOSTS_MAX + 1 - numbers.len());
        numbers
            .extend(values.map(|number| format!("{number:0width$}", width = first.len().min(20))));
    }
    Ok(numbers)
}

const HOSTS_MAX: usize = 1 << 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_expanded_with_their_leading_zeros() {
        assert_eq!(
            expand_hosts("n[09-10,3]x,a,r[1-2]c[1]").unwrap().join(" "),
            "n09x n10x n3x a r1c1 r2c1"
        );
    }

    #[test]
    fn invalid_host_lists_are_rejected() {
        for text in ["", ",", "n*", "a b", "a,n[3-1]", "n[1", "n[1-99999999999]"] {
            assert!(ExcludedNames::parse(text).is_err(), "{text}");
        }
    }
}
