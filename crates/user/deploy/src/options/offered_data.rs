//! The options with which a foreman makes directories and object stores available to tasks. Each
//! such named location is called an offer.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use muster_node::storage::{DataLocation, DataOffer, Remote, check_remotes};
use muster_plan::task_options::values::parse_name;
use muster_proto::diagnostic::{Diagnostic, ExitCode};

use crate::notice::{Notice, notify};

/// The data of a site.
#[derive(Args, Debug)]
pub struct OfferedDataArgs {
    /// Make a directory on the foreman's host available to tasks, which refer to its files as
    /// SITE:NAME/PATH
    #[arg(long, value_name = "NAME=DIR", value_parser = parse_directory)]
    data: Vec<(String, PathBuf)>,
    /// Like --data, but tasks may also write outputs there with --output-to. Give only NAME to make
    /// a --remote-data location writable
    #[arg(long, value_name = "NAME[=DIR]", value_parser = parse_writable)]
    writable_data: Vec<(String, Option<PathBuf>)>,
    /// Make a bucket or server available to tasks, using a remote defined with `rclone config`
    #[arg(long, value_name = "NAME=REMOTE:BUCKET/PATH", value_parser = parse_remote)]
    remote_data: Vec<(String, Remote)>,
}

/// The reason why data cannot be offered.
#[derive(Debug, thiserror::Error)]
pub enum InvalidOffer {
    #[error("two directories or remotes are offered as {0}; give each a name of its own")]
    SameName(String),
    #[error("--writable-data {0} names no --remote-data; for a directory, write {0}=DIR")]
    UnknownName(String),
    #[error("cannot use --remote-data: {0}")]
    Rclone(std::io::Error),
}

impl Diagnostic for InvalidOffer {
    fn code(&self) -> &'static str {
        "MU0321"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

impl OfferedDataArgs {
    /// Returns the options as one argument each, with absolute paths.
    pub fn to_arguments(&self) -> Vec<String> {
        let data = self.data.iter().map(|(name, dir)| format!("--data={name}={}", dir.display()));
        let writable = self.writable_data.iter().map(|(name, dir)| match dir {
            Some(dir) => format!("--writable-data={name}={}", dir.display()),
            None => format!("--writable-data={name}"),
        });
        let remote =
            self.remote_data.iter().map(|(name, remote)| format!("--remote-data={name}={remote}"));
        data.chain(writable).chain(remote).collect()
    }

    /// Returns the arguments in `command` that [`OfferedDataArgs::to_arguments`] generated.
    pub fn data_arguments_in(command: &[String]) -> Vec<String> {
        command.iter().filter(|argument| Self::is_data_argument(argument)).cloned().collect()
    }

    /// Returns whether `argument` is a data option in the form that [`OfferedDataArgs::to_arguments`]
    /// generates.
    pub fn is_data_argument(argument: &str) -> bool {
        let option = argument.split_once('=').map(|(option, _)| option);
        matches!(option, Some("--data" | "--writable-data" | "--remote-data"))
    }

    /// Returns the offers by name. Also hides rclone's configuration file from tasks.
    ///
    /// # Errors
    /// Fails if `--writable-data` or `--remote-data` reuses a name for another location, if
    /// `--writable-data` names no offer, or if rclone cannot read a remote's settings.
    pub fn offers(&self) -> Result<BTreeMap<String, DataOffer>, InvalidOffer> {
        let offer = |location| DataOffer { location, is_writable: false };
        let read_only = self
            .data
            .iter()
            .cloned()
            .map(|(name, dir)| (name, offer(DataLocation::Directory(dir))));
        // If `--data` repeats a name, the last directory is used.
        let mut offers = BTreeMap::from_iter(read_only);
        let writable = self
            .writable_data
            .iter()
            .filter_map(|(name, dir)| Some((name, DataLocation::Directory(dir.clone()?))));
        let remotes = self
            .remote_data
            .iter()
            .map(|(name, remote)| (name, DataLocation::Remote(remote.clone())));
        for (name, location) in writable.chain(remotes) {
            if offers
                .insert(name.clone(), offer(location.clone()))
                .is_some_and(|previous| previous.location != location)
            {
                return Err(InvalidOffer::SameName(name.clone()));
            }
        }
        // Mark writable offers last, because `--writable-data NAME` may refer to any offer above.
        for (name, _) in &self.writable_data {
            offers
                .get_mut(name)
                .ok_or_else(|| InvalidOffer::UnknownName(name.clone()))?
                .is_writable = true;
        }
        if !self.remote_data.is_empty() {
            check_remotes(self.remote_data.iter().map(|(_, remote)| remote))
                .map_err(InvalidOffer::Rclone)?;
        }
        for (name, remote) in &self.remote_data {
            // Only warn, because a foreman must also start during an outage of the store.
            if let Err(error) = remote.probe() {
                notify(&Notice::DataUnreadable {
                    name: name.clone(),
                    remote: remote.to_string(),
                    error: error.to_string(),
                });
            }
        }
        Ok(offers)
    }
}

fn parse_directory(text: &str) -> Result<(String, PathBuf), String> {
    let (name, dir) = text.split_once('=').ok_or("write it as NAME=DIR")?;
    let dir = std::path::absolute(dir).map_err(|error| error.to_string())?;
    if dir.is_dir() {
        Ok((parse_name(name)?, dir))
    } else {
        Err(format!("{} is not a directory", dir.display()))
    }
}

fn parse_writable(text: &str) -> Result<(String, Option<PathBuf>), String> {
    if text.contains('=') {
        let parsed = parse_directory(text).map_err(|error| format!("{error}; for an object store, give --remote-data NAME=REMOTE:BUCKET --writable-data NAME"));
        return parsed.map(|(name, dir)| (name, Some(dir)));
    }
    Ok((parse_name(text)?, None))
}

fn parse_remote(text: &str) -> Result<(String, Remote), String> {
    let (name, remote) = text.split_once('=').ok_or("write it as NAME=REMOTE:BUCKET/PATH")?;
    Ok((parse_name(name)?, remote.parse()?))
}
