//! Files that lie at the site, in directories that the foreman offers.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::machine::Output;
use muster_proto::task::FileRef;
use muster_proto::wire::{DataUnavailable, FindData, FoundData, RetainFiles, Retention};
use muster_proto::{Digest, LinkId, MasterId, RelPath};
use muster_sched::{send_after, send_now};

use crate::views::task_log::LocalRequest;
use crate::{Effect, Foreman, SiteRules, SpoolEvent};

/// An input that only foremen have.
#[derive(Clone, Debug)]
pub enum ForemanInput {
    /// What the site allows from now on.
    Rules(SiteRules),
    /// The answer to a [`DataRequest`].
    Found(DataRequest, Result<FileRef, DataUnavailable>),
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

impl Foreman {
    /// Sets the name of its site, by which it tells its own data and workers from those of sites below.
    #[must_use]
    pub fn with_site(mut self, site: String) -> Self {
        self.site = Some(site);
        self
    }

    /// The sites below this one, as many as an offer may name.
    pub(crate) fn sites_below(&self) -> Vec<String> {
        let sites = self.children.sites().filter(|_| self.site.is_some());
        let sites: BTreeSet<&String> = sites.map(|(site, _)| site).collect();
        sites.into_iter().take(SITES_BELOW_MAX).cloned().collect()
    }

    /// Looks for a file here, or asks the site below that has it.
    pub(crate) fn find_data(&mut self, link: LinkId, find: FindData, out: &mut Vec<Effect>) {
        // Only parents pass on such requests.
        let Some(master) = find.master.filter(|_| self.parents.contains(link)) else {
            return;
        };
        let request = DataRequest {
            link,
            ask: find.ask,
            master,
            path: find.path.clone(),
        };
        if !self.serves_project(master) {
            return self.answer_data(&request, Err(DataUnavailable::NoSite), out);
        }
        if self.site.as_ref().is_none_or(|own| *own == find.site) {
            return out.push(Output::Local(LocalRequest::Data(request)));
        }
        let Some(child) = self.children.link_to_site(&find.site) else {
            return self.answer_data(&request, Err(DataUnavailable::NoSite), out);
        };
        self.data_requests.count += 1;
        let ask = FIRST_REQUEST + self.data_requests.count;
        self.data_requests.open.insert(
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
    pub(crate) fn fetch_found_data(
        &mut self,
        link: LinkId,
        reply: FoundData,
        out: &mut Vec<Effect>,
    ) {
        let open = self.data_requests.open.get_mut(&reply.ask);
        let Some(forwarded) = open.filter(|it| it.child == link) else {
            return;
        };
        if let Ok(file) = reply.found {
            forwarded.digest = Some(file.digest);
            self.arrivals.fetch(link, file, out);
        } else if let Some(forwarded) = self.data_requests.open.remove(&reply.ask) {
            self.answer_data(&forwarded.request, reply.found, out);
        }
    }

    /// Answers the requests that have waited for a file of a foreman below. That one need not keep it any more.
    pub(crate) fn finish_data_fetch(
        &mut self,
        link: LinkId,
        digest: Digest,
        found: Result<FileRef, DataUnavailable>,
        out: &mut Vec<Effect>,
    ) {
        for request in self
            .data_requests
            .take(|it| it.child == link && it.digest == Some(digest))
        {
            self.answer_data(&request, found, out);
            let files = vec![(digest, Retention::Freed)];
            out.push(send_after(
                self.journal.last(),
                link,
                RetainFiles {
                    master: request.master,
                    files,
                },
            ));
        }
    }

    /// Ends the requests that went by a lost link.
    pub(crate) fn end_data_requests(&mut self, link: LinkId, out: &mut Vec<Effect>) {
        for request in self.data_requests.take(|it| it.child == link) {
            self.answer_data(&request, Err(DataUnavailable::NoSite), out);
        }
    }

    /// Keeps a file that was found until its master needs it no longer.
    pub(crate) fn answer_data(
        &mut self,
        request: &DataRequest,
        found: Result<FileRef, DataUnavailable>,
        out: &mut Vec<Effect>,
    ) {
        if let Ok(file) = found {
            let key = (request.master, file.digest);
            if !self.spool.retained.contains_key(&key) {
                self.cache.begin_retention(file);
                self.record(SpoolEvent::Kept(request.master, vec![file]), out);
            } else if self.cache.bytes_of(file.digest).is_none() {
                // The cache has lost it, and has it again.
                self.cache.insert_pinned(file);
                self.cache.unpin(file.digest);
            }
        }
        let ask = request.ask;
        out.push(send_after(
            self.journal.last(),
            request.link,
            FoundData { ask, found },
        ));
    }
}

impl ForwardedData {
    fn take(&mut self, is_taken: impl Fn(&Forwarded) -> bool) -> Vec<DataRequest> {
        let taken = self.open.values().filter(|it| is_taken(it));
        let taken = taken.map(|it| it.request.clone()).collect();
        self.open.retain(|_, it| !is_taken(it));
        taken
    }
}

/// The numbers of requests to foremen begin here, above those of reads of outputs.
const FIRST_REQUEST: u64 = 1 << 62;

const SITES_BELOW_MAX: usize = 256;
