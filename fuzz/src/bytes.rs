//! Fuzz targets for Muster's binary formats: network frames and journals.

use std::fmt::Debug;
use std::fs;
use std::path::Path;

use muster_proto::machine::Record;
use muster_proto::wire::{Frame, Header};
use muster_store::journal::{Journal, Limits};

/// Checks that a frame is either rejected or round-trips.
pub fn frames(input: &[u8]) {
    if let Some(frame) = decode_frame(input) {
        let mut bytes = Vec::new();
        frame.encode(&mut bytes);
        assert_eq!(decode_frame(&bytes), Some(frame));
    }
}

/// Decodes everything after the header as the payload, so that mutated inputs need no valid length
/// field.
fn decode_frame(input: &[u8]) -> Option<Frame> {
    let (header, payload) = input.split_first_chunk()?;
    let header = Header { bytes: payload.len().try_into().ok()?, ..Header::read(*header).ok()? };
    Frame::decode(header, payload).ok()
}

/// Checks that a journal record is either rejected or round-trips, as it must when a journal is
/// compacted.
pub fn records(input: &[u8]) {
    record::<muster_master::MasterEvent>(input);
    record::<muster_foreman::SpoolEvent>(input);
    record::<muster_catalog::CatalogRecord>(input);
}

fn record<R: Record + Debug + PartialEq>(input: &[u8]) {
    if let Ok(record) = R::decode(input) {
        let mut bytes = Vec::new();
        record.encode(&mut bytes);
        assert_eq!(R::decode(&bytes).ok(), Some(record));
    }
}

/// Checks that a corrupted journal either fails to open, or yields a prefix of its records and
/// accepts new ones.
///
/// The first line of the input describes the corruptions, five bytes each. Each further line is a
/// record.
pub fn journal(input: &[u8]) {
    let mut lines = input.split(|byte| *byte == b'\n');
    let corruptions = lines.next().unwrap_or_default();
    let written: Vec<Vec<u8>> = lines.take(RECORDS_MAX).map(Vec::from).collect();
    let directory = tempfile::tempdir().expect("a directory");
    let (mut journal, _) = open(directory.path()).expect("a new journal");
    for record in &written {
        journal.append(record);
        // Let the input decide which records share a commit.
        if record.len() % 2 == 0 {
            journal.commit().expect("a commit");
        }
    }
    journal.commit().expect("a commit");
    drop(journal);
    for corruption in corruptions.as_chunks().0.iter().take(CORRUPTIONS_MAX) {
        corrupt_file(directory.path(), *corruption);
    }

    let Some((mut journal, mut recovered)) = open(directory.path()) else {
        return;
    };

    assert!(written.starts_with(&recovered), "{recovered:?}");
    journal.append(b"more");
    journal.commit().expect("a commit after the recovery");
    drop(journal);
    recovered.push(b"more".to_vec());
    assert_eq!(open(directory.path()).map(|(_, all)| all), Some(recovered));
}

fn open(directory: &Path) -> Option<(Journal, Vec<Vec<u8>>)> {
    let mut records = Vec::new();
    let limits = Limits { segment_bytes: 256 };
    let result = Journal::open(directory, limits, |_, record| records.push(record.to_vec()));
    Some((result.ok()?.0, records))
}

/// Corrupts one file of a journal. `file` selects the file, and `kind` the type of damage. `low`
/// and `high` form the byte offset. `value` is the length of the damaged range, or the bits to
/// flip.
fn corrupt_file(directory: &Path, [file, kind, low, high, value]: [u8; 5]) {
    let entries = fs::read_dir(directory).expect("a directory");
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("an entry").path()).collect();
    paths.sort();
    let path = &paths[usize::from(file) % paths.len()];
    let mut bytes = fs::read(path).expect("a file");
    let offset = usize::from(u16::from_le_bytes([low, high])) % (bytes.len() + 1);
    let end = bytes.len().min(offset + usize::from(value));
    match kind % 5 {
        0 => bytes[offset..].iter_mut().take(1).for_each(|byte| *byte ^= value),
        1 => bytes.truncate(offset),
        2 => bytes[offset..end].fill(0),
        3 => drop(bytes.drain(offset..end)),
        _ => bytes.extend_from_within(offset..end),
    }
    fs::write(path, bytes).expect("a write");
}

const RECORDS_MAX: usize = 16;
const CORRUPTIONS_MAX: usize = 4;
