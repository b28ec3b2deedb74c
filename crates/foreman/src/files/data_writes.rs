//! Handles requests to write task outputs to the storage of this site or of a child site.
//!
//! A request comes from a parent. For this site's storage, the driver writes the file. Otherwise
//! the request is forwarded to a child foreman, which fetches the file. Either way, the file stays
//! pinned in the cache until the request is answered. Requests are not journaled, because the
//! master retries any that go unanswered.
//!
//! A frame's `ask` field is its request number. The foreman replaces the parent's number with a
//! local number, and restores the parent's number in the answer.

use std::collections::BTreeMap;

use muster_bookkeeping::{Cache, send_now};
use muster_proto::machine::Output;
use muster_proto::task::FileRef;
use muster_proto::wire::{DataWritten, WriteData, WriteFailure};
use muster_proto::{Digest, LinkId};

use crate::links::projects::project_of;
use crate::links::site_links::SiteLinks;
use crate::links::site_rules::{Access, SitePolicy};
use crate::{Effect, LocalRequest, Spool};

/// Asks the driver to write a file. The frame's `sender_has_file` says whether the file is in the
/// local store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteRequest {
    /// The request, renumbered by this foreman.
    pub frame: WriteData,
    /// The project of the requesting master.
    pub project: String,
}

/// The write requests that have not been answered yet.
#[derive(Debug, Default)]
pub(crate) struct SiteWrites {
    accepted_count: u64,
    /// The requests by local request number.
    pending: BTreeMap<u64, PendingWrite>,
    /// The files that are still being fetched from the parent, by local request number.
    fetching: BTreeMap<u64, FileRef>,
}

#[derive(Debug)]
struct PendingWrite {
    parent: LinkId,
    /// The request number that the parent chose.
    parent_number: u64,
    /// The link to the child site, or `None` if the destination is this site.
    child: Option<LinkId>,
    request: WriteRequest,
    /// The file that this request has pinned in the cache.
    pinned: Option<Digest>,
}

impl SiteWrites {
    /// Registers a parent's request and returns its local number. Sends a refusal and returns
    /// `None` if the site's rules forbid the write or the destination is unreachable.
    pub fn accept(
        &mut self,
        links: &SiteLinks,
        spool: &Spool,
        policy: &SitePolicy,
        parent: LinkId,
        frame: WriteData,
        out: &mut Vec<Effect>,
    ) -> Option<u64> {
        let peer = links.parents.peer_at(parent)?;
        let parent_number = frame.ask;
        let person = frame.person.as_deref();
        // If the parent is a master, the name in its certificate is the project. The spool may not
        // know a master that has not sent a task yet.
        let project = match project_of(spool, frame.master) {
            Some(project) if peer.role != muster_proto::Role::Master => project,
            Some(_) | None => &peer.name,
        };
        let is_local = links.site.as_ref().is_none_or(|own_site| *own_site == frame.place.site);
        let child = links.children.link_to_site(&frame.place.site).filter(|_| !is_local);
        let access = if is_local { Access::Write(person) } else { Access::ProjectOnly };
        let refusal = if !policy.permits(spool, frame.master, access) {
            WriteFailure::NotAllowed
        } else if !is_local && child.is_none() {
            WriteFailure::NoSite
        } else {
            self.accepted_count += 1;
            let local_number = FIRST_REQUEST + self.accepted_count;
            let request = WriteRequest {
                project: project.to_owned(),
                frame: WriteData { ask: local_number, ..frame },
            };
            self.pending.insert(
                local_number,
                PendingWrite { parent, parent_number, child, request, pinned: None },
            );
            return Some(local_number);
        };
        out.push(send_now(parent, DataWritten { ask: parent_number, result: Err(refusal) }));
        None
    }

    /// Starts a new request. If the parent has the file, fetches the file first. Otherwise
    /// dispatches the request at once, with the cached copy if there is one.
    pub fn begin(&mut self, cache: &mut Cache, number: u64, out: &mut Vec<Effect>) {
        let Some(pending) = self.pending.get_mut(&number) else {
            return;
        };
        // A request without a `write` has no file, and only checks the permissions or the storage.
        let write = pending.request.frame.write.as_deref();
        let Some(file) =
            write.filter(|write| write.sender_has_file).map(|write| write.version.file)
        else {
            let stored =
                write.map(|write| write.version.file).filter(|file| cache.is_stored(file.digest));
            return pending.dispatch(cache, stored, out);
        };
        pending.pinned = Some(file.digest);
        if cache.request_pinned(file, pending.parent) {
            out.extend(cache.fetch_from(pending.parent, file.digest));
        }
        self.fetching.insert(number, file);
    }

