//! The rule by which masters and foremen treat an attempt that returns after a later one was leased.

use muster_proto::task::Template;

/// Returns whether an earlier attempt may still continue or deliver the task's result.
///
/// Attempts in sandboxes are independent. In the user's directory only the latest attempt counts,
/// because cancelling it could leave the earlier attempt's files half overwritten (W8).
pub fn may_prefer_earlier_attempt(template: &Template) -> bool {
    template.in_place.is_none()
}
