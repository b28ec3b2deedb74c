//! The alignment step of `muster sand`. It takes pairs of reads that may overlap, and computes
//! their actual overlaps.
//!
//! The pairs are split into blocks. The reads of each block are written to a *list*, which is the
//! input of the built-in aligner (the kernel) or of an external program.

use std::collections::HashMap;
use std::fs;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use muster_node::runtime::SystemError;
use muster_plan::arguments::QuotedWords;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_sand::kernel::{self, Format, KernelOptions};
use muster_sand::reads::{Read, read_packed, write_packed};
use muster_session::FileError;

use super::filter::file_stamp;
use super::ordered::{Block, BlockSource, OrderedOutput, run_blocks};
use super::{open, open_or_stdin, reads_error};
use crate::engine::jobs::{ChildProcesses, JobFile, WorkflowJob};
use crate::engine::{Place, Reporter};

/// The options of the alignment step.
#[derive(Debug)]
pub struct AlignOptions {
    /// The file of candidate pairs from the filter step.
    pub pairs: PathBuf,
    /// The file of reads from `muster sand compress`.
    pub reads: PathBuf,
    /// The file for the overlaps.
    pub output: PathBuf,
    /// The number of pairs in a block.
    pub block_size: u32,
    /// Options for the built-in aligner.
    pub kernel: KernelOptions,
    /// An external aligner to use instead of the built-in one.
    pub program: Option<PathBuf>,
    /// The aligner's command-line arguments. If `program` is `None`, these are the `kernel` options
    /// as arguments for `muster sand align-kernel`.
    pub arguments: QuotedWords,
    /// Where blocks are computed.
    pub place: Place,
}

/// Aligns one block of pairs, read from the file `list` or from standard input. Returns the
/// overlaps.
///
/// # Errors
/// Fails if the list is invalid or cannot be read.
pub fn align_list(list: Option<&Path>, options: &KernelOptions) -> Result<Vec<u8>, FileError> {
    let (name, mut input) = open_or_stdin(list)?;
    let mut output = Vec::new();
    kernel::run(&mut input, &mut output, options)
        .map_err(|error| FileError::new(name, io::Error::other(error.to_string())))?;
    Ok(output)
}

/// Aligns all pairs.
///
/// # Errors
/// Fails if a file cannot be used, or the master cannot be reached.
pub fn run(options: &AlignOptions, reporter: &dyn Reporter) -> Result<ExitCode, CommandError> {
    let AlignOptions { pairs, reads, program, arguments, .. } = options;
    let mut reads_by_name = HashMap::new();
    let mut input = open(reads)?;
    while let Some(read) = read_packed(&mut input).map_err(|error| reads_error(reads, error))? {
        if let Some(duplicate) = reads_by_name.insert(read.name.clone(), read) {
            let message = format!(
                "two reads are called {}; `muster sand compress` gives them different names",
                duplicate.name.escape_ascii()
            );
            return Err(FileError::new(reads, io::Error::other(message)).into());
        }
    }
    let mut source = PairLists {
        options,
        current_exe: std::env::current_exe().map_err(SystemError)?,
        reads: reads_by_name,
        pairs: open(pairs)?,
        is_at_eof: false,
    };
    let output = OrderedOutput {
        path: &options.output,
        progress: None,
        resume_key: format!(
            "{} {} {} {program:?} {}",
            file_stamp(pairs)?,
            file_stamp(reads)?,
            options.block_size,
            arguments.text
        ),
        trailer: b"",
    };
    run_blocks(&options.place, &mut source, &output, reporter)
}

/// Splits the candidate pairs into lists of at most `block_size` pairs.
struct PairLists<'a> {
    options: &'a AlignOptions,
    /// The path of the running executable.
    current_exe: PathBuf,
    /// All reads, by name.
    reads: HashMap<Vec<u8>, Read>,
    pairs: BufReader<fs::File>,
    is_at_eof: bool,
}

