//! Measures how far a protein conformation is from its native (folded) structure. The protein is a
//! chain of beads, one per amino acid. A native contact is a pair of beads that are close together
//! in the native structure.

use crate::field::Contact;
use crate::vector::{Vec3, add, norm, scale, sub};

/// Returns the fraction of native contacts that are formed, from 0 to 1. Returns 1 if the protein
/// has no native contacts.
///
/// A contact is formed while its beads are within 1.2 times their native distance, as in Clementi
/// et al. (2000).
pub fn contacts_formed(contacts: &[Contact], beads: &[Vec3]) -> f64 {
    if contacts.is_empty() {
        return 1.0;
    }
    let formed = contacts.iter().filter(|contact| {
        norm(sub(beads[contact.first], beads[contact.second]))
            < CONTACT_TOLERANCE * contact.distance
    });
    formed.count() as f64 / contacts.len() as f64
}

/// Returns the root mean square distance, in angstrom, after the best rigid superposition.
///
/// Uses the quaternion method of Horn, J. Opt. Soc. Am. A 4:629 (1987). The overlap under the best
/// rotation is the largest eigenvalue of a symmetric 4x4 matrix built from the correlations of the
/// two structures.
pub fn rmsd(beads: &[Vec3], native: &[Vec3]) -> f64 {
    let beads = centred(beads);
    let native = centred(native);
    let mut sum_of_squares = 0.0;
    let mut correlation = [[0.0; 3]; 3];
    for (a, b) in beads.iter().zip(&native) {
        for (row, left) in correlation.iter_mut().zip(a) {
            for (cell, right) in row.iter_mut().zip(b) {
                *cell += left * right;
            }
        }
        sum_of_squares += a.iter().chain(b).map(|x| x * x).sum::<f64>();
    }
    let [[xx, xy, xz], [yx, yy, yz], [zx, zy, zz]] = correlation;
    let horn_matrix = [
        [xx + yy + zz, yz - zy, zx - xz, xy - yx],
        [yz - zy, xx - yy - zz, xy + yx, zx + xz],
        [zx - xz, xy + yx, yy - xx - zz, yz + zy],
        [xy - yx, zx + xz, yz + zy, zz - xx - yy],
    ];
    let overlap = largest_eigenvalue(horn_matrix, sum_of_squares / 2.0);
    ((sum_of_squares - 2.0 * overlap).max(0.0) / beads.len() as f64).sqrt()
}

fn centred(beads: &[Vec3]) -> Vec<Vec3> {
    let sum = beads.iter().fold([0.0; 3], |sum, bead| add(sum, *bead));
    let centre = scale(1.0 / beads.len() as f64, sum);
    beads.iter().map(|bead| sub(*bead, centre)).collect()
}

/// Finds the largest eigenvalue of a matrix that has no eigenvalue below `-bound`.
///
/// Shifting by the bound makes all eigenvalues non-negative, so the largest dominates the matrix's
/// powers. After sixty squarings, every row is a multiple of that eigenvalue's eigenvector, even
/// if the next eigenvalue is very close.
fn largest_eigenvalue(matrix: Matrix4, bound: f64) -> f64 {
    let mut power = matrix;
    for (i, row) in power.iter_mut().enumerate() {
        row[i] += bound;
    }
    for _ in 0..60 {
        let trace: f64 = (0..4).map(|i| power[i][i]).sum();
        if trace <= 0.0 {
            return -bound;
        }
        power.iter_mut().flatten().for_each(|cell| *cell /= trace);
        power = multiply(power, power);
    }
    let eigenvector = power
        .iter()
        .max_by(|a, b| norm_squared(a).total_cmp(&norm_squared(b)))
        .unwrap_or(&power[0]);
    let image = matrix.map(|row| dot4(&row, eigenvector));
    dot4(&image, eigenvector) / norm_squared(eigenvector)
}

fn multiply(a: Matrix4, b: Matrix4) -> Matrix4 {
    std::array::from_fn(|i| std::array::from_fn(|j| (0..4).map(|k| a[i][k] * b[k][j]).sum()))
}

fn dot4(a: &[f64; 4], b: &[f64; 4]) -> f64 {
    a.iter().zip(b).map(|(x, y)| x * y).sum()
}

fn norm_squared(a: &[f64; 4]) -> f64 {
    dot4(a, a)
}

type Matrix4 = [[f64; 4]; 4];

/// A contact counts as formed within this multiple of its native distance.
const CONTACT_TOLERANCE: f64 = 1.2;

#[cfg(test)]
mod tests;
