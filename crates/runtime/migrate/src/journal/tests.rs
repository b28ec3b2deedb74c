//! Converts tasks and outcomes that use every variant of the schemas 2 to 7.
//!
//! The files in `tests/records/frames` are messages of release 0.2 and its predecessors, which
//! encoded these values in the same way as their journals.

use std::path::Path;
use std::sync::Arc;

use muster_proto::{tagged, task as model};
use muster_testkit::golden::{assert_golden, read_hex};

use super::outcome::{Outcome, read_measurements};
use super::task::{TaskBody, Template};

#[test]
fn tasks_keep_their_settings() {
    for schema in [2, 3, 4] {
        let (_, _, template, tasks): (u64, u64, Template, Vec<TaskBody>) =
            tagged::read(&payload("submit", schema)).unwrap();
        let template = Arc::<model::Template>::from(template);
        let tasks = Vec::from_iter(tasks.into_iter().map(model::TaskBody::from));
        assert_converted("submit", schema, &(template, tasks));
    }
}

#[test]
fn outcomes_keep_their_results_and_measurements() {
    for schema in [2, 4, 6, 7] {
        let payload = payload("outcomes", schema);
        let ((mut outcomes, _), rest): ((Vec<Outcome>, u64), _) = tagged::take(&payload).unwrap();
        let results = outcomes.iter_mut().filter_map(Outcome::result_mut);
        read_measurements(schema, rest, results).unwrap();
        let outcomes = outcomes.into_iter().map(muster_proto::outcome::Outcome::from);
        assert_converted("outcomes", schema, &Vec::from_iter(outcomes));
    }
}

fn payload(name: &str, schema: u16) -> Vec<u8> {
    let path = format!("tests/records/frames/{name}.{schema}.hex");
    read_hex(&Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).split_off(HEADER_BYTES)
}

fn assert_converted(name: &str, schema: u16, value: &impl serde::Serialize) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join(format!("tests/golden/{name}-from-{schema}.json"));
    let json = serde_json::to_string(value).unwrap() + "\n";
    assert_golden(&path, &json, "the conversion of stored data has changed");
}

/// The length of a message's header.
const HEADER_BYTES: usize = 8;
