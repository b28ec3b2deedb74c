//! Tests that a journal recovers if its disk fills up during a compaction. The compaction's copy of
//! the records takes up space, which must be freed so that commits can succeed again.

use std::time::Duration;

use muster_proto::machine::InvalidRecord;
use muster_testkit::SmallDisk;

use super::*;
use crate::daemon::state::open_journal;
use crate::driver::journal_writer::JournalWriter;

#[tokio::test]
async fn m6_a_failed_commit_frees_the_space_of_an_unfinished_compaction() {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = temp_dir.path().join("disk");
    let Some(disk) = SmallDisk::mount_or_skip(dir.clone(), 64) else {
        return;
    };
    let journal = open_journal::<Block>(&dir).unwrap().migration.finish().unwrap();
    let mut journal = CompactingJournal::<AllBlocks>::new(journal, None);
    for number in 0..OLD_BLOCKS {
        journal.append(&vec![number; BLOCK_BYTES]);
        journal.commit().unwrap();
    }
    assert!(journal.maintain(), "a compaction begins");
    while !journal.compaction_thread.as_ref().unwrap().is_finished() {
        thread::yield_now();
    }
    // The copy is written, but does not replace the old records until `maintain` is called again.
    disk.fill();
    let next = Lsn(journal.durable().0 + 1);
    let backend = LateCompaction { journal, has_commit_failed: false };
    let mut writer = JournalWriter::start(Box::new(backend), next, None).unwrap();

    (OLD_BLOCKS..ALL_BLOCKS).for_each(|number| writer.record(&Block(number)));
    writer.flush().unwrap();
    let mut errors = Vec::new();
    while !writer.is_durable() {
        let changed = tokio::time::timeout(Duration::from_secs(60), writer.changed()).await;
        changed.expect("the journal writer makes progress within a minute").unwrap();
        errors.extend(writer.state().error);
    }
    writer.close().await;

    assert!(!errors.is_empty(), "at least one commit fails on the full disk");
    let stored = open_journal::<Block>(&dir).unwrap().events;
    assert_eq!(stored, Vec::from_iter((0..ALL_BLOCKS).map(Block)));
}

const BLOCK_BYTES: usize = 256 << 10;
/// Number of blocks written before the disk fills up. The unfinished compaction holds a copy of
/// these blocks, and deleting that copy frees enough space for the remaining blocks.
const OLD_BLOCKS: u8 = 64;
const ALL_BLOCKS: u8 = OLD_BLOCKS + 24;

/// A large record that consists of one repeated byte.
#[derive(Clone, Debug, PartialEq)]
struct Block(u8);

impl muster_migrate::journal::StoredRecord for Block {
    type Context = ();
}

impl Record for Block {
    fn encode(&self, buffer: &mut Vec<u8>) {
        buffer.extend(vec![self.0; BLOCK_BYTES]);
    }

    fn decode(bytes: &[u8]) -> Result<Block, InvalidRecord> {
        Ok(Block(bytes[0]))
    }
}

/// A state that needs every record, so a compaction writes a full copy of the journal.
#[derive(Default)]
struct AllBlocks(Vec<Block>);

impl RecordedState for AllBlocks {
    type Record = Block;

    fn apply(&mut self, block: &Block) {
        self.0.push(block.clone());
    }

    fn to_records(&self) -> Vec<Block> {
        self.0.clone()
    }
}

/// A journal that does not finish its compaction until a commit has failed.
struct LateCompaction {
    journal: CompactingJournal<AllBlocks>,
    has_commit_failed: bool,
}

impl JournalBackend for LateCompaction {
    fn dir(&self) -> &std::path::Path {
        ".".as_ref()
    }

    fn append(&mut self, record: &[u8]) {
        self.journal.append(record);
    }

    fn commit(&mut self) -> Result<(), String> {
        let result = self.journal.commit();
        self.has_commit_failed = result.is_err();
        result
    }

    fn rewrite(&mut self, records: Vec<Vec<u8>>) -> Result<Lsn, String> {
        self.journal.rewrite(records)
    }

    fn maintain(&mut self) -> bool {
        self.has_commit_failed && self.journal.maintain()
    }
}
