//! Protein structures shared by the unit tests, and tests for PDB parsing and random numbers.

use std::path::Path;

use crate::native;
use crate::random::Random;
use crate::vector::Vec3;

/// The PDB file of ubiquitin, the protein that the demo simulates.
pub const UBIQUITIN: &str = include_str!("../data/ubiquitin-ca.pdb");

/// Returns the positions of all 76 residues of ubiquitin.
pub fn ubiquitin() -> Vec<Vec3> {
    native::parse(UBIQUITIN, Path::new("ubiquitin-ca.pdb")).unwrap()
}

/// Returns ubiquitin's first hairpin, residues 1 to 17: a small fold that is quick to sample.
pub fn hairpin() -> Vec<Vec3> {
    ubiquitin()[..17].to_vec()
}

/// Adds Gaussian noise with a standard deviation of `sigma` angstrom to every coordinate.
pub fn shaken(beads: &[Vec3], sigma: f64, seed: u64) -> Vec<Vec3> {
    let mut random = Random::seeded(seed, 0);
    beads.iter().map(|bead| bead.map(|x| x + sigma * random.normal())).collect()
}

#[test]
fn chain_gap_error_names_the_atoms() {
    let with_gap: String = UBIQUITIN
        .lines()
        .filter(|line| !line.contains("ILE A  30"))
        .map(|l| format!("{l}\n"))
        .collect();
    let error = native::parse(&with_gap, Path::new("holed.pdb")).unwrap_err();
    assert_eq!(
        error.to_string(),
        "holed.pdb: CA atoms 29 and 30 are 5.42 angstrom apart, so they are not neighbours in one chain"
    );
}

#[test]
fn a_record_without_coordinates_is_refused_with_its_line() {
    let bad = UBIQUITIN.replace("  26.266", "  26,266");
    let error = native::parse(&bad, Path::new("bad.pdb")).unwrap_err();
    assert_eq!(
        error.to_string(),
        "bad.pdb line 14: a CA record needs three numbers in columns 31 to 54"
    );
}

#[test]
fn non_pdb_file_is_rejected() {
    let error = native::parse("once upon a time\n", Path::new("tale.txt")).unwrap_err();
    assert_eq!(error.to_string(), "tale.txt has 0 CA atoms; this model takes 4 to 2000");
}

#[test]
fn normal_deviates_are_standard_and_streams_differ() {
    let mut random = Random::seeded(7, 0);
    let samples: Vec<f64> = (0..100_000).map(|_| random.normal()).collect();
    let mean = samples.iter().sum::<f64>() / 1e5;
    let variance = samples.iter().map(|x| x * x).sum::<f64>() / 1e5;
    let fourth_moment = samples.iter().map(|x| x.powi(4)).sum::<f64>() / 1e5;
    assert!(mean.abs() < 0.01, "{mean}");
    assert!((variance - 1.0).abs() < 0.02, "{variance}");
    assert!((fourth_moment - 3.0).abs() < 0.1, "{fourth_moment}");
    assert_ne!(Random::seeded(7, 0).normal(), Random::seeded(7, 1).normal());
    assert_ne!(Random::seeded(7, 0).normal(), Random::seeded(8, 0).normal());
}
