//! Locates the `muster` executable that is installed with this library.

use std::ffi::{CStr, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{env, mem};

/// Returns the directories to search: this library's directory and its sibling `bin` directory.
pub fn program_dirs() -> Vec<PathBuf> {
    let dirs = library_dir().into_iter();
    dirs.flat_map(|dir| [dir.clone(), dir.join("../bin")]).collect()
}

/// Returns the directory of the shared library, or of the executable if linked statically.
fn library_dir() -> Option<PathBuf> {
    // SAFETY: a zeroed `Dl_info` is valid, and the file name stays valid while this code is loaded.
    let name = unsafe {
        let mut info: libc::Dl_info = mem::zeroed();
        libc::dladdr(library_dir as *const _, &mut info);
        (!info.dli_fname.is_null()).then(|| CStr::from_ptr(info.dli_fname))?
    };
    let object_path = Path::new(OsStr::from_bytes(name.to_bytes()));
    let file = if object_path.extension().is_some_and(|extension| extension == "so") {
        object_path.canonicalize()
    } else {
        env::current_exe()
    };
    Some(file.ok()?.parent()?.to_owned())
}
