//! Large input directories that the slots of a worker share through an overlay mount.
//!
//! A directory is transferred as archives of its small files plus separate large files. The
//! archives form a **tree**, which is named by a digest and unpacked once (`shared_trees.rs`).

use std::collections::BTreeMap;
use std::os::fd::BorrowedFd;

use muster_proto::task::{InputFile, InputKind};
use muster_proto::{Digest, HERE, RelPath};
use muster_store::content::{COPIED_BYTES_MAX, ContentStore};

use super::message::{ExecutionSpec, ExitReason};
use super::place_inputs::{directory_mode, staging_failure, unpack_archive};

/// The archives that make up the input directory `name`.
pub(super) struct InputTree<'a> {
    pub name: &'a RelPath,
    archives: Vec<&'a InputFile>,
}

impl<'a> InputTree<'a> {
    /// Returns the execution's input directories that are worth caching. A directory must be large,
    /// and its path must not overlap with another archive or with an input that another task
    /// produces.
    fn find_all(execution: &'a ExecutionSpec) -> Vec<Self> {
        let mut archives: BTreeMap<&RelPath, Vec<&InputFile>> = BTreeMap::new();
        for input in execution.inputs.iter().filter(|input| input.kind == InputKind::Archive) {
            archives.entry(&input.name).or_default().push(input);
        }
        // `made_inputs` are outputs of other tasks.
        let has_merged_input =
            execution.made_inputs.iter().any(|made_input| made_input.merge.is_some());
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
        let trees =
            large_directories.map(|(name, parts)| InputTree { name, archives: parts.clone() });
        trees.take(TREES_MAX).collect()
    }

    /// Returns the total size of the archives. Compressed archives are larger once unpacked.
    pub fn bytes(&self) -> u64 {
        total_bytes(&self.archives)
    }

    /// Returns a digest of everything that `build` depends on.
    pub fn digest(&self, destination: &RelPath, execution: &ExecutionSpec) -> Digest {
        let parts = (destination, &self.archives, directory_mode(execution).as_raw_mode());
        let encoded = postcard::to_vec(&parts).expect("inputs can be encoded");
        Digest(*blake3::hash(&encoded).as_bytes())
    }

    /// Creates the tree under the name `destination` in `dir`.
    pub fn build(
        &self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        dir: BorrowedFd<'_>,
        destination: &RelPath,
    ) -> Result<(), ExitReason> {
        let mut directories = Vec::new();
        let with_destination =
            |input: &InputFile| InputFile { name: destination.clone(), ..input.clone() };
        for input in &self.archives {
            // The last argument can rename or skip entries. `&Some` keeps them all unchanged.
            let unpacked = unpack_archive(store, execution, dir, &with_destination(input), &Some)?;
            directories.extend(unpacked.directories);
        }
        // Set directory attributes from the inside out, because a parent's final permissions may
        // deny access to its children.
        for directory in directories.iter().rev() {
            (directory.apply(dir)).map_err(|error| staging_failure(self.name, &error))?;
        }
        Ok(())
    }
}

impl ExecutionSpec {
    /// Returns the size of the inputs that slots could share through an overlay mount instead of
    /// copying them. Returns 0 if a mount is impossible or not worthwhile.
    pub fn overlay_bytes(&self) -> u64 {
        // An execution's `software` may be an Apptainer container. An overlay may need a user
        // namespace, in which a setuid installation of Apptainer fails.
        if self.software.is_some() { 0 } else { self.shareable_bytes(&self.shareable_trees()) }
    }

    /// Returns the size of `trees` and the large files, or 0 if they do not justify an overlay.
    pub(super) fn shareable_bytes(&self, trees: &[InputTree<'_>]) -> u64 {
        let bytes = self.linkable_bytes(|_| true);
        if trees.is_empty() && bytes < LINKED_BYTES_MIN {
            return 0;
        }
        (trees.iter().map(InputTree::bytes)).fold(bytes, u64::saturating_add)
    }

    /// Returns the size of the large files that `is_counted` selects and an overlay could provide.
    pub(super) fn linkable_bytes(&self, is_counted: impl Fn(&InputFile) -> bool) -> u64 {
        let files = self.inputs.iter().filter(|input| {
            matches!(input.kind, InputKind::File(_))
                && input.file.bytes > COPIED_BYTES_MAX
                && is_counted(input)
        });
        if self.allows_overlay() { total_bytes(&Vec::from_iter(files)) } else { 0 }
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
    fn allows_overlay(&self) -> bool {
        self.call.is_none() && self.in_place.is_none()
    }
}

fn total_bytes(inputs: &[&InputFile]) -> u64 {
    let sizes = inputs.iter().map(|input| input.file.bytes);
    sizes.fold(0, u64::saturating_add)
}

/// The minimum total archive size for caching a directory as a tree. It corresponds to 256 files of
/// 2 KiB each, which take as long to unpack as a mount takes.
const PACKED_BYTES_MIN: u64 = 512 << 10;
/// The minimum size of large files for an overlay. A mount takes as long as copying several
/// megabytes.
pub(super) const LINKED_BYTES_MIN: u64 = 16 << 20;
/// The maximum number of trees in an overlay, because each of them slows down the mount.
const TREES_MAX: usize = 16;
