//! Loads and saves a project's settings in the master's state directory.
//!
//! The settings are the project's owner, the hosts that may run a standby master, and the deputies.
//! Hosts are identified by their keys.

use std::path::Path;
use std::{fs, io};

use muster_proto::Digest;
use muster_proto::limits::STANDBY_HOSTS_MAX;
use muster_proto::peer::is_name;
use muster_proto::wire::copies::ProjectSettings;

use crate::daemon::state;

/// Reads the standby hosts and deputies from a state directory. The caller supplies the owner.
pub fn load(dir: &Path, owner: &str) -> io::Result<ProjectSettings> {
    Ok(ProjectSettings {
        owner: owner.to_owned(),
        standby_hosts: read_keys(&dir.join(HOSTS_FILE))?,
        deputies: read_keys(&dir.join(DEPUTIES_FILE))?,
    })
}

fn read_keys(path: &Path) -> io::Result<Vec<Digest>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read?,
    };
    Ok(text.lines().filter_map(|line| line.parse().ok()).take(STANDBY_HOSTS_MAX).collect())
}

/// Writes the settings to a state directory.
pub(super) fn save(dir: &Path, settings: &ProjectSettings) -> io::Result<()> {
    if !is_name(&settings.owner) || settings.standby_hosts.len() > STANDBY_HOSTS_MAX {
        return Err(io::Error::other("the settings of the project are malformed"));
    }
    save_deputies(dir, &settings.deputies)?;
    write_keys(dir, HOSTS_FILE, &settings.standby_hosts)?;
    state::write_durably(dir, state::OWNER_FILE, &format!("{}\n", settings.owner))
}

pub(super) fn save_deputies(dir: &Path, keys: &[Digest]) -> io::Result<()> {
    if keys.is_empty() && !dir.join(DEPUTIES_FILE).exists() {
        return Ok(());
    }
    write_keys(dir, DEPUTIES_FILE, keys)
}

fn write_keys(dir: &Path, name: &str, keys: &[Digest]) -> io::Result<()> {
    state::write_durably(dir, name, &String::from_iter(keys.iter().map(|key| format!("{key}\n"))))
}

const DEPUTIES_FILE: &str = "deputies";
const HOSTS_FILE: &str = "standby-hosts";
