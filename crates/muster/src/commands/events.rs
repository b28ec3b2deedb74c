//! `muster events`: prints the events of a project's tasks and workers.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::wire::LogPosition;
use muster_session::connect::find_master::CONNECT_TIMEOUT;
use muster_session::{Client, FileError};
use tokio::time::sleep;

use crate::args::{EventSource, LogLocation, NoEvents, RECONNECT_TIMEOUT};
use crate::runtime::runtime;

/// Print a project's events as JSON lines, for example tasks being submitted or ending, and workers
/// connecting or leaving
#[derive(Args, Debug)]
pub struct EventsArgs {
    #[command(flatten)]
    source: EventSource,
    /// Keep printing new events until interrupted
    #[arg(short, long)]
    follow: bool,
    /// No effect, because events are always printed as JSON
    #[arg(long = "json", hide = true)]
    _is_json: bool,
}

/// Prints the events from a local log file or from the master.
pub fn events(args: &EventsArgs) -> Result<ExitCode, CommandError> {
    match args.source.find()? {
        (_, LogLocation::File(path)) => print_file(args, &path),
        (name, LogLocation::Master(master)) => runtime()?.block_on(async {
            let timeout = if args.follow { RECONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
            let client = master.connect(timeout).await?;
            let result = print_from_master(args, &client, name).await;
            client.close().await;
            result
        }),
    }
}

/// Prints the events that a master sends.
async fn print_from_master(
    args: &EventsArgs,
    client: &Client,
    name: String,
) -> Result<ExitCode, CommandError> {
    let mut position = LogPosition::default();
    loop {
        let Some(lines) = client.events(position).await? else {
            return Err(NoEvents { name }.into());
        };
        if lines.is_restart {
            eprintln!(
                " warning: the event log no longer has the last event that was printed; printing \
                 the log from its beginning"
            );
        }
        let mut out = io::stdout();
        if let Some(exit) =
            exit_if_pipe_closed(out.write_all(lines.text.as_bytes()).and_then(|()| out.flush()))?
        {
            return Ok(exit);
        }
        position = lines.end;
        if lines.is_last {
            if !args.follow {
                return Ok(ExitCode::Success);
            }
            sleep(FOLLOW_INTERVAL).await;
        }
    }
}

fn print_file(args: &EventsArgs, path: &Path) -> Result<ExitCode, CommandError> {
    let file = File::open(path).map_err(|source| FileError::new(path, source))?;
    let mut reader = BufReader::new(file);
    let mut out = BufWriter::new(io::stdout().lock());
    let mut line = Vec::new();
    let mut last_line = Vec::new();
    let runtime = runtime()?;
    let mut is_rotated = false;
    loop {
        let read = reader.read_until(b'\n', &mut line);
        let read = read.map_err(|source| FileError::new(path, source))?;
        if line.ends_with(b"\n") {
            let write_result = out.write_all(&line);
            last_line = std::mem::take(&mut line);
            if let Some(exit) = exit_if_pipe_closed(write_result)? {
                return Ok(exit);
            }
        } else if read == 0 {
            if let Some(exit) = exit_if_pipe_closed(out.flush())? {
                return Ok(exit);
            }
            if !args.follow {
                return Ok(ExitCode::Success);
            }
            // The rotation was detected one iteration earlier. The old file has since been read to
            // its end, so switching to the new file misses no events.
            if is_rotated {
                reader =
                    open_after(path, &last_line).map_err(|source| FileError::new(path, source))?;
                line.clear();
            }
            runtime.block_on(async { sleep(FOLLOW_INTERVAL).await });
            let inodes = [path.metadata(), reader.get_ref().metadata()]
                .map(|file| file.map(|file| file.ino()));
            // The log was rotated if its path no longer leads to the open file.
            is_rotated = matches!(inodes, [Ok(named), Ok(open)] if named != open);
        }
    }
}

/// Opens the new log file after a rotation. If the new file also contains `last_line`, the last
/// line printed, reading continues after that line. Otherwise it begins at the start.
fn open_after(path: &Path, last_line: &[u8]) -> io::Result<BufReader<File>> {
    let mut reader = BufReader::new(File::open(path)?);
    let mut line = Vec::new();
    while line != last_line {
        line.clear();
        if reader.read_until(b'\n', &mut line)? == 0 {
            reader.rewind()?;
            break;
        }
    }
    Ok(reader)
}

/// Returns an exit code if a write failed with a broken pipe. Other write errors are propagated.
fn exit_if_pipe_closed(write_result: io::Result<()>) -> Result<Option<ExitCode>, CommandError> {
    match write_result {
        Ok(()) => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Some(ExitCode::Success)),
        Err(error) => Err(FileError::of_stdout(error).into()),
    }
}

const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);
