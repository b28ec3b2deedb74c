//! The options that say where instances and pods download the `muster` executable.

use clap::Args;
use jiff::Timestamp;
use muster_node::pools::program_sha256;
use muster_pool::ProgramUrl;
use muster_proto::diagnostic::CommandError;

use crate::pool_site::PoolError;

// No doc comment: clap would use it as the description of each command.
#[derive(Args, Debug, Default)]
pub struct ProgramOptions {
    /// URL from which EC2 instances or pods download the `muster` executable. With EC2, the pool
    /// signs s3://BUCKET/KEY for each instance [default for pods: the foreman serves the file]
    #[arg(long, value_name = "URL", value_parser = parse_url)]
    program_url: Option<String>,
    /// Expected SHA-256 hash of the downloaded executable [default: the hash of this executable]
    #[arg(long, value_name = "HASH", value_parser = parse_hash, requires = "program_url")]
    program_sha256: Option<String>,
}

impl ProgramOptions {
    pub(super) fn is_given(&self) -> bool {
        self.program_url.is_some()
    }

    /// Returns the given URL, with the hash that its file must have.
    pub fn url(&self) -> Result<Option<ProgramUrl>, CommandError> {
        let Some(url) = self.program_url.clone() else {
            return Ok(None);
        };
        if expires_soon(&url, Timestamp::now()) {
            return Err(PoolError::BadOption(
                "the signature of --program-url expires, and later instances could not fetch the \
                 program: give s3://BUCKET/KEY, for which an EC2 pool signs a URL for each \
                 instance, or a URL that does not expire"
                    .to_owned(),
            )
            .into());
        }
        let sha256 = self.program_sha256.clone().map_or_else(program_sha256, Ok)?;
        Ok(Some(ProgramUrl { url, sha256 }))
    }
}

fn parse_url(text: &str) -> Result<String, &'static str> {
    let has_bucket_and_key = |path: &str| {
        path.split_once('/').is_some_and(|(bucket, key)| !bucket.is_empty() && !key.is_empty())
    };
    let is_url = text.starts_with("http://")
        || text.starts_with("https://")
        || text.strip_prefix("s3://").is_some_and(has_bucket_and_key);
    (is_url && !text.contains(char::is_control))
        .then(|| text.to_owned())
        .ok_or("expected a URL with https:// or http://, or s3://BUCKET/KEY")
}

/// Whether a signed S3, CloudFront, Google Cloud Storage or Azure URL expires within a year.
fn expires_soon(url: &str, now: Timestamp) -> bool {
    let query = url.split_once('?').map_or("", |(_, query)| query);
    let parameter = |name: &str| {
        let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        pairs.find_map(|(key, parameter)| key.eq_ignore_ascii_case(name).then_some(parameter))
    };
    let is_soon =
        |expiry: Option<i64>| expiry.is_none_or(|expiry| expiry < now.as_second() + YEAR_S);
    let end_of_day = |text: &str| {
        let day: Timestamp = format!("{}T23:59:59Z", text.get(..10)?).parse().ok()?;
        Some(day.as_second())
    };
    // Signatures with `X-Amz-` or `X-Goog-` parameters are valid for a week at most. `Expires` is a
    // Unix time. Azure puts the signature in `sig` and the expiry date in `se`.
    parameter("X-Amz-Expires").or(parameter("X-Goog-Expires")).is_some()
        || parameter("X-Amz-Security-Token").is_some()
        || parameter("Expires").is_some_and(|expiry| is_soon(expiry.parse().ok()))
        || parameter("sig").and(parameter("se")).is_some_and(|expiry| is_soon(end_of_day(expiry)))
}

fn parse_hash(text: &str) -> Result<String, &'static str> {
    let is_hash = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hash
        .then(|| text.to_lowercase())
        .ok_or("expected 64 hexadecimal digits, as sha256sum prints them")
}

const YEAR_S: i64 = 365 * 86_400;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_urls_that_expire_within_a_year() {
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        for (query, expires) in [
            ("", false),
            ("?versionId=3&se=x", false),
            ("?X-Amz-Date=20260101T000000Z&X-Amz-Expires=604800", true),
            ("?x-goog-expires=900", true),
            ("?Signature=a&Expires=1767229200", true),
            ("?Signature=a&Expires=2000000000", false),
            ("?se=2026-02-01T00%3A00%3A00Z&sig=a", true),
            ("?se=2030-02-01&sig=a", false),
        ] {
            let url = format!("https://example.org/muster{query}");
            assert_eq!(expires_soon(&url, now), expires, "{url}");
        }
    }
}
