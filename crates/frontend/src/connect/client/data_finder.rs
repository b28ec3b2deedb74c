//! Looks up files in site storage for the threads that prepare tasks.

use std::hash::{BuildHasher as _, RandomState};
use std::io;

use muster_proto::MasterId;
use muster_proto::task::{DataPlace, FileRef, InputKind, SiteDestination};
use muster_proto::wire::{
    DataUnavailable, FindData, Frame, StorageCheck, TENTH_VERSION, WriteData, WriteFailure,
};
use muster_proto::{Peer, RelPath};
use tokio::sync::{mpsc, oneshot};

use super::ClientError;
use super::session::{ReplySender, SessionRequest};

/// Looks up files in site storage.
#[derive(Clone, Debug)]
pub struct DataFinder {
    pub(super) requests: mpsc::Sender<SessionRequest>,
    pub(super) user: Peer,
}

impl DataFinder {
    /// Returns a file of a site, or the archive of a directory there.
    pub(crate) fn find_input(&self, place: &DataPlace) -> io::Result<(FileRef, InputKind)> {
        find_site_input(place, |place| self.ask(&place.site, place.path.as_str()))?
            .map_err(io::Error::other)
    }

    /// Returns a reference to a file in a directory that the foreman of a site offers. Blocks until
    /// the site has read it.
    ///
    /// # Errors
    /// Fails if the site does not have the file, or the master cannot be reached.
    pub fn find(&self, site: &str, path: &str) -> io::Result<FileRef> {
        self.ask(site, path)?.map_err(io::Error::other)
    }

    fn ask(&self, site: &str, path: &str) -> io::Result<Result<FileRef, DataUnavailable>> {
        if !self.user.role.may_submit() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let path = RelPath::new(path).map_err(io::Error::other)?;
        let ask = RandomState::new().hash_one(site);
        let frame = Frame::from(FindData {
            ask,
            master: None,
            site: site.to_owned(),
            path,
            person: None,
        });
        let (sender, receiver) = oneshot::channel();
        let lost = || io::Error::other("the connection to the master is lost");
        let request = SessionRequest::Frame(frame, ReplySender::Data(ask, sender));
        self.requests.blocking_send(request).map_err(|_| lost())?;
        receiver.blocking_recv().map_err(|_| lost())
    }
}

/// Asks for a file, and for the archive of a directory if there is no such file.
pub(crate) fn find_site_input<E>(
    place: &DataPlace,
    ask: impl Fn(DataPlace) -> Result<Result<FileRef, DataUnavailable>, E>,
) -> Result<Result<(FileRef, InputKind), DataUnavailable>, E> {
    Ok(match (ask(place.clone())?, place.all_below()) {
        (Err(DataUnavailable::NoFile), Some(all)) => {
            ask(all)?.map(|file| (file, InputKind::Archive))
        }
        (found, _) => found.map(|file| (file, InputKind::Data)),
    })
}

impl super::Client {
    /// Does what [`DataFinder::find`] does, without blocking.
    pub(crate) async fn find_data(
        &self,
        place: DataPlace,
    ) -> Result<Result<FileRef, DataUnavailable>, ClientError> {
        let (ask, DataPlace { site, path }) = (RandomState::new().hash_one(0), place);
        let frame = FindData {
            ask,
            master: None,
            site,
            path,
            person: None,
        };
        self.request(frame.into(), |reply| ReplySender::Data(ask, reply))
            .await
    }

    /// Checks that the sites accept writes to these destinations, so that no task runs in vain.
    /// Successful checks are cached per storage.
    pub(crate) async fn check_destinations(
        &self,
        destinations: &[SiteDestination],
    ) -> Result<(), ClientError> {
        for SiteDestination { place, .. } in destinations {
            let (mut writable, storage) = (
                self.writable.lock().await,
                format!("{}:{}", place.site, place.storage()),
            );
            // With an older master, the submit itself fails later.
            if writable.contains(&storage) || self.identity.version() < TENTH_VERSION {
                continue;
            }
            if let Err(why) = self.check_storage(place, StorageCheck::Access).await? {
                return Err(ClientError::NotWritable { storage, why });
            }
            writable.insert(storage);
        }
        Ok(())
    }

    /// Asks a site about a place in its storage, and returns its answer.
    ///
    /// # Errors
    /// Fails if the connection to the master is lost.
    pub async fn check_storage(
        &self,
        place: &DataPlace,
        check: StorageCheck,
    ) -> Result<Result<(), WriteFailure>, ClientError> {
        if self.identity.version() < TENTH_VERSION {
            return Ok(Err(WriteFailure::NotWritable));
        }
        let ask = RandomState::new().hash_one(0);
        let frame = WriteData {
            ask,
            master: MasterId(0),
            person: None,
            place: place.clone(),
            write: None,
            check: Some(check),
        };
        let answer = self.request(frame.into(), |reply| ReplySender::Writable(ask, reply));
        Ok(answer.await?.result.map(drop))
    }
}
