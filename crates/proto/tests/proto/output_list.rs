//! Tests how `RunResult` is encoded. It has three lists: returned files, files that were dropped
//! with the sandbox, and `ulimit` values that were lower on the worker than for the user. On the
//! wire, they form a single list of `OutputEntry` values.
//!
//! `Draw` generates random values from a seed.

use muster_proto::outcome::output_list::{EntryKind, OutputEntry, join, split};
use muster_proto::outcome::{
    DropReason, DroppedFile, LowerLimit, ProcessLimit, ReturnedFile, RunResult,
};
use muster_proto::task::{FileRef, OutputFile, OutputLocation, OutputNeed, ReturnWhen};
use muster_proto::{Digest, RelPath, tagged};
use proptest::prelude::*;

use crate::draw::Draw;

proptest! {
    #![proptest_config(crate::proptest_config_with(300))]

    #[test]
    fn a_result_is_decoded_as_it_was_encoded(seed: u64) {
        let ran = RunResult::clone(&Draw::new(seed).run_result());
        prop_assert_eq!(tagged::read(&bytes_of(&ran)), Ok(ran));
    }

    #[test]
    fn entries_are_decoded_in_any_order(seed: u64) {
        let entries = Draw::new(seed).output_entries();
        let empty = RunResult::without_run("node7".to_owned(), Ok(()));
        let mut old = bytes_of(&empty);
        // The encoding ends with two empty lists, the outputs and the tagged fields. Replace them
        // with the random entries and an empty field list.
        old.truncate(old.len() - 2);
        old.extend(bytes_of(&(&entries, 0u8)));

        let ran: RunResult = tagged::read(&old).expect("the result decodes");

        let mut files = ran.outputs.iter();
        let mut dropped = ran.dropped_files.iter();
        let mut limits = ran.lower_limits.iter();
        for entry in &entries {
            // The entry of a limit stores its value in the field for the file's size.
            let name = entry.name.clone();
            let bytes = entry.file.bytes;
            if entry.kind == EntryKind::LowerLimit {
                prop_assert_eq!(limits.next().map(|limit| limit.value), Some(bytes));
            } else if let Some(reason) = drop_reason(entry.kind) {
                prop_assert_eq!(dropped.next(), Some(&DroppedFile { name, bytes, reason }));
            } else {
                prop_assert_eq!(files.next(), Some(&returned_file(entry)));
            }
        }
        prop_assert_eq!(ran.listed_count(), entries.len());
    }
}

#[test]
fn limits_keep_their_stored_names() {
    let names = [
        (ProcessLimit::CpuSeconds, "seconds of CPU time"),
        (ProcessLimit::FileBytes, "bytes of a file"),
        (ProcessLimit::DataBytes, "bytes of data"),
        (ProcessLimit::StackBytes, "bytes of the stack"),
        (ProcessLimit::CoreDumpBytes, "bytes of a core dump"),
        (ProcessLimit::Processes, "processes"),
        (ProcessLimit::OpenFiles, "open files"),
        (ProcessLimit::LockedBytes, "bytes of locked memory"),
        (ProcessLimit::AddressSpaceBytes, "bytes of address space"),
        (ProcessLimit::Other(path("pending signals")), "pending signals"),
    ];
    for (kind, name) in names {
        let limits = [LowerLimit { kind, value: 1_024 }];
        let entry = OutputEntry {
            name: path(name),
            file: FileRef { digest: Digest([0; 32]), bytes: 1_024 },
            executable: false,
            kind: EntryKind::LowerLimit,
        };
        let bytes = bytes_of(&join(&[], &[], &limits));
        assert_eq!(bytes, bytes_of(&vec![&entry]));
        assert_eq!(split(vec![entry]).lower_limits[..], limits);
    }
}

#[test]
fn declared_output_accepts_only_location_entry_kinds() {
    let encode_declaration =
        |kind| bytes_of(&(path("out"), OutputNeed::Required, ReturnWhen::Always, kind));
    let location = |kind| {
        tagged::read::<OutputFile>(&encode_declaration(kind)).map(|output| output.location).ok()
    };
    assert_eq!(location(EntryKind::Master), Some(OutputLocation::Master));
    assert_eq!(location(EntryKind::Site), Some(OutputLocation::Site));
    assert_eq!(location(EntryKind::LowerLimit), None);
}

#[test]
fn a_returned_file_takes_no_more_memory_than_its_entry() {
    assert!(size_of::<ReturnedFile>() <= size_of::<OutputEntry>());
}

fn drop_reason(kind: EntryKind) -> Option<DropReason> {
    let unnamed = (kind == EntryKind::Unnamed).then_some(DropReason::Unnamed);
    unnamed.or((kind == EntryKind::Special).then_some(DropReason::Special))
}

/// Returns the `ReturnedFile` that `entry` should decode to.
fn returned_file(entry: &OutputEntry) -> ReturnedFile {
    let file_at = |location| ReturnedFile::new(entry.name.clone(), entry.file, location);
    let archive = ReturnedFile::archive(entry.name.clone(), entry.file);
    let unchanged = |file| ReturnedFile { is_unchanged: true, ..file };
    let file = match entry.kind {
        EntryKind::Master => file_at(OutputLocation::Master),
        EntryKind::Site => file_at(OutputLocation::Site),
        EntryKind::Attributed(attributes) => {
            file_at(OutputLocation::Master).with_attributes(attributes)
        }
        EntryKind::AttributedAtSite(attributes) => {
            file_at(OutputLocation::Site).with_attributes(attributes)
        }
        EntryKind::Unchanged(attributes) => {
            unchanged(file_at(OutputLocation::Master).with_attributes(attributes))
        }
        EntryKind::Direct(attributes, number) => ReturnedFile {
            direct_number: std::num::NonZeroU64::new(number),
            ..file_at(OutputLocation::Master).with_attributes(attributes)
        },
        EntryKind::Packed => archive,
        EntryKind::UnchangedPack => unchanged(archive),
        EntryKind::Unnamed | EntryKind::Special | EntryKind::LowerLimit => {
            panic!("not a returned file")
        }
    };
    ReturnedFile { executable: entry.executable, ..file }
}

fn path(name: &str) -> RelPath {
    RelPath::new(name).expect("a good path")
}

fn bytes_of(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("our own values serialize")
}
