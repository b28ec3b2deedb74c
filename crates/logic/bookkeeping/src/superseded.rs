//! Decides what happens when an attempt that was considered lost reappears after its task has been
//! leased again.

use muster_proto::task::Template;

/// Returns whether the earlier attempt may continue, or deliver the task's result, in place of the
/// later one.
///
/// Attempts in separate sandboxes are independent, so either may win. A task with the `in_place`
/// setting runs directly in the user's directory, so both attempts write to the same files.
/// Cancelling the later attempt could leave those files half overwritten, so the later attempt must
/// win (guarantee W8).
pub fn may_prefer_earlier_attempt(template: &Template) -> bool {
    template.in_place.is_none()
}
