//! Keeps a daemon's code in memory if its executable is on a file server.
//!
//! The kernel reads code on first use, and may evict it again at any time. During a stall of the
//! file server, the event loop would then freeze in a page fault. `mlock` does not help, because
//! users may lock only a few megabytes, and a file system can still invalidate locked pages.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Once;

use muster_store::FileSystem;
use muster_store::content::BUFFER_BYTES;

/// Gives this process a private copy of its executable's pages. Call this before threads start.
pub(super) fn load() {
    static LOADED: Once = Once::new();
    LOADED.call_once(|| {
        if let Ok(mut executable) = File::open("/proc/self/exe")
            && FileSystem::of(&executable).is_ok_and(|disk| disk.is_remote())
            && copy_pages().is_err()
        {
            // A hardened kernel forbids the copy, so fall back to reading the executable into the
            // page cache.
            io::copy(&mut executable, &mut io::sink()).ok();
        }
    });
}

/// Writes each page back to itself through `/proc/self/mem`. This triggers copy-on-write, just as
/// when a debugger sets a breakpoint.
fn copy_pages() -> io::Result<()> {
    let executable = fs::read_link("/proc/self/exe")?;
    let memory = File::options().read(true).write(true).open("/proc/self/mem")?;
    let has_threads = fs::read_dir("/proc/self/task")?.count() > 1;
    let mut buffer = vec![0; BUFFER_BYTES];
    let maps = fs::read("/proc/self/maps")?;
    for line in String::from_utf8_lossy(&maps).lines() {
        // A line looks like `5600a000-5600f000 r-xp ... /path/to/muster`.
        let [start, end, permissions] = Vec::from_iter(line.splitn(3, ['-', ' ']))[..] else {
            continue;
        };
        // Skip writable pages if there are other threads, which could modify a page between the
        // read and the write.
        let is_stable =
            permissions.starts_with("r-") || permissions.starts_with("rw") && !has_threads;
        if is_stable && line.ends_with(&*executable.to_string_lossy()) {
            let address = |digits| u64::from_str_radix(digits, 16).map_err(io::Error::other);
            let start = address(start)?;
            let end = address(end)?;
            for offset in (start..end).step_by(BUFFER_BYTES) {
                let pages = &mut buffer[..BUFFER_BYTES.min((end - offset) as usize)];
                memory.read_exact_at(pages, offset)?;
                memory.write_all_at(pages, offset)?;
            }
        }
    }
    Ok(())
}
