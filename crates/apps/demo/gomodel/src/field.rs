//! The force field of a simplified protein: a chain with one bead per amino acid, placed at its
//! C-alpha atom. The forces pull the chain towards its native (folded) structure.
//!
//! Bonds, angles and dihedrals act on two, three and four consecutive beads. Two beads that are
//! further apart along the chain form a *contact* if they are close in the native structure, and
//! then attract each other. Otherwise they only repel each other.
//!
//! The formula and constants are from Clementi, Nymeyer and Onuchic, J. Mol. Biol. 298:937 (2000),
//! equation 1. Here r is a distance, t an angle and p a dihedral angle, with native values r0, t0
//! and p0. The units are A (angstrom) and eps (the energy that breaks one contact).
//!
//! ```text
//! E = sum bonds     K_r (r - r0)^2                       K_r = 100 eps / A^2
//!   + sum angles    K_t (t - t0)^2                       K_t = 20 eps / rad^2
//!   + sum dihedrals K_1 (1 - cos d) + K_3 (1 - cos 3d)   d = p - p0, K_1 = eps, K_3 = eps / 2
//!   + sum contacts  eps (5 (s/r)^12 - 6 (s/r)^10)        s = native distance
//!   + sum repulsive eps (4 A / r)^12                     every other pair
//! ```
//!
//! The paper derives contacts from all heavy atoms. Only C-alpha atoms are available here, so a
//! contact is a pair whose native distance is below [`CONTACT_DISTANCE_MAX`].

mod bonded;
mod pairs;

pub use pairs::Contact;

use crate::vector::{Vec3, norm, sub};
use bonded::{Angle, Bond, Dihedral};
use pairs::RepulsivePair;

/// All force field terms for one protein. Beads are numbered along the chain, from 0.
pub struct Field {
    bonds: Vec<Bond>,
    angles: Vec<Angle>,
    dihedrals: Vec<Dihedral>,
    contacts: Vec<Contact>,
    repulsive_pairs: Vec<RepulsivePair>,
}

impl Field {
    /// Builds the terms for which `native` is the ground state.
    ///
    /// The structure has at least [`crate::native::BEADS_MIN`] beads. Cost: O(beads^2).
    pub fn of(native: &[Vec3]) -> Field {
        let mut field = Field {
            bonds: (0..native.len() - 1).map(|i| Bond::resting(native, i)).collect(),
            angles: (0..native.len() - 2).map(|i| Angle::resting(native, i)).collect(),
            dihedrals: (0..native.len() - 3).map(|i| Dihedral::resting(native, i)).collect(),
            contacts: Vec::new(),
            repulsive_pairs: Vec::new(),
        };
        for first in 0..native.len() {
            for second in first + SEPARATION_MIN..native.len() {
                if norm(sub(native[first], native[second])) < CONTACT_DISTANCE_MAX {
                    field.contacts.push(Contact::resting(native, first, second));
                } else {
                    field.repulsive_pairs.push(RepulsivePair { first, second });
                }
            }
        }
        field
    }

    /// Computes the forces on `beads` into `forces`, and returns the potential energy in eps. Cost:
    /// O(beads^2).
    pub fn apply(&self, beads: &[Vec3], forces: &mut [Vec3]) -> f64 {
        forces.fill([0.0; 3]);
        let mut energy = 0.0;
        energy += self.bonds.iter().map(|term| term.apply(beads, forces)).sum::<f64>();
        energy += self.angles.iter().map(|term| term.apply(beads, forces)).sum::<f64>();
        energy += self.dihedrals.iter().map(|term| term.apply(beads, forces)).sum::<f64>();
        energy += self.contacts.iter().map(|term| term.apply(beads, forces)).sum::<f64>();
        energy += self.repulsive_pairs.iter().map(|term| term.apply(beads, forces)).sum::<f64>();
        energy
    }

    pub fn bond_count(&self) -> usize {
        self.bonds.len()
    }

    /// Returns the native contacts.
    pub fn contacts(&self) -> &[Contact] {
        &self.contacts
    }
}

/// The minimum sequence separation of a non-bonded pair. Bonds, angles and dihedrals cover closer
/// pairs.
const SEPARATION_MIN: usize = 4;

/// Maximum distance of a native contact, in angstrom. This is where the first shell of C-alpha
/// neighbours ends in folded proteins.
const CONTACT_DISTANCE_MAX: f64 = 8.0;

#[cfg(test)]
mod tests;
