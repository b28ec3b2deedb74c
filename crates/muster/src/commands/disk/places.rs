//! Finds and describes the directories in which Muster stores this user's files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use muster_deploy::defaults::KEPT_SANDBOXES;
use muster_deploy::task_protection::batch_job_state_dir;
use muster_node::daemon::{OWNER_LINK, STORE_DIR, STORES_DIR};
use muster_node::host;
use muster_proto::diagnostic::CommandError;
use muster_proto::peer::Role;
use muster_store::entries;
use muster_study::dirs;
use muster_study::stream_store::PRINTED_DIR;
use muster_transport::identity::Credentials;
use serde::Serialize;

/// A directory that Muster uses for one purpose. It may be nested in another `DiskPlace`.
#[derive(Debug)]
pub struct DiskPlace {
    pub purpose: DiskPurpose,
    /// The canonical path.
    pub path: PathBuf,
    /// The parent directory, determined before symbolic links are resolved. For a daemon's file
    /// store, this is the daemon's state directory.
    pub parent_dir: PathBuf,
}

/// What a directory is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskPurpose {
    MasterFiles,
    SiteFiles,
    WorkerCache,
    Sandboxes,
    Journal,
    Jobs,
    Runs,
    KeptRuns,
    FailedTasks,
    UnplacedResults,
    UnclaimedFiles,
    PrintedOutput,
    Records,
}

impl DiskPurpose {
    /// Returns a human-readable description.
    pub fn describe(self) -> &'static str {
        match self {
            DiskPurpose::MasterFiles => "inputs and results at a master",
            DiskPurpose::SiteFiles => "cache and results at a foreman",
            DiskPurpose::WorkerCache => "cache of a worker",
            DiskPurpose::Sandboxes => "sandboxes and software of a worker",
            DiskPurpose::Journal => "journal and logs of a daemon",
            DiskPurpose::Jobs => "workers of jobs",
            DiskPurpose::Runs => "running or killed commands",
            DiskPurpose::KeptRuns => "runs kept by --keep",
            DiskPurpose::FailedTasks => "sandboxes kept by --keep-failed",
            DiskPurpose::UnplacedResults => "results that could not be saved",
            DiskPurpose::UnclaimedFiles => "files of a moved or deleted daemon",
            DiskPurpose::PrintedOutput => "what tasks have printed",
            DiskPurpose::Records => "records and settings",
        }
    }
}

/// Finds Muster's directories below the state directory, the scratch and temporary directories, and
/// every directory that was passed to `--state-dir`.
pub fn find() -> Result<Vec<DiskPlace>, CommandError> {
    let state_dir = dirs::state()?;
    let mut places = Places::default();
    let custom_dirs = Vec::from_iter(
        entries(&state_dir.join(crate::custom_dirs::LINKS_DIR))
            .filter_map(|link| link.canonicalize().ok()),
    );
    // Muster creates one subdirectory per user in a scratch directory. If a custom directory is
    // such a subdirectory, its parent was used as a scratch directory and must be searched too.
    let is_scratch =
        |dir: &&PathBuf| dir.parent().is_some_and(|base| dirs::user_subdirectory(base) == **dir);
    let mut scratch_dirs = Vec::from_iter(
        custom_dirs.iter().filter(is_scratch).filter_map(|dir| Some(dir.parent()?.to_owned())),
    );
    scratch_dirs.extend(dirs::scratch_from_env());
    custom_dirs.iter().for_each(|dir| places.add_daemon(dir));
    places.add_root(&state_dir);
    scratch_dirs.iter().for_each(|base| places.add_root(&dirs::user_subdirectory(base)));
    for base in scratch_dirs.into_iter().chain(host::temporary_dirs()).chain([state_dir]) {
        let jobs = batch_job_state_dir(&base);
        // Check that the directory is private to this user, because other users may be able to
        // write to `base`.
        if jobs.is_dir() && muster_store::claim_private(&jobs).is_ok() {
            places.add(DiskPurpose::Jobs, &jobs);
            entries(&jobs).for_each(|job| places.add_daemon(&job.join("worker")));
        }
    }
    Ok(places.0.into_values().collect())
}

/// The directories found so far, by canonical path.
#[derive(Default)]
struct Places(BTreeMap<PathBuf, DiskPlace>);

impl Places {
    /// Adds the user's state directory, or the user's directory below a scratch directory.
    fn add_root(&mut self, root: &Path) {
        self.add(DiskPurpose::Records, root);
        for kind in ["masters", "foremen", "workers", "catalogs"] {
            entries(&root.join(kind)).for_each(|dir| self.add_daemon(&dir));
        }
        for store in entries(&root.join(STORES_DIR)) {
            // Each file store links to the daemon that owns it. The first purpose added wins, so
            // the store counts as unclaimed only if that daemon is gone.
            self.add_daemon(&store.join(OWNER_LINK));
            self.add(DiskPurpose::UnclaimedFiles, &store);
        }
        for (name, purpose) in [
            ("runs", DiskPurpose::Runs),
            ("queues", DiskPurpose::Runs),
            ("kept", DiskPurpose::KeptRuns),
            (KEPT_SANDBOXES, DiskPurpose::FailedTasks),
            ("results", DiskPurpose::UnplacedResults),
            (PRINTED_DIR, DiskPurpose::PrintedOutput),
        ] {
            self.add(purpose, &root.join(name));
        }
    }

    /// Adds a directory, if it is the state directory of a daemon.
    fn add_daemon(&mut self, dir: &Path) {
        let store = dir.join(STORE_DIR);
        if dir.join("journal").exists() {
            let is_foreman = Credentials::load(dir)
                .ok()
                .flatten()
                .is_some_and(|credentials| credentials.peer().role == Role::Foreman);
            self.add(DiskPurpose::Journal, dir);
            self.add(
                if is_foreman { DiskPurpose::SiteFiles } else { DiskPurpose::MasterFiles },
                &store,
            );
        } else if dir.join("slots").exists() {
            self.add(DiskPurpose::Sandboxes, dir);
            self.add(DiskPurpose::WorkerCache, &store);
        }
    }

    /// Adds a directory if it exists. A directory that is added twice keeps its first purpose.
    fn add(&mut self, purpose: DiskPurpose, dir: &Path) {
        if let Ok(path) = dir.canonicalize() {
            let parent_dir = dir.parent().unwrap_or(dir).to_owned();
            self.0.entry(path.clone()).or_insert(DiskPlace { purpose, path, parent_dir });
        }
    }
}
