//! Reads a protein's native (folded) structure from a PDB file. Each C-alpha atom becomes one bead
//! of the model.
//!
//! Only the first model, the first chain and the first alternate location are used.

use std::fs;
use std::path::Path;

use crate::trouble::Trouble;
use crate::vector::{Vec3, norm, sub};

/// Minimum number of beads, because a dihedral needs four.
pub const BEADS_MIN: usize = 4;

/// Maximum number of beads. The number of pairs grows quadratically, and at this limit a step over
/// two million pairs takes tens of milliseconds.
pub const BEADS_MAX: usize = 2000;

/// Reads the C-alpha positions, in angstrom, in the order of the chain.
pub fn read(path: &Path) -> Result<Vec<Vec3>, Trouble> {
    let text =
        fs::read_to_string(path).map_err(|source| Trouble::Read { path: path.into(), source })?;
    parse(&text, path)
}

/// Parses the C-alpha positions of a PDB file. `path` is used in error messages.
pub fn parse(text: &str, path: &Path) -> Result<Vec<Vec3>, Trouble> {
    let mut beads = Vec::new();
    for (index, line) in text.lines().enumerate() {
        if line.starts_with("ENDMDL") || (line.starts_with("TER") && !beads.is_empty()) {
            break;
        }
        if !is_alpha_carbon(line) {
            continue;
        }
        beads.push(
            parse_position(line).ok_or(Trouble::Record { path: path.into(), line: index + 1 })?,
        );
        if beads.len() > BEADS_MAX {
            break;
        }
    }
    if !(BEADS_MIN..=BEADS_MAX).contains(&beads.len()) {
        return Err(Trouble::Beads { path: path.into(), found: beads.len() });
    }
    for (index, pair) in beads.windows(2).enumerate() {
        let length = norm(sub(pair[1], pair[0]));
        if !(BOND_LENGTH_MIN..=BOND_LENGTH_MAX).contains(&length) {
            return Err(Trouble::Gap { path: path.into(), bead: index + 1, length });
        }
    }
    Ok(beads)
}

/// Returns whether a PDB line is a C-alpha atom. Columns 1-6 hold the record type, 13-16 the atom
/// name, and 17 the alternate location.
fn is_alpha_carbon(line: &str) -> bool {
    let alternate = line.get(16..17);
    line.starts_with("ATOM  ")
        && line.get(12..16) == Some(" CA ")
        && matches!(alternate, Some(" " | "A"))
}

/// Parses an atom's coordinates from PDB columns 31-38 (x), 39-46 (y) and 47-54 (z).
fn parse_position(line: &str) -> Option<Vec3> {
    let mut coordinates = [0.0; 3];
    for (axis, value) in coordinates.iter_mut().enumerate() {
        let number: f64 = line.get(30 + 8 * axis..38 + 8 * axis)?.trim().parse().ok()?;
        *value = Some(number).filter(|n| n.is_finite())?;
    }
    Some(coordinates)
}

/// Minimum distance between consecutive C-alpha atoms, in angstrom. They are 3.8 apart in a trans
/// peptide and 2.9 in a cis peptide. The limits allow both, with a margin for poor structures.
const BOND_LENGTH_MIN: f64 = 2.4;
/// Maximum distance between consecutive C-alpha atoms. A missing residue leaves a gap of at least
/// five angstrom.
const BOND_LENGTH_MAX: f64 = 4.6;
