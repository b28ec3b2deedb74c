//! Deletes files that nothing refers to any more, here and at sites.

use muster_proto::Time;
use muster_proto::limits::SITE_OUTPUT_GRACE;
use muster_proto::machine::{Gate, Output};
use muster_proto::task::FileRef;

use crate::{Effect, Master};

impl Master {
    /// Whether the durable state needs a file of this store.
    pub(crate) fn needs_file(&self, digest: muster_proto::Digest) -> bool {
        self.state.is_referenced(digest)
            || self.is_kept_here(digest)
            || self.state.lineage.is_only_passed_on(digest)
    }

    /// Deletes files that neither the durable state nor an arriving result has referred to for a grace period.
    pub(crate) fn delete_unreferenced(&mut self, now: Time, out: &mut Vec<Effect>) {
        self.adjust_grace(now);
        self.files.add_candidates(self.state.take_unreferenced());
        for digest in self.files.take_candidates(now) {
            self.files.schedule_here(now, digest);
            let Some(bytes) = self.state.site_outputs.get(&digest).map(|it| it.bytes) else {
                continue;
            };
            self.files.schedule_at_site(now + SITE_OUTPUT_GRACE, digest);
            if !self.state.is_referenced(digest) {
                let (file, bytes_max) = (FileRef { digest, bytes }, self.eviction.bytes_max);
                for evicted in self.intermediate_outputs.release(file, bytes_max) {
                    self.files.schedule_at_site(now, evicted);
                }
            }
        }
        let holder_of = |digest| Some(&self.state.site_outputs.get(&digest)?.holder);
        for digest in self.intermediate_outputs.take_at_full_sites(holder_of) {
            self.files.schedule_at_site(now, digest);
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
            if !self.needs_file(digest) {
                out.push(Output::Forget {
                    digest,
                    gate: Gate::Durable(self.journal.last()),
                });
            }
        }
    }
}
