//! Keeps a daemon's code in memory if its executable is on a file server.
//!
//! The kernel reads code on first use, and may evict it again at any time. During a stall of the
//! file server, the event loop would then freeze in a page fault. `mlock` does not help, because
//! users may lock only a few megabytes, and a file system can still invalidate locked pages.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Once;

use muster_store::FileSystem;
use muster_store::content::BUFFER_BYTES;
use procfs::ProcResult;
use procfs::process::{MMPermissions, MMapPath, Process};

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
fn copy_pages() -> ProcResult<()> {
    let process = Process::myself()?;
    let executable = MMapPath::Path(process.exe()?);
    let memory = File::options().read(true).write(true).open("/proc/self/mem")?;
    let has_threads = process.stat()?.num_threads > 1;
    let mut buffer = vec![0; BUFFER_BYTES];
    for map in process.maps()? {
        // Skip writable pages if there are other threads, which could modify a page between the
        // read and the write.
        let is_stable = map.perms.contains(MMPermissions::READ)
            && !(map.perms.contains(MMPermissions::WRITE) && has_threads);
        if is_stable && map.pathname == executable {
            let (start, end) = map.address;
            for offset in (start..end).step_by(BUFFER_BYTES) {
                let pages = &mut buffer[..BUFFER_BYTES.min((end - offset) as usize)];
                memory.read_exact_at(pages, offset)?;
                memory.write_all_at(pages, offset)?;
            }
        }
    }
    Ok(())
}
