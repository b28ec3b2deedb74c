//! The connected parents, and the link over which each master is reached.
//!
//! This file also sends the site's offer and tracks *refusals*. After the site refuses a task, the
//! parent sends no similar tasks until it receives another offer.

use std::collections::BTreeMap;

use muster_bookkeeping::send_after;
use muster_proto::wire::{Offer, WaitingTasks};
use muster_proto::{LinkId, Lsn, MasterId, Peer};

use crate::Effect;

/// The links to parents.
#[derive(Debug, Default)]
pub(crate) struct ParentLinks {
    /// The latest link of each connected parent.
    connected: BTreeMap<Peer, Parent>,
    /// All links to parents. A parent that has reconnected has two entries, until `disconnect` is
    /// called for its old link.
    peer_by_link: BTreeMap<LinkId, Peer>,
    /// The link through which each master is reached, while its parent is connected.
    link_by_master: BTreeMap<MasterId, LinkId>,
    /// Whether a parent's copy of the site's offer may be outdated.
    needs_offer_update: bool,
    /// Whether a parent's view of the site's pools may be outdated.
    needs_pool_update: bool,
    /// The journal record that must be durable before the latest refusal is sent. Later offers wait
    /// for the same record, so that they arrive after the refusal. If an offer arrived first, the
    /// parent would wait for one more offer before sending similar tasks, and that offer might
    /// never come.
    refusal_gate: Lsn,
    /// Whether a refusal waits to be sent with the next batch of reports about ended attempts.
    has_unsent_refusal: bool,
    /// Whether a task was refused since the last call to `withdraw_refusals`.
    has_refusals_to_withdraw: bool,
}

#[derive(Debug)]
struct Parent {
    link: LinkId,
    /// The last offer that was sent to this parent.
    last_offer: Option<Offer>,
    /// The tasks that are waiting at the parent, as last reported. This site may start workers for
    /// them.
    demand: Vec<WaitingTasks>,
}

impl ParentLinks {
    /// Adds the link to a parent, and routes `masters` through it.
    pub fn connect(&mut self, link: LinkId, peer: &Peer, masters: impl Iterator<Item = MasterId>) {
        self.peer_by_link.insert(link, peer.clone());
        let parent = Parent { link, last_offer: None, demand: Vec::new() };
        self.connected.insert(peer.clone(), parent);
        self.link_by_master.extend(masters.map(|master| (master, link)));
        self.request_update();
    }

    pub fn disconnect(&mut self, link: LinkId) {
        self.link_by_master.retain(|_, route| *route != link);
        if let Some(peer) = self.peer_by_link.remove(&link)
            && self.link_of(&peer) == Some(link)
        {
            self.connected.remove(&peer);
        }
    }

    /// Routes `master` through the parent `peer` from now on.
    pub fn set_route(&mut self, master: MasterId, peer: &Peer) {
        if let Some(link) = self.link_of(peer) {
            self.link_by_master.insert(master, link);
        }
    }

    /// Returns whether `link` leads to a parent.
    pub fn contains(&self, link: LinkId) -> bool {
        self.peer_by_link.contains_key(&link)
    }

    /// Returns the parent at `link`.
    pub fn peer_at(&self, link: LinkId) -> Option<&Peer> {
        self.peer_by_link.get(&link)
    }

    /// Returns the latest link of a parent, while it is connected.
    pub fn link_of(&self, peer: &Peer) -> Option<LinkId> {
        self.connected.get(peer).map(|parent| parent.link)
    }

    /// Returns the link through which `master` is reached, if its parent is connected.
    pub fn link_to(&self, master: MasterId) -> Option<LinkId> {
        self.link_by_master.get(&master).copied()
    }

    /// Returns whether `master` is reached through `link`. No other peer may change that master's
    /// tasks.
    pub fn is_route_to(&self, link: LinkId, master: MasterId) -> bool {
        self.link_to(master) == Some(link)
    }

    pub fn links(&self) -> impl Iterator<Item = LinkId> {
        self.peer_by_link.keys().copied()
    }

    /// Returns each connected parent with its latest link.
    pub fn connected(&self) -> impl Iterator<Item = (&Peer, LinkId)> {
        self.connected.iter().map(|(peer, parent)| (peer, parent.link))
    }

    /// Returns each master that can be reached, with the link to it.
    pub fn routes(&self) -> impl Iterator<Item = (MasterId, LinkId)> {
        self.link_by_master.iter().map(|(master, link)| (*master, *link))
    }

    /// Stores a parent's waiting tasks, for which this site may start workers.
    pub fn set_demand(&mut self, link: LinkId, tasks: Vec<WaitingTasks>) {
        let peer = self.peer_by_link.get(&link);
        if let Some(parent) = peer.and_then(|peer| self.connected.get_mut(peer)) {
            parent.demand = tasks;
        }
    }

    /// Returns the tasks of all parents for which this site may start workers.
    pub fn demand(&self) -> impl Iterator<Item = &WaitingTasks> {
        self.connected.values().flat_map(|parent| &parent.demand)
    }

    /// Returns whether a parent's copy of the site's offer may be outdated.
    pub fn needs_update(&self) -> bool {
        self.needs_offer_update
    }

    /// Returns whether the caller must send the site's pools to the parents, and clears the flag.
    pub fn take_needs_pool_update(&mut self) -> bool {
        std::mem::take(&mut self.needs_pool_update)
    }

    /// Notes that the site's offer or its pools may have changed.
    pub fn request_update(&mut self) {
        (self.needs_offer_update, self.needs_pool_update) = (true, true);
    }

    /// Makes parents retry the tasks that this site has refused. Parents retry after the next
    /// offer, so that offer is sent even if it has not changed.
    pub fn withdraw_refusals(&mut self) {
        if std::mem::take(&mut self.has_refusals_to_withdraw) {
            for parent in self.connected.values_mut() {
                parent.last_offer = None;
            }
            self.request_update();
        }
    }

    /// Records that the site has refused one of `master`'s tasks.
    pub fn note_refusal(&mut self, master: MasterId) {
        self.has_refusals_to_withdraw = true;
        // The refusal is only reported if the parent is connected.
        self.has_unsent_refusal |= self.link_to(master).is_some();
    }

    /// Call this after sending a batch of reports. `reports_gate` is the journal record that must
    /// be durable before they leave. If one of the reports is a refusal, later offers wait for that
    /// record too.
    pub fn note_reports_sent(&mut self, reports_gate: Lsn) {
        if std::mem::take(&mut self.has_unsent_refusal) {
            self.refusal_gate = reports_gate;
        }
    }

    /// Sends the site's offer to the parents that do not have it.
    pub fn send_offer(&mut self, offer_to: impl Fn(&Peer) -> Offer, out: &mut Vec<Effect>) {
        self.needs_offer_update = false;
        for (peer, parent) in &mut self.connected {
            let offer = offer_to(peer);
            if parent.last_offer.as_ref() != Some(&offer) {
                parent.last_offer = Some(offer.clone());
                out.push(send_after(self.refusal_gate, parent.link, offer));
            }
        }
    }
}
