//! Replica exchange: simulates copies (replicas) of one system at a ladder of temperatures, and
//! swaps them according to the Metropolis criterion.
//!
//! Each round runs every replica once at its temperature, then tries to swap neighbours on the
//! ladder: the even pairs (0-1, 2-3, ...) in even rounds, the odd pairs in odd rounds. A hot
//! replica can cross energy barriers that trap a cold one, and swaps move its configurations to
//! lower temperatures. Every rung still samples its own canonical ensemble (Sugita and Okamoto,
//! Chem. Phys. Lett. 314:141, 1999).
//!
//! An [`Exchange`] lists the tasks of a round. The caller runs them and reports each replica's
//! final energy. Random numbers depend only on the seed, the round and the replica or rung, so
//! replaying the same energies restores the same state.

mod draw;
mod ladder;
mod physics;
mod statistics;

pub use ladder::{InvalidLadder, Ladder, RUNGS_MAX};
pub use statistics::Statistics;

use std::fmt;

/// The parameters of a replica exchange.
#[derive(Debug, Clone, PartialEq)]
pub struct ExchangePlan {
    /// The temperatures, with one replica for each.
    pub ladder: Ladder,
    /// The seed of all random numbers.
    pub seed: u64,
    /// Number of initial rounds that are left out of the statistics, while the replicas reach
    /// equilibrium.
    pub equilibration_rounds: u32,
}

/// The state of a replica exchange between two rounds.
///
/// Rung `i` always has temperature `i` of the ladder and exactly one replica. The caller must
/// supply each round's energies in task order.
#[derive(Debug, Clone, PartialEq)]
pub struct Exchange {
    plan: ExchangePlan,
    round: u32,
    /// The replica on each rung.
    replicas: Vec<usize>,
    /// The energy statistics of each rung.
    energies: Vec<Statistics>,
    /// Entry `i` counts the swaps between rungs `i` and `i + 1`.
    pairs: Vec<SwapStats>,
    /// For each replica, its rung at the start and after each round.
    paths: Vec<Vec<usize>>,
}

impl Exchange {
    /// Starts with replica `i` on rung `i`.
    pub fn new(plan: ExchangePlan) -> Exchange {
        let rungs = plan.ladder.temperatures().len();
        Exchange {
            plan,
            round: 0,
            replicas: (0..rungs).collect(),
            energies: vec![Statistics::default(); rungs],
            pairs: vec![SwapStats::default(); rungs - 1],
            paths: (0..rungs).map(|rung| vec![rung]).collect(),
        }
    }

    /// Returns this round's tasks, one per rung, coldest first. Repeated calls return the same
    /// tasks.
    pub fn round_tasks(&self) -> Vec<RoundTask> {
        let temperatures = self.plan.ladder.temperatures();
        let tasks = self.replicas.iter().zip(temperatures).enumerate();
        tasks
            .map(|(rung, (replica, temperature))| self.task(rung, *replica, *temperature))
            .collect()
    }

    fn task(&self, rung: usize, replica: usize, temperature: f64) -> RoundTask {
        let round = self.round;
        RoundTask {
            round,
            rung,
            replica,
            temperature,
            seed: draw::random_bits(self.plan.seed, draw::Purpose::Task { round, replica }),
            state_in: round
                .checked_sub(1)
                .map(|previous_round| state_name(replica, previous_round)),
            state_out: state_name(replica, round),
        }
    }

    /// Ends the round: tries the swaps and moves to the next round.
    ///
    /// `energies` are the potential energies at the end of the round's tasks, in the order of
    /// [`round_tasks`](Exchange::round_tasks). On an error nothing has changed.
    pub fn finish_round(&mut self, energies: &[f64]) -> Result<Swaps, InvalidRound> {
        if energies.len() != self.replicas.len() {
            return Err(InvalidRound::Count { found: energies.len(), wanted: self.replicas.len() });
        }
        if let Some(rung) = energies.iter().position(|energy| !energy.is_finite()) {
            return Err(InvalidRound::NotFinite { rung });
        }
        let is_equilibrated = self.round >= self.plan.equilibration_rounds;
        if is_equilibrated {
            for (statistics, energy) in self.energies.iter_mut().zip(energies) {
                statistics.add(*energy);
            }
        }
        let first = (self.round % 2) as usize;
        let tried: Vec<Swap> = (first..self.pairs.len())
            .step_by(2)
            .map(|rung| self.try_swap(rung, energies))
            .collect();
        for swap in &tried {
            if is_equilibrated {
                self.pairs[swap.rung].count(swap);
            }
            if swap.result == SwapResult::Accepted {
                self.replicas.swap(swap.rung, swap.rung + 1);
            }
        }
        for (rung, replica) in self.replicas.iter().enumerate() {
            self.paths[*replica].push(rung);
        }
        let round = self.round;
        self.round += 1;
        Ok(Swaps { round, tried })
    }

