//! Connects the standard streams of the task that `muster exec` runs to this process's streams.

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use muster_host::runtime::{BlockingTask, spawn_blocking};
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text;
use muster_session::FileError;
use rustix::fs::{CWD, FileType, Mode, OFlags, mkfifoat};

/// The paths that the task opens as its standard streams.
pub struct StreamPaths {
    /// Paths for standard input, output and error. An output stream without a path is captured in
    /// the task's result instead.
    pub paths: Vec<String>,
    /// The `--input` value that uploads standard input as a file, if needed.
    pub input: Option<String>,
    relays: Vec<Relay>,
    /// Holds the FIFO for standard input open, so that buffered input survives until the task opens
    /// the FIFO.
    _stdin: Option<File>,
}

/// Copies a task's output from a FIFO to a standard stream of this process.
struct Relay {
    /// A write end that keeps the FIFO open until the task has ended.
    pipe: File,
    copy_task: BlockingTask<io::Result<u64>>,
}

impl StreamPaths {
    /// Exposes this process's streams to another process of the same user on this host. Terminal
    /// input is copied through a FIFO, because only the foreground job may read a terminal.
    pub fn of_this_process(scratch: &Path) -> Result<StreamPaths, CommandError> {
        let fd_path = |fd| format!("/proc/{}/fd/{fd}", std::process::id());
        let (stdin, pipe) = if io::stdin().is_terminal() || is_socket(io::stdin()) {
            let (path, pipe) = forward_stdin(scratch)?;
            (path, Some(pipe))
        } else {
            (fd_path(0), None)
        };
        let mut paths = vec![stdin];
        let mut relays = Vec::new();
        let stdout = io::stdout();
        let stderr = io::stderr();
        let outputs = [stdout.as_fd(), stderr.as_fd()];
        for (stream, fd) in outputs.into_iter().zip([1, 2]) {
            let kind = rustix::fs::fstat(stream).map_or(0, |stat| stat.st_mode);
            let kind = FileType::from_raw_mode(kind);
            // Relay regular files and sockets through a FIFO. Reopening a file by its path would
            // overwrite it from the beginning, and a socket cannot be reopened at all.
            let path = if !matches!(kind, FileType::RegularFile | FileType::Socket) {
                fd_path(fd)
            } else if fd == 2 && is_same_file(outputs) {
                // After `2>&1`, share the FIFO of standard output.
                paths[1].clone()
            } else {
                let path = scratch.join(format!("output{fd}"));
                relays.push(Relay::start(&path, stream)?);
                os_text::encode(path.as_os_str().as_encoded_bytes()).into_owned()
            };
            paths.push(path);
        }
        Ok(StreamPaths { paths, input: None, relays, _stdin: pipe })
    }

    /// Waits until the relays have copied all output.
    pub async fn finish(self) -> io::Result<()> {
        for Relay { pipe, copy_task } in self.relays {
            drop(pipe);
            copy_task.await.map_err(io::Error::other)??;
        }
        Ok(())
    }

    /// Spools standard input to a file for a task on another host. Does nothing if standard input
    /// is a terminal.
    ///
    /// The file goes into `shared_dir`, a directory that the other host can access. Without
    /// `shared_dir`, the file is uploaded.
    pub fn spool(scratch: &Path, shared_dir: Option<String>) -> Result<StreamPaths, CommandError> {
        let no_streams =
            StreamPaths { paths: Vec::new(), input: None, relays: Vec::new(), _stdin: None };
        if io::stdin().is_terminal() {
            return Ok(no_streams);
        }
        let shared_dir =
            shared_dir.map(|shared_dir| muster_proto::os_text::local_path(&shared_dir));
        let path = shared_dir.as_deref().unwrap_or(scratch).join("stdin");
        let copied = File::create(&path).and_then(|mut file| io::copy(&mut io::stdin(), &mut file));
        let bytes = copied.map_err(|source| FileError::new(&path, source))?;
        let text = os_text::encode(path.as_os_str().as_encoded_bytes()).into_owned();
        Ok(match shared_dir {
            _ if bytes == 0 => no_streams,
            Some(_) => StreamPaths { paths: vec![text], ..no_streams },
            None => StreamPaths {
                paths: vec![SPOOLED_NAME.to_owned()],
                input: Some(format!("{text}={SPOOLED_NAME}")),
                ..no_streams
            },
        })
    }
}

impl Relay {
    fn start(path: &Path, stream: BorrowedFd<'_>) -> Result<Relay, CommandError> {
        let to_file_error = |source| FileError::new(path, source);
        let (mut reader, pipe) = make_pipe(path).map_err(to_file_error)?;
        let mut stream = File::from(stream.try_clone_to_owned().map_err(to_file_error)?);
        let copy_task = spawn_blocking(move || io::copy(&mut reader, &mut stream));
        Ok(Relay { pipe, copy_task })
    }
}

/// Creates a FIFO and returns its read and write ends.
fn make_pipe(path: &Path) -> io::Result<(File, File)> {
    mkfifoat(CWD, path, Mode::RUSR | Mode::WUSR)?;
    // Open without blocking, because there is no writer yet. Then switch to blocking reads.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let reader = rustix::fs::open(path, flags, Mode::empty())?;
    rustix::fs::fcntl_setfl(&reader, OFlags::RDONLY)?;
    let writer = OpenOptions::new().write(true).open(path)?;
    Ok((File::from(reader), writer))
}

/// Returns whether two streams lead to the same file, as after `2>&1`.
fn is_same_file(streams: [BorrowedFd<'_>; 2]) -> bool {
    let [a, b] =
        streams.map(|stream| rustix::fs::fstat(stream).map(|stat| (stat.st_dev, stat.st_ino)));
    a.is_ok() && a == b
}

/// Copies standard input to a FIFO in the background. Returns the FIFO's path and a read end, which
/// the caller must keep open.
fn forward_stdin(scratch: &Path) -> Result<(String, File), CommandError> {
    let path = scratch.join("stdin");
    let pipe_ends = make_pipe(&path).map_err(|source| FileError::new(&path, source));
    let (reader, mut writer) = pipe_ends?;
    spawn_blocking(move || io::copy(&mut io::stdin(), &mut writer));
    let path = os_text::encode(path.as_os_str().as_encoded_bytes()).into_owned();
    Ok((path, reader))
}

fn is_socket(stream: impl AsFd) -> bool {
    let stat = rustix::fs::fstat(stream);
    stat.is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Socket)
}

/// The name of a spooled standard input in the sandbox.
const SPOOLED_NAME: &str = ".muster-stdin";
