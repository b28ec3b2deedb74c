//! Tests how a round reads its tasks' outcomes. An `Answer` is the JSON that the program prints.

use std::sync::Arc;

use muster_proto::outcome::{CapturedStream, Failure, ResourceUsage};
use muster_proto::task::{FileRef, OutputLocation};
use muster_proto::{Digest, Epoch, RelPath};

use super::*;

#[test]
fn answer_parses_only_valid_program_output() {
    let line = br#"{"energy":-81.25,"energy_mean":-80,"contacts":0.97,"rmsd":0.8,"steps":5000,"temperature":0.55}"#;
    let answer = Answer { energy: -81.25, contacts: 0.97 };
    assert_eq!(Answer::parse(line), Some(answer));
    for invalid in ["", "{}", "energy", "{\"energy\":null,\"contacts\":1}"] {
        assert_eq!(Answer::parse(invalid.as_bytes()), None, "{invalid}");
    }
}

#[test]
fn successful_outcome_yields_energy_and_state() {
    let outcome = outcome(Ok(()), "{\"energy\":-81.0,\"contacts\":1.0}", "");
    let (answer, state) = parse_outcome(&outcome).expect("a successful outcome can be parsed");
    assert_eq!((answer.energy, state.name.as_str()), (-81.0, "state"));
}

#[test]
fn failure_messages_contain_no_control_characters() {
    // The message quotes the last line of stderr, with `?` in place of the escape character.
    let hostile = outcome(Err(Failure::Exit(3)), "", "first\n\u{1b}[2Jno such file\n");
    assert_eq!(parse_outcome(&hostile), Err("Exit(3) on w1: ?[2Jno such file".to_owned()));
    assert_eq!(
        parse_outcome(&outcome(Ok(()), "oops", "")),
        Err("its answer cannot be read".to_owned())
    );
    let lost =
        Outcome { kind: OutcomeKind::GivenUp(Failure::LostTooOften), ..outcome(Ok(()), "", "") };
    assert_eq!(parse_outcome(&lost), Err("given up (LostTooOften)".to_owned()));
}

fn outcome(result: Result<(), Failure>, stdout: &str, stderr: &str) -> Outcome {
    let stream =
        |text: &str| CapturedStream { bytes: text.len() as u64, tail: text.into(), file: None };
    let state = ReturnedFile::new(
        RelPath::new("state").expect("a name"),
        FileRef { digest: Digest([1; 32]), bytes: 5 },
        OutputLocation::Master,
    );
    let ran = RunResult {
        result,
        worker: "w1".to_owned(),
        measured: ResourceUsage::default(),
        stdout: stream(stdout),
        stderr: stream(stderr),
        outputs: vec![state],
        interruption: None,
        site: None,
        basis: muster_proto::task::Basis::default(),
        ran_in_bash: false,
        moves: 0,
        kind_works_here: false,
        failed_in_user_namespace: false,
        has_lost_output: false,
        output_modes: muster_proto::outcome::OutputModes::default(),
        stored_at: Default::default(),
        killed_processes: muster_proto::task::ThinVec::new(),
        dropped_files: muster_proto::task::ThinVec::new(),
        lower_limits: muster_proto::task::ThinVec::new(),
    };
    Outcome {
        task: TaskId(1),
        kind: OutcomeKind::Ran {
            attempt_no: muster_proto::AttemptNo { epoch: Epoch(1), n: 1 },
            ran: Arc::new(ran),
        },
        attempts: 1,
        site: "site-a".into(),
        output_dir: None,
        mixed_input: None,
    }
}
