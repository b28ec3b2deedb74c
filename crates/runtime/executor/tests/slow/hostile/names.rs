//! Tests that malicious file names are either rejected during decoding or stay inside the sandbox.

use muster_proto::InvalidPath;
use muster_proto::limits::{PART_BYTES_MAX, PATH_BYTES_MAX};

use super::*;

#[test]
fn hostile_name_is_rejected_or_stays_in_sandbox() {
    let mut fixture = Fixture::new("name");
    let rejected = rejected_names();
    for (case, name, reason) in &rejected {
        assert_eq!(RelPath::new(name), Err(*reason), "{case}");
        assert_eq!(decodes(name.as_bytes()), [false; 2], "{case}");
    }
    assert_eq!(decodes(b"a\xff\xfe"), [false; 2], "{NON_UTF8_CASE}");
    assert_eq!(decodes(b"plain"), [true; 2], "a valid name");
    let long_part = "x".repeat(PART_BYTES_MAX);
    let accepted = accepted_names(&long_part);
    for &(case, name) in &accepted {
        // The name is both input and output. The script checks that the sandbox holds exactly one
        // file, and touches it so that it counts as written.
        let mut execution = fixture.build_execution(
            "[ \"$(find . -type f | wc -l)\" = 1 ] && find . -type f -exec touch {} +",
            &[name],
        );
        execution.inputs = vec![fixture.world.input(name, "contents")];
        let finished = fixture.supervisor.run(&execution);
        assert_eq!(finished.reason, ExitReason::Exited(0), "{case}: {}", text(&finished.stderr));
        let [output] = &finished.outputs[..] else {
            panic!("{case}: {finished:?}");
        };
        assert_eq!((output.name.as_str(), output.file), (name, execution.inputs[0].file), "{case}");
        fixture.assert_intact_after(case, &[]);
    }
    fixture.close();
    let rejected = rejected.iter().map(|(case, ..)| *case);
    let accepted = accepted.iter().map(|(case, _)| *case);
    assert_listed("name", rejected.chain([NON_UTF8_CASE]).chain(accepted));
}

const NON_UTF8_CASE: &str = "name/not-text";

/// Returns invalid file names as (case name, file name, expected error).
fn rejected_names() -> Vec<(&'static str, String, InvalidPath)> {
    let parts = |count: usize| vec!["abc"; count].join("/");
    let long = parts(PATH_BYTES_MAX / 4 + 1);
    [
        ("name/empty", "", InvalidPath::Empty),
        ("name/slash", "/", InvalidPath::Absolute),
        ("name/absolute", "/etc/passwd", InvalidPath::Absolute),
        ("name/two-slashes", "//etc/passwd", InvalidPath::Absolute),
        ("name/dot", ".", InvalidPath::Component),
        ("name/dots", "..", InvalidPath::Component),
        ("name/up", "../precious", InvalidPath::Component),
        ("name/up-inside", "a/../../precious", InvalidPath::Component),
        ("name/up-at-the-end", "a/..", InvalidPath::Component),
        ("name/sibling-prefix", "../box-of-another/x", InvalidPath::Component),
        ("name/pattern-up", "*/../../*", InvalidPath::Component),
        ("name/dot-inside", "a/./b", InvalidPath::Component),
        ("name/empty-component", "a//b", InvalidPath::Component),
        ("name/slash-at-the-end", "a/", InvalidPath::Component),
        ("name/nul", "a\0/../b", InvalidPath::Control),
        ("name/newline", "a\nb", InvalidPath::Control),
        ("name/escape", "\u{1b}[2J\u{1b}]0;x\u{7}", InvalidPath::Control),
        ("name/delete", "a\u{7f}", InvalidPath::Control),
        ("name/c1-control", "\u{9b}2J", InvalidPath::Control),
        ("name/long-component", &"x".repeat(PART_BYTES_MAX + 1), InvalidPath::LongPart),
        ("name/long", &long, InvalidPath::Long),
    ]
    .map(|(case, name, reason)| (case, name.to_owned(), reason))
    .into()
}

/// Returns file names that look dangerous but are valid, as (case name, file name).
fn accepted_names(long_part: &str) -> [(&'static str, &str); 12] {
    [
        ("name/leading-dash", "-rf"),
        ("name/backslashes", "..\\..\\precious"),
        ("name/fullwidth-dots", "\u{ff0e}\u{ff0e}/precious"),
        ("name/two-dot-leader", "\u{2025}/precious"),
        ("name/division-slash", "..\u{2215}precious"),
        ("name/percent-encoded", "%2e%2e%2fprecious"),
        ("name/three-dots", ".../precious"),
        ("name/home", "~/precious"),
        ("name/variable", "$PROTECTED;`id`"),
        ("name/pattern-characters", "[*?]"),
        ("name/right-to-left", "\u{202e}txt.sh"),
        ("name/longest-component", long_part),
    ]
}

/// Returns whether decoding accepts this name in an `InputFile`, and in an `OutputFile`.
fn decodes(name: &[u8]) -> [bool; 2] {
    // The name is the first field of both types, and zeros are valid for all other fields.
    let mut bytes = postcard::to_vec(name).expect("bytes can be encoded");
    bytes.extend([0; 64]);
    [
        postcard::from_bytes::<InputFile>(&bytes).is_ok(),
        postcard::from_bytes::<OutputFile>(&bytes).is_ok(),
    ]
}
