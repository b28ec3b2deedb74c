//! Writes tar archives whose files, directories and links keep their permissions and exact times.

use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use muster_proto::task::FileAttributes;
use tar::{Builder, EntryType, Header};

/// A deterministic tar writer: the same entries produce the same bytes.
pub struct ArchiveWriter<W: Write>(Builder<W>);

impl<W: Write> ArchiveWriter<W> {
    pub fn new(out: W) -> Self {
        Self(Builder::new(out))
    }

    /// Adds a regular file. `bytes` is its length.
    ///
    /// # Errors
    /// Fails if the file is shorter than stated, or the archive cannot be written.
    pub fn add_file(
        &mut self,
        name: &[u8],
        attributes: FileAttributes,
        bytes: u64,
        contents: impl Read,
    ) -> io::Result<()> {
        let mut header = self.begin_entry(EntryType::Regular, attributes)?;
        header.set_size(bytes);
        let mut contents = contents.take(bytes);
        self.0.append_data(&mut header, path(name), &mut contents)?;
        match contents.limit() {
            0 => Ok(()),
            _ => Err(io::Error::other("a file became shorter while it was read")),
        }
    }

    /// Adds a directory.
    ///
    /// # Errors
    /// Fails if the archive cannot be written.
    pub fn add_directory(&mut self, name: &[u8], attributes: FileAttributes) -> io::Result<()> {
        let mut header = self.begin_entry(EntryType::Directory, attributes)?;
        self.0.append_data(&mut header, path(name), io::empty())
    }

    /// Adds a symbolic link.
    ///
    /// # Errors
    /// Fails if the archive cannot be written.
    pub fn add_link(
        &mut self,
        name: &[u8],
        target: &[u8],
        attributes: FileAttributes,
    ) -> io::Result<()> {
        let mut header = self.begin_entry(EntryType::Symlink, attributes)?;
        self.0.append_link(&mut header, path(name), path(target))
    }

    /// Writes the end-of-archive marker and returns the underlying writer.
    ///
    /// # Errors
    /// Fails if the archive cannot be written.
    pub fn finish(self) -> io::Result<W> {
        self.0.into_inner()
    }

    /// Returns a new entry's header. First writes a PAX extension if the modification time does not
    /// fit into the header.
    fn begin_entry(&mut self, kind: EntryType, attributes: FileAttributes) -> io::Result<Header> {
        let seconds = attributes.modified_ns.div_euclid(NANOSECONDS_PER_SECOND);
        let nanoseconds = attributes.modified_ns.rem_euclid(NANOSECONDS_PER_SECOND);
        if nanoseconds != 0 || seconds < 0 {
            // PAX writes a time before 1970 as a sign and an absolute value.
            let time = match attributes.modified_ns {
                0.. => format!("{seconds}.{nanoseconds:09}"),
                negative_ns => format!(
                    "-{}.{:09}",
                    negative_ns.unsigned_abs() / NANOSECONDS_PER_SECOND.unsigned_abs(),
                    negative_ns.unsigned_abs() % NANOSECONDS_PER_SECOND.unsigned_abs()
                ),
            };
            self.0.append_pax_extensions([("mtime", time.as_bytes())])?;
        }
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(0);
        header.set_mode(u32::from(attributes.mode) & 0o777);
        header.set_mtime(u64::try_from(seconds).unwrap_or(0));
        Ok(header)
    }
}

/// Parses a PAX timestamp, such as `1500000000.25`, into nanoseconds since 1970. Returns `None` if
/// it is malformed.
pub fn parse_time(text: &[u8]) -> Option<i64> {
    let text = str::from_utf8(text).ok()?;
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits: String = fraction.chars().chain("000000000".chars()).take(9).collect();
    let seconds = seconds.parse::<i64>().ok()?;
    let nanoseconds = digits.parse::<i64>().ok()?;
    let sign = if text.starts_with('-') { -1 } else { 1 };
    seconds.checked_mul(1_000_000_000)?.checked_add(sign * nanoseconds)
}

fn path(name: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(name))
}

const NANOSECONDS_PER_SECOND: i64 = 1_000_000_000;
