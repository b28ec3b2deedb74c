//! The `--keys` option, which sets the directory that holds the federation's keys.

use std::path::PathBuf;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use muster_proto::diagnostic::CommandError;
use muster_study::dirs;
use muster_transport::identity::Authority;

/// The `--keys` option.
#[derive(Args, Debug)]
pub struct KeysArgs {
    /// Directory of the federation's keys
    #[arg(long, value_name = "DIR", env = "MUSTER_KEYS", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    pub keys: Option<PathBuf>,
}

impl KeysArgs {
    /// Returns the key directory. An empty value selects the default.
    ///
    /// # Errors
    /// Fails if `--keys` is not given and there is no home directory.
    pub fn dir(&self) -> Result<PathBuf, CommandError> {
        let explicit_dir = self.keys.clone();
        Ok(explicit_dir.filter(|keys| !keys.as_os_str().is_empty()).map_or_else(dirs::keys, Ok)?)
    }

    /// Opens the certificate authority in the directory, or creates it.
    pub fn authority(&self) -> Result<Authority, CommandError> {
        Ok(Authority::open_or_create(&self.dir()?)?)
    }
}
