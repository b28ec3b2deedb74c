//! Safety checks for the standby chaos tests. They compare disks and acknowledgements with the
//! history of all acknowledged records.

use super::disk::{Disk, Record};

/// The name of a violated check, and a description of the violation.
pub(super) type Finding = (&'static str, String);

/// The acknowledged records, and the latest primary.
#[derive(Debug, Default)]
pub(super) struct History {
    pub acknowledged: Vec<Record>,
    /// The latest primary's process ID, and the journal that it started with.
    latest_primary: (u64, Vec<Record>),
}

impl History {
    /// Records the start of a primary. Checks that the primary's disk has every acknowledged
    /// record, and every file that the journal references.
    pub fn start_primary(&mut self, process: u64, disk: &Disk) -> Result<(), Finding> {
        self.check_disk("nothing_lost", disk)?;
        self.latest_primary = (process, disk.journal.clone());
        Ok(())
    }

    /// Records that a process has acknowledged the record at `index`. Fails if a different record
    /// was already acknowledged at that index.
    ///
    /// After a takeover, the old primary may keep running for a while. It may only acknowledge
    /// records that the new primary started with, because any other record is lost.
    pub fn acknowledge(
        &mut self,
        process: u64,
        index: usize,
        record: Record,
    ) -> Result<(), Finding> {
        let (latest_process, initial_journal) = &self.latest_primary;
        let matches_history = self.acknowledged.get(index).is_none_or(|earlier| *earlier == record);
        if !matches_history
            || process != *latest_process && initial_journal.get(index) != Some(&record)
        {
            return Err((
                "one_primary",
                format!("two masters acknowledge: the successor lacks record {}", index + 1),
            ));
        }
        if index == self.acknowledged.len() {
            self.acknowledged.push(record);
        }
        Ok(())
    }

    /// Checks that a disk has every acknowledged record, and every file that its journal
    /// references. This must hold for the primary, and for the standby that the catalog lists as in
    /// sync. `check_name` labels the finding if a record is missing.
    pub fn check_disk(&self, check_name: &'static str, disk: &Disk) -> Result<(), Finding> {
        if !disk.journal.starts_with(&self.acknowledged) {
            let on_disk = disk.journal.len();
            let acknowledged = self.acknowledged.len();
            return Err((
                check_name,
                format!(
                    "a disk with {on_disk} records lacks some of the {acknowledged} that were acknowledged"
                ),
            ));
        }
        disk.missing_file().map_or(Ok(()), |file| {
            Err(("files", format!("a disk lacks file {file}, which its journal names")))
        })
    }
}
