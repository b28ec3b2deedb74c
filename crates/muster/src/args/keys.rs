//! The option that names the directory of the federation's keys.

use std::path::PathBuf;

use clap::Args;
use muster_frontend::records::dirs;
use muster_proto::diagnostic::CommandError;
use muster_transport::identity::Authority;

/// Where the keys are.
#[derive(Args, Debug)]
pub struct KeysArgs {
    /// Directory of the federation's keys
    #[arg(long, value_name = "DIR", env = "MUSTER_KEYS")]
    pub keys: Option<PathBuf>,
}

impl KeysArgs {
    /// Returns the directory.
    ///
    /// # Errors
    /// There is no home directory.
    pub fn dir(&self) -> Result<PathBuf, CommandError> {
        let given = self.keys.clone();
        Ok(given
            .filter(|keys| !keys.as_os_str().is_empty())
            .map_or_else(dirs::keys, Ok)?)
    }

    /// Opens the certificate authority in the directory, or creates it.
    pub fn authority(&self) -> Result<Authority, CommandError> {
        Ok(Authority::open_or_create(&self.dir()?)?)
    }
}
