//! Serves *site data*: task inputs that come from directories that a site exports, instead of from
//! the master. A parent sends `FindData` and gets `FoundData`, with the same request number in the
//! `ask` field. A request for a child site's data is forwarded to that site.
//!
//! Also defines `ForemanInput`, through which the driver passes lookup results and other local
//! events to the foreman.

use std::collections::BTreeMap;

use muster_bookkeeping::{Cache, send_after, send_now};
use muster_proto::machine::Output;
use muster_proto::task::FileRef;
use muster_proto::wire::{DataUnavailable, FindData, FoundData, RetainFiles, Retention};
use muster_proto::{Digest, LinkId, MasterId, RelPath};

use crate::attempts::arrivals::SiteArrivals;
use crate::durable::journal::SpoolJournal;
use crate::links::site_links::SiteLinks;
use crate::links::site_rules::{Access, SitePolicy};
use crate::{Effect, LocalRequest, SiteRules, SpoolEvent};

/// A state machine input that is specific to the foreman role.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "all are rare")]
pub enum ForemanInput {
    /// Replaces the site's rules.
    Rules(SiteRules),
    /// The answer to a [`DataRequest`].
    Found(DataRequest, Result<FileRef, DataUnavailable>),
    /// The answer to a [`WriteRequest`](crate::WriteRequest).
    Written(muster_proto::wire::DataWritten),
    /// A report from the worker pools that this process manages. The foreman replies with a
    /// [`SiteAnswer`](crate::SiteAnswer).
    OwnPools {
        /// The current state of each pool.
        pools: muster_proto::wire::Pools,
        /// The number of workers that the pools can still start.
        room: u32,
    },
}

/// Asks the driver to import a file from an exported directory into the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataRequest {
    /// The link to the requesting parent.
    link: LinkId,
    /// The request number that the parent chose.
    request_number: u64,
    /// The master whose tasks need the file.
    master: MasterId,
    /// The name of the directory, and the path below it.
    pub path: RelPath,
}

/// Requests that were forwarded to a child foreman. This foreman fetches the file that the child
/// finds, and then answers as it would for a local file.
#[derive(Debug, Default)]
pub(crate) struct ForwardedRequests {
    forwarded_count: u64,
    /// The unanswered requests, by the number under which they were forwarded.
    pending: BTreeMap<u64, ForwardedRequest>,
}

#[derive(Debug)]
struct ForwardedRequest {
    request: DataRequest,
    /// The link to the child foreman.
    child: LinkId,
    /// The file that the child has found, once it has answered.
    digest: Option<Digest>,
}

/// Answers a request, and retains the file that was found until the master frees it.
pub(crate) fn answer_data(
    cache: &mut Cache,
    journal: &mut SpoolJournal,
    request: &DataRequest,
    found: Result<FileRef, DataUnavailable>,
    out: &mut Vec<Effect>,
) {
    if let Ok(file) = found {
        let key = (request.master, file.digest);
        if !journal.spool().retained.contains_key(&key) {
            cache.begin_retention(file);
            journal.record(SpoolEvent::Kept(request.master, vec![file]), out);
        } else if cache.bytes_of(file.digest).is_none() {
            // The journal lists the file as retained, but the cache had lost it. Add the new copy.
            // Inserting also pins the file, so undo that.
            cache.insert_pinned(file);
            cache.unpin(file.digest);
        }
    }
    send_found(journal, request, found, out);
}

/// Answers a request once the record that retains the file is durable.
fn send_found(
    journal: &SpoolJournal,
    request: &DataRequest,
    found: Result<FileRef, DataUnavailable>,
    out: &mut Vec<Effect>,
) {
    let request_number = request.request_number;
    out.push(send_after(journal.last(), request.link, FoundData { ask: request_number, found }));
}

impl ForwardedRequests {
    fn remove_matching(
        &mut self,
        predicate: impl Fn(&ForwardedRequest) -> bool,
    ) -> Vec<DataRequest> {
        let matching = self.pending.values().filter(|forwarded| predicate(forwarded));
        let matching = matching.map(|forwarded| forwarded.request.clone()).collect();
        self.pending.retain(|_, forwarded| !predicate(forwarded));
        matching
    }

    /// Looks up a file at this site, or forwards the request to the child site that it names.
    pub fn find_data(
        &mut self,
        links: &SiteLinks,
        journal: &SpoolJournal,
        policy: &SitePolicy,
        link: LinkId,
        find: FindData,
        out: &mut Vec<Effect>,
    ) {
        // Ignore the request unless it comes from a parent and names a master.
        let Some(master) = find.master.filter(|_| links.parents.contains(link)) else {
            return;
        };
        let request =
            DataRequest { link, request_number: find.ask, master, path: find.path.clone() };
        let is_local = links.site.as_ref().is_none_or(|own_site| *own_site == find.site);
        let access = match &find.person {
            Some(person) if is_local => Access::Read(Some(person)),
            Some(_) | None => Access::ProjectOnly,
        };
        if !policy.permits(journal.spool(), master, access) {
            return send_found(journal, &request, Err(DataUnavailable::NotAllowed), out);
        }
        if is_local {
            return out.push(Output::Local(LocalRequest::Data(request)));
        }
        let Some(child) = links.children.link_to_site(&find.site) else {
            return send_found(journal, &request, Err(DataUnavailable::NoSite), out);
        };
        self.forwarded_count += 1;
        let forwarded_number = FIRST_REQUEST + self.forwarded_count;
        self.pending.insert(forwarded_number, ForwardedRequest { request, child, digest: None });
        out.push(send_now(child, FindData { ask: forwarded_number, ..find }));
    }

    /// Handles a child foreman's reply: fetches the file if it was found, and relays the error
    /// otherwise.
    pub fn fetch_found(
        &mut self,
        arrivals: &mut SiteArrivals,
        journal: &SpoolJournal,
        link: LinkId,
        reply: FoundData,
        out: &mut Vec<Effect>,
    ) {
        let pending = self.pending.get_mut(&reply.ask);
        let Some(forwarded) = pending.filter(|forwarded| forwarded.child == link) else {
            return;
        };
        if let Ok(file) = reply.found {
            forwarded.digest = Some(file.digest);
            arrivals.fetch(link, file, out);
        } else if let Some(forwarded) = self.pending.remove(&reply.ask) {
            send_found(journal, &forwarded.request, reply.found, out);
        }
    }

    /// Answers the requests that waited for a file from a child foreman, and lets the child free
    /// the file.
    pub fn finish_fetch(
        &mut self,
        cache: &mut Cache,
        journal: &mut SpoolJournal,
        link: LinkId,
        digest: Digest,
        found: Result<FileRef, DataUnavailable>,
        out: &mut Vec<Effect>,
    ) {
        for request in self.remove_matching(|forwarded| {
            forwarded.child == link && forwarded.digest == Some(digest)
        }) {
            answer_data(cache, journal, &request, found, out);
            let files = vec![(digest, Retention::Freed)];
            out.push(send_after(
                journal.last(),
                link,
                RetainFiles { master: request.master, files },
            ));
        }
    }

    /// Fails the requests that were forwarded over a lost link.
    pub fn disconnect(&mut self, journal: &SpoolJournal, link: LinkId, out: &mut Vec<Effect>) {
        for request in self.remove_matching(|forwarded| forwarded.child == link) {
            send_found(journal, &request, Err(DataUnavailable::NoSite), out);
        }
    }
}

/// The base for the numbers of forwarded requests, above the range used for reading task output.
const FIRST_REQUEST: u64 = 1 << 62;
