//! The ladder: an index that finds the classes that fit some free resources.
//!
//! 100,000 tasks with different memory requests form 100,000 classes, which are too many to scan
//! for each placement.
//!
//! The ladder therefore groups classes into a few **steps**. The classes of a step differ only in
//! their size, and their sizes round to the same value (see `muster_proto::sizes`). A step is
//! divided into blocks, so that a search can skip a whole block of classes that are too large.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::Arc;

use muster_proto::sizes::Size;

use super::class::ClassSpec;
use super::scarcity::Supply;
use super::service_order::Rank;

/// Identifies a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StepId(u32);

/// Assigns a reference-counted id to each step.
#[derive(Debug, Default)]
pub(super) struct StepIds {
    by_spec: BTreeMap<Arc<ClassSpec>, StepId>,
    /// The rounded specification of each step, and its number of classes.
    by_id: BTreeMap<StepId, (Arc<ClassSpec>, u32)>,
    last_id: u32,
}

impl StepIds {
    /// Adds a class to its step, and returns the step's id.
    pub fn acquire(&mut self, spec: &ClassSpec) -> StepId {
        let mut rounded = spec.clone();
        let step = spec.size().step();
        (rounded.request.resources, rounded.policy.wall_max) = (step.resources, Some(step.time));
        rounded.template = None;
        let rounded = Arc::new(rounded);
        let id = *self.by_spec.entry(Arc::clone(&rounded)).or_insert_with(|| {
            self.last_id = self.last_id.wrapping_add(1);
            StepId(self.last_id)
        });
        let (_, class_count) = self.by_id.entry(id).or_insert((rounded, 0));
        *class_count += 1;
        id
    }

    /// Removes a class from its step.
    pub fn release(&mut self, id: StepId) {
        if let Some((spec, class_count)) = self.by_id.get_mut(&id) {
            *class_count -= 1;
            if *class_count == 0 {
                self.by_spec.remove(spec);
                self.by_id.remove(&id);
            }
        }
    }
}

/// The steps that have ready tasks. The supply says whether few or many workers can run the tasks.
/// A class is identified by its `Rank`, its sort key in the scheduling order.
#[derive(Debug, Default)]
pub(super) struct Ladder(BTreeMap<(Supply, StepId), Step>);

/// The classes in one step. Classes with nearby queue positions form a block, keyed by `block_of`.
#[derive(Debug, Default)]
pub(super) struct Step(BTreeMap<u64, Block>);

#[derive(Debug, Default)]
struct Block {
    sizes: BTreeMap<Rank, Size>,
    /// The minimum of each dimension over the block. If this size fits nowhere, a search skips the
    /// block.
    min_size: Size,
}

impl Ladder {
    pub fn insert(&mut self, rank: Rank, size: Size) {
        let step = self.0.entry((rank.supply, rank.step)).or_default();
        let block = step.0.entry(block_of(&rank)).or_default();
        block.min_size = if block.sizes.is_empty() { size } else { block.min_size.min_each(size) };
        block.sizes.insert(rank, size);
    }

    /// Removes a class, and returns its size if it was there.
    pub fn remove(&mut self, rank: &Rank) -> Option<Size> {
        let step = self.0.get_mut(&(rank.supply, rank.step))?;
        let block = step.0.get_mut(&block_of(rank))?;
        let size = block.sizes.remove(rank)?;
        match block.sizes.values().copied().reduce(Size::min_each) {
            Some(least) => block.min_size = least,
            None if step.0.len() > 1 => drop(step.0.remove(&block_of(rank))),
            None => drop(self.0.remove(&(rank.supply, rank.step))),
        }
        Some(size)
    }

    pub fn steps(&self) -> impl Iterator<Item = &Step> {
        self.0.values()
    }

    pub fn step_of(&self, rank: &Rank) -> Option<&Step> {
        self.0.get(&(rank.supply, rank.step))
    }
}

impl Step {
    /// Returns the classes whose sizes satisfy `fits`, in scheduling order and starting at `from`.
    /// If `fits` accepts a size, it must accept all smaller sizes.
    pub fn fitting(
        &self,
        from: Bound<Rank>,
        fits: impl Fn(&Size) -> bool + Copy,
    ) -> impl Iterator<Item = Rank> {
        let first_block = match &from {
            Included(rank) | Excluded(rank) => block_of(rank),
            Unbounded => 0,
        };
        let blocks = self.0.range(first_block..).filter(move |(_, block)| fits(&block.min_size));
        blocks
            .flat_map(move |(_, block)| block.sizes.range((from, Unbounded)))
            .filter(move |(_, size)| fits(size))
            .map(|(rank, _)| *rank)
    }

    /// Returns the class that is smallest in the dimension that `measure` selects.
    pub fn smallest_by(&self, measure: fn(&Size) -> u64) -> Option<Rank> {
        let block = self.0.values().min_by_key(|block| measure(&block.min_size))?;
        let (rank, _) = block.sizes.iter().min_by_key(|(_, size)| measure(size))?;
        Some(*rank)
    }
}

/// Returns the block that contains `rank`. With 256 positions per block, a search among 100 000
/// classes checks at most 400 blocks.
fn block_of(rank: &Rank) -> u64 {
    rank.position / 256
}

#[cfg(test)]
mod tests {
    use std::cmp::Reverse;

    use muster_proto::rng::Rng;
    use muster_proto::{Resources, Span};

    use super::*;
    use crate::ClassId;
    use crate::scheduler::indices::{ProjectIndex, SubmitterIndex};

    #[test]
    fn the_index_finds_the_same_classes_as_a_scan() {
        let mut rng = Rng::new(1);
        let mut ladder = Ladder::default();
        let mut model = BTreeMap::new();
        for _ in 0..2_000 {
            let rank = Rank {
                supply: Supply::Ample,
                master: ProjectIndex(0),
                priority: Reverse(0),
                person: SubmitterIndex(0),
                // Only 100 positions, so that ranks repeat, spread over 16 blocks.
                position: 40 * rng.below(100),
                class: ClassId(0),
                step: StepId(1),
            };
            let [size, free] = [(); 2].map(|()| Size {
                resources: Resources { memory_bytes: rng.below(100), ..Resources::cores(1) },
                time: Span(rng.below(100)),
            });
            if let Some(expected) = model.remove(&rank) {
                assert_eq!(ladder.remove(&rank), Some(expected));
            } else {
                model.insert(rank, size);
                ladder.insert(rank, size);
            }
            let found = ladder
                .steps()
                .flat_map(|step| step.fitting(Included(rank), |size| size.fits(&free)));
            let scanned = model.range(rank..).filter(|(_, size)| size.fits(&free));
            assert!(found.eq(scanned.map(|(rank, _)| *rank)));
        }
    }
}
