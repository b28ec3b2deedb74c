//! Encodes and decodes a result's list of outputs. The wire and all journals use this format.
//!
//! The encoded list holds three kinds of item, and represents each item as a file entry:
//!
//! - Returned files are the task's outputs.
//! - Dropped files were deleted with the sandbox instead of being returned.
//! - Limits are process limits (`ulimit`) that were lower on the worker than in the user's shell.
//!
//! `RunResult` keeps each kind in a separate list. They are encoded in the order above.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::outcome::{DropReason, DroppedFile, LowerLimit, Packing, ProcessLimit, ReturnedFile};
use crate::task::{FileAttributes, FileRef, OutputLocation, ThinVec};
use crate::{Digest, RelPath};

/// An entry in the encoded list. `Name` is generic so that encoding can borrow the name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputEntry<Name = RelPath> {
    /// The name of the file or the limit.
    pub name: Name,
    /// The contents. For a dropped file or a limit, only `bytes` is meaningful: it holds the file's
    /// size or the limit's value.
    pub file: FileRef,
    /// Whether a returned file may be executed.
    pub executable: bool,
    #[serde(rename = "home")]
    pub kind: EntryKind,
}

/// What an entry stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryKind {
    /// A file stored at the master.
    Master,
    /// A file that stays at its site.
    Site,
    /// A file stored at the master, with attributes.
    Attributed(FileAttributes),
    /// An archive.
    Packed,
    /// A file that was dropped because the task did not name it as an output.
    Unnamed,
    /// A file that was dropped because it is a special file, such as a socket.
    Special,
    /// A [`LowerLimit`].
    LowerLimit,
    /// An unchanged input.
    Unchanged(FileAttributes),
    /// An archive of unchanged inputs.
    UnchangedPack,
    /// A file at its site, with attributes.
    AttributedAtSite(FileAttributes),
    /// An output that was written straight to a directory (the task's `direct_dir`) instead of a
    /// store. The number identifies the file in that directory.
    Direct(FileAttributes, u64),
}

/// A view that serialises the three separate lists as one.
#[derive(Debug)]
pub struct JoinedList<'a> {
    files: &'a [ReturnedFile],
    dropped: &'a [DroppedFile],
    limits: &'a [LowerLimit],
}

/// The parts of a decoded list.
#[derive(Debug, Default)]
pub struct SplitList {
    pub outputs: Vec<ReturnedFile>,
    pub dropped_files: ThinVec<DroppedFile>,
    pub lower_limits: ThinVec<LowerLimit>,
}

/// Combines the separate lists for encoding.
#[inline]
pub fn join<'a>(
    files: &'a [ReturnedFile],
    dropped: &'a [DroppedFile],
    limits: &'a [LowerLimit],
) -> JoinedList<'a> {
    JoinedList { files, dropped, limits }
}

/// Splits decoded entries into returned files, dropped files and limits.
#[inline]
pub fn split(entries: Vec<OutputEntry>) -> SplitList {
    if entries.is_empty() {
        return SplitList::default();
    }
    let mut list = SplitList::default();
    let files = entries.into_iter().filter_map(|entry| {
        let bytes = entry.file.bytes;
        match entry.into_item() {
            ListItem::Returned(file) => return Some(file),
            ListItem::Dropped(name, reason) => {
                list.dropped_files.push(DroppedFile { name, bytes, reason });
            }
            ListItem::Limit(kind) => list.lower_limits.push(LowerLimit { kind, value: bytes }),
        }
        None
    });
    list.outputs = files.collect();
    list
}

impl Serialize for JoinedList<'_> {
    #[inline]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.dropped.is_empty() && self.limits.is_empty() {
            return self.files.serialize(serializer);
        }
        let dropped = self.dropped.iter().map(|file| {
            let kind = match file.reason {
                DropReason::Unnamed => EntryKind::Unnamed,
                DropReason::Special => EntryKind::Special,
            };
            (file.name.as_str(), file.bytes, kind)
        });
        let limits = self.limits.iter();
        let limits =
            limits.map(|limit| (limit_name(&limit.kind), limit.value, EntryKind::LowerLimit));
        let others = dropped.chain(limits).map(|(name, bytes, kind)| {
            let file = FileRef { digest: Digest([0; 32]), bytes };
            OutputEntry { name, file, executable: false, kind }
        });
        serializer.collect_seq(self.files.iter().map(OutputEntry::from).chain(others))
    }
}

