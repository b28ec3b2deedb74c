//! Tests the measures of how close a structure is to the native (folded) one: the root-mean-square
//! deviation (RMSD), and the fraction of contacts formed.

use super::*;
use crate::field::Field;
use crate::tests::{shaken, ubiquitin};

/// Rotates the beads by `angle` about an oblique axis, and translates them.
fn rotate_and_shift(beads: &[Vec3], angle: f64) -> Vec<Vec3> {
    let axis = [2.0 / 3.0, -1.0 / 3.0, 2.0 / 3.0];
    let (sine, cosine) = angle.sin_cos();
    let rotate = |bead: Vec3| {
        let along = scale(crate::vector::dot(axis, bead) * (1.0 - cosine), axis);
        add(add(scale(cosine, bead), scale(sine, crate::vector::cross(axis, bead))), along)
    };
    beads.iter().map(|bead| add(rotate(*bead), [10.0, -20.0, 30.0])).collect()
}

#[test]
fn rmsd_is_zero_after_rotation_and_translation() {
    let native = ubiquitin();
    for angle in [0.0, 0.3, 1.5, 3.1, std::f64::consts::PI] {
        let distance = rmsd(&rotate_and_shift(&native, angle), &native);
        assert!(distance < 1e-5, "turned by {angle}: {distance}");
    }
}

#[test]
fn rmsd_ignores_rotation_but_detects_noise_and_reflection() {
    let native = ubiquitin();
    let shaken = shaken(&native, 0.5, 8);
    let distance = rmsd(&shaken, &native);
    // Noise of 0.5 in each of three coordinates moves a bead by about 0.5 * sqrt(3).
    assert!((distance - 0.5 * 3f64.sqrt()).abs() < 0.1, "{distance}");
    assert!((rmsd(&rotate_and_shift(&shaken, 2.0), &native) - distance).abs() < 1e-9);
    let mirrored: Vec<Vec3> = native.iter().map(|[x, y, z]| [-x, *y, *z]).collect();
    assert!(rmsd(&mirrored, &native) > 5.0);
}

#[test]
fn contacts_are_all_formed_when_native_and_none_when_stretched() {
    let native = ubiquitin();
    let field = Field::of(&native);
    assert_eq!(contacts_formed(field.contacts(), &native), 1.0);
    // A straight chain of ubiquitin's 76 beads, with the usual 3.8 angstrom between neighbours.
    let line: Vec<Vec3> = (0..76).map(|i| [3.8 * f64::from(i), 0.0, 0.0]).collect();
    assert_eq!(contacts_formed(field.contacts(), &line), 0.0);
    // A contact counts as formed up to 1.2 times its native distance.
    let slightly_expanded: Vec<Vec3> = native.iter().map(|bead| scale(1.19, *bead)).collect();
    assert_eq!(contacts_formed(field.contacts(), &slightly_expanded), 1.0);
}
