//! The options of `muster pool add ec2`.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use clap::Args;
use jiff::Timestamp;
use muster_frontend::FileError;
use muster_pool::Ec2Settings;
use muster_proto::diagnostic::CommandError;
use sha2::{Digest as _, Sha256};

use super::PoolError;

/// Options for an EC2 pool. The image, instance type and network are given after `--`.
#[derive(Args, Debug)]
#[command(next_help_heading = "EC2")]
pub struct Ec2Args {
    /// URL from which instances download the `muster` executable; for s3://BUCKET/KEY, the pool
    /// creates a signed URL for each instance
    #[arg(long, value_name = "URL", value_parser = parse_url)]
    program_url: Option<String>,
    /// Expected SHA-256 hash of the downloaded executable [default: the hash of this executable]
    #[arg(long, value_name = "HASH", value_parser = parse_hash)]
    program_sha256: Option<String>,
    /// Start spot instances
    #[arg(long)]
    spot: bool,
    /// Tag to put on the instances and their volumes; may be repeated
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = parse_tag)]
    tags: Vec<(String, String)>,
}

impl Ec2Args {
    /// Whether any EC2 option was given.
    pub fn is_given(&self) -> bool {
        self.program_url.is_some()
            || self.program_sha256.is_some()
            || self.spot
            || !self.tags.is_empty()
    }

    /// Validates the options, and converts them to pool settings.
    pub fn settings(&self) -> Result<Ec2Settings, CommandError> {
        let missing = || {
            PoolError::BadOption(
                "instances share no disk with this host: put a copy of the muster executable on a web server or in a bucket, and give --program-url"
                    .to_owned(),
            )
        };
        let program_url = self.program_url.clone().ok_or_else(missing)?;
        if expires_soon(&program_url, Timestamp::now()) {
            return Err(PoolError::BadOption(
                "the signature of --program-url expires, and later instances could not fetch the \
                 program: give s3://BUCKET/KEY, for which the pool signs a URL for each instance, \
                 or a URL that does not expire"
                    .to_owned(),
            )
            .into());
        }
        Ok(Ec2Settings {
            program_url,
            program_sha256: self.program_sha256.clone().map_or_else(hash_current_executable, Ok)?,
            is_spot: self.spot,
            tags: self.tags.iter().cloned().collect(),
        })
    }
}

fn hash_current_executable() -> Result<String, FileError> {
    let path = Path::new("/proc/self/exe");
    let program = fs::read(path).map_err(|source| FileError::new(path, source))?;
    Ok(Sha256::digest(program).iter().fold(String::new(), |mut text, byte| {
        // Writing to a String cannot fail.
        let _written = write!(text, "{byte:02x}");
        text
    }))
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

fn parse_tag(text: &str) -> Result<(String, String), &'static str> {
    let tag =
        text.split_once('=').filter(|(key, _)| !key.is_empty() && !key.starts_with("muster-"));
    tag.map(|(key, value)| (key.to_owned(), value.to_owned()))
        .ok_or("expected KEY=VALUE with a key that does not begin with muster-")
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
