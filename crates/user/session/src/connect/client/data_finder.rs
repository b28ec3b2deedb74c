//! Looks up files in site storage, and checks that it is writable.
//!
//! The master forwards each request to the site's foreman.

use std::io;

use muster_host::random_number;
use muster_plan::site_storage::SiteStorage;
use muster_proto::task::{DataPlace, FileRef, SiteDestination};
use muster_proto::wire::{DataUnavailable, FindData, Frame, StorageCheck, WriteData, WriteFailure};
use muster_proto::{MasterId, Peer, RelPath};
use tokio::sync::{mpsc, oneshot};

use super::ClientError;
use super::session::{ReplySender, SessionRequest};

/// A blocking handle for site storage lookups, used by the threads that prepare tasks.
#[derive(Clone, Debug)]
pub struct DataFinder {
    pub(super) requests: mpsc::Sender<SessionRequest>,
    pub(super) user: Peer,
}

impl SiteStorage for DataFinder {
    fn request_file(&self, site: &str, path: &str) -> io::Result<Result<FileRef, DataUnavailable>> {
        if !self.user.role.may_submit() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let path = RelPath::new(path).map_err(io::Error::other)?;
        let request_id = random_number();
        let frame = Frame::from(FindData {
            ask: request_id,
            master: None,
            site: site.to_owned(),
            path,
            person: None,
        });
        let (sender, receiver) = oneshot::channel();
        let connection_lost = || io::Error::other("the connection to the master is lost");
        let request = SessionRequest::Frame(frame, ReplySender::Data(request_id, sender));
        self.requests.blocking_send(request).map_err(|_| connection_lost())?;
        receiver.blocking_recv().map_err(|_| connection_lost())
    }
}

impl super::Client {
    /// Looks up a file in a site's storage.
    pub(crate) async fn find_data(
        &self,
        place: DataPlace,
    ) -> Result<Result<FileRef, DataUnavailable>, ClientError> {
        let request_id = random_number();
        let DataPlace { site, path } = place;
        let frame = FindData { ask: request_id, master: None, site, path, person: None };
        self.request(frame.into(), |reply| ReplySender::Data(request_id, reply)).await
    }

    /// Checks that the sites accept writes to these destinations, so that no task runs in vain.
    /// Successful checks are cached per storage.
    pub(crate) async fn check_destinations(
        &self,
        destinations: &[SiteDestination],
    ) -> Result<(), ClientError> {
        for SiteDestination { place, .. } in destinations {
            let mut writable = self.writable_storage.lock().await;
            let storage = format!("{}:{}", place.site, place.storage());
            if writable.contains(&storage) {
                continue;
            }
            if let Err(failure) = self.check_storage(place, StorageCheck::Access).await? {
                return Err(ClientError::NotWritable { storage, why: failure });
            }
            writable.insert(storage);
        }
        Ok(())
    }

    /// Asks a site to perform `check` on a path in its storage, and returns the site's answer.
    ///
    /// # Errors
    /// Fails if the connection to the master is lost.
    pub async fn check_storage(
        &self,
        place: &DataPlace,
        check: StorageCheck,
    ) -> Result<Result<(), WriteFailure>, ClientError> {
        let request_id = random_number();
        let frame = WriteData {
            ask: request_id,
            master: MasterId(0),
            person: None,
            place: place.clone(),
            write: None,
            check: Some(check),
        };
        let answer = self.request(frame.into(), |reply| ReplySender::Writable(request_id, reply));
        Ok(answer.await?.result.map(drop))
    }
}
