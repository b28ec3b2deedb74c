//! The master's own disk (X11).
//!
//! Most files here are the only copies, and stay. When space is short, files that nothing refers
//! to lose their grace period. When a write fails, the cache of delivered outputs and the uploads
//! of broken connections go too, and results arrive one at a time.

use muster_proto::limits::UNNEEDED_GRACE;
use muster_proto::machine::{Gate, Output, StoreEvent, Urgency};
use muster_proto::space::DiskSpace;
use muster_proto::{Span, Time};

use crate::attempts::leases::TaskStage;
use crate::{Effect, Master};

/// What the master knows of its disk.
#[derive(Debug)]
pub(crate) struct OwnDisk {
    pub space: DiskSpace,
    /// The part of the disk that delivered outputs may take.
    pub cache_bytes_max: u64,
    /// The time until which a failed write counts.
    full_until: Time,
}

impl Default for OwnDisk {
    fn default() -> OwnDisk {
        OwnDisk {
            space: DiskSpace::UNKNOWN,
            cache_bytes_max: u64::MAX,
            full_until: Time(0),
        }
    }
}

impl Master {
    pub(crate) fn handle_store_event(
        &mut self,
        now: Time,
        event: StoreEvent,
        out: &mut Vec<Effect>,
    ) {
        match event {
            StoreEvent::Measured(space) => {
                self.disk.space = space;
                self.disk.cache_bytes_max = (space.free_bytes + self.state.output_cache.bytes) / 4;
                if space.was_full {
                    self.disk.full_until = now + PRESSURE_TIME;
                }
                self.full_sites.is_stale = true;
            }
            // A master can fetch nothing again.
            StoreEvent::CleanRequested => {}
            StoreEvent::SenderGone { sender, may_return } => {
                self.files.end_sender(sender, may_return)
            }
            StoreEvent::Saved(file) => self.record_pack(now, file, out),
            StoreEvent::Loaded(digest, bytes) => self.unpack_streams(digest, bytes.as_deref()),
        }
    }

    /// Whether a file waits for space, or was refused a moment ago.
    pub(crate) fn is_disk_full(&self, now: Time) -> bool {
        now < self.disk.full_until || self.fetches.lacks_space()
    }

    /// Sets the grace period of unneeded files by the space of the disk.
    pub(crate) fn adjust_grace(&mut self, now: Time) {
        let (space, is_full) = (self.disk.space, self.is_disk_full(now));
        if is_full {
            self.files.release_orphaned();
        }
        let is_tight = space.free_bytes < (space.total_bytes / 4 * 3).min(TIGHT_BYTES);
        let is_short = is_full || is_tight;
        self.files.set_grace(if is_short {
            SHORT_GRACE
        } else {
            UNNEEDED_GRACE
        });
    }

    /// Makes room for one result, if several hold parts of their files and none can complete.
    pub(crate) fn defer_stuck_results(&mut self, out: &mut Vec<Effect>) {
        if !self.fetches.is_stuck() {
            return;
        }
        let mut dropped = Vec::new();
        for task in self.fetches.defer() {
            if let Some(TaskStage::Arriving { result, .. }) =
                self.live_tasks.get_mut(&task).map(|it| &mut it.stage)
            {
                let from_foreman = self
                    .children
                    .peer_of(result.child)
                    .is_some_and(crate::files::site_outputs::retains_outputs);
                let files: Vec<_> = if from_foreman {
                    result.ran.travelling().collect()
                } else {
                    result.ran.files().collect()
                };
                dropped.extend(
                    files
                        .iter()
                        .map(|it| it.digest)
                        .filter(|it| result.missing.insert(*it)),
                );
            }
        }
        dropped.retain(|digest| !self.needs_file(*digest) && self.files.is_only_arriving(*digest));
        let gate = Gate::Durable(self.journal.last());
        out.extend(
            dropped
                .into_iter()
                .map(|digest| Output::Forget { digest, gate }),
        );
    }

    /// Fetches the deferred results whose turn it is. A child that has lost its link reports them again.
    pub(crate) fn resume_deferred(&mut self, out: &mut Vec<Effect>) {
        for task in self.fetches.take_resumed() {
            self.needs_tick = true;
            if let Some(TaskStage::Arriving { result, .. }) =
                self.live_tasks.get(&task).map(|it| &it.stage)
                && self.children.child_at(result.link).is_some()
            {
                for file in result
                    .ran
                    .files()
                    .filter(|it| result.missing.contains(&it.digest))
                {
                    self.fetches
                        .start(result.link, file, Urgency::default(), Some(task), out);
                }
            }
        }
    }
}

/// The time for which files are deleted early after a failed write. It outlasts [`SHORT_GRACE`].
const PRESSURE_TIME: Span = Span::secs(3);

/// The grace period of unneeded files on a tight disk. A user who has requested one opens it meanwhile.
const SHORT_GRACE: Span = Span::millis(300);

/// The free bytes of a large disk that a minute of delivered results may fill.
const TIGHT_BYTES: u64 = 8 << 30;
