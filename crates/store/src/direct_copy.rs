//! Copies a user's file for one task, without hashing it.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use muster_proto::task::DirectInput;
use rustix::fs::OFlags;

use crate::content::{copy_contents, times_of};
use crate::publish::{Durability, flush};

/// Copies the file `source` to the new file `target`, with the attributes of `input`.
///
/// # Errors
/// Returns [`io::ErrorKind::InvalidData`] if the file does not match `input` before or after the
/// copy, or any other IO error. No file is left at `target` after an error.
pub fn copy_input(source: &Path, input: &DirectInput, target: &Path) -> io::Result<()> {
    let flags = OFlags::NONBLOCK.bits() as i32;
    let source = File::options()
        .read(true)
        .custom_flags(flags)
        .open(source)?;
    let check = || {
        let found = source.metadata()?;
        if found.is_file() && (found.len(), changed_ns(&found)) == (input.bytes, input.changed_ns) {
            Ok(())
        } else {
            Err(io::Error::from(io::ErrorKind::InvalidData))
        }
    };
    check()?;
    let copy = File::create_new(target)?;
    let fill = || {
        copy_contents(&source, &copy, input.bytes)?;
        check()?;
        flush(&copy, Durability::Unsynced)?;
        let mode = u32::from(input.attributes.mode) & 0o777;
        copy.set_permissions(Permissions::from_mode(mode))?;
        let times = times_of(input.attributes.modified_ns);
        Ok(rustix::fs::futimens(&copy, &times)?)
    };
    fill().inspect_err(|_| drop(fs::remove_file(target)))
}

/// Returns the time of the last change of a file's inode, in nanoseconds since 1970.
pub fn changed_ns(found: &Metadata) -> i64 {
    (found.ctime().saturating_mul(1_000_000_000)).saturating_add(found.ctime_nsec())
}
