//! Finds files that lie at sites, for threads that prepare tasks.

use std::hash::{BuildHasher as _, RandomState};
use std::io;

use muster_proto::wire::{FindData, Frame};
use muster_proto::{Peer, RelPath};
use tokio::sync::{mpsc, oneshot};

use super::session::{ReplySender, SessionRequest};

/// Finds files that lie at sites.
#[derive(Clone, Debug)]
pub struct DataFinder {
    pub(super) requests: mpsc::Sender<SessionRequest>,
    pub(super) user: Peer,
}

impl DataFinder {
    /// Returns the contents of a file in a directory that the foreman of a site offers. Blocks until the site has read it.
    ///
    /// # Errors
    /// The site does not have it, or the master cannot be reached.
    pub fn find(&self, site: &str, path: &str) -> io::Result<muster_proto::task::FileRef> {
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
        });
        let (sender, receiver) = oneshot::channel();
        let lost = || io::Error::other("the connection to the master is lost");
        let request = SessionRequest::Frame(frame, ReplySender::Data(ask, sender));
        self.requests.blocking_send(request).map_err(|_| lost())?;
        let found = receiver.blocking_recv().map_err(|_| lost())?;
        found.map_err(io::Error::other)
    }
}
