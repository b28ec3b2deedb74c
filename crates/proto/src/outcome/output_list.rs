//! Encodes and decodes a result's list of outputs. The wire and all journals use this format.
//!
//! The encoded list holds three kinds of item, and represents each item as a file entry:
//!
//! - Returned files are the task's outputs.
//! - Dropped files were deleted with the sandbox instead of being returned.
//! - Limits are process limits (`ulimit`) that were lower on the worker than in the user's shell.
//!
//! `RunResult` keeps each kind in a separate list. [`ListLayout`] stores the original order, so
//! that a decoded list encodes to the same bytes again.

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

/// Remembers where the dropped files and limits were in a decoded list, so that the list can be
/// re-encoded exactly. The layout holds the indexes of the dropped files, followed by the indexes
/// of the limits. For example, the list `[limit, returned, dropped]` has the layout `[2, 0]`.
///
/// An empty layout means the default order: returned files, dropped files, limits, with zeros in
/// all unused fields. Workers write that order, but a stored result may have another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListLayout(ThinVec<EntrySlot>);

/// Where a dropped file or a limit was in the encoded list. `digest` and `executable` mean nothing
/// for such an entry, and are kept only so that it encodes to the same bytes again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct EntrySlot {
    index: usize,
    digest: Digest,
    executable: bool,
}

/// A view that serialises the three separate lists as one.
#[derive(Debug)]
pub struct JoinedList<'a> {
    files: &'a [ReturnedFile],
    dropped: &'a [DroppedFile],
    limits: &'a [LowerLimit],
    layout: &'a ListLayout,
}

/// The parts of a decoded list.
#[derive(Debug, Default)]
pub struct SplitList {
    pub outputs: Vec<ReturnedFile>,
    pub dropped_files: ThinVec<DroppedFile>,
    pub lower_limits: ThinVec<LowerLimit>,
    pub list_layout: ListLayout,
}

/// Combines the separate lists for encoding.
#[inline]
pub fn join<'a>(
    files: &'a [ReturnedFile],
    dropped: &'a [DroppedFile],
    limits: &'a [LowerLimit],
    layout: &'a ListLayout,
) -> JoinedList<'a> {
    JoinedList { files, dropped, limits, layout }
}

/// Splits decoded entries into returned files, dropped files and limits.
#[inline]
pub fn split(entries: Vec<OutputEntry>) -> SplitList {
    if entries.is_empty() {
        return SplitList::default();
    }
    let mut list = SplitList::default();
    let mut slots = ThinVec::new();
    let mut limit_slots = Vec::new();
    let files = entries.into_iter().enumerate().filter_map(|(index, entry)| {
        let FileRef { digest, bytes } = entry.file;
        let executable = entry.executable;
        let slot = EntrySlot { index, digest, executable };
        match entry.into_item() {
            ListItem::Returned(file) => return Some(file),
            ListItem::Dropped(name, reason) => {
                list.dropped_files.push(DroppedFile { name, bytes, reason });
                slots.push(slot);
            }
            ListItem::Limit(kind) => {
                list.lower_limits.push(LowerLimit { kind, value: bytes });
                limit_slots.push(slot);
            }
        }
        None
    });
    list.outputs = files.collect();
    slots.extend(limit_slots);
    // Store the layout only if it differs from the default.
    let default_slots = (list.outputs.len()..).map(EntrySlot::default_at);
    if !slots.iter().copied().eq(default_slots.take(slots.len())) {
        list.list_layout = ListLayout(slots);
    }
    list
}

impl<'a> JoinedList<'a> {
    /// Returns the entries in their order.
    fn entries(&self) -> Vec<OutputEntry<&'a str>> {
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
        let mut others = Vec::new();
        for (offset, (name, bytes, kind)) in dropped.chain(limits).enumerate() {
            let default_slot = EntrySlot::default_at(self.files.len() + offset);
            let EntrySlot { index, digest, executable } =
                *self.layout.0.get(offset).unwrap_or(&default_slot);
            let file = FileRef { digest, bytes };
            others.push((index, OutputEntry { name, file, executable, kind }));
        }
        others.sort_by_key(|(index, _)| *index);
        let mut entries = Vec::with_capacity(self.files.len() + others.len());
        let mut files = self.files.iter().map(OutputEntry::from);
        // Put dropped files and limits at their indexes, and fill the gaps with returned files.
        for (index, entry) in others {
            entries.extend(files.by_ref().take(index.saturating_sub(entries.len())));
            entries.push(entry);
        }
        entries.extend(files);
        entries
    }
}

impl Serialize for JoinedList<'_> {
    #[inline]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.dropped.is_empty() && self.limits.is_empty() {
            self.files.serialize(serializer)
        } else {
            self.entries().serialize(serializer)
        }
    }
}

impl EntrySlot {
    /// Returns the slot that the default order has at `index`.
    fn default_at(index: usize) -> Self {
        Self { index, digest: Digest([0; 32]), executable: false }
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
