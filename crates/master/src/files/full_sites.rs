//! Keeps outputs from filling a site's disk permanently (X11 in `docs/reference/guarantees.md`).
//!
//! A site may not delete a site output until the master *frees* it. When a site's disk is full, the
//! master downloads some of these outputs and then frees them. It also frees the outputs of which
//! it has no record.

use std::collections::BTreeMap;

use muster_proto::space::DiskSpace;
use muster_proto::task::FileRef;
use muster_proto::{Digest, LinkId, MasterId, Peer, Role};

use crate::files::Sites;
use crate::files::site_outputs::outputs_at;
use crate::journal::MasterJournal;
use crate::{DurableState, Effect, MasterEvent};

/// The site outputs that are being moved to the master.
#[derive(Debug, Default)]
pub(crate) struct FullSites {
    /// The link over which each output is being downloaded.
    moving: BTreeMap<Digest, LinkId>,
    /// Whether the full sites must be checked again for outputs to move.
    needs_check: bool,
}

impl FullSites {
    /// Requests another check for outputs to move.
    pub fn request_check(&mut self) {
        self.needs_check = true;
    }

    pub(super) fn take_check_request(&mut self) -> bool {
        std::mem::take(&mut self.needs_check)
    }

    /// Abandons the moves that used a lost link.
    pub fn disconnect(&mut self, link: LinkId) {
        self.moving.retain(|_, source| *source != link);
    }

    /// Frees space at a full site by fetching up to a quarter of its outputs, as far as they fit in
    /// the master's `space`. Does nothing while a move from that site is in progress.
    ///
    /// Also frees files that the site has copied from its *data directories*, the local storage
    /// from which its tasks may read inputs. Returns whether any such copy was freed.
    pub(super) fn free_space_at(
        &mut self,
        state: &DurableState,
        sites: &mut Sites<'_>,
        site: &Peer,
        space: DiskSpace,
        out: &mut Vec<Effect>,
    ) -> bool {
        let link = sites.children.find(site).map(|(_, link)| link);
        let Some(link) = link.filter(|link| self.moving.values().all(|other| other != link)) else {
            return false;
        };
        let (data_copies, outputs): (Vec<_>, Vec<_>) =
            outputs_at(state, site).partition(|file| state.data_paths.contains_key(&file.digest));
        // These copies need not be moved, because the site can reread the originals. Always free
        // the copies that no task needs. Freeing a needed copy is risky, because its task fails if
        // the original has changed, so do that only when no outputs are left to move.
        let data_copies = data_copies.iter().map(|file| file.digest);
        let to_free = Vec::from_iter(
            data_copies.filter(|digest| outputs.is_empty() || !state.is_referenced(*digest)),
        );
        let has_freed = !to_free.is_empty();
        sites.end_retention(state, link, to_free);
        let mut bytes = 0;
        let move_count_max = outputs.len().div_ceil(4).min(MOVING_MAX);
        let fitting = outputs.into_iter().filter(|file| {
            let fits = space.has_room_for_input(file.bytes.saturating_add(bytes));
            bytes += if fits { file.bytes } else { 0 };
            fits
        });
        for file in fitting.take(move_count_max) {
            self.moving.insert(file.digest, link);
            sites.fetch(link, file, out);
        }
        has_freed
    }

    /// Handles the end of a download; `stored` is `None` if it failed. If the download moved an
    /// output to the master, journals the move. The site may delete its copy once that record is
    /// durable.
    pub fn end_move(
        &mut self,
        journal: &mut MasterJournal,
        sites: &mut Sites<'_>,
        link: LinkId,
        digest: Digest,
        stored: Option<FileRef>,
        out: &mut Vec<Effect>,
    ) {
        if self.moving.get(&digest) != Some(&link) {
            return;
        }
        self.moving.remove(&digest);
        self.needs_check = true;
        let holder = journal
            .state()
            .site_outputs
            .get(&digest)
            .and_then(|output| sites.children.find(&output.holder));
        if let Some((file, (child, holder_link))) = stored.zip(holder) {
            // Record the master itself as the file's new holder.
            let master_peer =
                Peer { role: Role::Master, site: "home".to_owned(), name: "master".to_owned() };
            journal.record(MasterEvent::Kept(master_peer, vec![file]), out);
            sites.sched.remove_file(child, file);
            sites.end_retention(journal.state(), holder_link, [digest]);
        }
    }
}

/// Frees the files that a foreman says it retains, if the master does not list that foreman as
/// their holder.
pub(crate) fn free_unknown_outputs(
    state: &DurableState,
    sites: &mut Sites<'_>,
    link: LinkId,
    retained: &[(MasterId, Digest)],
) {
    let site = sites.children.child_at(link).and_then(|child| sites.children.peer_of(child));
    let is_unknown = |(master, digest): &&(MasterId, Digest)| {
        *master == state.master
            && state.site_outputs.get(digest).map(|output| &output.holder) != site
    };
    let unknown = Vec::from_iter(retained.iter().filter(is_unknown).map(|(_, digest)| *digest));
    sites.end_retention(state, link, unknown);
}

/// The maximum number of outputs that move from one site at once.
const MOVING_MAX: usize = 1_024;
