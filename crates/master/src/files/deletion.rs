//! Deletes the files that the master's state no longer refers to.
//!
//! A file may be in the master's own store, or be a site output. The master *frees* a site output
//! by allowing the site to delete it.
//!
//! Both happen only after a grace period, in which the file may gain a new reference. `collector`
//! holds the timers, separately for the store and for sites.

use muster_proto::limits::SITE_OUTPUT_GRACE;
use muster_proto::machine::{Gate, Output};
use muster_proto::task::FileRef;
use muster_proto::{Digest, Time};

use crate::attempts::arrivals::Arrivals;
use crate::files::site_outputs::{is_in_master_store, retains_outputs};
use crate::files::{Files, Sites};
use crate::journal::MasterJournal;
use crate::{DurableState, Effect, MasterEvent};

impl Files {
    /// Deletes files that have been unreferenced for their grace period. Returns whether any site
    /// outputs were freed, in which case the caller must schedule another tick.
    pub fn delete_unreferenced(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        sites: &mut Sites<'_>,
        out: &mut Vec<Effect>,
    ) -> bool {
        self.disk.adjust_grace(now, sites.arrivals, &mut self.collector);
        self.collector.add_candidates(sites.arrivals.take_released());
        self.start_grace_periods(now, journal);
        // Check each file again, because it may have gained a reference during its grace period.
        let mut has_freed = false;
        while let Some(digest) = self.collector.pop_due_at_site(now) {
            if !journal.state().is_referenced(digest) {
                has_freed |= self.free_site_output(now, journal, sites, digest, out);
            }
        }
        while let Some(digest) = self.collector.pop_due_in_store(now, sites.arrivals) {
            if !needs_file(journal.state(), digest) {
                out.push(delete_effect(journal, digest));
            }
        }
        has_freed
    }

    /// Deletes the files that have arrived for results whose download is now deferred for lack of
    /// space. There is no grace period, but a file stays if something else needs it.
    pub fn delete_deferred(
        &self,
        journal: &MasterJournal,
        arrivals: &Arrivals,
        digests: Vec<Digest>,
        out: &mut Vec<Effect>,
    ) {
        // A reference count of 1 means that only the deferred result refers to the file.
        for digest in digests {
            if !needs_file(journal.state(), digest)
                && arrivals.reference_count(digest) == 1
                && !self.collector.is_announced(digest)
            {
                out.push(delete_effect(journal, digest));
            }
        }
    }

    /// Sets the timers of the files that may have lost their last reference.
    fn start_grace_periods(&mut self, now: Time, journal: &mut MasterJournal) {
        let collector = &mut self.collector;
        collector.add_candidates(journal.take_unreferenced());
        let state = journal.state();
        for digest in collector.take_candidates(now) {
            collector.schedule_in_store(now, digest);
            let Some(bytes) = state.site_outputs.get(&digest).map(|output| output.bytes) else {
                continue;
            };
            collector.schedule_at_site(now + SITE_OUTPUT_GRACE, digest);
            // Outputs that tasks have read are kept for later readers, up to a total size. The
            // outputs that no longer fit are due at once.
            if !state.is_referenced(digest) {
                let file = FileRef { digest, bytes };
                let bytes_max = self.eviction.bytes_max;
                for evicted in self.intermediate_outputs.release(file, bytes_max) {
                    collector.schedule_at_site(now, evicted);
                }
            }
        }
        let holder_of = |digest| Some(&state.site_outputs.get(&digest)?.holder);
        for digest in self.intermediate_outputs.take_at_full_sites(holder_of) {
            collector.schedule_at_site(now, digest);
        }
        // These files were kept only in case an output had to be recomputed.
        for digest in journal.take_unneeded() {
            collector.schedule_in_store(now, digest);
            // A site output without a timer has already had its grace period, so it is due now.
            if journal.state().site_outputs.contains_key(&digest)
                && !collector.is_scheduled_at_site(digest)
            {
                collector.schedule_at_site(now, digest);
            }
        }
    }

    /// Lets the site of an unreferenced output delete it, and returns whether the output was freed.
    /// If the site is disconnected, this is retried after another grace period.
    fn free_site_output(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        sites: &mut Sites<'_>,
        digest: Digest,
        out: &mut Vec<Effect>,
    ) -> bool {
        let Some(output) = journal.state().site_outputs.get(&digest) else {
            return false;
        };
        // If the holder is not a foreman, the file is in the master's own store.
        if !retains_outputs(&output.holder) {
            self.collector.add_candidates([digest]);
        } else if let Some((_, link)) = sites.children.find(&output.holder) {
            sites.end_retention(journal.state(), link, [digest]);
        } else {
            self.collector.schedule_at_site(now + SITE_OUTPUT_GRACE, digest);
            return false;
        }
        journal.record(MasterEvent::Freed(vec![digest]), out);
        true
    }
}

/// Returns whether the durable state needs a file in the master's store. This includes a file that
/// tasks only passed on unchanged from input to output, because no task can recompute it.
fn needs_file(state: &DurableState, digest: Digest) -> bool {
    state.is_referenced(digest)
        || is_in_master_store(state, digest)
        || state.lineage.is_only_passed_on(digest)
}

/// Returns the effect that deletes a file once the journal is synced. Deleting earlier is unsafe,
/// because a crash that lost the last records would bring the references back.
fn delete_effect(journal: &MasterJournal, digest: Digest) -> Effect {
    let gate = Gate::Durable(journal.last());
    Output::Forget { digest, gate }
}
