//! Allocates the numbers of templates. The counter is durable, so that a number is not reused after
//! a restart (M11 in `docs/reference/guarantees.md`).
//!
//! Foremen and workers cache templates by number, even while the master restarts. A reused number
//! would make them run another submit's command.

use muster_proto::TemplateId;

/// The last template number that was used or skipped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TemplateNumbers(pub u32);

impl TemplateNumbers {
    /// Advances by `count` numbers, wrapping around to 0.
    pub fn skip(&mut self, count: u64) {
        self.0 = (u64::from(self.0) + count) as u32;
    }

    /// Returns the next number that is not in use.
    pub fn next_free(&mut self, is_used: impl Fn(TemplateId) -> bool) -> TemplateId {
        loop {
            self.skip(1);
            let number = TemplateId(self.0);
            if number != NO_TEMPLATE && !is_used(number) {
                return number;
            }
        }
    }
}

/// A reserved number. The scheduler uses it to group all tasks that have no concurrency or rate
/// limit.
const NO_TEMPLATE: TemplateId = TemplateId(0);
