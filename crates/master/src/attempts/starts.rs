//! Master startup: chooses the identifiers for this start, and announces the process to children.
//! The identifiers are:
//!
//! - the epoch;
//! - the incarnation;
//! - the next numbers for tasks and for templates.
//!
//! In a *take-over*, the master starts from a copy of another master's state. It skips the numbers
//! that the original may have used since the copy was made.
//!
//! `docs/decisions/0013-identifiers.md` lists all identifiers, and explains why none is ever
//! reused.

use muster_bookkeeping::{ChildRegistry, send_after};
use muster_proto::limits::{TAKE_OVER_EPOCHS, TASK_NUMBER_MAX};
use muster_proto::machine::Output;
use muster_proto::rng::Rng;
use muster_proto::wire::{CloseCode, CopyStarted, MasterProcess, RaiseEpoch};
use muster_proto::{Epoch, Incarnation, LinkId, Role, Time};

use crate::attempts::template_numbers::TemplateNumbers;
use crate::journal::MasterJournal;
use crate::{DurableState, Effect, MasterConfig, MasterEvent, NewIncarnation, Opened};

/// The identifiers that this master process chose at startup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Start {
    /// The master's id and its new epoch.
    pub opened: Opened,
    /// The incarnation, where the state is stored, and which numbers were skipped.
    pub incarnation: NewIncarnation,
    /// Whether `opened` and `incarnation` have been written to the journal.
    is_recorded: bool,
    /// A random number that identifies this process.
    process: u64,
    /// The start time, if this start is a take-over.
    took_over_at: Option<Time>,
}

impl Start {
    /// Chooses the identifiers for a master that starts from `state`.
    pub fn new(now: Time, config: &MasterConfig, state: &DurableState) -> Start {
        let is_first_start = state.epoch == Epoch(0);
        let master = if is_first_start { config.new_id } else { state.master };
        let epoch = match config.take_over {
            Some(replaced_epoch) => {
                take_over_epoch(state.epoch.max(replaced_epoch), config.wall.ms)
            }
            None => Epoch(state.epoch.0.saturating_add(1)),
        };
        // A state found at a new location may be an outdated copy. A promoted standby is an
        // exception, because its journal is known to have every acknowledged record.
        let has_moved = !config.is_promoted
            && state.starts.location.is_some_and(|location| location != config.location);
        let mut rng = Rng::new(config.seed).fork(epoch.0.into());
        let (skipped_tasks, skipped_templates) = if is_first_start {
            (0, 0)
        } else if has_moved || config.take_over.is_some() {
            // Skip between about 17 million and 2 billion template numbers.
            let templates = rng.between(1 << 24, 1 << 31);
            (draw_skipped_tasks(state.numbering.last_used.0, &mut rng), templates)
        } else {
            // Skip some template numbers even on a plain restart. The master cannot tell a restart
            // from a file system that was rolled back, in which case the next numbers may already
            // have been used.
            (0, rng.below(1 << 16))
        };
        let mut templates = TemplateNumbers(state.template_count);
        templates.skip(skipped_templates);
        Start {
            opened: Opened { master, epoch },
            incarnation: NewIncarnation {
                incarnation: Incarnation(rng.next()),
                location: config.location,
                skipped_tasks,
                template_count: templates.0,
            },
            is_recorded: false,
            process: config.seed,
            took_over_at: config.take_over.map(|_| now),
        }
    }

    /// Records the start on the first call. Returns whether this was the first call.
    pub fn record_once(&mut self, journal: &mut MasterJournal, out: &mut Vec<Effect>) -> bool {
        if std::mem::replace(&mut self.is_recorded, true) {
            return false;
        }
        journal.record(MasterEvent::Opened(self.opened), out);
        // Hold assignments until the epoch is durable. If a crash lost it, the next start would
        // reuse the same attempt numbers.
        journal.record_before_assignments(MasterEvent::NewIncarnation(self.incarnation), out);
        true
    }

    /// Tells a new child if the master has started from a copied state. Also tells a foreman this
    /// process's random number.
    pub fn announce(
        &self,
        now: Time,
        journal: &MasterJournal,
        link: LinkId,
        role: Role,
        out: &mut Vec<Effect>,
    ) {
        let master = journal.state().master;
        let epoch = journal.state().epoch;
        let process = self.process;
        // Task numbers are skipped only when the master starts from a copied state.
        if self.incarnation.skipped_tasks > 0 {
            let take_over_age = self.took_over_at.map(|at| now.since(at));
            let copy = CopyStarted { master, epoch, take_over_age };
            out.push(send_after(journal.last(), link, copy));
        }
        if role == Role::Foreman {
            out.push(send_after(journal.last(), link, MasterProcess { master, epoch, process }));
        }
    }

    /// Raises the epoch at the request of a child that has seen a higher epoch from an earlier
    /// take-over. Closes the children's links, so that they reconnect, learn the new epoch and
    /// reconcile their leases.
    pub fn raise_epoch(
        &self,
        journal: &mut MasterJournal,
        children: &ChildRegistry,
        link: LinkId,
        raise: RaiseEpoch,
        out: &mut Vec<Effect>,
    ) {
        let epoch = raise.epoch;
        if self.took_over_at.is_none() || epoch > EPOCH_MAX {
            let code = CloseCode::Protocol;
            return out.push(Output::Close { link, code });
        }
        let mut links = vec![link];
        if epoch > journal.state().epoch {
            journal.record_before_assignments(MasterEvent::EpochRaised(epoch), out);
            links = children.connected().map(|child| child.link).collect();
        }
        let code = CloseCode::Done;
        out.extend(links.into_iter().map(|link| Output::Close { link, code }));
    }
}

/// Returns the epoch for a take-over: the seconds since 2020, so that a later take-over from the
/// same copy gets a higher epoch. If that number does not exceed `replaced_epoch`, or is
/// implausibly large, returns `replaced_epoch` plus a fixed increment.
fn take_over_epoch(replaced_epoch: Epoch, wall_ms: u64) -> Epoch {
    let seconds = (wall_ms / 1_000).saturating_sub(YEAR_2020_S);
    let clock_epoch = u32::try_from(seconds).ok().map(Epoch);
    let clock_epoch = clock_epoch.filter(|epoch| replaced_epoch < *epoch && *epoch <= EPOCH_MAX);
    clock_epoch.unwrap_or(Epoch(replaced_epoch.0.saturating_add(TAKE_OVER_EPOCHS)))
}

/// Draws how many task numbers to skip when starting on a copied state: one to five million, and
/// fewer as the numbers run out. The count is rounded up so that the next task number ends in 001.
fn draw_skipped_tasks(last_used: u64, rng: &mut Rng) -> u64 {
    let numbers_left = TASK_NUMBER_MAX.saturating_sub(last_used);
    let skipped = SKIPPED_TASKS_MIN + rng.between(0, numbers_left / 512);
    (last_used + skipped).next_multiple_of(1_000) - last_used
}

/// The minimum count of task numbers to skip when starting on a copied state.
const SKIPPED_TASKS_MIN: u64 = 1_000_000;
/// The Unix time of 2020-01-01, in seconds.
const YEAR_2020_S: u64 = 1_577_836_800;
/// The highest epoch that a clock or a child can set. Higher epochs are reserved for restarts.
const EPOCH_MAX: Epoch = Epoch(1 << 31);
