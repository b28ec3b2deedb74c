//! Passes requests for files that lie at sites on to their foremen. What a foreman has found counts as an output that stays there.

use std::collections::BTreeMap;

use muster_proto::wire::{DataUnavailable, FindData, FoundData, ReadOutputReply};
use muster_proto::{Digest, LinkId, RelPath, Span, Time};
use muster_sched::{send_after, send_now};

use crate::{Effect, Master, MasterEvent};

/// The numbers of requests to foremen begin here. A foreman of an earlier release takes them for reads of an output, which have smaller
/// numbers.
const FIRST_DATA_REQUEST: u64 = 1 << 62;

/// The time after which a site that could not be asked for a lost file is asked again.
const READ_AGAIN_AFTER: Span = Span::secs(5);

/// Requests that a foreman has not answered.
#[derive(Debug, Default)]
pub(crate) struct DataRequests {
    count: u64,
    open: BTreeMap<u64, DataRequest>,
}

#[derive(Debug)]
struct DataRequest {
    asker: Asker,
    path: RelPath,
    foreman: LinkId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asker {
    /// A user's link, and the number of the request there.
    User(LinkId, u64),
    /// The master, because the site's cache has lost these contents.
    Lost(Digest),
}

impl Master {
    /// Asks a foreman of the site.
    pub(crate) fn find_data(&mut self, link: LinkId, find: FindData, out: &mut Vec<Effect>) {
        let Some(foreman) = self.children.link_to_site(&find.site) else {
            let (ask, found) = (find.ask, Err(DataUnavailable::NoSite));
            return out.push(send_now(link, FoundData { ask, found }));
        };
        let (asker, path) = (Asker::User(link, find.ask), find.path);
        self.ask_for_data(
            find.site,
            DataRequest {
                asker,
                path,
                foreman,
            },
            out,
        );
    }

    /// Asks the site of a data file to read it again. Returns whether the file is one, and a
    /// foreman is there to ask.
    pub(crate) fn read_data_again(&mut self, digest: Digest, out: &mut Vec<Effect>) -> bool {
        let Some((path, output)) = self
            .state
            .data_paths
            .get(&digest)
            .zip(self.state.site_outputs.get(&digest))
        else {
            return false;
        };
        let (path, site) = (path.clone(), output.holder.site.clone());
        let holder = self.children.find(&output.holder).map(|(_, link)| link);
        let Some(foreman) = holder.or_else(|| self.children.link_to_site(&site)) else {
            return false;
        };
        let asker = Asker::Lost(digest);
        if self
            .data_requests
            .open
            .values()
            .all(|request| request.asker != asker)
        {
            self.ask_for_data(
                site,
                DataRequest {
                    asker,
                    path,
                    foreman,
                },
                out,
            );
        }
        true
    }

    /// Asks another foreman of its site for a data file whose foreman is away.
    pub(crate) fn read_data_elsewhere(&mut self, digest: Digest, out: &mut Vec<Effect>) {
        if self.is_site_disconnected(digest) {
            self.read_data_again(digest, out);
        }
    }

    fn ask_for_data(&mut self, site: String, request: DataRequest, out: &mut Vec<Effect>) {
        self.data_requests.count += 1;
        let ask = FIRST_DATA_REQUEST + self.data_requests.count;
        let (master, path) = (Some(self.state.master), request.path.clone());
        out.push(send_now(
            request.foreman,
            FindData {
                ask,
                master,
                site,
                path,
            },
        ));
        self.data_requests.open.insert(ask, request);
    }

    /// Tells the user what a foreman has found.
    pub(crate) fn answer_data(
        &mut self,
        now: Time,
        link: LinkId,
        reply: FoundData,
        out: &mut Vec<Effect>,
    ) {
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
            let holder = self
                .state
                .site_outputs
                .get(&file.digest)
                .and_then(|it| self.children.find(&it.holder));
            if holder == Some((child, link))
                && self.state.data_paths.get(&file.digest) != Some(&request.path)
            {
                self.record(MasterEvent::DataRead(file.digest, request.path), out);
            }
        }
        let found = reply.found;
        match request.asker {
            Asker::User(user, ask) => out.push(send_after(
                self.journal.last(),
                user,
                FoundData { ask, found },
            )),
            Asker::Lost(digest) if found == Err(DataUnavailable::NoSite) => {
                self.awaited_outputs
                    .start_timeout(now + READ_AGAIN_AFTER, digest);
            }
            Asker::Lost(digest) => {
                if !found.is_ok_and(|file| file.digest == digest) {
                    // The file has changed or is gone. Its tasks fail, and name it.
                    self.end_retention(link, [digest]);
                    self.record(MasterEvent::Freed(vec![digest]), out);
                }
                self.requeue_waiting(digest);
            }
        }
    }

    /// Passes on what a foreman says of a task's output. A foreman of an earlier release answers requests for data like this, too.
    pub(crate) fn forward_output(
        &mut self,
        now: Time,
        link: LinkId,
        reply: ReadOutputReply,
        out: &mut Vec<Effect>,
    ) {
        if reply.ask < FIRST_DATA_REQUEST {
            return self.queries.forward_output(link, reply, out);
        }
        let (ask, found) = (reply.ask, Err(DataUnavailable::NotOffered));
        self.answer_data(now, link, FoundData { ask, found }, out);
    }

    /// Ends the requests of a lost link.
    pub(crate) fn end_data_requests(&mut self, now: Time, link: LinkId, out: &mut Vec<Effect>) {
        let open = &mut self.data_requests.open;
        open.retain(|_, request| !matches!(request.asker, Asker::User(user, _) if user == link));
        open.retain(|_, request| {
            let is_lost = request.foreman == link;
            match request.asker {
                _ if !is_lost => {}
                Asker::User(user, ask) => {
                    let found = Err(DataUnavailable::NoSite);
                    out.push(send_now(user, FoundData { ask, found }));
                }
                Asker::Lost(digest) => self
                    .awaited_outputs
                    .start_timeout(now + READ_AGAIN_AFTER, digest),
            }
            !is_lost
        });
    }
}
