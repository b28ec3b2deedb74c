//! Sets sandboxes aside with their inputs, for a slot whose tasks alternate between large inputs.
//!
//! Most inputs are never needed again once a task lacks them, and freeing their page cache promptly
//! makes the next copy cheaper. A sandbox is therefore set aside only when an input is about to be
//! removed for the second time.

use std::collections::HashSet;
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use muster_proto::Digest;
use muster_proto::task::InputFile;
use muster_store::remove_tree;

use super::reused_inputs::{ReusedInputs, SandboxLayout};
use super::sandbox::{SANDBOX_DIR, Sandbox, free_bytes};

/// The sandboxes that a slot has set aside.
#[derive(Default)]
pub(super) struct SpareSandboxes {
    /// The least recently used sandbox comes first.
    spares: Vec<Spare>,
    /// The largest input of each recent removal.
    removed: HashSet<Digest>,
    next_number: u64,
}

struct Spare {
    /// The name in the slot's directory.
    name: CString,
    reused: ReusedInputs,
}

impl SpareSandboxes {
    pub fn contains(&self, name: &CStr) -> bool {
        self.spares.iter().any(|spare| *spare.name == *name)
    }

    pub fn bytes(&self) -> u64 {
        self.spares.iter().map(|spare| spare.reused.bytes).fold(0, u64::saturating_add)
    }

    /// Removes the least recently used sandboxes until the others fit into `bytes_max`.
    pub fn shrink(&mut self, slot: BorrowedFd<'_>, bytes_max: u64) -> io::Result<()> {
        while self.spares.len() > SPARES_MAX || !self.spares.is_empty() && self.bytes() >= bytes_max
        {
            remove_tree::remove_at(slot, &self.spares.remove(0).name)?;
        }
        Ok(())
    }
}

impl Sandbox {
    /// Switches to the spare sandbox that has the most of `inputs`, or to an empty sandbox if the
    /// current inputs are likely to be needed again.
    pub(super) fn choose_sandbox(
        &mut self,
        inputs: &[&InputFile],
        layout: SandboxLayout,
    ) -> io::Result<()> {
        let current = &self.staged.reused;
        let SpareSandboxes { spares, removed, next_number } = &mut self.spares;
        if spares.is_empty() && cost_of(current.inputs()) < COST_MIN {
            return Ok(());
        }
        let wanted: HashSet<&InputFile> = inputs.iter().copied().collect();
        let saved_cost = |reused: &ReusedInputs| {
            cost_of(
                reused.inputs().filter(|input| reused.layout == layout && wanted.contains(input)),
            )
        };
        let staying_cost = saved_cost(current);
        let costs = spares.iter().map(|spare| saved_cost(&spare.reused)).zip(0..);
        let best = costs.max().filter(|(cost, _)| *cost >= staying_cost.saturating_add(COST_MIN));
        if removed.len() >= REMOVED_MAX {
            removed.clear();
        }
        let leaving = current.inputs().filter(|input| !wanted.contains(input));
        let largest = leaving.map(|input| (input.file.bytes, input.file.digest)).max();
        // Another sandbox needs its own copy of the inputs that stay.
        let is_worth_keeping = current.entries.is_reusable()
            && cost_of(current.inputs()) - staying_cost >= COST_MIN.max(staying_cost / 4)
            && (best.is_some() || largest.is_some_and(|(_, digest)| !removed.insert(digest)));
        if best.is_none() && !is_worth_keeping {
            return Ok(());
        }
        let chosen = best.map(|(_, index)| spares.remove(index));
        let mut reused = std::mem::take(&mut self.staged.reused);
        let watch = reused.entries.take_watch();
        let slot = self.slot.as_fd();
        *next_number += 1;
        let name = CString::new(format!("spare-{next_number}"))?;
        if is_worth_keeping && rustix::fs::renameat(slot, SANDBOX_DIR, slot, &name).is_ok() {
            spares.push(Spare { name, reused });
        } else {
            remove_tree::remove_at(slot, SANDBOX_DIR)?;
        }
        if let Some(Spare { name, reused }) = chosen
            && rustix::fs::renameat(slot, &name, slot, SANDBOX_DIR).is_ok()
        {
            self.staged.reused = reused;
        }
        self.staged.reused.entries.watch = watch;
        self.spares
            .shrink(slot, BYTES_MAX.max(self.cache_bytes_max / 8).min(free_bytes(slot)? / 2))?;
        self.reopen_root()
    }
}

/// Estimates the work of placing `inputs`, as a number of bytes to copy.
fn cost_of<'a>(inputs: impl Iterator<Item = &'a InputFile>) -> u64 {
    inputs.map(|input| input.file.bytes.saturating_add(FILE_COST)).fold(0, u64::saturating_add)
}

/// Creating a file takes about as long as copying this many bytes.
const FILE_COST: u64 = 32 << 10;
/// The smallest cost that justifies a switch.
const COST_MIN: u64 = 512 << 10;
/// The maximum number of spare sandboxes in a slot.
const SPARES_MAX: usize = 8;
/// The total size that a slot's spare sandboxes may have even if the worker's cache is small.
const BYTES_MAX: u64 = 4 << 30;
/// The maximum number of digests in `SpareSandboxes::removed`.
const REMOVED_MAX: usize = 1_024;
