//! Locates the `muster` executable for library tests.

use std::env;
use std::path::PathBuf;

use tempfile::TempDir;

/// Returns the `muster` executable named by `MUSTER_BIN`, or else the executable built by cargo.
///
/// # Panics
/// Panics if the executable has not been built.
pub fn built_program() -> PathBuf {
    if let Some(path) = env::var_os("MUSTER_BIN") {
        return path.into();
    }
    // Cargo adds its output directories to this variable for all tests, including doc tests.
    let library_path = env::var_os("LD_LIBRARY_PATH").unwrap_or_default();
    let mut programs =
        env::split_paths(&library_path).flat_map(|dir| [dir.join("muster"), dir.join("../muster")]);
    let found = programs.find(|program| program.is_file());
    found.expect("the program is built: run cargo build first")
}

/// Makes a temporary directory the current directory and the Muster home of this process, and sets
/// `MUSTER_BIN`. Meant for doc tests, each of which runs in its own process.
///
/// # Safety
/// The process must have no other threads.
///
/// # Panics
/// Panics if the directory cannot be used, or the executable has not been built.
pub unsafe fn enter_test_home() -> TempDir {
    let home = TempDir::new().expect("a temporary directory");
    let program = built_program();
    env::set_current_dir(home.path()).expect("the test home is accessible");
    // SAFETY: no other thread reads the environment.
    unsafe {
        env::set_var("MUSTER_BIN", program);
        env::set_var("MUSTER_STATE", home.path().join("state"));
        env::set_var("MUSTER_KEYS", home.path().join("keys"));
    }
    home
}
