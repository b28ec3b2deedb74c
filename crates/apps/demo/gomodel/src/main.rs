//! The program that Muster's demo runs: Langevin dynamics of a C-alpha structure-based protein
//! model.
//!
//! Each invocation advances one replica. It reads the native structure and a state, integrates,
//! writes the next state, and prints one line of JSON. The program is independent of Muster and of
//! replica exchange.
//!
//! It uses reduced units: energy in eps (the depth of one native contact) and length in angstrom,
//! with the bead mass and Boltzmann's constant set to 1. Temperature is therefore in eps, and time
//! in angstrom * sqrt(mass / eps).
//!
//! It uses only the standard library, so plain `rustc` can compile this file. The same build, input
//! and seed produce identical output.

mod cli;
mod field;
mod langevin;
mod measure;
mod native;
mod random;
mod state;
mod trouble;
mod vector;

use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    cli::run(arguments)
}

#[cfg(test)]
mod tests;
