//! Tests the force field of a protein model. A protein is a chain of beads, and its folded shape is
//! its *native* structure. In the closures, `x` holds the beads' positions and `f` their forces.

use super::*;
use crate::tests::{hairpin, shaken, ubiquitin};

/// Asserts that a term's forces equal the negative finite-difference gradient of its energy, and
/// that they sum to zero.
fn assert_forces_match_gradient(term: impl Fn(&[Vec3], &mut [Vec3]) -> f64, beads: &[Vec3]) {
    let delta = 1e-5;
    let mut forces = vec![[0.0; 3]; beads.len()];
    term(beads, &mut forces);
    let mut max_force: f64 = 0.0;
    for bead in 0..beads.len() {
        for axis in 0..3 {
            let energy_at = |shift: f64| {
                let mut moved = beads.to_vec();
                moved[bead][axis] += shift;
                term(&moved, &mut vec![[0.0; 3]; beads.len()])
            };
            let slope = (energy_at(delta) - energy_at(-delta)) / (2.0 * delta);
            let force = forces[bead][axis];
            max_force = max_force.max(force.abs());
            assert!(
                (force + slope).abs() < 1e-5 * (1.0 + slope.abs()),
                "bead {bead} axis {axis}: {force} {slope}"
            );
        }
    }
    assert!(max_force > 1e-3, "a perturbed structure has non-zero forces");
    let sum = forces.iter().fold([0.0; 3], |sum, force| crate::vector::add(sum, *force));
    assert!(norm(sum) < 1e-9 * (1.0 + max_force), "forces within a protein cancel: {sum:?}");
}

fn perturbed_hairpin() -> (Field, Vec<Vec3>) {
    let native = hairpin();
    // Add 0.4 angstrom of noise, with seed 3.
    (Field::of(&native), shaken(&native, 0.4, 3))
}

#[test]
fn each_force_term_matches_its_energy_gradient() {
    let (field, beads) = perturbed_hairpin();
    assert_forces_match_gradient(
        |x, f| field.bonds.iter().map(|term| term.apply(x, f)).sum(),
        &beads,
    );
    assert_forces_match_gradient(
        |x, f| field.angles.iter().map(|term| term.apply(x, f)).sum(),
        &beads,
    );
    assert_forces_match_gradient(
        |x, f| field.dihedrals.iter().map(|term| term.apply(x, f)).sum(),
        &beads,
    );
    assert_forces_match_gradient(
        |x, f| field.contacts.iter().map(|term| term.apply(x, f)).sum(),
        &beads,
    );
}

#[test]
fn non_native_forces_match_their_energy_gradient() {
    let (field, beads) = perturbed_hairpin();
    // Pairs that are not in contact in the native structure repel each other only at
    // short range, so move the beads closer together.
    let compressed: Vec<Vec3> = beads.iter().map(|bead| crate::vector::scale(0.6, *bead)).collect();
    assert_forces_match_gradient(
        |x, f| field.repulsive_pairs.iter().map(|term| term.apply(x, f)).sum(),
        &compressed,
    );
}

#[test]
fn total_force_matches_the_energy_gradient() {
    let (field, beads) = perturbed_hairpin();
    assert_forces_match_gradient(|x, f| field.apply(x, f), &beads);
}

#[test]
fn the_native_structure_has_the_energy_of_its_contacts() {
    let native = ubiquitin();
    let field = Field::of(&native);
    let energy = field.apply(&native, &mut vec![[0.0; 3]; native.len()]);
    let contacts = field.contacts().len();
    assert_eq!((native.len(), field.bond_count(), contacts), (76, 75, 151));
    // Each contact contributes an energy of -1.
    assert!(energy > -(contacts as f64), "non-native pairs only add energy");
    assert!(energy < 0.1 - contacts as f64, "non-native pairs add less than 0.1: {energy}");
}

#[test]
fn every_non_bonded_pair_has_one_term() {
    let field = Field::of(&ubiquitin());
    // Non-bonded beads are at least 4 apart along the chain, so 76 beads form 72 + 71 + ... + 1
    // pairs.
    assert_eq!(field.contacts.len() + field.repulsive_pairs.len(), 72 * 73 / 2);
}

#[test]
fn dihedral_energy_includes_both_multiplicities() {
    // Four beads with right angles. The native dihedral is 0 (cis), and the last bead is then
    // rotated by 90 and 180 degrees.
    let native = [[0.0, 3.8, 0.0], [0.0, 0.0, 0.0], [3.8, 0.0, 0.0], [3.8, 3.8, 0.0]];
    let mut rotated = native;
    rotated[3] = [3.8, 0.0, 3.8];
    let energy = Dihedral::resting(&native, 0).apply(&rotated, &mut [[0.0; 3]; 4]);
    assert!((energy - 1.5).abs() < 1e-12, "1 - cos 90 + (1 - cos 270) / 2 = 1.5, not {energy}");
    rotated[3] = [3.8, -3.8, 0.0];
    let energy = Dihedral::resting(&native, 0).apply(&rotated, &mut [[0.0; 3]; 4]);
    assert!((energy - 3.0).abs() < 1e-12, "1 - cos 180 + (1 - cos 540) / 2 = 3, not {energy}");
}
