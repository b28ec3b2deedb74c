//! Project-wide counted resources, such as licences. A task occupies them while it is leased,
//! wherever it runs.
//!
//! Small requests must not starve large ones. A scheduling pass visits the classes in order. If one
//! class needs 4 licences and only 3 are free, licences are withheld from all later classes in that
//! pass.

use muster_proto::counted::Counted;

use super::{Scheduler, WaitReason};

/// The maximum number of waiting classes that `excessive_request` checks.
const CLASSES_CHECKED_MAX: usize = 1_024;

/// A project's total resources, and the amount in use.
#[derive(Debug, Default)]
pub(super) struct ProjectResources {
    total: Counted,
    used: Counted,
    /// Whether workers or foremen may hold leases that they have not reported yet, so that `used`
    /// may be too low.
    has_unknown_leases: bool,
    /// The resources that classes earlier in the current pass are waiting for.
    withheld: Counted,
}

impl ProjectResources {
    #[inline]
    pub fn occupy(&mut self, request: &Counted) {
        self.used.add(request, 1);
    }

    #[inline]
    pub fn release(&mut self, request: &Counted) {
        self.used.subtract(request, 1);
    }

    /// Returns how many more tasks with this request may be leased.
    pub fn leasable_count(&self, request: &Counted) -> u32 {
        if self.has_unknown_leases && !request.is_empty() {
            0
        } else {
            request.times_in_remaining(&self.used, &self.total)
        }
    }

    /// Returns the reason why a task with this request may not be leased now.
    #[inline]
    pub fn blocking_limit(&self, request: &Counted) -> Option<WaitReason> {
        if request.is_empty() {
            None
        } else if request.times_in(&self.total) == 0 {
            Some(WaitReason::ProjectHasTooFew)
        } else {
            let is_withheld = request.iter().any(|(name, _)| self.withheld.get(name) > 0);
            (is_withheld || self.leasable_count(request) == 0)
                .then_some(WaitReason::ProjectResourcesInUse)
        }
    }

    /// Prevents later classes in this pass from taking the resources that `request` is short of.
    pub fn withhold_for(&mut self, request: &Counted) {
        // A request that exceeds the total can never be met, so it must not block other classes.
        if request.times_in(&self.total) > 0 {
            let is_lacking = |(name, amount): &(&str, u32)| {
                self.used.get(name).saturating_add(*amount) > self.total.get(name)
            };
            let lacking = request.iter().filter(is_lacking).collect();
            self.withheld.add(&lacking, 1);
        }
    }

    /// Clears `withheld` at the start of a pass.
    pub fn clear_withheld(&mut self) {
        self.withheld = Counted::NONE;
    }
}

impl Scheduler {
    /// Sets the project's total resources. Must be called before any class is created.
    pub fn set_project_resources(&mut self, total: Counted) {
        self.project_resources.total = total;
    }

    pub fn project_resources(&self) -> &Counted {
        &self.project_resources.total
    }

    /// Returns how much of the project's counted resources the leases occupy.
    pub fn used_project_resources(&self) -> &Counted {
        &self.project_resources.used
    }

    /// Returns a queued task's request that exceeds the project's total, if there is one.
    pub fn excessive_request(&self) -> Option<&Counted> {
        let ranks = self.order.all().iter().take(CLASSES_CHECKED_MAX);
        let mut requests = ranks.map(|rank| &self.classes.get(rank.class).spec.project_resources);
        requests.find(|request| {
            self.project_resources.blocking_limit(request) == Some(WaitReason::ProjectHasTooFew)
        })
    }

    /// Sets whether workers or foremen may hold leases that they have not reported yet. While that
    /// is true, no task is given project resources.
    pub fn set_has_unknown_leases(&mut self, has_unknown: bool) {
        self.project_resources.has_unknown_leases = has_unknown;
    }
}
