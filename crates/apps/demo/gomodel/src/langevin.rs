//! Langevin dynamics by the BAOAB splitting of Leimkuhler and Matthews, J. Chem. Phys. 138:174102 (2013).
//!
//! The letters give the order within a time step. B (a kick) applies the forces to the velocities
//! for half a step. A (a drift) moves the positions for half a step. O applies friction and noise
//! to the velocities, as an exact Ornstein-Uhlenbeck process. With this order, the sampled
//! positions are far more accurate than the velocities.

use crate::field::Field;
use crate::random::Random;
use crate::state::State;
use crate::trouble::Trouble;
use crate::vector::{add, dot, scale};

/// The heat bath.
#[derive(Debug, Clone, Copy)]
pub struct Bath {
    /// The temperature as an energy (Boltzmann's constant is 1). The unit of energy is eps, the
    /// binding energy of one contact in the folded protein.
    pub temperature: f64,
    /// The friction coefficient, per unit of time. Zero gives velocity Verlet, which conserves
    /// energy.
    pub friction: f64,
}

impl Bath {
    /// Returns the bath that the command line uses. Friction is low enough not to slow folding, and
    /// high enough that 5000 steps (100 time units) span ten velocity relaxation times.
    pub fn at(temperature: f64) -> Bath {
        Bath { temperature, friction: 0.1 }
    }
}

/// The measurements of one call to `integrate`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Course {
    /// The potential energy at the end, in eps.
    pub energy: f64,
    /// The mean potential energy over the steps.
    pub energy_mean: f64,
    /// Twice the mean kinetic energy per degree of freedom: near the temperature of the bath.
    pub kinetic_temperature: f64,
}

/// Advances `state` by `steps` (at least 1) in contact with `bath`. Cost: O(steps * beads^2).
pub fn integrate(
    field: &Field,
    bath: Bath,
    steps: u64,
    state: &mut State,
    random: &mut Random,
) -> Result<Course, Trouble> {
    let damping = (-bath.friction * TIME_STEP).exp();
    let noise_scale = ((1.0 - damping * damping) * bath.temperature).sqrt();
    let mut forces = vec![[0.0; 3]; state.beads.len()];
    let mut energy = field.apply(&state.beads, &mut forces);
    let mut energy_sum = 0.0;
    let mut kinetic_sum = 0.0;

    for _ in 0..steps {
        for ((bead, velocity), force) in
            state.beads.iter_mut().zip(&mut state.velocities).zip(&forces)
        {
            let kicked = add(*velocity, scale(TIME_STEP / 2.0, *force));
            let halfway = add(*bead, scale(TIME_STEP / 2.0, kicked));
            let noise = [random.normal(), random.normal(), random.normal()];
            *velocity = add(scale(damping, kicked), scale(noise_scale, noise));
            *bead = add(halfway, scale(TIME_STEP / 2.0, *velocity));
        }
        energy = field.apply(&state.beads, &mut forces);
        for (velocity, force) in state.velocities.iter_mut().zip(&forces) {
            *velocity = add(*velocity, scale(TIME_STEP / 2.0, *force));
            kinetic_sum += dot(*velocity, *velocity);
        }
        energy_sum += energy;
        state.steps = state.steps.saturating_add(1);
        if !energy.is_finite() {
            return Err(Trouble::BlewUp { step: state.steps });
        }
    }
    let count = steps as f64;
    let degrees_of_freedom = 3.0 * state.beads.len() as f64;
    Ok(Course {
        energy,
        energy_mean: energy_sum / count,
        kinetic_temperature: kinetic_sum / (count * degrees_of_freedom),
    })
}

/// The time step, in angstrom * sqrt(mass / eps). The fastest vibration, between neighbouring
/// beads, has an angular frequency of at most sqrt(4 * k) = 28, where k = 200 is the spring
/// constant of a bond. One step covers 0.57 radian, well below the stability limit of 2.
pub const TIME_STEP: f64 = 0.02;

#[cfg(test)]
mod tests;
