//! Locates the `muster` executable that is installed with this library.

use std::ffi::{CStr, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{env, mem};

/// Returns the directory of this library, and the `bin` beside it.
pub fn program_dirs() -> Vec<PathBuf> {
    let dirs = library_dir().into_iter();
    dirs.flat_map(|dir| [dir.clone(), dir.join("../bin")])
        .collect()
}

/// Returns the directory of the shared library, or of the executable if linked statically.
fn library_dir() -> Option<PathBuf> {
    // SAFETY: zeros are a valid `Dl_info`, and the name lasts while this code is loaded.
    let name = unsafe {
        let mut info: libc::Dl_info = mem::zeroed();
        libc::dladdr(library_dir as *const _, &mut info);
        (!info.dli_fname.is_null()).then(|| CStr::from_ptr(info.dli_fname))?
    };
    let named = Path::new(OsStr::from_bytes(name.to_bytes()));
    let file = if named.extension().is_some_and(|extension| extension == "so") {
        named.canonicalize()
    } else {
        env::current_exe()
    };
    Some(file.ok()?.parent()?.to_owned())
}
