//! Passes requests for files that lie at sites on to their foremen. What a foreman has found counts as an output that stays there.

use std::collections::BTreeMap;

use muster_proto::wire::{DataUnavailable, FindData, FoundData, ReadOutputReply};
use muster_proto::{LinkId, Role};
use muster_sched::{send_after, send_now};

use crate::{Effect, Master};

/// The numbers of requests to foremen begin here. A foreman of an earlier release takes them for reads of an output, which have smaller
/// numbers.
const FIRST_DATA_REQUEST: u64 = 1 << 62;

/// Requests that a foreman has not answered.
#[derive(Debug, Default)]
pub(crate) struct DataRequests {
    count: u64,
    open: BTreeMap<u64, DataRequest>,
}

#[derive(Debug)]
struct DataRequest {
    user: LinkId,
    /// Its number at the user.
    ask: u64,
    foreman: LinkId,
}

impl Master {
    /// Asks a foreman of the site.
    pub(crate) fn find_data(&mut self, link: LinkId, find: FindData, out: &mut Vec<Effect>) {
        let foremen = self.children.connected();
        let mut foremen = foremen.filter(|(_, _, peer)| peer.role == Role::Foreman);
        let foreman = foremen.find(|(_, _, peer)| peer.site == find.site);
        let Some((_, foreman, _)) = foreman else {
            let found = Err(DataUnavailable::NoSite);
            let ask = find.ask;
            return out.push(send_now(link, FoundData { ask, found }));
        };
        self.data_requests.count += 1;
        let ask = FIRST_DATA_REQUEST + self.data_requests.count;
        let request = DataRequest {
            user: link,
            ask: find.ask,
            foreman,
        };
        self.data_requests.open.insert(ask, request);
        let find = FindData {
            ask,
            master: Some(self.state.master),
            ..find
        };
        out.push(send_now(foreman, find));
    }

    /// Tells the user what a foreman has found.
    pub(crate) fn answer_data(&mut self, link: LinkId, reply: FoundData, out: &mut Vec<Effect>) {
        let open = &mut self.data_requests.open;
        if open
            .get(&reply.ask)
            .is_none_or(|request| request.foreman != link)
        {
            return;
        }
        let Some(request) = open.remove(&reply.ask) else {
            return;
        };
        let child = self.children.child_at(link);
        if let (Ok(file), Some(child)) = (reply.found, child)
            && let Some(peer) = self.children.peer_of(child).cloned()
        {
            self.sched.add_file(child, file);
            self.unrecorded_outputs.push((peer, vec![file]));
            self.record_site_outputs(out);
        }
        let ask = request.ask;
        let found = reply.found;
        out.push(send_after(
            self.journal.last(),
            request.user,
            FoundData { ask, found },
        ));
    }

    /// Passes on what a foreman says of a task's output. A foreman of an earlier release answers requests for data like this, too.
    pub(crate) fn forward_output(
        &mut self,
        link: LinkId,
        reply: ReadOutputReply,
        out: &mut Vec<Effect>,
    ) {
        if reply.ask < FIRST_DATA_REQUEST {
            return self.queries.forward_output(link, reply, out);
        }
        let (ask, found) = (reply.ask, Err(DataUnavailable::NotOffered));
        self.answer_data(link, FoundData { ask, found }, out);
    }

    /// Ends the requests of a lost link.
    pub(crate) fn end_data_requests(&mut self, link: LinkId, out: &mut Vec<Effect>) {
        let open = &mut self.data_requests.open;
        open.retain(|_, request| request.user != link);
        open.retain(|_, request| {
            let is_lost = request.foreman == link;
            if is_lost {
                let found = Err(DataUnavailable::NoSite);
                let ask = request.ask;
                out.push(send_now(request.user, FoundData { ask, found }));
            }
            !is_lost
        });
    }
}
