//! The non-bonded terms of the force field. Beads (residues) that touch in the native (folded)
//! structure attract each other, and all other pairs repel.

use crate::vector::{Vec3, add, dot, norm, scale, sub};

/// A native contact: a 12-10 potential well of unit depth at the native distance.
pub struct Contact {
    /// The bead nearer to the start of the chain.
    pub first: usize,
    /// The bead nearer to the end of the chain.
    pub second: usize,
    /// The native distance, in angstrom.
    pub distance: f64,
}

impl Contact {
    /// Creates a contact that is at rest when the beads are at their `native` positions.
    pub fn resting(native: &[Vec3], first: usize, second: usize) -> Contact {
        Contact { first, second, distance: norm(sub(native[first], native[second])) }
    }

    /// Adds the forces of this term and returns its energy.
    pub fn apply(&self, beads: &[Vec3], forces: &mut [Vec3]) -> f64 {
        let separation = sub(beads[self.first], beads[self.second]);
        let distance_squared = dot(separation, separation);
        let ratio2 = self.distance * self.distance / distance_squared;
        let ratio4 = ratio2 * ratio2;
        let ratio10 = ratio4 * ratio4 * ratio2;
        let force = scale(60.0 * ratio10 * (ratio2 - 1.0) / distance_squared, separation);
        forces[self.first] = add(forces[self.first], force);
        forces[self.second] = sub(forces[self.second], force);
        ratio10 * (5.0 * ratio2 - 6.0)
    }
}

/// A non-native pair, which only repels.
pub struct RepulsivePair {
    /// The bead nearer to the start of the chain.
    pub first: usize,
    /// The bead nearer to the end of the chain.
    pub second: usize,
}

impl RepulsivePair {
    /// Adds the forces of this term and returns its energy.
    ///
    /// No distance cut-off is used, because a protein of a hundred beads has few pairs and a
    /// cut-off would break energy conservation.
    pub fn apply(&self, beads: &[Vec3], forces: &mut [Vec3]) -> f64 {
        let separation = sub(beads[self.first], beads[self.second]);
        let distance_squared = dot(separation, separation);
        let ratio2 = REPULSION_DISTANCE * REPULSION_DISTANCE / distance_squared;
        let ratio4 = ratio2 * ratio2;
        let ratio12 = ratio4 * ratio4 * ratio4;
        let force = scale(12.0 * ratio12 / distance_squared, separation);
        forces[self.first] = add(forces[self.first], force);
        forces[self.second] = sub(forces[self.second], force);
        ratio12
    }
}

/// The excluded-volume distance from Clementi, Nymeyer and Onuchic (2000), in angstrom.
const REPULSION_DISTANCE: f64 = 4.0;
