//! The files that record a project's owner and the hosts that may run its standby.

use std::fs;
use std::io;
use std::path::Path;

use muster_proto::Digest;
use muster_proto::limits::STANDBY_HOSTS_MAX;
use muster_proto::peer::is_name;
use muster_proto::wire::copies::ProjectSettings;

use crate::daemon::state;

/// Reads the keys of the hosts that may be the standby, one on each line.
pub(super) fn load_standby_hosts(dir: &Path) -> io::Result<Vec<Digest>> {
    let text = match fs::read_to_string(dir.join(HOSTS_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read?,
    };
    Ok(text
        .lines()
        .filter_map(|line| line.parse().ok())
        .take(STANDBY_HOSTS_MAX)
        .collect())
}

/// Writes the settings to a state directory.
pub(super) fn save(dir: &Path, settings: &ProjectSettings) -> io::Result<()> {
    if !is_name(&settings.owner) || settings.standby_hosts.len() > STANDBY_HOSTS_MAX {
        return Err(io::Error::other(
            "the settings of the project are malformed",
        ));
    }
    let hosts: String = settings
        .standby_hosts
        .iter()
        .map(|key| format!("{key}\n"))
        .collect();
    state::write_durably(dir, HOSTS_FILE, &hosts)?;
    state::write_durably(dir, state::OWNER_FILE, &format!("{}\n", settings.owner))
}

const HOSTS_FILE: &str = "standby-hosts";
