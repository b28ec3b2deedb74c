//! Input directories that are unpacked once and reused by many attempts.
//!
//! A directory is transferred as archives of its small files plus separate large files. Together
//! they form a **tree**, named by a digest of all parts.
//!
//! The slots share one copy of a tree through an overlay mount (`shared_trees.rs`). Without
//! overlays, each slot keeps its own copy (`slot_trees.rs`).

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::Path;

use muster_proto::task::{InputFile, InputKind};
use muster_proto::{Digest, HERE, RelPath};
use muster_store::content::{COPIED_BYTES_MAX, CheckoutMode, ContentError, ContentStore};
use rustix::fs::{AtFlags, CWD};

use super::message::{ExecutionSpec, ExitReason};
use super::place_inputs::{
    create_parents, path_of, set_attributes, staging_failure, unpack_archive, usage_of,
};

/// The archives and separate files that make up the input directory `name`.
pub(super) struct InputTree<'a> {
    pub name: &'a RelPath,
    archives: Vec<&'a InputFile>,
    files: Vec<&'a InputFile>,
}

/// How large files are placed in a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LargeFiles {
    /// Large files are copied, because tasks write to the tree itself.
    Copied,
    /// Large files are hard-linked from the store where possible. An overlay protects them from
    /// writes.
    Linked,
}

impl<'a> InputTree<'a> {
    /// Returns the execution's input directories that are worth caching. A directory must be large,
    /// and its path must not overlap with another archive or with an input that another task
    /// produces.
    pub fn find_all(execution: &'a ExecutionSpec) -> Vec<Self> {
        let mut archives: BTreeMap<&RelPath, Vec<&InputFile>> = BTreeMap::new();
        for input in execution.inputs.iter().filter(|input| input.kind == InputKind::Archive) {
            archives.entry(&input.name).or_default().push(input);
        }
        // `made_inputs` are outputs of other tasks. Their `overlay` field is unrelated to overlay
        // mounts: it means that the files are merged into another input directory.
        let has_merged_input =
            execution.made_inputs.iter().any(|made_input| made_input.overlay.is_some());
        // An archive named `HERE` is unpacked at the top of the sandbox, so it overlaps everything.
        if has_merged_input || archives.keys().any(|name| name.as_str() == HERE) {
            return Vec::new();
        }
        let has_no_overlap = |name: &RelPath| {
            let others = archives.keys().copied().filter(|other| *other != name);
            let mut others =
                others.chain(execution.made_inputs.iter().map(|made_input| &made_input.name));
            others.all(|other| other.below(name).is_none() && name.below(other).is_none())
        };
        let large_directories = (archives.iter())
            .filter(|(name, parts)| total_bytes(parts) >= PACKED_BYTES_MIN && has_no_overlap(name));
        let trees = large_directories.map(|(name, parts)| {
            let files = (execution.inputs.iter()).filter(|input| {
                input.kind != InputKind::Archive && input.name.below(name).is_some()
            });
            InputTree { name, archives: parts.clone(), files: files.collect() }
        });
        trees.collect()
    }

    /// Returns whether an input is a part of this tree.
    pub fn contains(&self, input: &InputFile) -> bool {
        input.name.below(self.name).is_some()
    }

    /// Returns the total size of the tree's parts. Compressed archives are larger once unpacked.
    pub fn bytes(&self) -> u64 {
        total_bytes(&self.archives).saturating_add(total_bytes(&self.files))
    }

    /// Returns a digest of the tree's parts and of `destination`.
    pub fn digest(&self, destination: &RelPath) -> Digest {
        let parts = (destination, &self.archives, &self.files);
        let encoded = postcard::to_stdvec(&parts).expect("inputs can be encoded");
        Digest(*blake3::hash(&encoded).as_bytes())
    }

    /// Creates the tree under the name `destination` in `dir`. Returns the names of all its entries.
    pub fn build(
        &self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        dir: BorrowedFd<'_>,
        destination: &RelPath,
        large_files: LargeFiles,
    ) -> Result<Vec<RelPath>, ExitReason> {
        let mut names = vec![destination.clone()];
        // Place files before unpacking archives, so that no file is written through a symbolic link
        // from an archive.
        for input in &self.files {
            let name = input.name.moved(self.name, destination);
            let name = name.ok_or_else(|| io::ErrorKind::InvalidFilename.into());
            let result = name.and_then(|name| {
                create_parents(dir, &name)?;
                place_file(store, input, dir, &name, large_files)?;
                Ok(name)
            });
            names.push(result.map_err(|error| staging_failure(&input.name, &error))?);
        }
        let mut directories = Vec::new();
        let with_destination =
            |input: &InputFile| InputFile { name: destination.clone(), ..input.clone() };
        for input in &self.archives {
            // The last argument can rename or skip entries. `&Some` keeps them all unchanged.
            let unpacked = unpack_archive(store, execution, dir, &with_destination(input), &Some)?;
            names.extend(unpacked.names);
            directories.extend(unpacked.directories);
        }
        // Set directory attributes from the inside out, because a parent's final permissions may
        // deny access to its children.
        for directory in directories.iter().rev() {
            (directory.apply(dir)).map_err(|error| staging_failure(self.name, &error))?;
        }
        Ok(names)
    }
}

impl ExecutionSpec {
    /// Returns the size of the inputs that slots could share through an overlay mount instead of
    /// copying them. Returns 0 if a mount is impossible or not worthwhile.
    pub fn overlay_bytes(&self) -> u64 {
        if !self.allows_overlay() || self.software.is_some() {
            // An execution's `software` may be an Apptainer container. An overlay may need a user
            // namespace, in which a setuid installation of Apptainer fails.
            return 0;
        }
        let trees = self.shareable_trees();
        let files = super::layer::large_inputs(self, &trees);
        let bytes = total_bytes(&files);
        if trees.is_empty() && bytes < super::layer::LAYER_BYTES_MIN {
            return 0;
        }
        (trees.iter().map(InputTree::bytes)).fold(bytes, u64::saturating_add)
    }

    /// Returns the trees that can be shared through an overlay. An execution with checkpoints has
    /// none, because a checkpoint must track changes to each input file.
    pub(super) fn shareable_trees(&self) -> Vec<InputTree<'_>> {
        if self.allows_overlay() && self.checkpoint.is_none() {
            InputTree::find_all(self)
        } else {
            Vec::new()
        }
    }

    /// Returns whether the execution may use an overlay mount. An in-place execution cannot,
    /// because it works in the user's directory instead of a sandbox. A function call cannot,
    /// because one server process executes many calls in the same sandbox.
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
    let copy_result = store.checkout(digest, &path, CheckoutMode::Copy, usage_of(input.kind));
    if let Err(ContentError::WrongDigest { .. }) = &copy_result {
        // Verifying removes the corrupt file from the store, so that it is fetched again.
        let _ = store.verify(digest);
    }
    copy_result?;
    if let InputKind::File(attributes) = input.kind {
        set_attributes(&path, attributes)?;
    }
    Ok(())
}

pub(super) fn total_bytes(inputs: &[&InputFile]) -> u64 {
    let sizes = inputs.iter().map(|input| input.file.bytes);
    sizes.fold(0, u64::saturating_add)
}

/// The minimum total archive size for caching a directory as a tree. It corresponds to 256 files of
/// 2 KiB each, which take as long to unpack as a mount takes.
const PACKED_BYTES_MIN: u64 = 512 << 10;
