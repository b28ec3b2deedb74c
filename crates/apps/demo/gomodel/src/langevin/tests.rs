//! Tests the Langevin integrator on the protein ubiquitin, and on a short piece of it (`hairpin`).

use super::*;
use crate::tests::{hairpin, ubiquitin};
use crate::vector::Vec3;

fn run(native: &[Vec3], bath: Bath, steps: u64, seed: u64) -> (Course, State) {
    let mut random = Random::seeded(seed, 0);
    let mut state = State::native(native, bath.temperature, &mut random);
    let measurements = integrate(&Field::of(native), bath, steps, &mut state, &mut random).unwrap();
    (measurements, state)
}

#[test]
fn kinetic_temperature_matches_the_bath() {
    for temperature in [0.4, 0.8] {
        let (measurements, _) = run(&hairpin(), Bath { temperature, friction: 1.0 }, 60_000, 11);
        let ratio = measurements.kinetic_temperature / temperature;
        // Allow a slightly low ratio, because at this time step the integrator underestimates the
        // velocities of the stiffest bonds by a few percent.
        assert!((0.95..1.02).contains(&ratio), "at {temperature}: {ratio}");
    }
}

#[test]
fn mean_potential_energy_rises_with_temperature() {
    let native = hairpin();
    let means: Vec<f64> = [0.3, 0.5, 0.7, 0.9, 1.1]
        .into_iter()
        .map(|temperature| run(&native, Bath::at(temperature), 20_000, 5).0.energy_mean)
        .collect();
    assert!(means.is_sorted_by(|cold, hot| cold < hot), "{means:?}");
}

#[test]
fn without_friction_energy_is_conserved() {
    let native = ubiquitin();
    let field = Field::of(&native);
    let bath = Bath { temperature: 0.5, friction: 0.0 };
    let mut random = Random::seeded(2, 0);
    let mut state = State::native(&native, bath.temperature, &mut random);
    let total = |state: &State, potential: f64| {
        potential + state.velocities.iter().map(|v| dot(*v, *v)).sum::<f64>() / 2.0
    };
    let mut forces = vec![[0.0; 3]; native.len()];
    let start = total(&state, field.apply(&state.beads, &mut forces));
    for _ in 0..10 {
        let measurements = integrate(&field, bath, 200, &mut state, &mut random).unwrap();
        let drift = total(&state, measurements.energy) - start;
        assert!(
            drift.abs() < 1.0,
            "with a kinetic energy of {}, the total drifted by {drift}",
            // Each bead's mean kinetic energy is 3/2 of the temperature.
            0.75 * native.len() as f64
        );
    }
}

#[test]
fn same_seed_gives_identical_state() {
    let native = ubiquitin();
    let (first_measurements, first) = run(&native, Bath::at(0.8), 200, 42);
    let (second_measurements, second) = run(&native, Bath::at(0.8), 200, 42);
    let (_, other) = run(&native, Bath::at(0.8), 200, 43);
    assert_eq!(first_measurements, second_measurements);
    assert_eq!(first.text(), second.text());
    assert_ne!(first.text(), other.text());
}

#[test]
fn a_diverging_integration_is_an_error() {
    let native = hairpin();
    let mut random = Random::seeded(1, 0);
    let mut state = State::native(&native, 0.5, &mut random);
    // Two beads at the same position repel each other with an infinite force.
    state.beads[3] = state.beads[10];
    let error =
        integrate(&Field::of(&native), Bath::at(0.5), 10, &mut state, &mut random).unwrap_err();
    assert!(error.to_string().starts_with("the integration blew up at step 1:"), "{error}");
}
