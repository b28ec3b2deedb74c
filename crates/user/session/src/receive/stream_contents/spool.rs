//! Stores the long stdout and stderr streams of many tasks in a shared anonymous temporary file,
//! the *spool*. This saves file descriptors, and leaves nothing on disk if the process is killed.
//!
//! Dropping a stream frees its disk blocks, and dropping a spool's last stream closes the file. A
//! new spool is started when the current spool is full, and in a forked child.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Once, Weak};

use rustix::fs::{FallocateFlags, fallocate};

/// A range of the spool file.
#[derive(Debug)]
pub struct SpooledStream {
    spool: Arc<Spool>,
    offset: u64,
    pub(super) bytes: u64,
    /// The value of [`FORKS`] when the stream was written.
    forks: u64,
}

#[derive(Debug)]
struct Spool {
    file: File,
    /// The offset of the next stream.
    end: AtomicU64,
    /// The only process that may append to the file.
    pid: u32,
}

impl SpooledStream {
    /// Copies a file into the spool.
    pub(super) fn copy_of(path: &Path) -> io::Result<SpooledStream> {
        let mut source = File::open(path)?;
        let bytes = source.metadata()?.len();
        let spool = Spool::open(path.parent().unwrap_or(Path::new(".")))?;
        let offset = spool.end.fetch_add(bytes.next_multiple_of(BLOCK_BYTES), Ordering::Relaxed);
        let forks = FORKS.load(Ordering::SeqCst);
        let stream = SpooledStream { spool, offset, bytes, forks };
        stream.for_each_chunk(|chunk, offset| {
            source.read_exact(chunk)?;
            stream.spool.file.write_all_at(chunk, offset)
        })?;
        Ok(stream)
    }

    pub(super) fn write_to(&self, sink: &mut impl Write) -> io::Result<()> {
        self.for_each_chunk(|chunk, offset| {
            self.spool.file.read_exact_at(chunk, offset)?;
            sink.write_all(chunk)
        })
    }

    /// Calls `copy` with a buffer and a file offset for each chunk of the range.
    fn for_each_chunk(
        &self,
        mut copy: impl FnMut(&mut [u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut buffer = vec![0; self.bytes.min(CHUNK_BYTES) as usize];
        for start in (0..self.bytes).step_by(CHUNK_BYTES as usize) {
            let length = (self.bytes - start).min(CHUNK_BYTES) as usize;
            copy(&mut buffer[..length], self.offset + start)?;
        }
        Ok(())
    }
}

impl Drop for SpooledStream {
    fn drop(&mut self) {
        // Keep the data if the process has forked since the stream was written, because the other
        // process may still read the stream.
        if self.forks == FORKS.load(Ordering::SeqCst) {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let bytes = self.bytes.next_multiple_of(BLOCK_BYTES);
            // Ignore errors: without sparse file support, the blocks are freed when the file is
            // closed.
            fallocate(&self.spool.file, flags, self.offset, bytes).ok();
        }
    }
}

impl Spool {
    /// Returns this process's spool, creating one in `dir` if necessary.
    fn open(dir: &Path) -> io::Result<Arc<Spool>> {
        static CURRENT: Mutex<Weak<Spool>> = Mutex::new(Weak::new());
        static COUNT_FORKS: Once = Once::new();
        COUNT_FORKS.call_once(|| {
            // SAFETY: the handler only increments an atomic counter.
            unsafe { libc::pthread_atfork(Some(count_fork), None, None) };
        });
        let pid = std::process::id();
        // Do not wait for the lock, because in a forked child the thread that holds it may not
        // exist.
        let current = CURRENT.try_lock().ok();
        if let Some(spool) = current.as_ref().and_then(|current| current.upgrade())
            && spool.pid == pid
            && spool.end.load(Ordering::Relaxed) < SPOOL_BYTES_MAX
        {
            return Ok(spool);
        }
        let spool =
            Arc::new(Spool { file: tempfile::tempfile_in(dir)?, end: AtomicU64::new(0), pid });
        if let Some(mut current) = current {
            *current = Arc::downgrade(&spool);
        }
        Ok(spool)
    }
}

extern "C" fn count_fork() {
    FORKS.fetch_add(1, Ordering::SeqCst);
}

/// Incremented before each fork, so that parent and child both see the change.
static FORKS: AtomicU64 = AtomicU64::new(0);
/// Alignment of streams in the file, because only whole blocks can be freed.
const BLOCK_BYTES: u64 = 4 << 10;
const CHUNK_BYTES: u64 = 256 << 10;
/// The size at which a new spool file is started. 1 000 descriptors are then enough for 4 TiB.
const SPOOL_BYTES_MAX: u64 = 4 << 30;
