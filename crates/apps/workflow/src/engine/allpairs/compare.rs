//! Runs the all-pairs comparison function on a block (a batch of file pairs), and encodes blocks
//! and their results. A pair is identified by its column (an index into the first list of files)
//! and its row (an index into the second list).

use std::fmt::Write as _;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::pairs::{PairBlock, cells};
use muster_session::FileError;

use super::Sets;
use crate::engine::find_program;
use crate::engine::jobs::ChildProcesses;

/// The function that compares two files, with the two lists of files to which it applies.
#[derive(Debug)]
pub struct CompareFunction {
    /// `None` selects the built-in function `BITWISE`, which counts differing bytes.
    program: Option<PathBuf>,
    extra_args: Vec<String>,
    files: [Vec<PathBuf>; 2],
}

impl CompareFunction {
    /// Locates the program named `function`.
    pub fn new(
        function: &str,
        extra_args: &[String],
        sets: &Sets,
    ) -> Result<CompareFunction, FileError> {
        let program = match function {
            "BITWISE" => None,
            function => Some(find_program(function)?),
        };
        Ok(CompareFunction {
            program,
            extra_args: extra_args.to_vec(),
            files: sets
                .members
                .each_ref()
                .map(|members| members.iter().map(|member| member.path.clone()).collect()),
        })
    }

    /// Returns the external program, or `None` for the built-in function.
    pub fn program(&self) -> Option<&Path> {
        self.program.as_deref()
    }

    /// Compares the pairs in a block. Returns the encoded results (see [`parse_results`]) and the
    /// error message of the first pair that failed. A failed pair has no result, but does not stop
    /// the other pairs.
    pub fn compute(
        &self,
        block: &PairBlock,
        processes: &ChildProcesses,
    ) -> (Vec<u8>, Option<String>) {
        let mut output = Vec::new();
        let mut failure = None;
        for (column, row) in cells(block) {
            let first = &self.files[0][column];
            let second = &self.files[1][row];
            let result = match &self.program {
                None => count_different_bytes(first, second),
                Some(program) => {
                    let extra_args = self.extra_args.iter().map(AsRef::as_ref);
                    let files = [first.as_os_str(), second.as_os_str()];
                    processes.call(program, extra_args.chain(files), None)
                }
            };
            if processes.is_stopped() {
                return (output, None);
            }
            match result {
                Ok(result) => {
                    output.extend(format!("{column} {row} {}\n", result.len()).as_bytes());
                    output.extend(result);
                }
                Err(error) if failure.is_none() => {
                    failure = Some(format!("{} {}: {error}", first.display(), second.display()));
                }
                Err(_) => {}
            }
        }
        (output, failure)
    }
}

fn count_different_bytes(first: &Path, second: &Path) -> Result<Vec<u8>, String> {
    let read = |path: &Path| fs::read(path).map_err(|error| error.to_string());
    let first = read(first)?;
    let second = read(second)?;
    let different = first.iter().zip(&second).filter(|(left, right)| left != right).count();
    Ok(format!("{different}\n").into_bytes())
}

/// The result of comparing one pair of files.
#[derive(Debug)]
pub struct PairResult<'a> {
    /// The index of the file in the first set.
    pub column: usize,
    /// The index of the file in the second set.
    pub row: usize,
    pub text: &'a [u8],
}

/// Parses encoded results. Each is a header line `COLUMN ROW LENGTH` followed by `LENGTH` bytes.
pub fn parse_results(mut output: &[u8]) -> impl Iterator<Item = PairResult<'_>> {
    std::iter::from_fn(move || {
        let end = output.iter().position(|byte| *byte == b'\n')?;
        let mut fields = str::from_utf8(&output[..end]).ok()?.split(' ');
        let mut number = || fields.next()?.parse::<usize>().ok();
        let column = number()?;
        let row = number()?;
        let length = number()?;
        let text = output[end + 1..].get(..length)?;
        output = &output[end + 1 + length..];
        Some(PairResult { column, row, text })
    })
}

/// Encodes a block as one line `ROW START END` for each range of columns.
pub fn write_block(block: &PairBlock) -> Vec<u8> {
    let mut text = String::new();
    for (row, Range { start, end }) in block {
        // Writing to a `String` cannot fail.
        writeln!(text, "{row} {start} {end}").ok();
    }
    text.into_bytes()
}

/// Parses the output of [`write_block`].
pub fn read_block(text: &[u8]) -> PairBlock {
    let text = String::from_utf8_lossy(text);
    let parse_line = |line: &str| {
        let mut numbers = line.split(' ').map_while(|word| word.parse().ok());
        Some((numbers.next()?, numbers.next()?..numbers.next()?))
    };
    text.lines().filter_map(parse_line).collect()
}
