//! The bonded terms of the force field: bonds, angles and dihedrals between consecutive beads
//! (one bead per amino acid). Each term is at rest, that is, has its lowest energy, in the
//! protein's native (folded) structure.

use crate::vector::{Vec3, add, cross, dot, norm, scale, sub};

/// A harmonic bond between bead `first` and the next.
pub struct Bond {
    first: usize,
    length: f64,
}

impl Bond {
    /// Creates a bond whose equilibrium length is the native length.
    pub fn resting(native: &[Vec3], first: usize) -> Bond {
        Bond { first, length: norm(sub(native[first + 1], native[first])) }
    }

    /// Adds the forces of this term and returns its energy.
    pub fn apply(&self, beads: &[Vec3], forces: &mut [Vec3]) -> f64 {
        let [i, j] = [self.first, self.first + 1];
        let bond_vector = sub(beads[j], beads[i]);
        let length = norm(bond_vector);
        let stretch = length - self.length;
        let force = scale(2.0 * BOND_STIFFNESS * stretch / length, bond_vector);
        forces[i] = add(forces[i], force);
        forces[j] = sub(forces[j], force);
        BOND_STIFFNESS * stretch * stretch
    }
}

/// A harmonic angle at the bead after `first`.
pub struct Angle {
    first: usize,
    angle: f64,
}

impl Angle {
    /// Creates an angle whose equilibrium value is the native value.
    pub fn resting(native: &[Vec3], first: usize) -> Angle {
        let a = sub(native[first], native[first + 1]);
        let b = sub(native[first + 2], native[first + 1]);
        Angle { first, angle: cosine(a, b).acos() }
    }

    /// Adds the forces of this term and returns its energy.
    pub fn apply(&self, beads: &[Vec3], forces: &mut [Vec3]) -> f64 {
        let [i, j, k] = [self.first, self.first + 1, self.first + 2];
        let a = sub(beads[i], beads[j]);
        let b = sub(beads[k], beads[j]);
        let cosine = cosine(a, b);
        let deviation = cosine.acos() - self.angle;
        // Clamp the sine, because the force would be infinite for a straight angle.
        let sine = (1.0 - cosine * cosine).sqrt().max(SINE_MIN);
        let torque = 2.0 * ANGLE_STIFFNESS * deviation / sine;
        let inverse_lengths = 1.0 / (norm(a) * norm(b));
        let force_i = scale(torque, sub(scale(inverse_lengths, b), scale(cosine / dot(a, a), a)));
        let force_k = scale(torque, sub(scale(inverse_lengths, a), scale(cosine / dot(b, b), b)));
        forces[i] = add(forces[i], force_i);
        forces[k] = add(forces[k], force_k);
        forces[j] = sub(forces[j], add(force_i, force_k));
        ANGLE_STIFFNESS * deviation * deviation
    }
}

/// The dihedral (torsion) angle of four consecutive beads, starting at `first`. Its energy is
/// `K1 (1 - cos d) + K3 (1 - cos 3d)`, where `d` is the deviation from the native angle.
pub struct Dihedral {
    first: usize,
    cosine: f64,
    sine: f64,
}

impl Dihedral {
    /// Creates a dihedral whose equilibrium value is the native value.
    pub fn resting(native: &[Vec3], first: usize) -> Dihedral {
        let geometry = DihedralGeometry::of(native, first);
        Dihedral { first, cosine: geometry.cosine, sine: geometry.sine }
    }

    /// Adds the forces of this term and returns its energy.
    ///
    /// The gradient follows Blondel and Karplus, J. Comput. Chem. 17:1132 (1996), which avoids
    /// dividing by the sine of the dihedral. Angle differences and multiples use trigonometric
    /// identities instead of inverse functions.
    pub fn apply(&self, beads: &[Vec3], forces: &mut [Vec3]) -> f64 {
        let geometry = DihedralGeometry::of(beads, self.first);
        let cosine = geometry.cosine * self.cosine + geometry.sine * self.sine;
        let sine = geometry.sine * self.cosine - geometry.cosine * self.sine;
        let cosine_thrice = (4.0 * cosine * cosine - 3.0) * cosine;
        let sine_thrice = (3.0 - 4.0 * sine * sine) * sine;
        let slope = DIHEDRAL_K1 * sine + 3.0 * DIHEDRAL_K3 * sine_thrice;

        let middle_length = norm(geometry.b);
        let force_0 = scale(slope * middle_length / dot(geometry.m, geometry.m), geometry.m);
        let force_3 = scale(-slope * middle_length / dot(geometry.n, geometry.n), geometry.n);
        let projection_a = dot(geometry.a, geometry.b) / (middle_length * middle_length);
        let projection_c = dot(geometry.c, geometry.b) / (middle_length * middle_length);
        let shear = sub(scale(projection_a, force_0), scale(projection_c, force_3));
        let i = self.first;
        forces[i] = add(forces[i], force_0);
        forces[i + 1] = sub(forces[i + 1], add(force_0, shear));
        forces[i + 2] = add(forces[i + 2], sub(shear, force_3));
        forces[i + 3] = add(forces[i + 3], force_3);
        DIHEDRAL_K1 * (1.0 - cosine) + DIHEDRAL_K3 * (1.0 - cosine_thrice)
    }
}

/// The geometry of four beads: the bond vectors `a`, `b` and `c`, the plane normals `m` and `n`,
/// and the angle between the normals.
struct DihedralGeometry {
    a: Vec3,
    b: Vec3,
    c: Vec3,
    m: Vec3,
    n: Vec3,
    cosine: f64,
    sine: f64,
}

impl DihedralGeometry {
    fn of(beads: &[Vec3], i: usize) -> DihedralGeometry {
        let a = sub(beads[i + 1], beads[i]);
        let b = sub(beads[i + 2], beads[i + 1]);
        let c = sub(beads[i + 3], beads[i + 2]);
        let m = cross(a, b);
        let n = cross(b, c);
        let size = norm(m) * norm(n);
        DihedralGeometry {
            a,
            b,
            c,
            m,
            n,
            cosine: dot(m, n) / size,
            sine: norm(b) * dot(a, n) / size,
        }
    }
}

fn cosine(a: Vec3, b: Vec3) -> f64 {
    (dot(a, b) / (norm(a) * norm(b))).clamp(-1.0, 1.0)
}

// Constants from Clementi, Nymeyer and Onuchic (2000). Units are angstrom, radian and eps (the
// depth of one native contact).
const BOND_STIFFNESS: f64 = 100.0;
const ANGLE_STIFFNESS: f64 = 20.0;
const DIHEDRAL_K1: f64 = 1.0;
const DIHEDRAL_K3: f64 = 0.5;

/// A floor that prevents division by zero, far below the sine of any angle that occurs in practice.
const SINE_MIN: f64 = 1e-6;
