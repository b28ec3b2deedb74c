//! Copies a user's input file for a task on the same host, bypassing the content store. Changes are
//! detected by size and ctime, so the file is not hashed.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use muster_proto::task::DirectInput;
use rustix::fs::OFlags;

use crate::content::{copy_contents, mtime_only_timestamps};
use crate::publish::{Durability, flush};

/// Copies the file `source` to the new file `target`. `input` gives the size and ctime that
/// `source` must have, and the permissions and modification time for the copy.
///
/// # Errors
/// Returns [`io::ErrorKind::InvalidData`] if the file does not match `input` before or after the
/// copy, or any other IO error. No file is left at `target` after an error.
pub fn copy_input(source: &Path, input: &DirectInput, target: &Path) -> io::Result<()> {
    let flags = OFlags::NONBLOCK.bits() as i32;
    let source = File::options().read(true).custom_flags(flags).open(source)?;
    let check_unchanged = || {
        let metadata = source.metadata()?;
        if metadata.is_file()
            && (metadata.len(), changed_ns(&metadata)) == (input.bytes, input.changed_ns)
        {
            Ok(())
        } else {
            Err(io::Error::from(io::ErrorKind::InvalidData))
        }
    };
    check_unchanged()?;
    let copy = File::create_new(target)?;
    let write_copy = || {
        copy_contents(&source, &copy, input.bytes)?;
        check_unchanged()?;
        flush(&copy, Durability::Unsynced)?;
        let mode = u32::from(input.attributes.mode) & 0o777;
        copy.set_permissions(Permissions::from_mode(mode))?;
        let times = mtime_only_timestamps(input.attributes.modified_ns);
        Ok(rustix::fs::futimens(&copy, &times)?)
    };
    write_copy().inspect_err(|_| drop(fs::remove_file(target)))
}

/// Returns a file's ctime in nanoseconds since 1970.
pub fn changed_ns(metadata: &Metadata) -> i64 {
    (metadata.ctime().saturating_mul(1_000_000_000)).saturating_add(metadata.ctime_nsec())
}
