//! The counted resources of a whole project, such as licences. A task occupies them while it is
//! leased, wherever it runs.

use muster_proto::counted::Counted;

use super::{Scheduler, WaitReason};

/// The maximum number of waiting classes that `excessive_request` checks.
const CLASSES_CHECKED_MAX: usize = 1_024;

/// What a project has, and what its leases occupy.
#[derive(Debug, Default)]
pub(super) struct ProjectResources {
    total: Counted,
    used: Counted,
    /// Whether children may hold leases that are not known yet.
    is_uncertain: bool,
    /// The resources that classes earlier in the current pass are waiting for. Later classes may
    /// not take these resources, so that small requests do not starve large ones.
    awaited: Counted,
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

    /// Returns the number of further tasks with this request that may be leased.
    pub fn room(&self, request: &Counted) -> u32 {
        if self.is_uncertain && !request.is_empty() {
            0
        } else {
            request.times_in_remaining(&self.used, &self.total)
        }
    }

    /// Returns the reason why a task with this request may not be leased now.
    #[inline]
    pub fn limit_of(&self, request: &Counted) -> Option<WaitReason> {
        if request.is_empty() {
            None
        } else if request.times_in(&self.total) == 0 {
            Some(WaitReason::ProjectHasTooFew)
        } else {
            let is_awaited = request.iter().any(|(name, _)| self.awaited.get(name) > 0);
            (is_awaited || self.room(request) == 0).then_some(WaitReason::ProjectResourcesInUse)
        }
    }

    /// Withholds the resources that a waiting task lacks from the later classes of this pass.
    pub fn keep_for(&mut self, request: &Counted) {
        if request.times_in(&self.total) > 0 {
            let is_lacking = |(name, amount): &(&str, u32)| {
                self.used.get(name).saturating_add(*amount) > self.total.get(name)
            };
            let lacking = request.iter().filter(is_lacking).collect();
            self.awaited.add(&lacking, 1);
        }
    }

    /// Clears the withheld resources at the start of a pass.
    pub fn clear_awaited(&mut self) {
        self.awaited = Counted::NONE;
    }
}

impl Scheduler {
    /// Sets the counted resources of the project, before the first class is made.
    pub fn set_project_resources(&mut self, total: Counted) {
        self.project.total = total;
    }

    /// Returns the counted resources of the project.
    pub fn project_resources(&self) -> &Counted {
        &self.project.total
    }

    /// Returns how much of the project's counted resources the leases occupy.
    pub fn used_project_resources(&self) -> &Counted {
        &self.project.used
    }

    /// Returns a request of waiting tasks that exceeds all that the project has.
    pub fn excessive_request(&self) -> Option<&Counted> {
        let ranks = self.order.all().iter().take(CLASSES_CHECKED_MAX);
        let mut requests = ranks.map(|rank| &self.classes.get(rank.class).spec.of_project);
        requests
            .find(|request| self.project.limit_of(request) == Some(WaitReason::ProjectHasTooFew))
    }

    /// Sets whether children may hold leases that are not known yet. While that is true, no task
    /// gets counted resources of the project.
    pub fn set_has_unknown_leases(&mut self, has_unknown: bool) {
        self.project.is_uncertain = has_unknown;
    }
}
