//! Passes requests for files that lie at sites on to their foremen. What a foreman has found counts as an output that stays there.

use std::collections::BTreeMap;

use muster_proto::wire::{DataUnavailable, FindData, FoundData};
use muster_proto::{Digest, LinkId, RelPath, Span};
use muster_sched::{ChildRegistry, send_now};

use crate::files::site_outputs::{is_site_disconnected, link_to_holder};
use crate::journal::MasterJournal;
use crate::{DurableState, Effect, MasterEvent};

/// The numbers of requests to foremen begin here. A foreman of an earlier release takes them for reads of an output, which have smaller
/// numbers.
pub(crate) const FIRST_DATA_REQUEST: u64 = 1 << 62;

/// The time after which a site that could not be asked for a lost file is asked again.
pub(crate) const READ_AGAIN_AFTER: Span = Span::secs(5);

/// Requests that a foreman has not answered.
#[derive(Debug, Default)]
pub(crate) struct DataRequests {
    count: u64,
    open: BTreeMap<u64, UserDataRequest>,
}

/// A request to a foreman.
#[derive(Debug)]
pub(crate) struct UserDataRequest {
    pub asker: Asker,
    pub path: RelPath,
    foreman: LinkId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asker {
    /// A user's link, and the number of the request there.
    User(LinkId, u64),
    /// The master, because the site's cache has lost these contents.
    Lost(Digest),
}

impl DataRequests {
    /// Asks a foreman of the site.
    pub fn find(
        &mut self,
        state: &DurableState,
        children: &ChildRegistry,
        link: LinkId,
        find: FindData,
        out: &mut Vec<Effect>,
    ) {
        let Some(foreman) = children.link_to_site(&find.site) else {
            let (ask, found) = (find.ask, Err(DataUnavailable::NoSite));
            return out.push(send_now(link, FoundData { ask, found }));
        };
        let request = UserDataRequest {
            asker: Asker::User(link, find.ask),
            path: find.path,
            foreman,
        };
        self.ask(state, find.site, request, out);
    }

    /// Asks the site of a data file to read it again. Returns whether the file is one, and a
    /// foreman is there to ask.
    pub fn read_again(
        &mut self,
        state: &DurableState,
        children: &ChildRegistry,
        digest: Digest,
        out: &mut Vec<Effect>,
    ) -> bool {
        let (Some(path), Some(output)) = (
            state.data_paths.get(&digest),
            state.site_outputs.get(&digest),
        ) else {
            return false;
        };
        let site = &output.holder.site;
        let holder = children.find(&output.holder).map(|(_, link)| link);
        let Some(foreman) = holder.or_else(|| children.link_to_site(site)) else {
            return false;
        };
        let asker = Asker::Lost(digest);
        if self.open.values().all(|request| request.asker != asker) {
            let request = UserDataRequest {
                asker,
                path: path.clone(),
                foreman,
            };
            self.ask(state, site.clone(), request, out);
        }
        true
    }

    /// Asks another foreman of its site for a data file whose foreman is away.
    pub fn read_elsewhere(
        &mut self,
        state: &DurableState,
        children: &ChildRegistry,
        digest: Digest,
        out: &mut Vec<Effect>,
    ) {
        if is_site_disconnected(state, children, digest) {
            self.read_again(state, children, digest, out);
        }
    }

    /// Takes the request that the foreman at `link` has answered.
    pub fn take_answered(&mut self, link: LinkId, ask: u64) -> Option<UserDataRequest> {
        self.open.get(&ask).filter(|it| it.foreman == link)?;
        self.open.remove(&ask)
    }

    /// Ends the requests of a lost link. Returns the lost files for which a site is to be asked again.
    pub fn disconnect(&mut self, link: LinkId, out: &mut Vec<Effect>) -> Vec<Digest> {
        let (open, mut unanswered) = (&mut self.open, Vec::new());
        open.retain(|_, request| !matches!(request.asker, Asker::User(user, _) if user == link));
        open.retain(|_, request| {
            let is_lost = request.foreman == link;
            match request.asker {
                _ if !is_lost => {}
                Asker::User(user, ask) => {
                    let found = Err(DataUnavailable::NoSite);
                    out.push(send_now(user, FoundData { ask, found }));
                }
                Asker::Lost(digest) => unanswered.push(digest),
            }
            !is_lost
        });
        unanswered
    }

    fn ask(
        &mut self,
        state: &DurableState,
        site: String,
        request: UserDataRequest,
        out: &mut Vec<Effect>,
    ) {
        self.count += 1;
        let ask = FIRST_DATA_REQUEST + self.count;
        let find = FindData {
            ask,
            master: Some(state.master),
            site,
            path: request.path.clone(),
        };
        out.push(send_now(request.foreman, find));
        self.open.insert(ask, request);
    }
}

/// Records the path from which the foreman at `link` has read a file, if the file stays there.
pub(crate) fn record_data_path(
    journal: &mut MasterJournal,
    children: &ChildRegistry,
    link: LinkId,
    digest: Digest,
    path: RelPath,
    out: &mut Vec<Effect>,
) {
    let state = journal.state();
    if link_to_holder(state, children, digest) == Some(link)
        && state.data_paths.get(&digest) != Some(&path)
    {
        journal.record(MasterEvent::DataRead(digest, path), out);
    }
}
