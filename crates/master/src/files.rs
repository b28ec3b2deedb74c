//! Deletes files that nothing refers to any more, here and at sites.

use muster_proto::limits::{ANNOUNCED_GRACE, SITE_OUTPUT_GRACE, UNNEEDED_GRACE};
use muster_proto::machine::{Gate, Output};
use muster_proto::{Digest, Span, Time};

use crate::{Effect, Master};

impl Master {
    /// Keeps a file until a submit names it: its user relies on the answer that it is here.
    pub(crate) fn keep_for_submit(&mut self, now: Time, digest: Digest) {
        self.announced.set(now + ANNOUNCED_GRACE, digest);
    }

    /// Deletes files that neither the durable state nor an arriving result has referred to for a grace period.
    pub(crate) fn delete_unreferenced(&mut self, now: Time, out: &mut Vec<Effect>) {
        let mut unreferenced = std::mem::take(&mut self.maybe_unreferenced);
        unreferenced.extend(self.state.take_unreferenced());
        unreferenced.extend(std::iter::from_fn(|| self.announced.pop_due(now)));
        unreferenced.sort_unstable();
        unreferenced.dedup();
        for digest in unreferenced {
            self.unreferenced.set(now + UNNEEDED_GRACE, digest);
            if self.state.site_outputs.contains_key(&digest) {
                // Nobody looks at what was only made for other tasks.
                let is_unneeded = !self.state.is_referenced(digest);
                let grace = match is_unneeded && self.dependents.take_intermediate(digest) {
                    true => Span::ZERO,
                    false => SITE_OUTPUT_GRACE,
                };
                self.unreferenced_at_sites.set(now + grace, digest);
            }
        }
        for digest in self.state.lineage.take_unneeded() {
            self.unreferenced.set(now + UNNEEDED_GRACE, digest);
            // Without a timer the site's grace for the file is over.
            if self.state.site_outputs.contains_key(&digest)
                && !self.unreferenced_at_sites.contains(digest)
            {
                self.unreferenced_at_sites.set(now, digest);
            }
        }
        while let Some(digest) = self.unreferenced_at_sites.pop_due(now) {
            if !self.state.is_referenced(digest) {
                self.free_site_output(now, digest, out);
            }
        }
        while let Some(digest) = self.unreferenced.pop_due(now) {
            let is_in_use = self.arriving_files.contains_key(&digest)
                || self.announced.contains(digest)
                || self.is_kept_here(digest);
            if !self.state.is_referenced(digest) && !is_in_use {
                out.push(Output::Forget {
                    digest,
                    gate: Gate::Durable(self.lsn),
                });
            }
        }
    }
}
