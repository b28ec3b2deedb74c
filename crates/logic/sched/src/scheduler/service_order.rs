//! The scheduling order (guarantee S3), which decides which class gets the next slot.
//!
//! 1. Projects share the workers by their weights.
//! 2. Within a project, a higher priority goes first.
//! 3. At equal priority, people get equal shares.
//! 4. Each person's tasks run in order of task number.
//!
//! Rules 2 and 4 are static, so classes are kept sorted by them. Rules 1 and 3 depend on usage,
//! which changes with every placement (see `shares`).
//!
//! A scheduling pass therefore keeps a list of **heads**: the classes that could go next. For
//! example, if Alice and Bob both have tasks at a project's highest priority, that project has two
//! heads: Alice's first class and Bob's first class. The head with the smallest [`Turn`] gets the
//! slot.
//!
//! Classes that need scarce workers go through this order before all other classes (see
//! `scarcity`).

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use muster_proto::sizes::Size;
use smallvec::SmallVec;

use super::ClassId;
use super::indices::{ProjectIndex, SubmitterIndex};
use super::ladder::{Ladder, Step, StepId};
use super::scarcity::Supply;

/// The static part of a class's sort key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// Whether the workers that can run the class are scarce or ample.
    pub supply: Supply,
    pub master: ProjectIndex,
    pub priority: Reverse<i32>,
    pub person: SubmitterIndex,
    /// The queue position of the class's first task.
    pub position: u64,
    pub class: ClassId,
    pub step: StepId,
}

impl Rank {
    /// Returns the greatest rank that has the same project, priority and person.
    fn end_of_person(self) -> Rank {
        Rank { position: u64::MAX, class: ClassId(u32::MAX), ..self }
    }

    /// Returns the greatest rank that has the same project and priority.
    fn end_of_priority(self) -> Rank {
        Rank { person: SubmitterIndex(u32::MAX), ..self.end_of_person() }
    }

    /// Returns the greatest rank that has the same project.
    fn end_of_project(self) -> Rank {
        Rank { priority: Reverse(i32::MIN), ..self.end_of_priority() }
    }
}

/// The complete sort key, where `U` is a measure of usage. Used both to place tasks and to order
/// the waiting tasks that are reported to worker pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn<U> {
    pub project_usage: U,
    /// Breaks ties between projects with equal usage, because priorities are not comparable across
    /// projects.
    pub project: u64,
    pub priority: Reverse<i32>,
    pub person_usage: U,
    pub position: u64,
}

/// The classes that compete for the next slot in a pass.
pub(super) type Heads = SmallVec<Rank, 4>;

/// The classes that have ready tasks.
#[derive(Debug, Default)]
pub(super) struct ServiceOrder {
    all: BTreeSet<Rank>,
    /// The classes that passes consider: `all` without `parked`.
    open: BTreeSet<Rank>,
    /// The classes that are set aside because no worker can run them.
    parked: BTreeSet<ClassId>,
    /// Indexes the open and the parked classes by size, so that a pass can skip classes that are
    /// too large. Kept only while there are many classes.
    ladders: Option<Ladders>,
}

#[derive(Debug, Default)]
struct Ladders {
    open: Ladder,
    parked: Ladder,
}

/// The classes that a pass chooses from.
#[derive(Clone, Copy)]
pub(super) struct Contenders<'a>(pub &'a BTreeSet<Rank>);

impl ServiceOrder {
    /// Returns the ranks of all classes with ready tasks.
    pub fn all(&self) -> &BTreeSet<Rank> {
        &self.all
    }

    /// Returns the ranks of the classes that are not parked.
    pub fn open(&self) -> &BTreeSet<Rank> {
        &self.open
    }

    /// Returns the parked classes.
    pub fn parked(&self) -> &BTreeSet<ClassId> {
        &self.parked
    }

    /// Replaces the rank of a class. A class without ready tasks has no rank.
    pub fn replace(&mut self, old: Option<Rank>, new: Option<Rank>, size: Size) {
        if let Some(old) = old {
            self.all.remove(&old);
            self.open.remove(&old);
            if let Some(ladder) = self.ladder_of(old.class) {
                ladder.remove(&old);
            }
        }
        if let Some(new) = new {
            self.all.insert(new);
            if !self.parked.contains(&new.class) {
                self.open.insert(new);
            }
            if let Some(ladder) = self.ladder_of(new.class) {
                ladder.insert(new, size);
            }
        }
    }

