//! Forwards requests for data files, which live in a site's own storage, to the site's foreman. A
//! file that the foreman finds is then tracked like a task output that is kept at that site, and
//! the foreman is the file's *holder*.
//!
//! This module also forwards checks of whether a path is writable, and tells foremen the paths of
//! their tasks' data files. In all frames, the `ask` field is the request id.

use std::collections::BTreeMap;

use muster_bookkeeping::{ChildRegistry, send_now};
use muster_proto::batch::cut;
use muster_proto::machine::Output;
use muster_proto::served_people::OWNER;
use muster_proto::task::DataPlace;
use muster_proto::wire::{
    DataPaths, DataUnavailable, DataWritten, FindData, FoundData, Frame, WriteData, WriteFailure,
};
use muster_proto::{Digest, LinkId, Span};

use crate::files::site_outputs::{foreman_peer, is_site_disconnected, link_to_holder};
use crate::journal::MasterJournal;
use crate::{DurableState, Effect, MasterEvent};

/// The base for the ids of lookups and write checks.
const FIRST_DATA_REQUEST: u64 = 1 << 62;
/// The base for the ids of requests that write a task's output to a site's storage.
pub(crate) const FIRST_WRITE_REQUEST: u64 = 1 << 63;

/// The delay before retrying a request for a lost file, if the site was unavailable.
pub(crate) const READ_AGAIN_AFTER: Span = Span::secs(5);

/// The requests that a foreman has not answered yet, by the id that the master sent with them.
#[derive(Debug, Default)]
pub(crate) struct DataRequests {
    request_count: u64,
    lookups: BTreeMap<u64, DataLookup>,
    write_checks: BTreeMap<u64, WriteCheck>,
}

/// A pending check, on behalf of a user, of whether a site allows writing to a path.
#[derive(Debug)]
struct WriteCheck {
    user: LinkId,
    /// The user's own request id, which the answer must carry.
    ask: u64,
    foreman: LinkId,
}

/// A pending request to a foreman to look up a file.
#[derive(Debug)]
pub(crate) struct DataLookup {
    pub requester: Requester,
    pub place: DataPlace,
    foreman: LinkId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// A user, identified by their link and their request id.
    User(LinkId, u64),
    /// The master itself, because the site's cache has lost this file.
    Lost(Digest),
}

impl DataRequests {
    /// Forwards a user's lookup to a foreman of the site, or answers with an error.
    pub fn find(
        &mut self,
        state: &DurableState,
        children: &ChildRegistry,
        link: LinkId,
        person: Option<&str>,
        find: FindData,
        out: &mut Vec<Effect>,
    ) {
        let FindData { ask: request_id, site, path, .. } = find;
        let place = DataPlace { site, path };
        let found = match children.link_to_site(&place.site) {
            // Refuse while a task is due to write this path, because the user would get stale
            // contents.
            _ if state.destinations.overlaps(&place) => Err(DataUnavailable::BeingWritten),
            None => Err(DataUnavailable::NoSite),
            Some(foreman) => {
                let requester = Requester::User(link, request_id);
                return self.ask(
                    state,
                    DataLookup { requester, place, foreman },
                    Some(person.unwrap_or(OWNER)),
                    out,
                );
            }
        };
        out.push(send_now(link, FoundData { ask: request_id, found }));
    }

    /// Asks a foreman, on behalf of a user, whether a path is writable. Users may not write
    /// directly, so the `write` field of `request` is dropped.
    pub fn check_writable(
        &mut self,
        state: &DurableState,
        children: &ChildRegistry,
        user: LinkId,
        person: Option<&str>,
        request: WriteData,
        out: &mut Vec<Effect>,
    ) {
        let WriteData { ask: request_id, place, check, .. } = request;
        let Some(foreman) = children.link_to_site(&place.site) else {
            return out.push(send_now(
                user,
                DataWritten { ask: request_id, result: Err(WriteFailure::NoSite) },
            ));
        };
        self.request_count += 1;
        let forwarded_id = FIRST_DATA_REQUEST + self.request_count;
        self.write_checks.insert(forwarded_id, WriteCheck { user, ask: request_id, foreman });
        let master = state.master;
        let person = person.map(str::to_owned);
        out.push(send_now(
            foreman,
            WriteData { ask: forwarded_id, master, person, place, write: None, check },
        ));
    }

    /// Forwards a foreman's answer to a write check to the user who asked, if any.
    pub fn answer_check(&mut self, link: LinkId, answer: DataWritten, out: &mut Vec<Effect>) {
        if let Some(check) =
            self.write_checks.get(&answer.ask).filter(|check| check.foreman == link)
        {
            out.push(send_now(check.user, DataWritten { ask: check.ask, ..answer }));
            self.write_checks.remove(&answer.ask);
        }
    }

