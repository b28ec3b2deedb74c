//! Checks that `--exclude` does not rule out all the local workers that a command starts.

use muster_host::machine::host_name;
use muster_proto::diagnostic::{Diagnostic, ExitCode};
use muster_proto::fit::names_host;

use crate::embedded::{HOME_SITE, site_name, worker_name};

/// The workers that a command has started on this host.
#[derive(Clone, Copy, Debug)]
pub struct OwnWorkers {
    /// The number of foremen; 0 if the workers connect to the master.
    pub sites: u32,
    pub workers: u32,
}

/// The tasks exclude every available worker, so they would wait forever.
#[derive(Debug, thiserror::Error)]
#[error(
    "the tasks exclude {0}, so none of the workers on this host may run them: remove that name, or \
     use a running master with other workers"
)]
pub struct AllExcluded(String);

impl Diagnostic for AllExcluded {
    fn code(&self) -> &'static str {
        "MU0501"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Unsatisfiable
    }
}

/// Checks that `excluded` names neither this host nor all the workers that the command has started.
///
/// # Errors
/// Fails if every worker is excluded.
pub fn check_own_workers(
    excluded: &[String],
    worker_groups: &[OwnWorkers],
) -> Result<(), AllExcluded> {
    if excluded.is_empty() {
        return Ok(());
    }
    let host = host_name();
    if let Some(name) = excluded.iter().find(|name| names_host(name, &host)) {
        return Err(AllExcluded(name.clone()));
    }
    let mut workers = worker_groups.iter().flat_map(|group| group.names()).peekable();
    if workers.peek().is_some()
        && workers.all(|names| names.iter().any(|name| excluded.contains(name)))
    {
        return Err(AllExcluded(excluded.join(", ")));
    }
    Ok(())
}

impl OwnWorkers {
    /// Yields the name and site name of each worker.
    pub fn names(self) -> impl Iterator<Item = [String; 2]> {
        (0..self.workers).map(move |n| {
            let site = n.checked_rem(self.sites);
            let site = site.map_or_else(|| HOME_SITE.to_owned(), site_name);
            [worker_name(n + 1), site]
        })
    }
}
