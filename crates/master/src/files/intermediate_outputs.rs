//! Tracks intermediate outputs: files that a task left at its site for other tasks to read. After
//! their readers finish, the most recently used files are kept for later readers, within the output
//! cache's limit and the site's free space.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::limits::{DISK_BLOCK_BYTES, OUTPUT_CACHE_FILES_MAX};
use muster_proto::task::FileRef;
use muster_proto::{Digest, Peer};

/// The outputs that tasks have read with `--input-from`.
#[derive(Debug, Default)]
pub(crate) struct IntermediateOutputs {
    in_use: BTreeSet<Digest>,
    /// The outputs that no task reads any more, least recently used first. The key is a sequence
    /// number that `release` assigns.
    unused: BTreeMap<u64, FileRef>,
    /// The key of each output in `unused`.
    release_numbers: BTreeMap<Digest, u64>,
    last_release_number: u64,
    unused_bytes: u64,
    /// The foremen whose disks are full.
    full_sites: BTreeSet<Peer>,
    /// Whether `take_at_full_sites` may find something new since its last call.
    needs_full_site_check: bool,
}

impl IntermediateOutputs {
    /// Notes that a task reads the output.
    pub fn add_reader(&mut self, digest: Digest) {
        self.in_use.insert(digest);
    }

    /// Marks an output as unused, after its last reader has finished. Returns the outputs to evict
    /// so that the unused ones fit in `bytes_max`.
    pub fn release(&mut self, file: FileRef, bytes_max: u64) -> Vec<Digest> {
        if !self.in_use.remove(&file.digest) {
            return Vec::new();
        }
        if disk_bytes(file) > bytes_max {
            return vec![file.digest];
        }
        // If the file was released before, move it to the newest position without counting it
        // twice.
        self.last_release_number += 1;
        if let Some(old_number) = self.release_numbers.insert(file.digest, self.last_release_number)
        {
            self.unused.remove(&old_number);
        } else {
            self.unused_bytes += disk_bytes(file);
        }
        self.unused.insert(self.last_release_number, file);
        self.needs_full_site_check = !self.full_sites.is_empty();
        let mut evicted = Vec::new();
        while (self.unused_bytes > bytes_max || self.unused.len() > OUTPUT_CACHE_FILES_MAX)
            && let Some((_, oldest)) = self.unused.pop_first()
        {
            self.release_numbers.remove(&oldest.digest);
            self.unused_bytes -= disk_bytes(oldest);
            evicted.push(oldest.digest);
        }
        evicted
    }

    pub fn set_disk_full(&mut self, foreman: &Peer, is_full: bool) {
        if is_full {
            self.needs_full_site_check |= self.full_sites.insert(foreman.clone());
        } else {
            self.full_sites.remove(foreman);
        }
    }

    /// Returns the foremen whose disks are full.
    pub fn full_sites(&self) -> &BTreeSet<Peer> {
        &self.full_sites
    }

    /// Removes and returns the unused outputs at sites with full disks. `holder_of` returns the
    /// foreman that stores an output.
    pub fn take_at_full_sites<'a>(
        &mut self,
        holder_of: impl Fn(Digest) -> Option<&'a Peer>,
    ) -> Vec<Digest> {
        if !std::mem::take(&mut self.needs_full_site_check) {
            return Vec::new();
        }
        let is_at_full_site = |file: &FileRef| {
            holder_of(file.digest).is_some_and(|holder| self.full_sites.contains(holder))
        };
        let evicted: Vec<FileRef> = self.unused.values().copied().filter(is_at_full_site).collect();
        for file in &evicted {
            if let Some(number) = self.release_numbers.remove(&file.digest) {
                self.unused.remove(&number);
            }
            self.unused_bytes -= disk_bytes(*file);
        }
        evicted.into_iter().map(|file| file.digest).collect()
    }
}

fn disk_bytes(file: FileRef) -> u64 {
    file.bytes.max(1).div_ceil(DISK_BLOCK_BYTES).saturating_mul(DISK_BLOCK_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_output_is_evicted_first() {
        let mut outputs = IntermediateOutputs::default();
        // Simulates a task that reads file `n` and finishes, and returns the evicted files. The
        // cache holds two blocks.
        let mut read = |n: u8, blocks: u64| {
            let digest = Digest([n; 32]);
            let bytes = blocks * DISK_BLOCK_BYTES;
            outputs.add_reader(digest);
            outputs.release(FileRef { digest, bytes }, 2 * DISK_BLOCK_BYTES)
        };

        assert_eq!([read(1, 1), read(2, 1), read(1, 1)].concat(), []);
        // File 3 has three blocks and can never fit, so it is evicted at once.
        assert_eq!(read(3, 3), [Digest([3; 32])]);
        // File 4 displaces file 2, because file 1 was read more recently.
        assert_eq!(read(4, 1), [Digest([2; 32])]);
    }

    #[test]
    fn a_site_with_a_full_disk_keeps_no_output_without_a_reader() {
        let site = |name: &str| Peer {
            role: muster_proto::Role::Foreman,
            site: name.to_owned(),
            name: "f".to_owned(),
        };
        let sites = [site("full"), site("other")];
        // Even-numbered files are at the site "full", and odd-numbered files at "other".
        let holder_of = |digest: Digest| Some(&sites[usize::from(digest.0[0] % 2)]);
        // Simulates a task that reads file `n` and finishes. Returns the files evicted at full
        // sites.
        let read = |outputs: &mut IntermediateOutputs, n| {
            outputs.add_reader(Digest([n; 32]));
            outputs.release(FileRef { digest: Digest([n; 32]), bytes: 1 }, u64::MAX);
            outputs.take_at_full_sites(holder_of)
        };
        let mut outputs = IntermediateOutputs::default();
        assert_eq!(read(&mut outputs, 0), []);

        outputs.set_disk_full(&sites[0], true);

        // File 0 is evicted now that its site is full. File 1 stays at the other site.
        assert_eq!(read(&mut outputs, 1), [Digest([0; 32])]);
        assert_eq!(read(&mut outputs, 2), [Digest([2; 32])]);
        outputs.set_disk_full(&sites[0], false);
        assert_eq!(read(&mut outputs, 4), []);
    }
}
