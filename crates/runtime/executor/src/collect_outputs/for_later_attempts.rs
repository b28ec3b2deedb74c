//! Collects files that the user does not receive, but that are needed later.
//!
//! An interrupted task resumes from a snapshot of its files. Besides the checkpoint files, that
//! snapshot needs, for example, the outputs that the task has written so far.
//!
//! Dependent tasks need complete output directories. For example, if `data/` is both an input and
//! an output, they also need the files in `data/` that this task left unchanged.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::mem::take;
use std::os::fd::AsFd;

use muster_proto::limits::FILES_PER_TASK_MAX;
use muster_proto::outcome::ReturnedFile;
use muster_proto::path::split_name;
use muster_proto::task::{FileRef, InputKind, OutputFile, OutputLocation, OutputNeed, ReturnWhen};
use muster_proto::{RelPath, os_text};
use muster_store::glob::PathPattern;
use rustix::fs::{AtFlags, FileType, Mode, OFlags};

use super::{Collector, PACKED_BYTES_MAX, SEPARATE_FILES_MAX, attributes_of, store_failure};
use crate::checkpoint::SavedFiles;
use crate::message::{ExecutionSpec, ExitReason};

impl Collector<'_> {
    /// Collects the files that only the snapshot needs into `saved`. The execution's result is
    /// unchanged, even if this fails.
    pub(super) fn collect_snapshot_files(
        &mut self,
        execution: &ExecutionSpec,
        has_succeeded: bool,
        saved: &mut SavedFiles,
    ) -> Result<(), ExitReason> {
        let outputs = take(&mut self.outputs);
        let dropped = take(&mut self.dropped);
        let result = self.collect_remaining_files(execution, has_succeeded, saved);
        (self.outputs, self.dropped) = (outputs, dropped);
        result
    }

    fn collect_remaining_files(
        &mut self,
        execution: &ExecutionSpec,
        has_succeeded: bool,
        saved: &mut SavedFiles,
    ) -> Result<(), ExitReason> {
        if has_succeeded {
            let is_for_failure =
                |when| matches!(when, ReturnWhen::Failure | ReturnWhen::Checkpoint);
            for output in execution.outputs.iter().filter(|output| is_for_failure(output.when)) {
                self.collect_declared(&optional_output(&output.name))?;
            }
            self.collect_links()?;
            self.finish_pack()?;
            saved.returned = take(&mut self.outputs);
        } else {
            for output in
                execution.outputs.iter().filter(|output| output.when == ReturnWhen::Success)
            {
                self.collect_declared(&optional_output(&output.name))?;
            }
        }
        // Skip the symbolic links, because the snapshot records them separately, in its `Layout`.
        self.links.clear();
        for name in &saved.undeclared {
            if let Ok(dir) = self.open_subdirectory(split_name(name.as_str()).0) {
                self.collect_entry(dir.as_fd(), name, &optional_output(name))?.ok();
            }
        }
        self.finish_pack()?;
        saved.withheld = take(&mut self.outputs);
        Ok(())
    }

    /// Records an unchanged input if its whole directory, `parent`, is part of `output`. For
    /// example, `data/a.txt` is recorded for `--output data`, but not for `--output 'data/*.txt'`.
    /// Nor is it recorded for `--output .` (`is_whole_directory`).
    pub(super) fn record_unchanged_input(
        &mut self,
        name: RelPath,
        parent: &str,
        output: &OutputFile,
    ) {
        if parent == output.name.as_str()
            || !parent.is_empty()
                && !output.is_whole_directory()
                && PathPattern::new(output.name.as_str()).covers(parent)
        {
            self.unchanged_inputs.push((name, output.location));
        }
    }

    /// Adds the inputs recorded by `record_unchanged_input`, so that a later task gets the complete
    /// directory.
    pub(super) fn collect_unchanged(
        &mut self,
        execution: &ExecutionSpec,
    ) -> Result<(), ExitReason> {
        if self.unchanged_inputs.is_empty() {
            return Ok(());
        }
        let inputs = execution.inputs.iter().filter(|input| input.kind != InputKind::Archive);
        let inputs: HashMap<&RelPath, FileRef> =
            inputs.map(|input| (&input.name, input.file)).collect();
        for (name, location) in std::mem::take(&mut self.unchanged_inputs) {
            if self.collected_names.insert(name.clone()) {
                let result = self.add_unchanged(&name, inputs.get(&name).copied(), location);
                result.map_err(|error| store_failure(name.as_str(), &error))?;
            }
        }
        // `finish_pack` appends the archive of packed files to `outputs`, if there is one.
        let pack_index = self.outputs.len();
        self.finish_pack()?;
        if let Some(pack) = self.outputs.get_mut(pack_index) {
            pack.is_unchanged = true;
        }
        Ok(())
    }

    /// Adds one unchanged input, either as a separate file in the result or to the pack. `input`
    /// refers to its stored content, and is `None` if the input was unpacked from an archive.
    ///
    /// The first `SEPARATE_FILES_MAX` outputs are separate. After that, only large files and files
    /// that stay at the site are separate, and only until the result's file list is half full.
    fn add_unchanged(
        &mut self,
        name: &RelPath,
        input: Option<FileRef>,
        location: OutputLocation,
    ) -> io::Result<()> {
        let (parent, file_name) = split_name(name.as_str());
        let file_name = os_text::decode(file_name);
        let dir = self.open_subdirectory(parent).map_err(|_| io::ErrorKind::NotFound)?;
        let stat = rustix::fs::statat(&dir, &*file_name, AtFlags::SYMLINK_NOFOLLOW)?;
        let attributes = attributes_of(&stat);
        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
            return self.pack.add_directory(&name.as_bytes(), attributes);
        }
        if FileType::from_raw_mode(stat.st_mode) == FileType::Symlink {
            let target = rustix::fs::readlinkat(&dir, &*file_name, Vec::new())?;
            return self.pack.add_link(&name.as_bytes(), target.as_bytes(), attributes);
        }
        let bytes = stat.st_size as u64;
        let count = self.outputs.len();
        let stays_at_site = location == OutputLocation::Site;
        let is_separate = count < SEPARATE_FILES_MAX
            || (stays_at_site || bytes > PACKED_BYTES_MAX)
                && self.listed_count() < FILES_PER_TASK_MAX / 2;
        if let Some(file) = input.filter(|_| is_separate) {
            // For an output directory that stays at the site, treat the input as a file that the
            // task has written. The input is then stored and fetched with the other files.
            self.outputs.push(ReturnedFile {
                is_unchanged: !stays_at_site,
                ..ReturnedFile::new(name.clone(), file, location).with_attributes(attributes)
            });
            return Ok(());
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::openat(&dir, &*file_name, flags, Mode::empty())?);
        self.pack.add_file(&name.as_bytes(), attributes, bytes, file)
    }
}

fn optional_output(name: &RelPath) -> OutputFile {
    OutputFile {
        name: name.clone(),
        when: ReturnWhen::Always,
        need: OutputNeed::Optional,
        location: OutputLocation::Master,
    }
}
