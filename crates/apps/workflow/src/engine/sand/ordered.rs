//! Computes blocks of work in parallel, and writes their results to one file in block order.
//!
//! A progress file next to the output lets a later run resume. Its first line identifies the
//! inputs, and each further line is the output's length after one more block.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::escape::escape_control;
use muster_session::FileError;

use crate::engine::jobs::{BlockEvent, Blocks, Compute, JobEnd, WorkflowJob};
use crate::engine::{Place, Reporter};

/// Produces the blocks of a computation, in order.
pub trait BlockSource {
    /// Returns the next block, or `None` after the last one.
    fn next(&mut self) -> Result<Option<Block>, CommandError>;

    /// Converts a block's standard output into the bytes to append to the output file.
    fn result(&self, stdout: Vec<u8>) -> Result<Vec<u8>, String> {
        Ok(stdout)
    }
}

/// A unit of work whose result is appended to the output.
pub enum Block {
    /// Computed by a local thread.
    Local(Compute),
    /// Computed on a worker.
    Remote(Box<WorkflowJob>),
}

/// The output file, with the information needed to resume it.
pub struct OrderedOutput<'a> {
    pub path: &'a Path,
    /// The progress file. Defaults to `path` with the suffix `.progress`.
    pub progress: Option<&'a Path>,
    /// Identifies the inputs and options. A run resumes only if this string is unchanged.
    pub resume_key: String,
    /// Written after the last block.
    pub trailer: &'a [u8],
}

struct Writer {
    path: PathBuf,
    file: File,
    length: u64,
    progress_path: PathBuf,
    progress: File,
    /// The number of blocks written.
    blocks_written: u64,
    /// Results that arrived out of order, by block number.
    out_of_order: BTreeMap<u64, Vec<u8>>,
}

impl Writer {
    fn open(output: &OrderedOutput<'_>) -> Result<Writer, FileError> {
        let to_error = |source| FileError::new(output.path, source);
        let progress_path = output.progress.map_or_else(
            || {
                let mut name = output.path.as_os_str().to_owned();
                name.push(".progress");
                name.into()
            },
            Path::to_owned,
        );
        let saved_progress = fs::read_to_string(&progress_path).unwrap_or_default();
        // Ignore a truncated last line.
        let mut lines =
            saved_progress.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        let has_same_inputs = lines.next() == Some(&output.resume_key);
        let lengths: Vec<u64> = lines.map_while(|line| line.parse().ok()).collect();
        let file = File::options().create(true).truncate(false).write(true).open(output.path);
        let mut file = file.map_err(to_error)?;
        let file_len = file.metadata().map_err(to_error)?.len();
        // Reuse a block only if the inputs are unchanged and the output still holds all of it.
        let done =
            lengths.iter().take_while(|length| has_same_inputs && **length <= file_len).count();
        let length = done.checked_sub(1).map_or(0, |last| lengths[last]);
        file.set_len(length).map_err(to_error)?;
        file.seek(SeekFrom::Start(length)).map_err(to_error)?;
        let to_error = |source| FileError::new(&progress_path, source);
        let mut progress = File::create(&progress_path).map_err(to_error)?;
        let lengths: String = lengths[..done].iter().map(|length| format!("{length}\n")).collect();
        write!(progress, "{}\n{lengths}", output.resume_key).map_err(to_error)?;
        Ok(Writer {
            path: output.path.to_owned(),
            file,
            length,
            progress,
            blocks_written: done as u64,
            out_of_order: BTreeMap::new(),
            progress_path,
        })
    }

    fn add(&mut self, number: u64, result: Vec<u8>) -> Result<(), FileError> {
        self.out_of_order.insert(number, result);
        while let Some(result) = self.out_of_order.remove(&self.blocks_written) {
            self.write(&result)?;
            self.blocks_written += 1;
            let progress_result = writeln!(self.progress, "{}", self.length);
            progress_result.map_err(|source| FileError::new(&self.progress_path, source))?;
        }
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), FileError> {
        let result = self.file.write_all(bytes);
        result.map_err(|source| FileError::new(&self.path, source))?;
        self.length += bytes.len() as u64;
        Ok(())
    }
}

/// Computes all blocks.
pub fn run_blocks(
    place: &Place,
    source: &mut impl BlockSource,
    output: &OrderedOutput<'_>,
    reporter: &dyn Reporter,
) -> Result<ExitCode, CommandError> {
    let mut writer = Writer::open(output)?;
    let mut blocks = Blocks::open(place, reporter)?;
    let mut number = 0;
    let skipped = writer.blocks_written;
    let mut has_more = true;
    if skipped > 0 {
        reporter.message(&format!("resuming after block {skipped}"));
    }
    loop {
        while has_more && blocks.has_room() {
            match source.next()? {
                None => has_more = false,
                Some(_) if number < skipped => number += 1,
                Some(block) => {
                    match block {
                        Block::Local(compute) => blocks.compute(number, compute),
                        Block::Remote(job) => blocks.submit(number, *job)?,
                    }
                    number += 1;
                }
            }
        }
        if blocks.is_finished() {
            break;
        }
        match blocks.next()? {
            BlockEvent::Ended(_) if blocks.is_interrupted() => {}
            BlockEvent::Ended(end) => {
                let result = check_block_result(source, &end, reporter);
                let Some(result) = result else {
                    return Ok(ExitCode::Failed);
                };
                writer.add(end.number, result)?;
            }
            BlockEvent::TimedOut => {}
            BlockEvent::Interrupted => {
                reporter.message(&format!(
                    "interrupted after {} blocks; run the same command again to resume",
                    writer.blocks_written
                ));
                return Ok(ExitCode::Interrupted);
            }
        }
        reporter.progress(&format!("{} blocks", writer.blocks_written));
    }
    reporter.clear_progress();
    writer.write(output.trailer)?;
    // Ignore a failure, because a leftover progress file is harmless.
    fs::remove_file(&writer.progress_path).ok();
    reporter.message(&format!(
        "{} computed",
        muster_proto::text::quantity::counted(writer.blocks_written, "block")
    ));
    Ok(ExitCode::Success)
}

/// Returns the result of a block, or reports its failure and returns `None`.
fn check_block_result(
    source: &impl BlockSource,
    end: &JobEnd,
    reporter: &dyn Reporter,
) -> Option<Vec<u8>> {
    let failure = match &end.failure {
        None => match source.result(end.stdout.clone()) {
            Ok(result) => return Some(result),
            Err(reason) => reason,
        },
        Some(failure) => failure.clone(),
    };
    let stderr = String::from_utf8_lossy(&end.stderr);
    let text = escape_control(stderr.trim()).clone();
    reporter.message(&format!("block {} {failure} {text}", end.number));
    None
}
