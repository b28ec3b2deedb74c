//! Physical consistency checks that apply to any simulated system.

use super::{Pair, Statistics};

/// Returns one sentence for each failed check.
pub fn faults(temperatures: &[f64], energies: &[Statistics], pairs: &[Pair]) -> Vec<String> {
    let mut faults = Vec::new();
    if energies.iter().any(|energy| energy.count() < COUNT_MIN) {
        faults.push(format!(
            "fewer than {COUNT_MIN} rounds were counted: too few for a check"
        ));
        return faults;
    }
    for (cold, hot) in (0..pairs.len()).map(|rung| (rung, rung + 1)) {
        faults.extend(fall(temperatures, energies, cold, hot, -FALL_ERRORS_MAX));
        faults.extend(stuck(temperatures, &pairs[cold], cold));
    }
    faults.extend(fall(
        temperatures,
        energies,
        0,
        pairs.len(),
        RISE_ERRORS_MIN,
    ));
    faults
}

/// Returns a message unless the mean energy rises from `cold` to `hot` by more than `errors_wanted`
/// standard errors. Its slope is the energy's variance over T^2, so it must rise unless the system
/// is frozen.
fn fall(
    temperatures: &[f64],
    energies: &[Statistics],
    cold: usize,
    hot: usize,
    errors_wanted: f64,
) -> Option<String> {
    let rise = energies[hot].mean() - energies[cold].mean();
    let error = energies[cold]
        .standard_error()
        .hypot(energies[hot].standard_error());
    (rise <= errors_wanted * error).then(|| {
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

/// Returns a message if neighbours never swap, which splits the ensemble, or always swap, which
/// means that their temperatures are effectively equal.
fn stuck(temperatures: &[f64], pair: &Pair, cold: usize) -> Option<String> {
    let word = match (pair.tried, pair.accepted) {
        (0, _) => "were never tried",
        (_, 0) => "were never accepted",
        (tried, accepted) if tried == accepted => "were always accepted",
        (_, _) => return None,
    };
    let (cold, hot) = (temperatures[cold], temperatures[cold + 1]);
    Some(format!(
        "swaps between temperatures {cold:.4} and {hot:.4} {word} ({} of {})",
        pair.accepted, pair.tried
    ))
}

/// The minimum number of rounds for a meaningful standard deviation.
const COUNT_MIN: u32 = 10;

/// The tolerated fall between neighbours, in standard errors. Equal means exceed it by chance once
/// in 40 times.
const FALL_ERRORS_MAX: f64 = 2.0;

/// The required rise from coldest to hottest, in standard errors. Equal means reach it by chance
/// once in 30 000 times.
const RISE_ERRORS_MIN: f64 = 4.0;
