//! Handles finished downloads: inputs from parents, and outputs from children.

use muster_bookkeeping::{FetchCompletion, ResultFetchEnd};
use muster_proto::machine::{FetchResult, Gate, Output};
use muster_proto::wire::DataUnavailable;
use muster_proto::{Digest, LinkId, Time};

use crate::attempts::losses;
use crate::files::{full_disk, inputs, retention, staging};
use crate::{Effect, Foreman};

impl Foreman {
    /// Handles a completed or failed fetch from a parent or a child.
    pub(crate) fn finish_fetch(
        &mut self,
        now: Time,
        link: LinkId,
        digest: Digest,
        result: FetchResult,
        out: &mut Vec<Effect>,
    ) {
        if self.links.parents.contains(link) {
            self.finish_input_fetch(link, digest, result, out);
        } else {
            self.finish_output_fetch(link, digest, result, out);
        }
        if result == FetchResult::Stored {
            self.disk.note_stored();
        } else if result == FetchResult::DiskFull {
            self.disk.free_space(
                &mut self.leases,
                &mut self.cache,
                &mut self.links,
                self.journal.spool(),
            );
            // If no file could be stored for a while, also free space by giving up work.
            if self.disk.check_stall_timeout(now) {
                self.writes.fail_fetching(&mut self.cache, out);
                retention::free_outputs_of_absent_masters(
                    now,
                    &mut self.cache,
                    &self.links,
                    &mut self.journal,
                    self.config.wall.at,
                    out,
                );
                full_disk::end_stall(
                    now,
                    &mut self.leases,
                    &mut self.cache,
                    &mut self.links,
                    self.journal.spool(),
                );
            }
        }
    }

    fn finish_input_fetch(
        &mut self,
        link: LinkId,
        digest: Digest,
        result: FetchResult,
        out: &mut Vec<Effect>,
    ) {
        let Self { leases, cache, links, .. } = self;
        let is_disk_full = result == FetchResult::DiskFull;
        if is_disk_full {
            self.disk.note_waiting_input(digest);
            staging::park_all_but_first(leases, cache, links);
        }
        match cache.finish_fetch(link, digest, result) {
            FetchCompletion::Stored(tasks) => {
                let bytes = cache.bytes_of(digest).unwrap_or_default();
                leases.admission.raise_limit(cache.bytes_needed(), bytes);
                tasks.into_iter().for_each(|key| inputs::note_input_arrived(leases, cache, key));
            }
            FetchCompletion::Retry(streamed_to) => {
                inputs::wait_for_input_again(leases, streamed_to);
                out.extend(cache.fetch_from(link, digest));
            }
            FetchCompletion::Failed(tasks) => {
                for key in tasks {
                    // "File not found" fails the task, so treat that answer as a failed transfer
                    // unless it is conclusive. It must come from the task's own master. It must
                    // also not be about a checkpoint that this site saved while disconnected,
                    // because the master cannot have that file.
                    let is_conclusive = inputs::is_authoritative(&links.parents, link, key)
                        && !self
                            .journal
                            .spool()
                            .reserves
                            .saved_files()
                            .any(|file| file.digest == digest);
                    let result = if is_conclusive { result } else { FetchResult::Failed };
                    inputs::fail_input(
                        leases,
                        cache,
                        links,
                        &self.config.name,
                        key,
                        digest,
                        result,
                    );
                }
            }
            FetchCompletion::Ignored => {}
        }
        if is_disk_full && cache.bytes_of(digest).is_none() {
            // Nothing needs the file any more, so delete the partial download.
            let gate = Gate::Durable(self.journal.last());
            out.push(Output::Forget { digest, gate });
        }
    }

    /// Handles a completed or failed fetch from a child.
    fn finish_output_fetch(
        &mut self,
        link: LinkId,
        digest: Digest,
        result: FetchResult,
        out: &mut Vec<Effect>,
    ) {
        let Self { leases, cache, journal, .. } = self;
        match leases.arrivals.finish_fetch(link, digest, result, out) {
            ResultFetchEnd::Stored(file, waiting_attempts) => {
                for attempt in waiting_attempts {
                    if leases.arrivals.add_file(link, attempt, digest) {
                        cache.insert_pinned(file);
                    }
                }
                // A parent may also have asked for this file from a child site's storage. Pin the
                // file only while answering such requests, so that the cache can evict it
                // afterwards if nothing needs it.
                cache.insert_pinned(file);
                self.data_requests.finish_fetch(cache, journal, link, digest, Ok(file), out);
                cache.unpin(digest);
            }

            ResultFetchEnd::Failed(waiting_attempts) => {
                // Tell a parent that asked for the file that the site is unreachable (`NoSite`)
                // instead of "not found", because the child site does have the file and a retry may
                // succeed.
                self.data_requests.finish_fetch(
                    cache,
                    journal,
                    link,
                    digest,
                    Err(DataUnavailable::NoSite),
                    out,
                );
                for attempt in waiting_attempts {
                    losses::give_up_result(leases, cache, &mut self.links, link, attempt);
                }
            }
            ResultFetchEnd::Retried | ResultFetchEnd::Ignored => {}
        }
    }
}
