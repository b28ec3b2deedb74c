//! Files that lie at the site, in directories that the foreman offers.

use muster_proto::machine::Output;
use muster_proto::task::FileRef;
use muster_proto::wire::{DataUnavailable, FindData, FoundData};
use muster_proto::{LinkId, MasterId, RelPath};
use muster_sched::send_after;

use crate::task_log::LocalRequest;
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

impl Foreman {
    /// Looks for a file.
    pub(crate) fn find_data(&self, link: LinkId, find: FindData, out: &mut Vec<Effect>) {
        // Only masters pass on such requests.
        if let Some(master) = find.master
            && self.parents.contains(link)
        {
            out.push(Output::Local(LocalRequest::Data(DataRequest {
                link,
                ask: find.ask,
                master,
                path: find.path,
            })));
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
