//! The files that an attempt's result lists. A file that a task wrote is either returned as an
//! output, or dropped when the task's sandbox is deleted.

use serde::{Deserialize, Serialize};

use crate::path::{HERE, RelPath};
use crate::task::{FileAttributes, FileRef, InputFile, InputKind, OutputLocation};

/// A returned output. Its contents are normally kept in a content-addressed store.
///
/// The encoded form, [`crate::outcome::output_list::OutputEntry`], cannot represent every combination of
/// fields, so two rules apply. For an archive, `location` must be `Master` and `attributes` must be
/// `None`. For a single file with `is_unchanged`, `location` must be `Master` and `attributes` must
/// be set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReturnedFile {
    /// The path in the sandbox.
    pub name: RelPath,
    pub file: FileRef,
    pub executable: bool,
    /// Where the contents are stored.
    pub location: OutputLocation,
    pub packing: Packing,
    /// Permissions and modification time, if known.
    pub attributes: Option<FileAttributes>,
    /// Whether this is an input, or an archive of inputs, that the task did not modify. For
    /// example, the input `data/a.txt` is listed as an output if the task returns the directory
    /// `data`. The user already has the file, but later tasks that read `data` need the master's
    /// copy.
    pub is_unchanged: bool,
    /// Set if the worker bypassed the store and wrote the file directly into a directory that it
    /// shares with the user's client. The number identifies the file there. These outputs always
    /// have attributes.
    pub direct_number: Option<std::num::NonZeroU64>,
}

/// The form of a returned output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packing {
    /// One file.
    Single,
    /// A tar archive of files, directories and links, with paths relative to the task's directory.
    Archive,
}

/// What the modes of a result's files say about the task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutputModes {
    /// The mode of a new file is 666 or 777, without the umask.
    #[default]
    Unmasked,
    /// The modes are those of the sandbox, and no input has changed its mode.
    Exact,
    /// The modes are those of the sandbox, and at least one input has changed its mode.
    ChangedInputs,
}

impl OutputModes {
    /// Returns whether `mode` is only what any new file or directory gets under `umask`, so that
    /// the task need not have chosen it. A private mode always counts as chosen.
    pub fn is_default(self, mode: u16, umask: u16) -> bool {
        match self {
            Self::Unmasked => matches!(mode, 0o666 | 0o777),
            Self::Exact => mode & 0o077 != 0 && [0o666 & !umask, 0o777 & !umask].contains(&mode),
            Self::ChangedInputs => false,
        }
    }
}

/// A file that a task wrote, but that was dropped instead of returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DroppedFile {
    /// The path in the sandbox.
    pub name: RelPath,
    /// The size of a regular file; otherwise 0.
    pub bytes: u64,
    pub reason: DropReason,
}

/// The reason why a file is not returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropReason {
    /// The user did not name the file as an output. Only a stored result can list such a file.
    Unnamed,
    /// The file is a socket, a pipe, a device, or a symbolic link that is not followed.
    Special,
}

impl ReturnedFile {
    /// Describes a single non-executable output file without attributes.
    pub fn new(name: RelPath, file: FileRef, location: OutputLocation) -> Self {
        Self {
            name,
            file,
            executable: false,
            location,
            packing: Packing::Single,
            attributes: None,
            is_unchanged: false,
            direct_number: None,
        }
    }

    /// Describes an archive of output files.
    pub fn archive(name: RelPath, file: FileRef) -> Self {
        let packing = Packing::Archive;
        Self { packing, ..Self::new(name, file, OutputLocation::Master) }
    }

    /// Sets the permissions and modification time of a single file.
    #[must_use]
    pub fn with_attributes(mut self, attributes: FileAttributes) -> Self {
        self.executable = attributes.is_executable();
        self.attributes = Some(attributes);
        self
    }

    /// Whether this output is an archive of files.
    pub fn is_archive(&self) -> bool {
        self.packing == Packing::Archive
    }

    /// Whether this output is a single file that the task has written.
    pub fn is_written_file(&self) -> bool {
        !self.is_unchanged && !self.is_archive()
    }

    /// Whether the user downloads this output. Unchanged inputs and outputs that stay at the site
    /// are not downloaded.
    pub fn is_for_user(&self) -> bool {
        !self.is_unchanged && !self.location.is_at_site()
    }

    /// Converts this output to an input of another attempt.
    pub fn to_input(&self) -> InputFile {
        let kind = match (self.packing, self.attributes) {
            (Packing::Archive, _) => InputKind::Archive,
            (Packing::Single, Some(attributes)) => InputKind::File(attributes),
            (Packing::Single, None) if self.executable => InputKind::Program,
            (Packing::Single, None) => InputKind::Data,
        };
        let name = match self.packing {
            Packing::Archive => RelPath::new(HERE).expect("the task's directory has a name"),
            Packing::Single => self.name.clone(),
        };
        InputFile { name, file: self.file, kind }
    }
}

impl DroppedFile {
    /// Describes a dropped socket, pipe, device, or symbolic link that is not followed.
    pub fn special(name: RelPath) -> Self {
        Self { name, bytes: 0, reason: DropReason::Special }
    }
}
