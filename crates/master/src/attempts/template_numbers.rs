//! Numbers templates and their variants from one durable counter (M11).
//!
//! Foremen and their workers keep templates by number across restarts of the master. A number that
//! was used again would make them run another submit's command.

use muster_proto::TemplateId;

use crate::{Effect, Master, MasterEvent};

/// The last template number that was used or skipped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TemplateNumbers(pub u32);

impl TemplateNumbers {
    /// Advances by `count` numbers. After the greatest number comes 0.
    pub fn skip(&mut self, count: u64) {
        self.0 = ((u64::from(self.0) + count) % NUMBERS) as u32;
    }
}

impl Master {
    /// Returns the number of a new template or variant.
    pub(crate) fn number_template(&mut self) -> TemplateId {
        loop {
            self.template_numbers.skip(1);
            let number = TemplateId(self.template_numbers.0);
            let is_used =
                self.state.templates.contains_key(&number) || self.variants.get(number).is_some();
            if number != NO_TEMPLATE && !is_used {
                return number;
            }
        }
    }

    /// Records the numbers of new variants. No assignment leaves before that is durable.
    pub(crate) fn record_template_numbers(&mut self, out: &mut Vec<Effect>) {
        let count = self.template_numbers.0;
        if count != self.state.template_count {
            self.record_before_assignments(MasterEvent::TemplatesNumbered(count), out);
        }
    }
}

/// The number that no template has: it is the scheduler's group of all unlimited classes.
const NO_TEMPLATE: TemplateId = TemplateId(0);
/// The numbers below those that masters of wire version 8 gave to variants.
const NUMBERS: u64 = (1 << 32) - (1 << 24);
