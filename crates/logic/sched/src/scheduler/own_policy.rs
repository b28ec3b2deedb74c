//! A hook for custom placement policies, so that experiments can change which child gets a task
//! without changing the wire protocol.

use std::fmt::Debug;
use std::sync::Arc;

use muster_proto::task::FileRef;
use muster_proto::{Resources, Span};

use super::indices::ChildIndex;
use super::{ChildKind, ClassId, Scheduler};

/// Chooses among the children that have capacity for a task, overriding the task's placement
/// algorithm.
pub trait PlacementPolicy: Debug + Send + Sync {
    /// Returns the cost of a placement. The lowest cost wins, and ties go to the child that joined
    /// first.
    fn cost(&self, candidate: &Candidate<'_>) -> f64;
}

/// A task, and a child that has capacity for it.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Candidate<'a> {
    pub category: &'a str,
    /// The resources that the task needs.
    pub resources: Resources,
    /// Whether the child is a worker or a foreman.
    pub kind: ChildKind,
    pub site: &'a str,
    pub host: &'a str,
    /// The child's free cores, in thousandths.
    pub free_cores_milli: u64,
    /// The bytes of the task's inputs that the child is not known to have.
    pub missing_bytes: u64,
    /// The recent mean run time of the task's category on this child, if any was measured.
    pub run_time: Option<Span>,
}

impl Scheduler {
    /// Installs `policy` for all future placements.
    pub fn set_placement_policy(&mut self, policy: Arc<dyn PlacementPolicy>) {
        self.custom_policy = Some(policy);
    }

    /// Returns the candidate with the lowest cost under `policy`.
    pub(super) fn cheapest_candidate(
        &self,
        policy: &dyn PlacementPolicy,
        class: ClassId,
        inputs: &[FileRef],
    ) -> Option<ChildIndex> {
        let class = self.classes.get(class);
        let bytes = inputs.iter().map(|file| file.bytes).fold(0, u64::saturating_add);
        let costs = self.candidates.iter().map(|child_ref| {
            let child = self.children.get(child_ref.index);
            let candidate = Candidate {
                category: &class.spec.category,
                resources: class.spec.request.resources,
                kind: child.kind,
                site: &child.site,
                host: &child.host,
                free_cores_milli: child.free_cores_milli(),
                missing_bytes: bytes.saturating_sub(child.files.bytes_of(inputs)),
                run_time: child
                    .run_times
                    .get(class.category)
                    .and_then(|run_times| run_times.recent()),
            };
            (policy.cost(&candidate), child_ref.index)
        });
        costs.min_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, index)| index)
    }
}
