//! Deletes files that nothing refers to any more, here and at sites.

use muster_proto::limits::SITE_OUTPUT_GRACE;
use muster_proto::machine::{Gate, Output};
use muster_proto::{Span, Time};

use crate::{Effect, Master};

impl Master {
    /// Deletes files that neither the durable state nor an arriving result has referred to for a grace period.
    pub(crate) fn delete_unreferenced(&mut self, now: Time, out: &mut Vec<Effect>) {
        self.files.add_candidates(self.state.take_unreferenced());
        for digest in self.files.take_candidates(now) {
            self.files.schedule_here(now, digest);
            if self.state.site_outputs.contains_key(&digest) {
                // Nobody looks at what was only made for other tasks.
                let is_unneeded = !self.state.is_referenced(digest);
                let grace = match is_unneeded && self.dependents.take_intermediate(digest) {
                    true => Span::ZERO,
                    false => SITE_OUTPUT_GRACE,
                };
                self.files.schedule_at_site(now + grace, digest);
            }
        }
        for digest in self.state.lineage.take_unneeded() {
            self.files.schedule_here(now, digest);
            // Without a timer the site's grace for the file is over.
            if self.state.site_outputs.contains_key(&digest)
                && !self.files.is_scheduled_at_site(digest)
            {
                self.files.schedule_at_site(now, digest);
            }
        }
        while let Some(digest) = self.files.pop_due_at_site(now) {
            if !self.state.is_referenced(digest) {
                self.free_site_output(now, digest, out);
            }
        }
        while let Some(digest) = self.files.pop_due_here(now) {
            if !self.state.is_referenced(digest) && !self.is_kept_here(digest) {
                out.push(Output::Forget {
                    digest,
                    gate: Gate::Durable(self.journal.last()),
                });
            }
        }
    }
}
