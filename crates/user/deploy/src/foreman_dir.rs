//! Finds the local foreman that a site operator's command refers to.

use std::fs;
use std::path::PathBuf;

use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_study::dirs;

/// Returns the state directory of the foreman for `site`. If `site` is `None`, returns the
/// directory of the user's only foreman, and fails if there are several.
pub fn foreman_dir(site: Option<&String>) -> Result<PathBuf, CommandError> {
    let foremen = dirs::state()?.join("foremen");
    let entries = fs::read_dir(&foremen).into_iter().flatten().flatten();
    let mut sites: Vec<String> =
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    sites.sort();
    // Only a foreman that has run has a `port` file.
    let has_run = |name: &String| foremen.join(name).join("port").exists();
    if site.is_none() && sites.iter().any(has_run) {
        sites.retain(has_run);
    }
    // Several clusters may share this home directory, so prefer the foremen that belong to this
    // host.
    let is_on_this_host =
        |name: &String| crate::services::find_here(&crate::services::foreman_name(name)).is_ok();
    if site.is_none() && sites.iter().any(is_on_this_host) {
        sites.retain(is_on_this_host);
    }
    match (site, &sites[..]) {
        (Some(site), _) if sites.contains(site) => Ok(foremen.join(site)),
        (None, [only]) => Ok(foremen.join(only)),
        (_, []) => Err(NoSite::None.into()),
        (Some(site), _) => Err(NoSite::Unknown(site.clone(), sites).into()),
        (None, _) => Err(NoSite::Several(sites).into()),
    }
}

/// The site that a command refers to cannot be determined, or its rules cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum NoSite {
    #[error("no site is specified: give --site; the sites are {}", .0.join(", "))]
    Several(Vec<String>),
    #[error("you have no foreman of the site {site} on this host; the sites are {}", .1.join(", "), site = .0)]
    Unknown(String, Vec<String>),
    #[error("no foreman of yours has run on this host; give its --state-dir")]
    None,
    #[error("{0}")]
    Rules(String),
}

impl Diagnostic for NoSite {
    fn code(&self) -> &'static str {
        "MU0101"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}
