//! The temperature ladder of a replica exchange, in which copies of a simulation run at different
//! temperatures and neighbours occasionally swap.

use std::fmt;

/// At least two temperatures, in increasing order.
#[derive(Debug, Clone, PartialEq)]
pub struct Ladder {
    temperatures: Vec<f64>,
}

impl Ladder {
    /// Creates `rungs` temperatures from `coldest` to `hottest`, with a constant ratio between
    /// neighbours.
    ///
    /// A constant ratio gives all neighbours the same swap acceptance rate if the heat capacity is
    /// constant (Kofke, J. Chem. Phys. 117:6911, 2002).
    pub fn geometric(coldest: f64, hottest: f64, rungs: usize) -> Result<Ladder, InvalidLadder> {
        if !(2..=RUNGS_MAX).contains(&rungs) {
            return Err(InvalidLadder::Rungs { rungs });
        }
        if !(coldest > 0.0 && coldest < hottest && hottest.is_finite()) {
            return Err(InvalidLadder::Ends { coldest, hottest });
        }
        let ratio = hottest / coldest;
        let last = (rungs - 1) as f64;
        let temperatures: Vec<f64> =
            (0..rungs).map(|rung| coldest * ratio.powf(rung as f64 / last)).collect();
        // Reject a range so narrow that rounding makes neighbouring temperatures equal.
        if !temperatures.is_sorted_by(|cold, hot| cold < hot) {
            return Err(InvalidLadder::Ends { coldest, hottest });
        }
        Ok(Ladder { temperatures })
    }

    /// Returns the temperatures, coldest first.
    pub fn temperatures(&self) -> &[f64] {
        &self.temperatures
    }
}

/// The reason why a ladder is invalid.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum InvalidLadder {
    /// Fewer than two rungs, or more than [`RUNGS_MAX`].
    Rungs { rungs: usize },
    /// The temperatures are not finite, above zero and rising.
    Ends { coldest: f64, hottest: f64 },
}

impl fmt::Display for InvalidLadder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            InvalidLadder::Rungs { rungs } => {
                write!(f, "a ladder needs 2 to {RUNGS_MAX} temperatures, not {rungs}")
            }
            InvalidLadder::Ends { coldest, hottest } => {
                write!(
                    f,
                    "the temperatures of a ladder must be positive and increasing, not from \
                     {coldest} to {hottest}"
                )
            }
        }
    }
}

impl std::error::Error for InvalidLadder {}

/// The maximum number of temperatures. Each is a concurrent task, so a longer ladder is probably a
/// mistake.
pub const RUNGS_MAX: usize = 10_000;