/// A decoded entry.
enum ListItem {
    Returned(ReturnedFile),
    Dropped(RelPath, DropReason),
    Limit(ProcessLimit),
}

impl OutputEntry {
    fn into_item(self) -> ListItem {
        use OutputLocation::{Master, Site};
        use Packing::{Archive, Single};
        let (location, packing, attributes) = match self.kind {
            EntryKind::Master => (Master, Single, None),
            EntryKind::Site => (Site, Single, None),
            EntryKind::Attributed(attributes)
            | EntryKind::Unchanged(attributes)
            | EntryKind::Direct(attributes, _) => (Master, Single, Some(attributes)),
            EntryKind::AttributedAtSite(attributes) => (Site, Single, Some(attributes)),
            EntryKind::Packed | EntryKind::UnchangedPack => (Master, Archive, None),
            EntryKind::Unnamed => return ListItem::Dropped(self.name, DropReason::Unnamed),
            EntryKind::Special => return ListItem::Dropped(self.name, DropReason::Special),
            EntryKind::LowerLimit => return ListItem::Limit(parse_limit_name(self.name)),
        };
        ListItem::Returned(ReturnedFile {
            name: self.name,
            file: self.file,
            executable: self.executable,
            location,
            packing,
            attributes,
            is_unchanged: matches!(self.kind, EntryKind::Unchanged(_) | EntryKind::UnchangedPack),
            direct_number: if let EntryKind::Direct(_, number) = self.kind {
                std::num::NonZeroU64::new(number)
            } else {
                None
            },
        })
    }
}

impl<'a> From<&'a ReturnedFile> for OutputEntry<&'a str> {
    fn from(output: &'a ReturnedFile) -> Self {
        use OutputLocation::{Master, Site};
        let kind = match (output.packing, output.location, output.attributes) {
            (Packing::Archive, ..) if output.is_unchanged => EntryKind::UnchangedPack,
            (Packing::Archive, ..) => EntryKind::Packed,
            (Packing::Single, Site, Some(attributes)) => EntryKind::AttributedAtSite(attributes),
            (Packing::Single, Site, None) => EntryKind::Site,
            (Packing::Single, Master, Some(attributes)) if output.is_unchanged => {
                EntryKind::Unchanged(attributes)
            }
            (Packing::Single, Master, Some(attributes)) => (output.direct_number)
                .map_or(EntryKind::Attributed(attributes), |number| {
                    EntryKind::Direct(attributes, number.get())
                }),
            (Packing::Single, Master, None) => EntryKind::Master,
        };
        Self { name: output.name.as_str(), file: output.file, executable: output.executable, kind }
    }
}

impl Serialize for ReturnedFile {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        OutputEntry::from(self).serialize(serializer)
    }
}

/// Accepts only returned files, because lists outside a result, such as a master's output cache,
/// contain no other kind of entry.
impl<'de> Deserialize<'de> for ReturnedFile {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match OutputEntry::<RelPath>::deserialize(deserializer)?.into_item() {
            ListItem::Returned(file) => Ok(file),
            ListItem::Dropped(..) | ListItem::Limit(_) => Err(D::Error::custom("no returned file")),
        }
    }
}

/// Returns the name under which a limit is listed.
pub(crate) fn limit_name(limit: &ProcessLimit) -> &str {
    match limit {
        ProcessLimit::CpuSeconds => "seconds of CPU time",
        ProcessLimit::FileBytes => "bytes of a file",
        ProcessLimit::DataBytes => "bytes of data",
        ProcessLimit::StackBytes => "bytes of the stack",
        ProcessLimit::CoreDumpBytes => "bytes of a core dump",
        ProcessLimit::Processes => "processes",
        ProcessLimit::OpenFiles => "open files",
        ProcessLimit::LockedBytes => "bytes of locked memory",
        ProcessLimit::AddressSpaceBytes => "bytes of address space",
        ProcessLimit::Other(name) => name.as_str(),
    }
}

fn parse_limit_name(name: RelPath) -> ProcessLimit {
    let known = [
        ProcessLimit::CpuSeconds,
        ProcessLimit::FileBytes,
        ProcessLimit::DataBytes,
        ProcessLimit::StackBytes,
        ProcessLimit::CoreDumpBytes,
        ProcessLimit::Processes,
        ProcessLimit::OpenFiles,
        ProcessLimit::LockedBytes,
        ProcessLimit::AddressSpaceBytes,
    ];
    let found = known.into_iter().find(|limit| limit_name(limit) == name.as_str());
    found.unwrap_or(ProcessLimit::Other(name))
}
