//! Deletes the files that can be fetched again. A running daemon is asked to delete its own files,
//! because only the daemon knows which files its tasks need.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{io, thread};

use muster_executor::remove_expired;
use muster_node::daemon::{STORE_DIR, clean_stopped_foreman};
use muster_session::scratch::remove_abandoned;
use muster_store::content::CLEAN_REQUEST_FILE;
use muster_store::entries;
use muster_store::{DirLock, FileError, LockError, remove_tree};

use super::places::{DiskPlace, DiskPurpose};

/// Cleans every directory in `places`, and returns the errors.
pub fn clean(places: &[DiskPlace]) -> Vec<FileError> {
    let mut errors = Vec::new();
    let mut requests = Vec::new();
    for place in places.iter().filter(|place| place.path.exists()) {
        match clean_place(place) {
            Ok(request) => requests.extend(request),
            Err(error) => errors.push(FileError::new(&place.path, error)),
        }
    }
    for _ in 0..POLLS_MAX {
        let all_picked_up = requests.iter().all(|request| !request.exists());
        if !requests.is_empty() {
            // A daemon picks up a request by removing the request file. Sleep even after the last
            // file is gone, to give that daemon time to delete its cached files.
            thread::sleep(POLL_INTERVAL);
        }
        if all_picked_up {
            break;
        }
    }
    // A request file that still exists was never picked up.
    for request in requests.iter().filter(|request| fs::remove_file(request).is_ok()) {
        let error = io::Error::other(
            "the daemon that uses this directory does not answer. Stop the daemon, and clean again",
        );
        errors.push(FileError::new(request.parent().unwrap_or(request), error));
    }
    errors
}

/// Cleans a directory. If its daemon is running, creates a request file for the daemon instead, and
/// returns that file's path.
fn clean_place(place: &DiskPlace) -> io::Result<Option<PathBuf>> {
    // The directory that a running worker or foreman keeps locked.
    let lock_dir = match place.purpose {
        DiskPurpose::WorkerCache => place.parent_dir.clone(),
        DiskPurpose::SiteFiles => place.parent_dir.join("journal"),
        DiskPurpose::Jobs | DiskPurpose::Runs => {
            remove_abandoned(&place.path);
            return Ok(None);
        }
        DiskPurpose::FailedTasks => {
            remove_expired(&place.path);
            return Ok(None);
        }
        DiskPurpose::MasterFiles
        | DiskPurpose::Sandboxes
        | DiskPurpose::Journal
        | DiskPurpose::KeptRuns
        | DiskPurpose::UnplacedResults
        | DiskPurpose::UnclaimedFiles
        | DiskPurpose::PrintedOutput
        | DiskPurpose::Records => return Ok(None),
    };
    match DirLock::acquire(&lock_dir) {
        Ok(_lock) if place.purpose == DiskPurpose::WorkerCache => {
            clean_stopped_worker(&place.parent_dir)?
        }
        Ok(lock) => {
            // `clean_stopped_foreman` takes the lock itself.
            drop(lock);
            clean_stopped_foreman(&place.parent_dir).map_err(io::Error::other)?;
        }

        Err(LockError::Held { .. }) => {
            let request = place.path.join(CLEAN_REQUEST_FILE);
            return File::create(&request).map(|_| Some(request));
        }
        Err(error) => return Err(io::Error::other(error)),
    }
    Ok(None)
}

/// Deletes a stopped worker's cache, sandboxes, unpacked software and unpacked input directories,
/// but keeps its identity.
fn clean_stopped_worker(dir: &Path) -> io::Result<()> {
    let mut contents = [STORE_DIR, "slots", "software", muster_executor::TREES_DIR]
        .into_iter()
        .flat_map(|name| entries(&dir.join(name)));
    contents.try_for_each(|path| remove_tree(&path))
}

/// How often to check whether the requests were picked up. `POLLS_MAX` checks are enough, because
/// a daemon looks for a request file at least every five seconds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLLS_MAX: u32 = 15;
