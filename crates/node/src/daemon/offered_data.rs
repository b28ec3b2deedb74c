//! Puts files of offered directories into a foreman's store.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_foreman::{DataRequest, ForemanInput, LocalRequest};
use muster_proto::RelPath;
use muster_proto::task::FileRef;
use muster_proto::wire::DataUnavailable;
use muster_store::{ContentError, ContentStore};
use muster_transport::tasks::Tasks;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::task_log::TaskLog;
use crate::driver::LocalEffects;

/// The directories that a foreman offers, by name.
#[derive(Debug)]
pub(super) struct OfferedData {
    dirs: Arc<BTreeMap<String, PathBuf>>,
    store: Arc<ContentStore>,
    inputs: mpsc::Sender<ForemanInput>,
    tasks: Tasks,
}

impl OfferedData {
    pub(super) fn new(
        dirs: BTreeMap<String, PathBuf>,
        store: &Arc<ContentStore>,
        inputs: mpsc::Sender<ForemanInput>,
    ) -> OfferedData {
        OfferedData {
            dirs: Arc::new(dirs),
            store: Arc::clone(store),
            inputs,
            tasks: Tasks::new(),
        }
    }
}

/// Performs what only a foreman asks for.
#[derive(Debug)]
pub(super) struct ForemanEffects {
    pub data: OfferedData,
    pub log: Option<TaskLog>,
}

impl LocalEffects<LocalRequest> for ForemanEffects {
    fn perform(&mut self, request: LocalRequest) {
        match (request, &self.log) {
            (LocalRequest::Data(request), _) => self.data.find(request),
            (LocalRequest::Log(task), Some(log)) => log.add(*task),
            (LocalRequest::Log(_), None) => {}
        }
    }
}

impl OfferedData {
    fn find(&mut self, request: DataRequest) {
        let (dirs, store) = (Arc::clone(&self.dirs), Arc::clone(&self.store));
        let inputs = self.inputs.clone();
        self.tasks.spawn("offered data", async move {
            let path = request.path.clone();
            let found = spawn_blocking(move || import(&dirs, &store, &path)).await;
            let found = found.unwrap_or(Err(DataUnavailable::NoFile));
            // If the foreman has ended, nobody waits.
            inputs.send(ForemanInput::Found(request, found)).await.ok();
        });
    }
}

/// Copies a file into the store. Links that lead out of the offered directory are refused.
fn import(
    dirs: &BTreeMap<String, PathBuf>,
    store: &ContentStore,
    path: &RelPath,
) -> Result<FileRef, DataUnavailable> {
    let (name, below) = path
        .as_str()
        .split_once('/')
        .ok_or(DataUnavailable::NoFile)?;
    let dir = dirs.get(name).ok_or(DataUnavailable::NotOffered)?;
    let file = file_below(dir, below).map_err(|_| DataUnavailable::NoFile)?;
    match store.import(&file) {
        Ok((digest, bytes)) => Ok(FileRef { digest, bytes }),
        Err(ContentError::Full(_)) => Err(DataUnavailable::NoRoom),
        Err(error) => {
            tracing::warn!(%path, %error, "cannot offer a file");
            Err(DataUnavailable::NoFile)
        }
    }
}

fn file_below(dir: &Path, below: &str) -> io::Result<PathBuf> {
    let dir = dir.canonicalize()?;
    let below = muster_proto::os_text::decode(below);
    let file = dir.join(<std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(&below));
    let file = file.canonicalize()?;
    if file.starts_with(&dir) {
        Ok(file)
    } else {
        Err(io::ErrorKind::PermissionDenied.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    #[test]
    fn only_files_of_an_offered_directory_are_found() {
        let home = tempfile::tempdir().expect("a directory");
        let (offered, outside) = (home.path().join("data"), home.path().join("secret"));
        fs::create_dir(&offered).expect("a directory");
        fs::write(&outside, "a key").expect("a file");
        fs::write(offered.join("x"), "a genome").expect("a file");
        symlink("x", offered.join("latest")).expect("a link");
        symlink(&outside, offered.join("out")).expect("a link");
        let dirs = BTreeMap::from([("genomes".to_owned(), offered)]);
        let store = ContentStore::open(&home.path().join("store")).expect("a store");
        let find = |path: &str| {
            let found = import(&dirs, &store, &RelPath::new(path).expect("a path"));
            found.map(|file| file.bytes)
        };
        assert_eq!(find("genomes/x"), Ok(8));
        assert_eq!(find("genomes/latest"), Ok(8));
        assert_eq!(find("others/x"), Err(DataUnavailable::NotOffered));
        for path in ["genomes", "genomes/y", "genomes/out", "genomes/./x/y"] {
            if let Ok(path) = RelPath::new(path) {
                assert_eq!(
                    import(&dirs, &store, &path),
                    Err(DataUnavailable::NoFile),
                    "{path}"
                );
            }
        }
    }
}
