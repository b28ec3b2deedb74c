//! Input directories that are unpacked once and reused by many attempts.
//!
//! A directory is transferred as archives of its small files plus separate large files. Together
//! they form a **tree**, named by a digest of all parts. A worker shares one copy of a tree among
//! its slots through an overlay mount (`shared_trees.rs`). Without overlays, each slot keeps a copy
//! (`slot_trees.rs`).

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::Path;

use muster_proto::task::{InputFile, InputKind};
use muster_proto::{Digest, HERE, RelPath};
use muster_store::content::{COPIED_BYTES_MAX, CheckoutMode, ContentError, ContentStore};
use rustix::fs::{AtFlags, CWD};

use super::message::{ExitReason, RunSpec};
use super::place_inputs::{
    create_parents, path_of, set_attributes, staging_failure, unpack_archive, usage_of,
};

/// The inputs of a run at and below one name.
pub(super) struct InputTree<'a> {
    pub name: &'a RelPath,
    archives: Vec<&'a InputFile>,
    files: Vec<&'a InputFile>,
}

/// The way in which a tree gets its large files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LargeFiles {
    /// Large files are copied, because tasks write to the tree itself.
    Copied,
    /// Large files are hard-linked from the store where possible. An overlay protects them from
    /// writes.
    Linked,
}

impl<'a> InputTree<'a> {
    /// Returns the directories of a run that are large, and in which no other archive is unpacked.
    pub fn find_all(run: &'a RunSpec) -> Vec<Self> {
        let mut archives: BTreeMap<&RelPath, Vec<&InputFile>> = BTreeMap::new();
        for input in run
            .inputs
            .iter()
            .filter(|input| input.kind == InputKind::Archive)
        {
            archives.entry(&input.name).or_default().push(input);
        }
        let has_overlay = run.made_inputs.iter().any(|made| made.overlay.is_some());
        if has_overlay || archives.keys().any(|name| name.as_str() == HERE) {
            return Vec::new();
        }
        let is_alone = |name: &RelPath| {
            let others = archives.keys().copied().filter(|other| *other != name);
            let mut others = others.chain(run.made_inputs.iter().map(|made| &made.name));
            others.all(|other| other.below(name).is_none() && name.below(other).is_none())
        };
        let large = (archives.iter())
            .filter(|(name, parts)| bytes_of(parts) >= PACKED_BYTES_MIN && is_alone(name));
        let trees = large.map(|(name, parts)| {
            let files = (run.inputs.iter()).filter(|input| {
                input.kind != InputKind::Archive && input.name.below(name).is_some()
            });
            InputTree {
                name,
                archives: parts.clone(),
                files: files.collect(),
            }
        });
        trees.collect()
    }

    /// Returns whether an input is a part of this tree.
    pub fn has(&self, input: &InputFile) -> bool {
        input.name.below(self.name).is_some()
    }

    /// Returns the total size of the tree's parts. Compressed archives are larger once unpacked.
    pub fn bytes(&self) -> u64 {
        bytes_of(&self.archives).saturating_add(bytes_of(&self.files))
    }

    /// Returns a digest of the tree's parts and of its destination `place`.
    pub fn digest(&self, place: &RelPath) -> Digest {
        let parts = (place, &self.archives, &self.files);
        let encoded = postcard::to_stdvec(&parts).expect("inputs can be encoded");
        Digest(*blake3::hash(&encoded).as_bytes())
    }

    /// Creates the tree under the name `place` in `dir`. Returns the names of all its entries.
    pub fn build(
        &self,
        store: &ContentStore,
        run: &RunSpec,
        dir: BorrowedFd<'_>,
        place: &RelPath,
        large_files: LargeFiles,
    ) -> Result<Vec<RelPath>, ExitReason> {
        let mut names = vec![place.clone()];
        // Files come first: archives may contain links, through which nothing may be placed.
        for input in &self.files {
            let name = input.name.moved(self.name, place);
            let name = name.ok_or_else(|| io::ErrorKind::InvalidFilename.into());
            let placed = name.and_then(|name| {
                create_parents(dir, &name)?;
                place_file(store, input, dir, &name, large_files)?;
                Ok(name)
            });
            names.push(placed.map_err(|error| staging_failure(&input.name, &error))?);
        }
        let mut directories = Vec::new();
        let moved = |input: &InputFile| InputFile {
            name: place.clone(),
            ..input.clone()
        };
        for input in &self.archives {
            let unpacked = unpack_archive(store, run, dir, &moved(input), &Some)?;
            names.extend(unpacked.names);
            directories.extend(unpacked.directories);
        }
        // Inner directories come first, while the outer ones can still be entered.
        for directory in directories.iter().rev() {
            (directory.apply(dir)).map_err(|error| staging_failure(self.name, &error))?;
        }
        Ok(names)
    }
}

impl RunSpec {
    /// Returns the bytes that each slot would copy for this run, and an overlay would save.
    pub fn overlay_bytes(&self) -> u64 {
        if !self.allows_overlay() || self.software.is_some() {
            // Apptainer may be a setuid program, which needs the host's user namespace.
            return 0;
        }
        let trees = self.shareable_trees();
        let files = super::layer::large_inputs(self, &trees);
        let bytes = bytes_of(&files);
        if trees.is_empty() && bytes < super::layer::LAYER_BYTES_MIN {
            return 0;
        }
        (trees.iter().map(InputTree::bytes)).fold(bytes, u64::saturating_add)
    }

    /// Returns the trees that an overlay may show. A snapshot needs the stamp of each input.
    pub(super) fn shareable_trees(&self) -> Vec<InputTree<'_>> {
        if self.allows_overlay() && self.checkpoint.is_none() {
            InputTree::find_all(self)
        } else {
            Vec::new()
        }
    }

    /// Returns whether the run may use an overlay. In-place runs have no sandbox, and a function
    /// server keeps its sandbox between calls.
    pub(super) fn allows_overlay(&self) -> bool {
        self.call.is_none() && self.in_place.is_none()
    }
}

fn place_file(
    store: &ContentStore,
    input: &InputFile,
    dir: BorrowedFd<'_>,
    name: &RelPath,
    large_files: LargeFiles,
) -> io::Result<()> {
    let digest = input.file.digest;
    if let InputKind::File(attributes) = input.kind
        && large_files == LargeFiles::Linked
        && input.file.bytes > COPIED_BYTES_MAX
        && let Ok(Some(object)) = store.apply_user_attributes(digest, attributes)
        && rustix::fs::linkat(CWD, &object, dir, path_of(name), AtFlags::empty()).is_ok()
    {
        return Ok(());
    }
    let path = Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())).join(path_of(name));
    let copied = store.checkout(digest, &path, CheckoutMode::Copy, usage_of(input.kind));
    if let Err(ContentError::WrongDigest { .. }) = &copied {
        // Verifying removes the corrupt file from the store, so that it is fetched again.
        let _ = store.verify(digest);
    }
    copied?;
    if let InputKind::File(attributes) = input.kind {
        set_attributes(&path, attributes)?;
    }
    Ok(())
}

pub(super) fn bytes_of(inputs: &[&InputFile]) -> u64 {
    let each = inputs.iter().map(|input| input.file.bytes);
    each.fold(0, u64::saturating_add)
}

/// The minimum total size of a tree's archives. An archived file takes 2 KiB, and unpacking 256
/// files takes as long as a mount.
const PACKED_BYTES_MIN: u64 = 512 << 10;