    /// Builds the ladders when there are many classes, and drops them when there are few, so that
    /// ordinary workloads do not pay for them.
    pub fn update_ladders(&mut self, size_of: impl Fn(ClassId) -> Size) {
        if self.all.len() < LADDER_CLASSES_MIN / 2 {
            self.ladders = None;
        } else if self.all.len() >= LADDER_CLASSES_MIN && self.ladders.is_none() {
            self.ladders = Some(Ladders::default());
            for rank in self.all.clone() {
                self.replace(None, Some(rank), size_of(rank.class));
            }
        }
    }

    /// Returns the ladder of the classes that are not parked, if the ladders are built.
    pub fn open_ladder(&self) -> Option<&Ladder> {
        self.ladders.as_ref().map(|ladders| &ladders.open)
    }

    /// Returns the steps of both ladders, if the ladders are built.
    pub fn steps(&self) -> Option<impl Iterator<Item = &Step>> {
        self.ladders.as_ref().map(|ladders| ladders.open.steps().chain(ladders.parked.steps()))
    }

    /// Parks a class, so that passes skip it.
    pub fn park(&mut self, rank: Rank, size: Size) {
        self.replace(Some(rank), None, size);
        self.parked.insert(rank.class);
        self.replace(None, Some(rank), size);
    }

    /// Undoes `park`.
    pub fn unpark(&mut self, class: ClassId, rank: Option<Rank>, size: Size) {
        self.replace(rank, None, size);
        self.parked.remove(&class);
        self.replace(None, rank, size);
    }

    /// Returns the classes of the same person and priority that follow `rank` and are not parked.
    pub fn followers(&self, rank: Rank) -> impl Iterator<Item = &Rank> {
        let end = rank.end_of_person();
        self.open.range((Excluded(rank), Unbounded)).take_while(move |next| **next <= end)
    }

    fn ladder_of(&mut self, class: ClassId) -> Option<&mut Ladder> {
        let ladders = self.ladders.as_mut()?;
        Some(if self.parked.contains(&class) { &mut ladders.parked } else { &mut ladders.open })
    }
}

impl Contenders<'_> {
    /// Returns the initial heads among the classes with this `supply`.
    pub fn heads(&self, supply: Supply) -> Heads {
        let mut heads = Heads::new();
        let mut next = self.0.first().copied();
        while let Some(first) = next.filter(|rank| rank.supply <= supply) {
            if first.supply == supply {
                self.add_head_per_person(first, &mut heads);
            }
            next = self.first_from(Excluded(first.end_of_project()));
        }
        heads
    }

    /// Replaces a head whose class has placed tasks with the class that now ranks first for that
    /// person. This may be the same class again.
    pub fn renew_head(&self, heads: &mut Heads, index: usize) {
        self.advance(heads, index, Included(heads[index]));
    }

    /// Replaces a head whose class cannot place a task in this pass.
    pub fn skip_head(&self, heads: &mut Heads, index: usize) {
        self.advance(heads, index, Excluded(heads[index]));
    }

    fn advance(&self, heads: &mut Heads, index: usize, from: Bound<Rank>) {
        let rank = heads[index];
        if let Some(next) = self.first_from(from).filter(|next| *next <= rank.end_of_person()) {
            heads[index] = next;
            return;
        }
        heads.swap_remove(index);
        // If that was the project's last head, continue with the project's next lower priority.
        if heads.iter().all(|head| head.master != rank.master)
            && let Some(lower) = self.first_from(Excluded(rank.end_of_priority()))
            && lower <= rank.end_of_project()
        {
            self.add_head_per_person(lower, heads);
        }
    }

    /// Adds each person's first class that has the same project and priority as `first`.
    fn add_head_per_person(&self, first: Rank, heads: &mut Heads) {
        let next_person = |rank: &Rank| self.first_from(Excluded(rank.end_of_person()));
        let people = std::iter::successors(Some(first), next_person);
        heads.extend(people.take_while(|rank| *rank <= first.end_of_priority()));
    }

    fn first_from(&self, from: Bound<Rank>) -> Option<Rank> {
        self.0.range((from, Unbounded)).next().copied()
    }
}

/// The number of classes with ready tasks at which the ladders are built.
const LADDER_CLASSES_MIN: usize = 64;
