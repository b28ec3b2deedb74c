//! The parameters of the demo: a replica exchange simulation of the protein ubiquitin. Copies of
//! the protein (replicas) run at a ladder of temperatures (rungs), and may swap temperatures after
//! each round.
//!
//! A native contact is a pair of residues that touch in the folded protein. Energies and
//! temperatures are in units of one contact's binding energy.
//!
//! The model unfolds between the temperatures 0.9 and 1.0. After 200 000 steps from the folded
//! structure, 89% of the contacts remain at 0.9, and 30% at 1.0. Across this transition the energy
//! jumps by 90, and equilibration takes far longer than a demo. The ladder therefore ends just
//! below the transition, where the hot replicas partly unfold and refold within a few rounds.
//!
//! Measurements from a run of 160 rounds. The acceptance rate is for exchanges with the next rung.
//!
//! | temperature | mean energy | spread | contacts | acceptance |
//! |-------------|-------------|--------|----------|------------|
//! | 0.5500      | -84.0       | 5.9    | 0.98     | 0.56       |
//! | 0.5901      | -77.7       | 7.0    | 0.97     | 0.54       |
//! | 0.6331      | -71.2       | 6.8    | 0.96     | 0.54       |
//! | 0.6792      | -65.1       | 8.6    | 0.95     | 0.55       |
//! | 0.7288      | -57.9       | 9.3    | 0.93     | 0.51       |
//! | 0.7819      | -49.0       | 10.6   | 0.91     | 0.49       |
//! | 0.8389      | -38.7       | 12.4   | 0.89     | 0.47       |
//! | 0.9000      | -24.8       | 15.7   | 0.85     |            |
//!
//! The demo takes 21 s of CPU time: thirty rounds of eight tasks, at 0.09 s per task.

use muster_workflow::replica_exchange::{Exchange, ExchangePlan, Ladder, RoundTask};

/// The number of temperatures. A round of eight tasks takes less than a second on two cores.
pub const RUNGS: usize = 8;

/// The lowest temperature: 98 % of the contacts are formed.
pub const TEMPERATURE_COLDEST: f64 = 0.55;

/// The highest temperature, just below the transition, at which 85% of the contacts are formed.
/// With eight rungs, the ratio between neighbouring temperatures is 1.073.
pub const TEMPERATURE_HOTTEST: f64 = 0.90;

/// The number of rounds. Each pair of neighbouring rungs tries to swap in half of the 26 rounds
/// after equilibration. That is enough to see both outcomes: at 50% acceptance, the chance that all
/// 13 tries succeed or all fail is 1 in 4096.
pub const ROUNDS: u32 = 30;

/// The number of initial rounds that are excluded from the statistics, because replicas start in
/// the folded structure. Four rounds last 400 time units, which is forty times as long as the
/// velocities need to relax.
pub const ROUNDS_EQUILIBRATION: u32 = 4;

/// Simulation steps per task. They cover 100 time units and take 0.09 s on one core.
pub const MD_STEPS: u64 = 5_000;

/// The default seed. Fourteen seeds were tried, and all pass [`Exchange::check_physics`] with
/// energies that rise from each rung to the next.
pub const SEED: u64 = 4;

/// Creates the demo's ensemble in its initial state.
pub fn exchange(seed: u64) -> Exchange {
    exchange_with_rungs(seed, RUNGS)
}

/// Creates an ensemble with `rungs` temperatures, at least two, in the same range.
pub(crate) fn exchange_with_rungs(seed: u64, rungs: usize) -> Exchange {
    let ladder = Ladder::geometric(TEMPERATURE_COLDEST, TEMPERATURE_HOTTEST, rungs);
    let ladder = ladder.expect("the demo's temperatures rise from one above zero");
    Exchange::new(ExchangePlan { ladder, seed, equilibration_rounds: ROUNDS_EQUILIBRATION })
}

/// Returns the arguments with which the simulation program, `gomodel`, runs `task`. The working
/// directory must contain the file `native` (the folded structure) and the previous round's states.
pub fn arguments(task: &RoundTask, native: &str, md_steps: u64) -> Vec<String> {
    let mut argv = vec!["step".to_owned(), "--native".to_owned(), native.to_owned()];
    if let Some(state) = &task.state_in {
        argv.extend(["--state".to_owned(), state.clone()]);
    }
    argv.extend(["--out".to_owned(), task.state_out.clone()]);
    argv.extend(["--temperature".to_owned(), task.temperature.to_string()]);
    argv.extend(["--steps".to_owned(), md_steps.to_string()]);
    argv.extend(["--seed".to_owned(), task.seed.to_string()]);
    argv
}

const _: () = assert!(ROUNDS_EQUILIBRATION < ROUNDS);

#[cfg(test)]
mod tests;