impl BlockSource for PairLists<'_> {
    fn next(&mut self) -> Result<Option<Block>, CommandError> {
        let list = self.next_list()?;
        if list.is_empty() {
            return Ok(None);
        }
        if !self.options.place.is_local() {
            return Ok(Some(Block::Remote(Box::new(self.build_job(list)))));
        }
        let options = self.options.kernel;
        let Some(program) = self.options.program.clone() else {
            return Ok(Some(Block::Local(Box::new(move |_: &ChildProcesses| {
                let mut output = Vec::new();
                let result = kernel::run(&mut &list[..], &mut output, &options);
                (output, result.err().map(|error| error.to_string()))
            }))));
        };
        let program_args = self.options.arguments.words.clone();
        Ok(Some(Block::Local(Box::new(move |processes: &ChildProcesses| {
            match run_aligner(&program, program_args, &list, processes) {
                Ok(output) => (output, None),
                Err(reason) => (Vec::new(), Some(reason)),
            }
        }))))
    }

    /// Converts the aligner's output for one block. A list of overlaps is printed as `[ ... ]`, and
    /// the brackets are stripped. The built-in aligner's other formats are returned unchanged.
    fn result(&self, stdout: Vec<u8>) -> Result<Vec<u8>, String> {
        if matches!(self.options.kernel.format, Format::Alignments | Format::Scores)
            && self.options.program.is_none()
        {
            return Ok(stdout);
        }
        let text = stdout.trim_ascii().strip_prefix(b"[").and_then(|text| text.strip_suffix(b"]"));
        let text = text.ok_or("did not print a list of overlaps in brackets")?;
        Ok(text.trim_ascii_start().to_vec())
    }
}

/// Writes a list of pairs to a temporary file, and runs an external aligner on it.
fn run_aligner(
    program: &Path,
    program_args: Vec<String>,
    list: &[u8],
    processes: &ChildProcesses,
) -> Result<Vec<u8>, String> {
    let to_message = |error: io::Error| error.to_string();
    let file = tempfile::NamedTempFile::new().map_err(to_message)?;
    fs::write(file.path(), list).map_err(to_message)?;
    let program_args = program_args.into_iter().map(Into::into);
    let file = [file.path().as_os_str().to_owned()];
    processes.call(program, program_args.chain(file), None)
}

impl PairLists<'_> {
    /// Returns the aligner's input for the next block, which is empty if there are no more pairs.
    ///
    /// The input consists of groups separated by `>>` lines. Each group has one read, followed by
    /// the reads to align with it.
    fn next_list(&mut self) -> Result<Vec<u8>, FileError> {
        let mut list = Vec::new();
        let mut previous_name = Vec::new();
        let mut line = Vec::new();
        for _ in 0..self.options.block_size {
            if self.is_at_eof {
                break;
            }
            line.clear();
            let result = self.pairs.read_until(b'\n', &mut line);
            result.map_err(|source| FileError::new(&self.options.pairs, source))?;
            let invalid_input =
                |message: String| FileError::new(&self.options.pairs, io::Error::other(message));
            let text = line.trim_ascii_end();
            if text == b"EOF" {
                self.is_at_eof = true;
                break;
            }
            if text.is_empty() {
                return Err(invalid_input(
                    "the last line is not EOF: the filter that writes this file has not finished"
                        .to_owned(),
                ));
            }
            // A line holds the names of two reads, followed by details of their match.
            let mut fields = text.splitn(3, u8::is_ascii_whitespace);
            let mut next_read = || -> Result<&Read, FileError> {
                let name = fields.next().unwrap_or_default();
                let unknown =
                    || invalid_input(format!("there is no read {}", String::from_utf8_lossy(name)));
                self.reads.get(name).ok_or_else(unknown)
            };
            let first = next_read()?;
            let second = next_read()?;
            let match_info = fields.next().unwrap_or_default();
            if previous_name != first.name {
                if !previous_name.is_empty() {
                    list.extend(b">>\n");
                }
                // Writing to a `Vec` cannot fail.
                write_packed(&mut list, first, Some(b"")).ok();
                previous_name.clone_from(&first.name);
            }
            write_packed(&mut list, second, Some(match_info)).ok();
        }
        Ok(list)
    }

    fn build_job(&self, list: Vec<u8>) -> WorkflowJob {
        let (program, name, command) = match &self.options.program {
            None => (&self.current_exe, "muster", "./muster sand align-kernel"),
            Some(program) => (program, "align", "./align"),
        };
        let inputs = vec![JobFile::path(program, name), JobFile::bytes(list, "aligndata")];
        let command = format!("{command} {} aligndata", self.options.arguments.text);
        WorkflowJob::of_block(command, inputs, "sand-align")
    }
}
