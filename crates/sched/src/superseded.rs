//! Decides what happens when an attempt that was considered lost reappears after its task has been
//! leased again.

use muster_proto::task::Template;

/// Returns whether the earlier attempt may continue, or deliver the task's result, in place of the
/// later one.
///
/// Sandboxed attempts are independent, so either may win. In-place attempts write to the same user
/// directory, so the later attempt must win. If it were cancelled, it could leave the earlier
/// attempt's files half overwritten (guarantee W8).
pub fn may_prefer_earlier_attempt(template: &Template) -> bool {
    template.in_place.is_none()
}