    /// Asks a site to read a data file from its storage into its cache again. Returns `false` if
    /// `digest` is not a data file or no foreman of the site is connected.
    pub fn read_again(
        &mut self,
        state: &DurableState,
        children: &ChildRegistry,
        digest: Digest,
        out: &mut Vec<Effect>,
    ) -> bool {
        let (Some(path), Some(output)) =
            (state.data_paths.get(&digest), state.site_outputs.get(&digest))
        else {
            return false;
        };
        let site = state.data_sites.get(&digest).unwrap_or(&output.holder.site);
        let holder = children.find(&output.holder).map(|(_, link)| link);
        let Some(foreman) = holder.or_else(|| children.link_to_site(site)) else {
            return false;
        };
        let requester = Requester::Lost(digest);
        if self.lookups.values().all(|request| request.requester != requester) {
            let request = DataLookup {
                requester,
                place: DataPlace { site: site.clone(), path: path.clone() },
                foreman,
            };
            self.ask(state, request, None, out);
        }
        true
    }

    /// Requests a data file from another foreman of the same site, if its holder is disconnected.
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
    pub fn take_answered(&mut self, link: LinkId, request_id: u64) -> Option<DataLookup> {
        self.lookups.get(&request_id).filter(|request| request.foreman == link)?;
        self.lookups.remove(&request_id)
    }

    /// Fails the requests that used a lost link. Returns the files that the master must request
    /// again.
    pub fn disconnect(&mut self, link: LinkId, out: &mut Vec<Effect>) -> Vec<Digest> {
        self.write_checks.retain(|_, check| check.user != link);
        // `answer_check` ignores the checks that were sent over other links.
        for request_id in Vec::from_iter(self.write_checks.keys().copied()) {
            self.answer_check(
                link,
                DataWritten { ask: request_id, result: Err(WriteFailure::NoSite) },
                out,
            );
        }
        let pending = &mut self.lookups;
        let mut unanswered = Vec::new();
        pending.retain(
            |_, request| !matches!(request.requester, Requester::User(user, _) if user == link),
        );
        pending.retain(|_, request| {
            let is_foreman_gone = request.foreman == link;
            match request.requester {
                _ if !is_foreman_gone => {}
                Requester::User(user, request_id) => {
                    let found = Err(DataUnavailable::NoSite);
                    out.push(send_now(user, FoundData { ask: request_id, found }));
                }
                Requester::Lost(digest) => unanswered.push(digest),
            }
            !is_foreman_gone
        });
        unanswered
    }

    fn ask(
        &mut self,
        state: &DurableState,
        request: DataLookup,
        person: Option<&str>,
        out: &mut Vec<Effect>,
    ) {
        self.request_count += 1;
        let request_id = FIRST_DATA_REQUEST + self.request_count;
        let find = FindData {
            ask: request_id,
            master: Some(state.master),
            site: request.place.site.clone(),
            path: request.place.path.clone(),
            person: person.map(str::to_owned),
        };
        out.push(send_now(request.foreman, find));
        self.lookups.insert(request_id, request);
    }
}

/// Records the path from which the foreman at `link` read a file, if that foreman is the file's
/// holder.
pub(crate) fn record_data_path(
    journal: &mut MasterJournal,
    children: &ChildRegistry,
    link: LinkId,
    digest: Digest,
    place: DataPlace,
    out: &mut Vec<Effect>,
) {
    let state = journal.state();
    if link_to_holder(state, children, digest) != Some(link) {
        return;
    }
    let holder_site = state.site_outputs.get(&digest).map(|output| &output.holder.site);
    if state.data_sites.get(&digest).or(holder_site) != Some(&place.site) {
        journal.record(MasterEvent::DataSite(digest, place.site), out);
    }
    if journal.state().data_paths.get(&digest) != Some(&place.path) {
        journal.record(MasterEvent::DataRead(digest, place.path), out);
    }
}

/// Inserts `DataPaths` frames before each assignment to a foreman in `out[first..]`, so that the
/// foreman can look for the inputs in its own storage.
pub(crate) fn insert_data_paths(
    state: &DurableState,
    children: &ChildRegistry,
    first: usize,
    out: &mut Vec<Effect>,
) {
    if state.data_paths.is_empty() {
        return;
    }
    for effect in out.split_off(first) {
        if let Output::Send { link, frame: Frame::Assign(assign), gate } = &effect
            && children.child_at(*link).is_some_and(|child| foreman_peer(children, child).is_some())
        {
            let template_inputs =
                assign.templates.iter().flat_map(|(_, template)| template.files());
            let inputs =
                template_inputs.chain(assign.tasks.iter().flat_map(|task| task.body.files()));
            let paths =
                inputs.filter_map(|input| state.data_paths.get_key_value(&input.file.digest));
            let paths = BTreeMap::from_iter(paths.map(|(digest, path)| (*digest, path.clone())));
            // Allow 48 bytes per entry for the digest and the encoding overhead.
            for files in cut(paths, |(_, path)| path.as_str().len() + 48) {
                let frame = DataPaths { master: state.master, files }.into();
                out.push(Output::Send { link: *link, frame, gate: *gate });
            }
        }
        out.push(effect);
    }
}