    /// Tries to swap `rung` with the next rung. The swap is accepted with the Metropolis
    /// probability `min(1, exp((1/T_i - 1/T_j)(E_i - E_j)))`.
    fn try_swap(&self, rung: usize, energies: &[f64]) -> Swap {
        let temperatures = self.plan.ladder.temperatures();
        let inverse_gap = 1.0 / temperatures[rung] - 1.0 / temperatures[rung + 1];
        let probability = (inverse_gap * (energies[rung] - energies[rung + 1])).exp().min(1.0);
        let random =
            draw::random_fraction(self.plan.seed, draw::Purpose::Swap { round: self.round, rung });
        let result = if random < probability { SwapResult::Accepted } else { SwapResult::Refused };
        Swap {
            rung,
            replica_cold: self.replicas[rung],
            replica_hot: self.replicas[rung + 1],
            probability,
            result,
        }
    }

    /// Checks that the results are physically plausible. Returns one sentence for each violation.
    ///
    /// The mean energy must rise from rung to rung, although a fall within twice the standard error
    /// is tolerated. It must rise significantly from the coldest rung to the hottest. Every pair of
    /// neighbours must have both accepted and refused a swap.
    pub fn check_physics(&self) -> Result<(), Vec<String>> {
        let faults = physics::faults(self.plan.ladder.temperatures(), &self.energies, &self.pairs);
        if faults.is_empty() { Ok(()) } else { Err(faults) }
    }

    pub fn plan(&self) -> &ExchangePlan {
        &self.plan
    }

    /// Returns the number of rounds finished, which is also the number of the round to run next.
    pub fn round(&self) -> u32 {
        self.round
    }

    /// Returns the replica on each rung, coldest first.
    pub fn replicas(&self) -> &[usize] {
        &self.replicas
    }

    /// Returns the statistics of the energy on each rung, coldest first, since equilibration.
    pub fn energies(&self) -> &[Statistics] {
        &self.energies
    }

    /// Returns the swap statistics since equilibration for each pair of neighbouring rungs, coldest
    /// first.
    pub fn pairs(&self) -> &[SwapStats] {
        &self.pairs
    }

    /// Returns, for each replica, its rung at the start and after each round.
    pub fn paths(&self) -> &[Vec<usize>] {
        &self.paths
    }
}

/// A task that simulates one replica at one temperature for one round.
#[derive(Debug, Clone, PartialEq)]
pub struct RoundTask {
    /// The round number, starting at 0.
    pub round: u32,
    /// The index on the ladder, where 0 is the coldest.
    pub rung: usize,
    /// The replica, named by the rung it started on.
    pub replica: usize,
    pub temperature: f64,
    /// The seed of the simulation's noise, distinct for each replica and round.
    pub seed: u64,
    /// The state file from this replica's previous round, or `None` in the first round.
    pub state_in: Option<String>,
    /// The state file that the task must write.
    pub state_out: String,
}

fn state_name(replica: usize, round: u32) -> String {
    format!("replica-{replica}.round-{round}.state")
}

/// The swaps tried at the end of a round.
#[derive(Debug, Clone, PartialEq)]
pub struct Swaps {
    /// The round that ended.
    pub round: u32,
    /// The attempted swaps, coldest pair first.
    pub tried: Vec<Swap>,
}

/// One attempted swap.
#[derive(Debug, Clone, PartialEq)]
pub struct Swap {
    /// The colder rung of the pair.
    pub rung: usize,
    /// The replica on the colder rung before the swap.
    pub replica_cold: usize,
    /// The replica on the next rung before the swap.
    pub replica_hot: usize,
    /// The acceptance probability by the Metropolis criterion.
    pub probability: f64,
    pub result: SwapResult,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SwapResult {
    /// The replicas change places.
    Accepted,
    /// The replicas keep their rungs.
    Refused,
}

/// Swap statistics for two neighbouring rungs.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct SwapStats {
    pub tried: u32,
    pub accepted: u32,
    /// The sum of the acceptance probabilities of all tried swaps.
    pub probability_sum: f64,
}

impl SwapStats {
    /// Returns the fraction of swaps that were accepted, or `None` if none was tried.
    pub fn acceptance(&self) -> Option<f64> {
        (self.tried > 0).then(|| f64::from(self.accepted) / f64::from(self.tried))
    }

    /// Returns the mean acceptance probability, or `None` if no swap was tried. It estimates the
    /// same quantity as `acceptance`, with less noise.
    pub fn acceptance_expected(&self) -> Option<f64> {
        (self.tried > 0).then(|| self.probability_sum / f64::from(self.tried))
    }

    fn count(&mut self, swap: &Swap) {
        self.tried += 1;
        self.accepted += u32::from(swap.result == SwapResult::Accepted);
        self.probability_sum += swap.probability;
    }
}

/// Why `finish_round` rejected the energies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidRound {
    /// The number of energies differs from the number of tasks.
    Count {
        /// The number of energies given.
        found: usize,
        /// The number of tasks in a round.
        wanted: usize,
    },
    /// An energy is NaN or infinite.
    NotFinite {
        /// The first rung with a non-finite energy.
        rung: usize,
    },
}

impl fmt::Display for InvalidRound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            InvalidRound::Count { found, wanted } => {
                write!(f, "a round of {wanted} tasks needs as many energies, not {found}")
            }
            InvalidRound::NotFinite { rung } => {
                write!(f, "the task on rung {rung} reported an energy that is not a number")
            }
        }
    }
}

impl std::error::Error for InvalidRound {}

#[cfg(test)]
mod tests;
