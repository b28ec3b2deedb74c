//! Tests that arbitrary bytes in an argument reach the command unchanged, wherever the placeholder
//! appears in a shell script.

use std::fs;

use crate::fixture::{Fixture, run_to_end, script};
use crate::rng::Rng;
use crate::wait::SOON;

/// Returns arguments made of random bytes or random shell metacharacters, and known edge cases.
fn arguments(seed: u64) -> Vec<Vec<u8>> {
    let mut rng = Rng::new(seed);
    let metacharacters = b"'\"$`\\ \n\t-{}()*?[]~!#&|;<>a%";
    let mut arguments = Vec::new();
    for _ in 0..50 {
        let length = 1 + rng.below(20);
        let mut bytes = rng.bytes(length);
        // An argument cannot contain a NUL byte.
        bytes.iter_mut().for_each(|byte| *byte = (*byte).max(1));
        let as_metacharacters =
            bytes.iter().map(|byte| metacharacters[usize::from(*byte) % metacharacters.len()]);
        arguments.push(as_metacharacters.collect());
        arguments.push(bytes);
    }
    let edge_cases = [
        "-n",
        "--",
        "{}",
        "{1}",
        "$(touch run)",
        " ",
        "\n",
        // Muster itself uses these characters, for the slot number and for an escaped byte.
        "\u{ee00}\u{ef41}",
    ];
    arguments.extend(edge_cases.map(|argument| argument.as_bytes().to_vec()));
    // Not valid UTF-8.
    arguments.push(b"caf\xe9".to_vec());
    arguments
}

#[test]
fn random_bytes_pass_through_a_shell_unchanged() {
    let fixture = Fixture::new();
    let seed = 24;
    let arguments = arguments(seed);
    let mut list = arguments.join(&0);
    list.push(0);
    fs::write(fixture.work().join("list"), &list).expect("a file");
    for placeholder in ["{}", "\"{}\"", "'{}'"] {
        // Run one task per NUL-terminated argument in `list`, and keep the outputs in order.
        let text = "$MUSTER run -q -k -0 -a list sh -c \"$SCRIPT\" > out";
        let mut command = script(&fixture, text);
        command.env("SCRIPT", format!("printf '%s\\0' {placeholder}"));
        run_to_end(command, SOON).ended_with(0);
        let written = fs::read(fixture.work().join("out")).expect("the output");
        let written: Vec<&[u8]> = written.split(|byte| *byte == 0).collect();
        assert_eq!(written[..written.len() - 1], arguments, "{placeholder}");
    }
    // The argument `$(touch run)` was not executed.
    assert!(!fixture.work().join("run").exists());
}
