//! The simulation state that one run passes to the next, and its file format.
//!
//! The file is text, with one line for each header value and each bead (residue). Numbers
//! round-trip exactly:
//!
//! ```text
//! gomodel state 1
//! steps 5000
//! temperature 0.8
//! beads 76
//! x y z vx vy vz
//! ...
//! ```

use std::fmt::Write;
use std::fs;
use std::path::Path;

use crate::random::Random;
use crate::trouble::Trouble;
use crate::vector::{Vec3, scale};

/// Positions and velocities of all beads after some steps.
#[derive(Debug, Clone, PartialEq)]
pub struct State {
    /// Steps integrated since the start from the protein's native (folded) structure.
    pub steps: u64,
    /// The temperature at which the velocities were sampled.
    pub temperature: f64,
    /// The bead positions, in angstrom.
    pub beads: Vec<Vec3>,
    /// One velocity per bead, in the model's reduced units, sqrt(eps / mass).
    pub velocities: Vec<Vec3>,
}

impl State {
    /// Creates a state at the native structure, with Maxwell-distributed velocities at
    /// `temperature`.
    pub fn native(native: &[Vec3], temperature: f64, random: &mut Random) -> State {
        let speed = temperature.sqrt();
        let velocities = native
            .iter()
            .map(|_| scale(speed, [random.normal(), random.normal(), random.normal()]))
            .collect();
        State { steps: 0, temperature, beads: native.to_vec(), velocities }
    }

    /// Reads the state of a protein of `bead_count` beads.
    pub fn read(path: &Path, bead_count: usize) -> Result<State, Trouble> {
        let text = fs::read_to_string(path)
            .map_err(|source| Trouble::Read { path: path.into(), source })?;
        State::parse(&text, path, bead_count)
    }

    /// Writes the state file atomically.
    pub fn write(&self, path: &Path) -> Result<(), Trouble> {
        let mut temp_path = path.as_os_str().to_owned();
        temp_path.push(".part");
        let result = fs::write(&temp_path, self.text()).and_then(|()| fs::rename(&temp_path, path));
        result.map_err(|source| Trouble::Write { path: path.into(), source })
    }

    /// Rescales the velocities to a new temperature, as a replica exchange requires.
    ///
    /// Source: Sugita and Okamoto, Chem. Phys. Lett. 314:141 (1999), equation 11.
    pub fn move_to(&mut self, temperature: f64) {
        if temperature != self.temperature {
            let factor = (temperature / self.temperature).sqrt();
            self.velocities.iter_mut().for_each(|velocity| *velocity = scale(factor, *velocity));
            self.temperature = temperature;
        }
    }

    /// Returns the file's text.
    pub fn text(&self) -> String {
        let mut text = format!(
            "{HEADER}\nsteps {}\ntemperature {}\nbeads {}\n",
            self.steps,
            self.temperature,
            self.beads.len()
        );
        for ([x, y, z], [vx, vy, vz]) in self.beads.iter().zip(&self.velocities) {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{x} {y} {z} {vx} {vy} {vz}");
        }
        text
    }

    /// Parses a state file. `path` is used in error messages.
    pub fn parse(text: &str, path: &Path, bead_count: usize) -> Result<State, Trouble> {
        let mut lines = Lines { lines: text.lines(), number: 0, path };
        lines.next(HEADER, |line| (line == HEADER).then_some(()))?;
        let steps =
            lines.next("steps and a count", |line| line.strip_prefix("steps ")?.parse().ok())?;
        let temperature = lines.next("temperature and a number above 0", |line| {
            parse_finite(line.strip_prefix("temperature ")?).filter(|t| *t > 0.0)
        })?;
        let found: usize =
            lines.next("beads and a count", |line| line.strip_prefix("beads ")?.parse().ok())?;
        if found != bead_count {
            return Err(Trouble::OtherProtein { path: path.into(), found, wanted: bead_count });
        }
        let mut state = State { steps, temperature, beads: Vec::new(), velocities: Vec::new() };
        for _ in 0..bead_count {
            let [x, y, z, vx, vy, vz] = lines.next("six numbers", parse_six_numbers)?;
            state.beads.push([x, y, z]);
            state.velocities.push([vx, vy, vz]);
        }
        match lines.lines.next() {
            None => Ok(state),
            Some(_) => Err(Trouble::State {
                path: path.into(),
                line: lines.number + 1,
                wanted: "the end of the file",
            }),
        }
    }
}

/// Reads the lines of a state file, tracking line numbers for error messages.
struct Lines<'a> {
    lines: std::str::Lines<'a>,
    number: usize,
    path: &'a Path,
}

impl Lines<'_> {
    fn next<T>(
        &mut self,
        wanted: &'static str,
        read: impl FnOnce(&str) -> Option<T>,
    ) -> Result<T, Trouble> {
        self.number += 1;
        let line = self.lines.next().and_then(read);
        line.ok_or_else(|| Trouble::State { path: self.path.into(), line: self.number, wanted })
    }
}

fn parse_six_numbers(line: &str) -> Option<[f64; 6]> {
    let mut fields = line.split(' ');
    let mut numbers = [0.0; 6];
    for number in &mut numbers {
        *number = parse_finite(fields.next()?)?;
    }
    fields.next().is_none().then_some(numbers)
}

fn parse_finite(word: &str) -> Option<f64> {
    word.parse().ok().filter(|number: &f64| number.is_finite())
}

/// The first line of a state file, including the format version.
const HEADER: &str = "gomodel state 1";

#[cfg(test)]
mod tests;
