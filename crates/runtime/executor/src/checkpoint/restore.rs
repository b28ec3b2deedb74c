//! Restores a checkpoint snapshot into a sandbox whose inputs are already staged. Restored files
//! are treated as if the new attempt had written them.
//!
//! A snapshot consists of file contents and a `Layout`, which records deleted inputs, directories,
//! links and permissions.

use std::ffi::CString;
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};

use muster_proto::task::{Checkpoint, InputFile, InputKind};
use muster_proto::{HERE, RelPath};
use muster_store::content::{CheckoutMode, ContentStore, FileUse};
use muster_store::glob::PathPattern;
use muster_store::remove_tree;
use rustix::fs::Mode;

use super::{Layout, checkpoint_outputs};
use crate::message::{ExecutionSpec, ExitReason};
use crate::place_inputs::{
    create_parents, path_of, set_attributes, staging_failure, unpack_archive, usage_of,
};
use crate::sandbox::{Sandbox, open_directory};

impl Sandbox {
    /// Removes the inputs that the task had deleted, and restores the saved files, overwriting any
    /// inputs with the same names.
    pub(crate) fn restore(
        &mut self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        checkpoint: &Checkpoint,
    ) -> Result<(), ExitReason> {
        let Some(file) = &checkpoint.layout else {
            return self.restore_files(store, execution, checkpoint, &|_| true);
        };
        let layout =
            read_layout(store, file).map_err(|error| handle_restore_error(store, file, &error))?;
        self.delete(&layout.deleted).map_err(|error| handle_restore_error(store, file, &error))?;
        self.restore_files(store, execution, checkpoint, &|_| true)?;
        layout
            .apply(self.work_dir.as_fd())
            .map_err(|error| handle_restore_error(store, file, &error))?;
        for name in layout.names() {
            self.staged.mark_restored(&name.as_bytes());
        }
        Ok(())
    }

    /// Rolls the `--checkpoint` files back to the last snapshot, for a task that was interrupted
    /// while saving them.
    pub(crate) fn roll_back_checkpoint_files(
        &mut self,
        store: &ContentStore,
        execution: &ExecutionSpec,
    ) {
        let patterns: Vec<PathPattern> = checkpoint_outputs(execution)
            .map(|output| PathPattern::new(output.name.as_str()))
            .collect();
        let is_checkpoint_file =
            |name: &RelPath| patterns.iter().any(|pattern| pattern.covers(name.as_str()));
        if let Some(spec) = &execution.checkpoint {
            // Ignore errors, so that the user still gets the files in their current state.
            self.restore_files(store, execution, &spec.previous, &is_checkpoint_file).ok();
        }
    }

    fn restore_files(
        &mut self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        checkpoint: &Checkpoint,
        is_wanted: &dyn Fn(&RelPath) -> bool,
    ) -> Result<(), ExitReason> {
        for input in &checkpoint.files {
            if input.kind == InputKind::Archive {
                let select = |name| is_wanted(&name).then_some(name);
                for name in
                    unpack_archive(store, execution, self.work_dir.as_fd(), input, &select)?.names
                {
                    self.staged.mark_restored(&name.as_bytes());
                }
            } else if is_wanted(&input.name) {
                self.restore_file(store, execution, input)
                    .map_err(|error| handle_restore_error(store, input, &error))?;
            }
        }
        Ok(())
    }

    fn delete(&mut self, names: &[RelPath]) -> io::Result<()> {
        for name in names {
            match self.remove_entry(name) {
                // There is nothing to remove if the entry's parent directory was deleted too.
                Err(error)
                    if matches!(
                        error.raw_os_error(),
                        Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP)
                    ) => {}
                result => result?,
            }
            self.staged.mark_restored(&name.as_bytes());
        }
        Ok(())
    }

    fn restore_file(
        &mut self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        input: &InputFile,
    ) -> io::Result<()> {
        create_parents(self.work_dir.as_fd(), &input.name, execution)?;
        // Besides removing the old file, this checks that no parent directory is a symbolic link.
        self.remove_entry(&input.name)?;
        let path = path_of(&input.name);
        // Copy the file, because the task continues writing to it.
        store.checkout(input.file.digest, &path, CheckoutMode::Copy, usage_of(input.kind))?;
        if let InputKind::File(attributes) = input.kind {
            set_attributes(&path, attributes)?;
        }
        self.staged.mark_restored(&input.name.as_bytes());
        Ok(())
    }

    /// Removes the entry `name` if it exists, without following symbolic links.
    fn remove_entry(&self, name: &RelPath) -> io::Result<()> {
        if name.levels_up() > 0 || name.as_str() == HERE {
            return Err(io::Error::other("the name is not within the sandbox"));
        }
        let name = name.as_bytes();
        let mut parts = name.split(|byte| *byte == b'/');
        let file_name = CString::new(parts.next_back().unwrap_or_default())?;
        let mut dir: OwnedFd = self.work_dir.try_clone()?;
        for part in parts {
            dir = open_directory(dir.as_fd(), part)?;
        }
        // Make a read-only directory writable, as the previous attempt must have done to change
        // this entry.
        let mode = Mode::from_raw_mode(rustix::fs::fstat(&dir)?.st_mode);
        if !mode.contains(Mode::WUSR) {
            rustix::fs::fchmod(&dir, mode | Mode::WUSR)?;
        }
        match remove_tree::remove_at(dir.as_fd(), &file_name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}

fn read_layout(store: &ContentStore, input: &InputFile) -> io::Result<Layout> {
    store.ensure_verified(input.file.digest, FileUse::Data)?;
    let mut bytes = Vec::new();
    store.open_object(input.file.digest)?.read_to_end(&mut bytes)?;
    postcard::from_bytes(&bytes).map_err(io::Error::other)
}

fn handle_restore_error(store: &ContentStore, input: &InputFile, error: &io::Error) -> ExitReason {
    // Verifying removes a corrupt file from the store, so that it is fetched again.
    store.verify(input.file.digest).ok();
    staging_failure(&input.name, error)
}
