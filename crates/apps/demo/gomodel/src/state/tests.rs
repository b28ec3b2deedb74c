//! Tests saving, parsing and rescaling the state of a protein simulation.

use super::*;
use crate::tests::{hairpin, shaken};

/// Returns a slightly perturbed chain of 17 beads (one per residue) at temperature 0.7.
fn state() -> State {
    let mut random = Random::seeded(9, 0);
    let mut state = State::native(&hairpin(), 0.7, &mut random);
    state.beads = shaken(&state.beads, 1.0, 4);
    state.steps = 5000;
    state
}

/// Parses `text` as the file `s`. A valid file has four header lines and one line per bead.
fn parse(text: &str) -> Result<State, String> {
    State::parse(text, Path::new("s"), 17).map_err(|error| error.to_string())
}

#[test]
fn state_round_trips_exactly() {
    let mut state = state();
    state.beads[0] = [f64::MIN_POSITIVE, -0.0, 1e300];
    let read = parse(&state.text()).unwrap();
    let bits = |state: &State| {
        state.beads.iter().chain(&state.velocities).flatten().map(|x| x.to_bits()).collect()
    };
    let written_bits: Vec<u64> = bits(&state);
    let read_bits: Vec<u64> = bits(&read);
    assert_eq!(written_bits, read_bits);
    assert_eq!(read, state);
    assert_eq!(read.text(), state.text());
}

#[test]
fn parse_errors_name_the_problem_and_line() {
    let text = state().text();
    let error_for = |damaged: &str| parse(damaged).unwrap_err();
    assert_eq!(error_for(""), "s line 1: gomodel state 1 should stand here");
    assert_eq!(
        error_for(&text.replace("state 1", "state 2")),
        "s line 1: gomodel state 1 should stand here"
    );
    assert_eq!(
        error_for(&text.replace("steps 5000", "steps -1")),
        "s line 2: steps and a count should stand here"
    );
    let cold = text.replace("temperature 0.7", "temperature 0");
    assert_eq!(error_for(&cold), "s line 3: temperature and a number above 0 should stand here");
    let longer = text.replace("beads 17", "beads 4000000000");
    assert_eq!(
        error_for(&longer),
        "s is a state of 4000000000 beads, but the native structure has 17"
    );
    let truncated: String = text.lines().take(10).map(|line| format!("{line}\n")).collect();
    assert_eq!(error_for(&truncated), "s line 11: six numbers should stand here");
    assert_eq!(
        error_for(&format!("{text}1 2 3\n")),
        "s line 22: the end of the file should stand here"
    );
    let infinite = format!("{}\n", text.trim_end().rsplit_once(' ').unwrap().0.to_owned() + " inf");
    assert_eq!(error_for(&infinite), "s line 21: six numbers should stand here");
}

#[test]
fn changing_temperature_rescales_kinetic_energy() {
    let mut state = state();
    let kinetic = |state: &State| state.velocities.iter().flatten().map(|v| v * v).sum::<f64>();
    let before = kinetic(&state);
    state.move_to(1.4);
    assert!((kinetic(&state) / before - 2.0).abs() < 1e-12);
    assert_eq!(state.temperature, 1.4);
    let rescaled = state.clone();
    state.move_to(1.4);
    assert_eq!(state, rescaled, "moving to the same temperature changes nothing");
}

#[test]
fn writing_a_state_leaves_no_temporary_file() {
    let folder = std::env::temp_dir().join(format!("gomodel-state-{}", std::process::id()));
    fs::create_dir_all(&folder).unwrap();
    let path = folder.join("out.state");
    state().write(&path).unwrap();
    assert_eq!(State::read(&path, 17).unwrap(), state());
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
    let error = state().write(&folder.join("no/such/place")).unwrap_err();
    assert!(matches!(error, Trouble::Write { .. }));
    fs::remove_dir_all(&folder).unwrap();
}