    /// Dispatches the requests whose files have arrived, and fails those whose fetches have failed.
    pub fn poll_fetches(&mut self, cache: &mut Cache, out: &mut Vec<Effect>) {
        for (number, file) in std::mem::take(&mut self.fetching) {
            match self.pending.get_mut(&number) {
                Some(pending) if cache.is_stored(file.digest) => {
                    pending.dispatch(cache, Some(file), out)
                }
                Some(_) if cache.is_being_fetched(file.digest) => {
                    self.fetching.insert(number, file);
                }
                Some(_) | None => self.fail(cache, number, WriteFailure::NoContents, out),
            }
        }
    }

    /// Fails all requests that are still fetching their files. Called when the disk stays full.
    pub fn fail_fetching(&mut self, cache: &mut Cache, out: &mut Vec<Effect>) {
        for number in std::mem::take(&mut self.fetching).into_keys() {
            self.fail(cache, number, WriteFailure::CacheFull, out);
        }
    }

    /// Returns the request's file if the cache lists it but `answer` says that it is missing from
    /// the store. The cache entry is then stale.
    pub fn missing_file(&self, answer: &DataWritten) -> Option<Digest> {
        let pinned = self.pending.get(&answer.ask)?.pinned;
        pinned.filter(|_| answer.result == Err(WriteFailure::NoContents))
    }

    /// Relays an answer to the parent. It comes from the foreman at `child`, or from the driver if
    /// `child` is `None`.
    pub fn answer(
        &mut self,
        cache: &mut Cache,
        child: Option<LinkId>,
        answer: DataWritten,
        out: &mut Vec<Effect>,
    ) {
        if self.pending.get(&answer.ask).is_some_and(|pending| pending.child == child)
            && let Some(pending) = self.take(cache, answer.ask)
        {
            out.push(send_now(
                pending.parent,
                DataWritten { ask: pending.parent_number, ..answer },
            ));
        }
    }

    /// Aborts the requests that were received or forwarded over a lost link. The master will not
    /// get their answers, and may decide to write a different result to the same place.
    pub fn disconnect(&mut self, cache: &mut Cache, link: LinkId, out: &mut Vec<Effect>) {
        let requests = Vec::from_iter(
            self.pending.iter().map(|(number, pending)| (*number, pending.parent, pending.child)),
        );
        for (number, parent, child) in requests {
            if parent == link {
                self.take(cache, number);
                out.push(Output::Local(LocalRequest::AbortWrite(number)));
            } else if child == Some(link) {
                self.fail(cache, number, WriteFailure::NoSite, out);
            }
        }
    }

    fn fail(
        &mut self,
        cache: &mut Cache,
        number: u64,
        failure: WriteFailure,
        out: &mut Vec<Effect>,
    ) {
        if let Some(PendingWrite { parent, parent_number, .. }) = self.take(cache, number) {
            out.push(send_now(parent, DataWritten { ask: parent_number, result: Err(failure) }));
        }
    }

    fn take(&mut self, cache: &mut Cache, number: u64) -> Option<PendingWrite> {
        let pending = self.pending.remove(&number)?;
        if let Some(digest) = pending.pinned {
            cache.unpin(digest);
        }
        Some(pending)
    }
}

impl PendingWrite {
    /// Hands the request to the driver or to the child site. `stored` is the request's file, if the
    /// store has it.
    fn dispatch(&mut self, cache: &mut Cache, stored: Option<FileRef>, out: &mut Vec<Effect>) {
        if let Some(file) = stored
            && self.pinned.replace(file.digest).is_none()
        {
            cache.insert_pinned(file);
        }
        let mut request = self.request.clone();
        if let Some(write) = &mut request.frame.write {
            write.sender_has_file = stored.is_some();
        }
        out.push(match self.child {
            Some(child) => send_now(child, request.frame),
            None => Output::Local(LocalRequest::Write(Box::new(request))),
        });
    }
}

/// The base for write request numbers, above the range that read requests use.
const FIRST_REQUEST: u64 = 1 << 63;
