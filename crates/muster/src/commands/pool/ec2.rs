//! The options of `muster pool add ec2`.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use clap::Args;
use muster_frontend::FileError;
use muster_pool::Ec2Settings;
use muster_proto::diagnostic::CommandError;
use sha2::{Digest as _, Sha256};

use super::PoolError;

/// The options of a pool of EC2. Image, type and network follow `--`.
#[derive(Args, Debug)]
#[command(next_help_heading = "EC2")]
pub struct Ec2Args {
    /// URL from which instances fetch the program `muster`
    #[arg(long, value_name = "URL", value_parser = parse_url)]
    program_url: Option<String>,
    /// SHA-256 hash that the program there must have [default: that of this program]
    #[arg(long, value_name = "HASH", value_parser = parse_hash)]
    program_sha256: Option<String>,
    /// Start spot instances
    #[arg(long)]
    spot: bool,
    /// Tag of the instances and their volumes; may be repeated
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = parse_tag)]
    tags: Vec<(String, String)>,
}

impl Ec2Args {
    /// Whether any of them is given.
    pub fn is_given(&self) -> bool {
        self.program_url.is_some()
            || self.program_sha256.is_some()
            || self.spot
            || !self.tags.is_empty()
    }

    /// Returns the settings of the pool.
    pub fn settings(&self) -> Result<Ec2Settings, CommandError> {
        let missing = || {
            PoolError::BadOption(
                "instances share no disk with this host: put a copy of this program \
                 on a web server or in a bucket, and give --program-url"
                    .to_owned(),
            )
        };
        Ok(Ec2Settings {
            program_url: self.program_url.clone().ok_or_else(missing)?,
            program_sha256: self.program_sha256.clone().map_or_else(own_hash, Ok)?,
            is_spot: self.spot,
            tags: self.tags.iter().cloned().collect(),
        })
    }
}

fn own_hash() -> Result<String, FileError> {
    let path = Path::new("/proc/self/exe");
    let program = fs::read(path).map_err(|source| FileError::new(path, source))?;
    Ok(Sha256::digest(program)
        .iter()
        .fold(String::new(), |mut text, byte| {
            // Writing to a String cannot fail.
            let _written = write!(text, "{byte:02x}");
            text
        }))
}

fn parse_url(text: &str) -> Result<String, &'static str> {
    let is_url = ["http://", "https://"]
        .iter()
        .any(|scheme| text.starts_with(scheme))
        && !text.contains(char::is_control);
    is_url.then(|| text.to_owned()).ok_or(
        "expected a URL with https:// or http://; `aws s3 presign` makes one for an object in \
             S3",
    )
}

fn parse_hash(text: &str) -> Result<String, &'static str> {
    let is_hash = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hash
        .then(|| text.to_lowercase())
        .ok_or("expected 64 hexadecimal digits, as sha256sum prints them")
}

fn parse_tag(text: &str) -> Result<(String, String), &'static str> {
    let tag = text
        .split_once('=')
        .filter(|(key, _)| !key.is_empty() && !key.starts_with("muster-"));
    tag.map(|(key, value)| (key.to_owned(), value.to_owned()))
        .ok_or("expected KEY=VALUE with a key that does not begin with muster-")
}
