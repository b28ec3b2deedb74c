//! Takes site outputs home from sites whose disks are full, and frees those that this master does
//! not know (X11).

use std::collections::BTreeMap;

use muster_proto::machine::Urgency;
use muster_proto::peer::{Peer, Role};
use muster_proto::task::FileRef;
use muster_proto::{Digest, LinkId, MasterId, Time};

use crate::{Effect, Master, MasterEvent};

/// The site outputs on their way home.
#[derive(Debug, Default)]
pub(crate) struct FullSites {
    /// Each with the link over which it comes.
    pub moving: BTreeMap<Digest, LinkId>,
    /// Whether a full site may have outputs that are to move next.
    pub is_stale: bool,
}

impl Master {
    /// Fetches a part of the outputs of each full site. The site says when that was enough.
    pub(crate) fn bring_outputs_home(&mut self, now: Time, out: &mut Vec<Effect>) {
        if !self.full_sites.is_stale || self.is_disk_full(now) {
            return;
        }
        self.full_sites.is_stale = false;
        for site in self.intermediate_outputs.full_sites().clone() {
            if let Some((_, link)) = self.children.find(&site)
                && self.full_sites.moving.values().all(|other| *other != link)
            {
                self.relieve_site(&site, link, out);
            }
        }
    }

    fn relieve_site(&mut self, site: &Peer, link: LinkId, out: &mut Vec<Effect>) {
        let held = self
            .state
            .site_outputs
            .iter()
            .filter(|(_, it)| it.holder == *site);
        let held = held.map(|(digest, it)| FileRef {
            digest: *digest,
            bytes: it.bytes,
        });
        let (data, outputs): (Vec<_>, Vec<_>) =
            held.partition(|it| self.state.data_paths.contains_key(&it.digest));
        // The site reads its own data again when a task needs them.
        let unused = Vec::from_iter(
            data.iter()
                .map(|it| it.digest)
                .filter(|it| !self.state.is_referenced(*it)),
        );
        self.needs_tick |= !unused.is_empty();
        self.end_retention(link, unused);
        let (mut bytes, count) = (0, outputs.len().div_ceil(4).min(MOVING_MAX));
        let fitting = outputs.into_iter().filter(|file| {
            let fits = self
                .disk
                .space
                .has_room_for_input(file.bytes.saturating_add(bytes));
            bytes += if fits { file.bytes } else { 0 };
            fits
        });
        for file in fitting.take(count) {
            self.full_sites.moving.insert(file.digest, link);
            self.fetches
                .start(link, file, Urgency::default(), None, out);
        }
    }

    /// Notes the end of a fetch that may have brought an output home. If it has, the site may drop
    /// its copy once the record is durable.
    pub(crate) fn end_move(
        &mut self,
        link: LinkId,
        digest: Digest,
        stored: Option<FileRef>,
        out: &mut Vec<Effect>,
    ) {
        if self.full_sites.moving.get(&digest) != Some(&link) {
            return;
        }
        self.full_sites.moving.remove(&digest);
        self.full_sites.is_stale = true;
        let holder = self
            .state
            .site_outputs
            .get(&digest)
            .and_then(|it| self.children.find(&it.holder));
        if let Some((file, (child, link))) = stored.zip(holder) {
            let home = Peer {
                role: Role::Master,
                site: "home".to_owned(),
                name: "master".to_owned(),
            };
            self.record(MasterEvent::Kept(home, vec![file]), out);
            self.sched.remove_file(child, file);
            self.end_retention(link, [digest]);
        }
    }

    /// Frees the files that a foreman lists as retained, and that this master does not keep there.
    pub(crate) fn free_unknown_outputs(&mut self, link: LinkId, retained: &[(MasterId, Digest)]) {
        let site = self
            .children
            .child_at(link)
            .and_then(|child| self.children.peer_of(child));
        let is_unknown = |(master, digest): &&(MasterId, Digest)| {
            *master == self.state.master
                && self.state.site_outputs.get(digest).map(|it| &it.holder) != site
        };
        let unknown = Vec::from_iter(
            retained
                .iter()
                .filter(is_unknown)
                .map(|(_, digest)| *digest),
        );
        self.end_retention(link, unknown);
    }
}

/// Outputs that move from one site at once.
const MOVING_MAX: usize = 1_024;
