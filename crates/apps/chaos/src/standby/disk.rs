//! Journal records and disks for the standby chaos tests, which use a simplified model of the
//! master.

use std::collections::BTreeSet;

use muster_proto::{CopyId, Digest, Epoch, Lsn, MirrorId};

/// A journal record. Its random `id` makes it unique within a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub id: u64,
    pub fact: RecordKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordKind {
    /// A starting master has opened the journal. The epoch increases with each start.
    Opened(Epoch),
    /// Names a file, by number, that must now be kept. Models a submit or a task result.
    Names(u8),
    /// Releases a file, which may now be deleted. Models an output's delivery to the user.
    Releases(u8),
}

impl Record {
    /// Packs the record into 128 bits: the ID (64), a tag for the kind (32) and its value (32).
    pub fn encode(self) -> Vec<u8> {
        let (tag, value) = match self.fact {
            RecordKind::Opened(epoch) => (0, epoch.0),
            RecordKind::Names(file) => (1, file.into()),
            RecordKind::Releases(file) => (2, file.into()),
        };
        ((u128::from(self.id) << 64) | (tag << 32) | u128::from(value)).to_le_bytes().to_vec()
    }

    pub fn decode(bytes: &[u8]) -> Record {
        let packed = u128::from_le_bytes(bytes.try_into().expect("an encoded record has 16 bytes"));
        let kind = match (packed >> 32) as u32 {
            0 => RecordKind::Opened(Epoch(packed as u32)),
            1 => RecordKind::Names(packed as u8),
            _ => RecordKind::Releases(packed as u8),
        };
        Record { id: (packed >> 64) as u64, fact: kind }
    }
}

pub(super) fn digest_of(file: u8) -> Digest {
    Digest([file; 32])
}

/// The replication role that is stored on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// A primary without a standby.
    Alone,
    /// A primary with a standby.
    Paired,
    /// A standby's copy of the primary's state.
    Mirror(MirrorId),
}

/// The state of a host that survives a crash.
#[derive(Clone, Debug)]
pub(super) struct Disk {
    pub id: CopyId,
    pub role: Role,
    pub journal: Vec<Record>,
    pub files: BTreeSet<Digest>,
}

impl Disk {
    pub fn empty(id: CopyId) -> Disk {
        Disk { id, role: Role::Alone, journal: Vec::new(), files: BTreeSet::new() }
    }

    /// Returns the log sequence number of the journal's last record, counting from 1.
    pub fn last_lsn(&self) -> Lsn {
        Lsn(self.journal.len() as u64)
    }

    pub fn epoch(&self) -> Epoch {
        let latest = self.journal.iter().rev().find_map(|record| match record.fact {
            RecordKind::Opened(epoch) => Some(epoch),
            RecordKind::Names(_) | RecordKind::Releases(_) => None,
        });
        latest.unwrap_or_default()
    }

    /// Returns a file that the journal needs and the disk lacks.
    pub fn missing_file(&self) -> Option<u8> {
        (0..FILE_COUNT).find(|file| {
            !self.files.contains(&digest_of(*file)) && is_needed(self.journal.iter(), *file)
        })
    }
}

/// Returns whether the records still reference a file, that is, no release follows its last
/// reference.
pub(super) fn is_needed<'a>(
    records: impl DoubleEndedIterator<Item = &'a Record>,
    file: u8,
) -> bool {
    let mentions_file =
        |kind: &RecordKind| *kind == RecordKind::Names(file) || *kind == RecordKind::Releases(file);
    records.rev().map(|record| record.fact).find(mentions_file) == Some(RecordKind::Names(file))
}

/// The number of distinct files. It is small, so that a deleted file is soon referenced again.
pub(super) const FILE_COUNT: u8 = 6;
