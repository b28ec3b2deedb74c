//! The options of `muster pool add ec2`.

use clap::Args;
use muster_deploy::options::program::ProgramOptions;
use muster_pool::{Ec2Settings, ProgramUrl};
use muster_proto::diagnostic::CommandError;

use super::PoolError;

/// Options for an EC2 pool. The image, instance type and network are given after `--`.
#[derive(Args, Debug)]
#[command(next_help_heading = "EC2")]
pub struct Ec2Args {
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
        self.spot || !self.tags.is_empty()
    }

    /// Validates the options, and converts them to pool settings.
    pub fn settings(&self, program: &ProgramOptions) -> Result<Ec2Settings, CommandError> {
        let missing = || {
            PoolError::BadOption(
                "instances share no disk with this host: put a copy of the muster executable on a web server or in a bucket, and give --program-url"
                    .to_owned(),
            )
        };
        let ProgramUrl { url, sha256 } = program.url()?.ok_or_else(missing)?;
        Ok(Ec2Settings {
            program_url: url,
            program_sha256: sha256,
            is_spot: self.spot,
            tags: self.tags.iter().cloned().collect(),
        })
    }
}

fn parse_tag(text: &str) -> Result<(String, String), &'static str> {
    let tag =
        text.split_once('=').filter(|(key, _)| !key.is_empty() && !key.starts_with("muster-"));
    tag.map(|(key, value)| (key.to_owned(), value.to_owned()))
        .ok_or("expected KEY=VALUE with a key that does not begin with muster-")
}
