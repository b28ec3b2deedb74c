//! Parses and runs the two subcommands: `step` advances a protein simulation, and `describe`
//! summarises the protein's native (folded) structure.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use crate::field::Field;
use crate::langevin::{self, Bath};
use crate::measure;
use crate::native;
use crate::random::Random;
use crate::state::State;
use crate::trouble::Trouble;

/// Runs the command in `arguments`, which excludes the program's name.
///
/// The exit status is 0 on success, 1 for bad input (with a message on stderr), and 2 for a usage
/// error.
pub fn run(arguments: Vec<OsString>) -> ExitCode {
    let output = match Command::parse(arguments) {
        Ok(Command::Help) => Ok(USAGE.to_owned()),
        Ok(Command::Step(step)) => step.run(),
        Ok(Command::Describe { native }) => describe(&native),
        Err(usage_error) => {
            eprintln!("gomodel: {usage_error}\n\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    let result = output.and_then(|line| {
        writeln!(io::stdout().lock(), "{line}").map_err(|source| Trouble::Print { source })
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("gomodel: {error}");
            ExitCode::FAILURE
        }
    }
}

enum Command {
    Help,
    Step(Step),
    Describe { native: PathBuf },
}

struct Step {
    native: PathBuf,
    state: Option<PathBuf>,
    out: PathBuf,
    temperature: f64,
    steps: u64,
    seed: u64,
}

impl Command {
    fn parse(arguments: Vec<OsString>) -> Result<Command, String> {
        let mut arguments = arguments.into_iter();
        let Some(subcommand) = arguments.next() else {
            return Err("a command is missing".to_owned());
        };
        let rest: Vec<OsString> = arguments.collect();
        match subcommand.to_string_lossy().as_ref() {
            "-h" | "--help" | "help" => Ok(Command::Help),
            "step" => Step::parse(Flags::parse(rest, &STEP_FLAGS)?).map(Command::Step),
            "describe" => {
                let mut flags = Flags::parse(rest, &["--native"])?;
                Ok(Command::Describe { native: flags.require("--native")?.into() })
            }
            other => Err(format!("there is no command {other}")),
        }
    }
}

impl Step {
    fn parse(mut flags: Flags) -> Result<Step, String> {
        Ok(Step {
            native: flags.require("--native")?.into(),
            state: flags.take("--state").map(PathBuf::from),
            out: flags.require("--out")?.into(),
            temperature: flags
                .number("--temperature", "a number above 0", |t: &f64| t.is_finite() && *t > 0.0)?,
            steps: flags.number("--steps", "a count from 1 to 1000000000", |n| {
                (1..=STEPS_MAX).contains(n)
            })?,
            seed: flags.number("--seed", "a whole number below 2^64", |_| true)?,
        })
    }

    fn run(&self) -> Result<String, Trouble> {
        let native = native::read(&self.native)?;
        let force_field = Field::of(&native);
        let (mut state, mut random) = self.initial_state(&native)?;
        let measurements = langevin::integrate(
            &force_field,
            Bath::at(self.temperature),
            self.steps,
            &mut state,
            &mut random,
        )?;
        state.write(&self.out)?;
        Ok(format!(
            "{{\"energy\":{},\"energy_mean\":{},\"kinetic_temperature\":{},\"contacts\":{},\"rmsd\":{},\"steps\":{},\
             \"temperature\":{}}}",
            measurements.energy,
            measurements.energy_mean,
            measurements.kinetic_temperature,
            measure::contacts_formed(force_field.contacts(), &state.beads),
            measure::rmsd(&state.beads, &native),
            self.steps,
            self.temperature,
        ))
    }

    /// Returns the initial state and the random number generator. The generator is seeded with both
    /// `--seed` and the number of completed steps. Consecutive invocations therefore get different
    /// noise from the same `--seed`.
    fn initial_state(&self, native: &[[f64; 3]]) -> Result<(State, Random), Trouble> {
        if let Some(path) = &self.state {
            let mut state = State::read(path, native.len())?;
            // Rescale the velocities if the state was saved at another temperature.
            state.move_to(self.temperature);
            let random = Random::seeded(self.seed, state.steps);
            return Ok((state, random));
        }
        let mut random = Random::seeded(self.seed, 0);
        Ok((State::native(native, self.temperature, &mut random), random))
    }
}

fn describe(path: &std::path::Path) -> Result<String, Trouble> {
    let native = native::read(path)?;
    let force_field = Field::of(&native);
    let energy = force_field.apply(&native, &mut vec![[0.0; 3]; native.len()]);
    Ok(format!(
        "{{\"residues\":{},\"bonds\":{},\"contacts\":{},\"native_energy\":{energy}}}",
        native.len(),
        force_field.bond_count(),
        force_field.contacts().len(),
    ))
}

/// A command's `--flag value` pairs. Each flag may appear only once.
struct Flags {
    pairs: Vec<(&'static str, OsString)>,
}

impl Flags {
    fn parse(arguments: Vec<OsString>, known: &[&'static str]) -> Result<Flags, String> {
        let mut pairs: Vec<(&'static str, OsString)> = Vec::new();
        let mut arguments = arguments.into_iter();
        while let Some(argument) = arguments.next() {
            let Some(flag) = known.iter().find(|flag| argument == **flag) else {
                return Err(format!("there is no flag {}", argument.to_string_lossy()));
            };
            if pairs.iter().any(|(seen, _)| seen == flag) {
                return Err(format!("{flag} is given twice"));
            }
            let value = arguments.next().ok_or_else(|| format!("{flag} needs a value"))?;
            pairs.push((flag, value));
        }
        Ok(Flags { pairs })
    }

    fn take(&mut self, flag: &str) -> Option<OsString> {
        let index = self.pairs.iter().position(|(name, _)| *name == flag)?;
        Some(self.pairs.swap_remove(index).1)
    }

    fn require(&mut self, flag: &str) -> Result<OsString, String> {
        self.take(flag).ok_or_else(|| format!("{flag} is missing"))
    }

    fn number<T: std::str::FromStr>(
        &mut self,
        flag: &str,
        expected: &str,
        is_valid: impl FnOnce(&T) -> bool,
    ) -> Result<T, String> {
        let argument = self.require(flag)?;
        let number = argument.to_str().and_then(|argument| argument.parse().ok()).filter(is_valid);
        number.ok_or_else(|| format!("{flag} {} is not {expected}", argument.to_string_lossy()))
    }
}

const STEP_FLAGS: [&str; 6] =
    ["--native", "--state", "--out", "--temperature", "--steps", "--seed"];

/// Upper limit for `--steps`. This many take hours of CPU time even for a small protein, so a
/// larger value is a mistake.
const STEPS_MAX: u64 = 1_000_000_000;

const USAGE: &str = "\
usage: gomodel step --native FILE [--state FILE] --out FILE --temperature T --steps N --seed S
       gomodel describe --native FILE

step      integrates N steps of Langevin dynamics at temperature T, writes the state and prints one line of JSON
  --native FILE       a PDB file; its CA atoms are the native structure
  --state FILE        the state to start from; without it, the native structure
  --out FILE          where the state at the end goes
  --temperature T     in units of the depth of one contact
  --steps N           steps of dynamics
  --seed S            of the noise: the same input and seed give the same bytes
describe  prints what the native structure gives: residues, bonds, contacts, energy";
