//! The operator of the simulated catalog: adds and promotes new replicas, and replaces lost ones.
//!
//! As usual in Raft, a new replica joins as a learner, which does not vote, and is then promoted to
//! a voter. While the set of voters is changing, `Membership::outgoing` lists the old voters.

use std::collections::BTreeSet;

use muster_catalog::RequestId;
use muster_proto::catalog::raft::Membership;
use muster_proto::catalog::{MembershipChange, NodeId, Response};
use muster_proto::wire::CatalogOperation;
use muster_proto::{Role, Span};

use super::event::CatalogEvent;
use super::world::{CatalogWorld, ReplicaHost, identity};

/// The operator's client ID.
pub const OPERATOR_ID: u64 = 1_000;

/// The operator and its pending request.
#[derive(Debug, Default)]
pub struct CatalogOperator {
    request: Option<RequestId>,
    pub voters_wanted: usize,
    /// A healthy host to remove from the catalog. It then rejoins as a new replica.
    pub host_to_replace: Option<usize>,
    /// Number of completed membership changes.
    pub change_count: usize,
}

impl CatalogOperator {
    /// Creates an operator for a catalog with this many voters.
    pub fn new(world: &mut CatalogWorld, voters_wanted: usize) -> Self {
        world.schedule(world.now, CatalogEvent::Wake { client: OPERATOR_ID });
        Self { voters_wanted, ..Self::default() }
    }

    pub fn handle_response(&mut self, request: RequestId, response: &Response) {
        if self.request == Some(request) {
            self.request = None;
            self.change_count += usize::from(*response == Response::MembershipChanged);
        }
    }

    /// Requests the next membership change, if one is needed. Runs every 200 ms.
    pub fn wake(&mut self, world: &mut CatalogWorld) {
        world.schedule(world.now + 200_000, CatalogEvent::Wake { client: OPERATOR_ID });
        let Some(leader) = world.current_leader() else {
            return;
        };
        let Some(node) = world.hosts[leader].replica.as_ref() else {
            return;
        };
        let membership = node.membership().clone();
        if let Some(host) = self.host_to_replace
            && !membership.voters.contains(&world.hosts[host].node_id)
        {
            self.host_to_replace = None;
        }
        if let Some(change) = self.next_change(world, &membership) {
            let user = identity(Role::User, "operator");
            self.request = Some(world.request(
                leader,
                &user,
                Span::secs(3 * world.geography.timeout_factor()),
                CatalogOperation::ChangeMembership(change),
            ));
        }
    }

    /// Returns whether there is a leader and every host sees the target membership: all hosts vote,
    /// and no change is in progress.
    pub fn is_membership_complete(&self, world: &CatalogWorld) -> bool {
        let is_settled = |membership: &Membership| {
            let Membership { voters, outgoing, learners, .. } = membership;
            voters.len() == self.voters_wanted
                && outgoing.is_empty()
                && learners.is_empty()
                && world.hosts.iter().all(|host| voters.contains(&host.node_id))
        };
        let sees_settled = |host: &ReplicaHost| {
            host.replica.as_ref().map(|replica| is_settled(replica.membership()))
        };
        world.current_leader().is_some()
            && world.hosts.iter().all(|host| sees_settled(host) == Some(true))
    }

    /// Returns whether the target membership is durable on every host, which makes it safe to wipe
    /// a disk.
    pub fn is_membership_durable(&self, world: &CatalogWorld) -> bool {
        let settled = |membership: &Membership| {
            membership.outgoing.is_empty()
                && world.hosts.iter().all(|host| membership.voters.contains(&host.node_id))
        };
        let is_settled_on_disk =
            |host| world.durable_membership(host).is_some_and(|membership| settled(&membership));
        self.is_membership_complete(world) && (0..world.hosts.len()).all(is_settled_on_disk)
    }

    fn next_change(
        &self,
        world: &CatalogWorld,
        membership: &Membership,
    ) -> Option<MembershipChange> {
        let Membership { voters, outgoing, learners, .. } = membership;
        if !outgoing.is_empty() {
            return None;
        }
        // A host gets a new node ID when its disk is wiped. Its old ID stays in the membership as a
        // "lost" member, which must be removed or replaced.
        let current_ids: BTreeSet<NodeId> = world.hosts.iter().map(|host| host.node_id).collect();
        let find_lost_member =
            |nodes: &[NodeId]| nodes.iter().copied().find(|node| !current_ids.contains(node));
        let is_member = |node: &NodeId| voters.contains(node) || learners.contains(node);
        let new = learners.first().copied();
        let old = find_lost_member(voters);
        if let Some(node) = find_lost_member(learners) {
            return Some(MembershipChange::Remove(node));
        }
        if let Some(host) =
            world.hosts.iter().position(|host| !is_member(&host.node_id) && host.replica.is_some())
        {
            return Some(MembershipChange::AddLearner(world.member_of(host)));
        }
        match (old, new) {
            (Some(old), Some(new)) => Some(MembershipChange::Replace { old, new }),
            (None, Some(new)) => Some(MembershipChange::Promote(new)),
            // Wait for a learner that can replace the lost voter.
            (Some(_), None) => None,
            (None, None) => {
                let to_remove = self.host_to_replace.map(|host| world.hosts[host].node_id);
                to_remove
                    .filter(|node| voters.contains(node) && voters.len() == self.voters_wanted)
                    .map(MembershipChange::Remove)
            }
        }
    }
}
