//! Finds the program `muster`, which runs local workers.

use std::ffi::{CStr, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{self, Path, PathBuf};
use std::{env, io, mem};

/// Returns `MUSTER_BIN`, or else the program beside this library, or else the one in `PATH`.
pub fn find_program() -> io::Result<PathBuf> {
    if let Some(named) = env::var_os("MUSTER_BIN").filter(|named| !named.is_empty()) {
        return match is_executable(Path::new(&named)) {
            true => path::absolute(named),
            false => Err(io::Error::other(format!(
                "MUSTER_BIN names {}, which cannot be executed",
                named.display()
            ))),
        };
    }
    let beside = library_dir()
        .into_iter()
        .flat_map(|dir| [dir.clone(), dir.join("../bin")]);
    let search_path = env::var_os("PATH").unwrap_or_default();
    let mut programs = beside
        .chain(env::split_paths(&search_path))
        .map(|dir| dir.join("muster"));
    let found = programs.find(|program| is_executable(program));
    path::absolute(found.ok_or_else(|| {
        io::Error::other(
            "the program muster is not here: put it into PATH, or name it by MUSTER_BIN",
        )
    })?)
}

/// The directory of the shared library, or of the program that has the static one.
fn library_dir() -> Option<PathBuf> {
    // SAFETY: zeros are a valid `Dl_info`, and the name lasts while this code is loaded.
    let name = unsafe {
        let mut info: libc::Dl_info = mem::zeroed();
        libc::dladdr(library_dir as *const _, &mut info);
        (!info.dli_fname.is_null()).then(|| CStr::from_ptr(info.dli_fname))?
    };
    let named = Path::new(OsStr::from_bytes(name.to_bytes()));
    let file = match named.extension().is_some_and(|extension| extension == "so") {
        true => named.canonicalize(),
        false => env::current_exe(),
    };
    Some(file.ok()?.parent()?.to_owned())
}

fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}
