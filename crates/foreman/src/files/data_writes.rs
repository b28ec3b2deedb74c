//! Requests to write outputs to the storage of this site, or of a site below it.
//!
//! A request pins its file while the driver writes it or a foreman below fetches it. Nothing is
//! recorded: the master repeats a request whose answer it does not get.

use std::collections::BTreeMap;

use muster_proto::machine::Output;
use muster_proto::task::FileRef;
use muster_proto::wire::{DataWritten, WriteData, WriteFailure};
use muster_proto::{Digest, LinkId};
use muster_sched::{Cache, send_now};

use crate::links::projects::project_of;
use crate::links::site_links::SiteLinks;
use crate::links::site_rules::{Access, SitePolicy};
use crate::{Effect, LocalRequest, Spool};

/// Asks the driver to write a file. `sender_has_file` says whether the store has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteRequest {
    /// The request, renumbered by this foreman.
    pub frame: WriteData,
    /// The project of the requesting master.
    pub project: String,
}

/// The requests that have no answer yet.
#[derive(Debug, Default)]
pub(crate) struct SiteWrites {
    count: u64,
    open: BTreeMap<u64, OpenWrite>,
    /// The requests that wait for their files.
    fetching: BTreeMap<u64, FileRef>,
}

#[derive(Debug)]
struct OpenWrite {
    parent: LinkId,
    /// The request number that the parent chose.
    ask: u64,
    /// The link to the site below, or `None` if the destination is at this site.
    child: Option<LinkId>,
    request: WriteRequest,
    pinned: Option<Digest>,
}

impl SiteWrites {
    /// Accepts a parent's request, if the rules allow it. Returns its number.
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
        let (ask, person) = (frame.ask, frame.person.as_deref());
        // A master may ask before it has sent a task.
        let project = match project_of(spool, frame.master) {
            Some(project) if peer.role != muster_proto::Role::Master => project,
            Some(_) | None => &peer.name,
        };
        let is_here = links
            .site
            .as_ref()
            .is_none_or(|own| *own == frame.place.site);
        let child = links
            .children
            .link_to_site(&frame.place.site)
            .filter(|_| !is_here);
        let access = if is_here {
            Access::Write(person)
        } else {
            Access::ProjectOnly
        };
        let refusal = if !policy.permits(spool, frame.master, access) {
            WriteFailure::NotAllowed
        } else if !is_here && child.is_none() {
            WriteFailure::NoSite
        } else {
            self.count += 1;
            let own = FIRST_REQUEST + self.count;
            let request = WriteRequest {
                project: project.to_owned(),
                frame: WriteData { ask: own, ..frame },
            };
            self.open.insert(
                own,
                OpenWrite {
                    parent,
                    ask,
                    child,
                    request,
                    pinned: None,
                },
            );
            return Some(own);
        };
        out.push(send_now(
            parent,
            DataWritten {
                ask,
                result: Err(refusal),
            },
        ));
        None
    }

    /// Fetches the file of a new request if the parent has the file. Otherwise, forwards the
    /// request.
    pub fn begin(&mut self, cache: &mut Cache, number: u64, out: &mut Vec<Effect>) {
        let Some(open) = self.open.get_mut(&number) else {
            return;
        };
        let write = open.request.frame.write.as_deref();
        let Some(file) = write
            .filter(|write| write.sender_has_file)
            .map(|write| write.version.file)
        else {
            let stored = write
                .map(|write| write.version.file)
                .filter(|file| cache.is_stored(file.digest));
            return open.pass_on(cache, stored, out);
        };
        open.pinned = Some(file.digest);
        if cache.request_pinned(file, open.parent) {
            out.extend(cache.fetch_from(open.parent, file.digest));
        }
        self.fetching.insert(number, file);
    }

    /// Continues the requests whose fetches have ended.
    pub fn follow_fetches(&mut self, cache: &mut Cache, out: &mut Vec<Effect>) {
        for (number, file) in std::mem::take(&mut self.fetching) {
            match self.open.get_mut(&number) {
                Some(open) if cache.is_stored(file.digest) => open.pass_on(cache, Some(file), out),
                Some(_) if cache.is_being_fetched(file.digest) => {
                    self.fetching.insert(number, file);
                }
                Some(_) | None => self.end(cache, number, WriteFailure::NoContents, out),
            }
        }
    }

    /// Ends the requests that wait for their files, because the disk stays full.
    pub fn refuse_fetching(&mut self, cache: &mut Cache, out: &mut Vec<Effect>) {
        for number in std::mem::take(&mut self.fetching).into_keys() {
            self.end(cache, number, WriteFailure::CacheFull, out);
        }
    }

    /// Returns the file that the driver did not find in the store, although the cache lists it.
    pub fn missed_file(&self, answer: &DataWritten) -> Option<Digest> {
        let pinned = self.open.get(&answer.ask)?.pinned;
        pinned.filter(|_| answer.result == Err(WriteFailure::NoContents))
    }

    /// Passes on the answer of the foreman at `child`, or of the driver.
    pub fn answer(
        &mut self,
        cache: &mut Cache,
        child: Option<LinkId>,
        answer: DataWritten,
        out: &mut Vec<Effect>,
    ) {
        if self
            .open
            .get(&answer.ask)
            .is_some_and(|open| open.child == child)
            && let Some(open) = self.take(cache, answer.ask)
        {
            out.push(send_now(
                open.parent,
                DataWritten {
                    ask: open.ask,
                    ..answer
                },
            ));
        }
    }

    /// Ends the requests that were received or forwarded over a lost link. Their master may choose
    /// another result.
    pub fn disconnect(&mut self, cache: &mut Cache, link: LinkId, out: &mut Vec<Effect>) {
        let links = Vec::from_iter(
            self.open
                .iter()
                .map(|(number, open)| (*number, open.parent, open.child)),
        );
        for (number, parent, child) in links {
            if parent == link {
                self.take(cache, number);
                out.push(Output::Local(LocalRequest::AbortWrite(number)));
            } else if child == Some(link) {
                self.end(cache, number, WriteFailure::NoSite, out);
            }
        }
    }

    fn end(&mut self, cache: &mut Cache, number: u64, why: WriteFailure, out: &mut Vec<Effect>) {
        if let Some(OpenWrite { parent, ask, .. }) = self.take(cache, number) {
            out.push(send_now(
                parent,
                DataWritten {
                    ask,
                    result: Err(why),
                },
            ));
        }
    }

    fn take(&mut self, cache: &mut Cache, number: u64) -> Option<OpenWrite> {
        let open = self.open.remove(&number)?;
        if let Some(digest) = open.pinned {
            cache.unpin(digest);
        }
        Some(open)
    }
}

impl OpenWrite {
    /// Hands the request to the driver or to the site below. `stored` is the request's file, if the
    /// store has it.
    fn pass_on(&mut self, cache: &mut Cache, stored: Option<FileRef>, out: &mut Vec<Effect>) {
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

/// The first request number, above the range that reads use.
const FIRST_REQUEST: u64 = 1 << 63;
