//! Reads files from the site directories that the foreman offers.

use std::collections::BTreeMap;

use muster_proto::machine::Output;
use muster_proto::task::FileRef;
use muster_proto::wire::{DataUnavailable, FindData, FoundData, RetainFiles, Retention};
use muster_proto::{Digest, LinkId, MasterId, RelPath};
use muster_sched::{Cache, send_after, send_now};

use crate::attempts::arrivals::SiteArrivals;
use crate::durable::journal::SpoolJournal;
use crate::links::site_links::SiteLinks;
use crate::links::site_rules::{Access, SitePolicy};
use crate::{Effect, LocalRequest, SiteRules, SpoolEvent};

/// An input that only foremen have.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "all are rare")]
pub enum ForemanInput {
    /// What the site allows from now on.
    Rules(SiteRules),
    /// The answer to a [`DataRequest`].
    Found(DataRequest, Result<FileRef, DataUnavailable>),
    /// The answer to a [`WriteRequest`](crate::WriteRequest).
    Written(muster_proto::wire::DataWritten),
    /// The pools in the foreman's process report, and ask for a [`SiteAnswer`](crate::SiteAnswer).
    OwnPools {
        /// Their state.
        pools: muster_proto::wire::Pools,
        /// The number of workers that they can still start.
        room: u32,
    },
}

/// Asks the driver to put a file of an offered directory into the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataRequest {
    /// The parent that has asked.
    link: LinkId,
    /// The number of its request.
    ask: u64,
    /// The master whose tasks need the file.
    master: MasterId,
    /// The name of the directory, and the path below it.
    pub path: RelPath,
}

/// Requests that were passed on to a foreman below. This foreman fetches what that one finds, and then
/// answers as for a file of its own.
#[derive(Debug, Default)]
pub(crate) struct ForwardedData {
    count: u64,
    open: BTreeMap<u64, Forwarded>,
}

#[derive(Debug)]
struct Forwarded {
    request: DataRequest,
    /// The link to the foreman below.
    child: LinkId,
    /// What it has found.
    digest: Option<Digest>,
}

/// Keeps a file that was found until its master needs it no longer.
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
            // The cache has lost it, and has it again.
            cache.insert_pinned(file);
            cache.unpin(file.digest);
        }
    }
    send_found(journal, request, found, out);
}

/// Answers a request, behind the record that retains the file.
fn send_found(
    journal: &SpoolJournal,
    request: &DataRequest,
    found: Result<FileRef, DataUnavailable>,
    out: &mut Vec<Effect>,
) {
    let ask = request.ask;
    out.push(send_after(
        journal.last(),
        request.link,
        FoundData { ask, found },
    ));
}

impl ForwardedData {
    fn take(&mut self, is_taken: impl Fn(&Forwarded) -> bool) -> Vec<DataRequest> {
        let taken = self.open.values().filter(|it| is_taken(it));
        let taken = taken.map(|it| it.request.clone()).collect();
        self.open.retain(|_, it| !is_taken(it));
        taken
    }

    /// Looks for a file here, or asks the site below that has it.
    pub fn find_data(
        &mut self,
        links: &SiteLinks,
        journal: &SpoolJournal,
        policy: &SitePolicy,
        link: LinkId,
        find: FindData,
        out: &mut Vec<Effect>,
    ) {
        // Only parents pass on such requests.
        let Some(master) = find.master.filter(|_| links.parents.contains(link)) else {
            return;
        };
        let request = DataRequest {
            link,
            ask: find.ask,
            master,
            path: find.path.clone(),
        };
        let is_here = links.site.as_ref().is_none_or(|own| *own == find.site);
        let access = match &find.person {
            Some(person) if is_here => Access::Read(Some(person)),
            Some(_) | None => Access::ProjectOnly,
        };
        if !policy.permits(journal.spool(), master, access) {
            return send_found(journal, &request, Err(DataUnavailable::NotAllowed), out);
        }
        if is_here {
            return out.push(Output::Local(LocalRequest::Data(request)));
        }
        let Some(child) = links.children.link_to_site(&find.site) else {
            return send_found(journal, &request, Err(DataUnavailable::NoSite), out);
        };
        self.count += 1;
        let ask = FIRST_REQUEST + self.count;
        self.open.insert(
            ask,
            Forwarded {
                request,
                child,
                digest: None,
            },
        );
        out.push(send_now(child, FindData { ask, ..find }));
    }

    /// Fetches what a foreman below has found.
    pub fn fetch_found(
        &mut self,
        arrivals: &mut SiteArrivals,
        journal: &SpoolJournal,
        link: LinkId,
        reply: FoundData,
        out: &mut Vec<Effect>,
    ) {
        let open = self.open.get_mut(&reply.ask);
        let Some(forwarded) = open.filter(|it| it.child == link) else {
            return;
        };
        if let Ok(file) = reply.found {
            forwarded.digest = Some(file.digest);
            arrivals.fetch(link, file, out);
        } else if let Some(forwarded) = self.open.remove(&reply.ask) {
            send_found(journal, &forwarded.request, reply.found, out);
        }
    }

    /// Answers the requests that have waited for a file of a foreman below. That one need not keep it any more.
    pub fn finish_fetch(
        &mut self,
        cache: &mut Cache,
        journal: &mut SpoolJournal,
        link: LinkId,
        digest: Digest,
        found: Result<FileRef, DataUnavailable>,
        out: &mut Vec<Effect>,
    ) {
        for request in self.take(|it| it.child == link && it.digest == Some(digest)) {
            answer_data(cache, journal, &request, found, out);
            let files = vec![(digest, Retention::Freed)];
            out.push(send_after(
                journal.last(),
                link,
                RetainFiles {
                    master: request.master,
                    files,
                },
            ));
        }
    }

    /// Ends the requests that went by a lost link.
    pub fn disconnect(&mut self, journal: &SpoolJournal, link: LinkId, out: &mut Vec<Effect>) {
        for request in self.take(|it| it.child == link) {
            send_found(journal, &request, Err(DataUnavailable::NoSite), out);
        }
    }
}

/// The first number for requests to foremen, above the range that reads of outputs use.
const FIRST_REQUEST: u64 = 1 << 62;
