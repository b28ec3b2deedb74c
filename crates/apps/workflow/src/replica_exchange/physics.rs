//! Checks that the results of a replica exchange are physically plausible.
//!
//! Replica exchange simulates copies of a system on a ladder of rising temperatures, and swaps the
//! copies on neighbouring rungs of the ladder. Whatever the system, the mean energy should rise
//! with the temperature, and some but not all swaps should be accepted.

use super::{Statistics, SwapStats};

/// Returns one sentence for each failed check. `energies` has one entry per rung, and `pairs[i]`
/// counts the swaps between rungs `i` and `i + 1`.
pub fn faults(temperatures: &[f64], energies: &[Statistics], pairs: &[SwapStats]) -> Vec<String> {
    let mut faults = Vec::new();
    if energies.iter().any(|energy| energy.count() < ROUNDS_MIN) {
        faults.push(format!("fewer than {ROUNDS_MIN} rounds were counted: too few for a check"));
        return faults;
    }
    for (cold, hot) in (0..pairs.len()).map(|rung| (rung, rung + 1)) {
        // Noise can hide the small rise between neighbours, so the minimum rise is negative.
        faults.extend(check_energy_rise(temperatures, energies, cold, hot, -FALL_SIGMAS_MAX));
        faults.extend(check_swap_rate(temperatures, &pairs[cold], cold));
    }
    // From the coldest to the hottest rung, the rise must be clear.
    faults.extend(check_energy_rise(temperatures, energies, 0, pairs.len(), RISE_SIGMAS_MIN));
    faults
}

/// Checks that the mean energy rises from rung `cold` to rung `hot` by more than `min_sigmas`
/// standard errors. Returns a message if the check fails.
///
/// A rise is expected because `dE/dT = Var(E) / T^2`, which is positive unless the system is
/// frozen.
fn check_energy_rise(
    temperatures: &[f64],
    energies: &[Statistics],
    cold: usize,
    hot: usize,
    min_sigmas: f64,
) -> Option<String> {
    let rise = energies[hot].mean() - energies[cold].mean();
    let error = energies[cold].standard_error().hypot(energies[hot].standard_error());
    (rise <= min_sigmas * error).then(|| {
        format!(
            "the mean energy does not rise from temperature {:.4} to {:.4}: {:.3} \
             to {:.3}, each difference accurate to {error:.3}",
            temperatures[cold],
            temperatures[hot],
            energies[cold].mean(),
            energies[hot].mean(),
        )
    })
}

/// Returns a message if two neighbouring rungs never swap or always swap. If they never swap, no
/// replica can cross between them. If they always swap, their temperatures are effectively equal.
fn check_swap_rate(temperatures: &[f64], pair: &SwapStats, cold: usize) -> Option<String> {
    let verdict = match (pair.tried, pair.accepted) {
        (0, _) => "were never tried",
        (_, 0) => "were never accepted",
        (tried, accepted) if tried == accepted => "were always accepted",
        (_, _) => return None,
    };
    let hot = temperatures[cold + 1];
    let cold = temperatures[cold];
    Some(format!(
        "swaps between temperatures {cold:.4} and {hot:.4} {verdict} ({} of {})",
        pair.accepted, pair.tried
    ))
}

/// The minimum number of rounds for a meaningful standard deviation.
const ROUNDS_MIN: u32 = 10;

/// How far the mean energy may fall between neighbouring rungs, in standard errors. If the true
/// means are equal, the chance of exceeding this is 1 in 40.
const FALL_SIGMAS_MAX: f64 = 2.0;

/// How far the mean energy must rise from the coldest to the hottest rung, in standard errors. If
/// the true means are equal, the chance of reaching this is 1 in 30 000.
const RISE_SIGMAS_MIN: f64 = 4.0;
