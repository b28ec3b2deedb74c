//! Finds the local foreman that a site operator's command refers to.

use std::fs;
use std::path::PathBuf;

use muster_frontend::records::dirs;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};

/// Returns the state directory of the user's foreman of a site, or of the only one.
pub fn foreman_dir(site: Option<&String>) -> Result<PathBuf, CommandError> {
    let foremen = dirs::state()?.join("foremen");
    let entries = fs::read_dir(&foremen).into_iter().flatten().flatten();
    let mut known: Vec<String> = entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    known.sort();
    let has_run = |name: &String| foremen.join(name).join("port").exists();
    if site.is_none() && known.iter().any(has_run) {
        known.retain(has_run);
    }
    // Clusters may share the home directory.
    let is_here =
        |name: &String| crate::services::find_here(&crate::services::foreman_name(name)).is_ok();
    if site.is_none() && known.iter().any(is_here) {
        known.retain(is_here);
    }
    match (site, &known[..]) {
        (Some(site), _) if known.contains(site) => Ok(foremen.join(site)),
        (None, [only]) => Ok(foremen.join(only)),
        (_, []) => Err(NoSite::None.into()),
        (Some(site), _) => Err(NoSite::Unknown(site.clone(), known).into()),
        (None, _) => Err(NoSite::Several(known).into()),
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
