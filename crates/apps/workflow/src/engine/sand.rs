//! Finds and aligns overlapping reads, like the SAND genome assembly tools. There are three steps:
//! `compress` packs the reads, `filter` finds pairs that may overlap, and `align` aligns those
//! pairs.
//!
//! Filtering and alignment are divided into blocks, which are computed by local threads or by
//! `muster` processes on workers. The results are written in block order.

pub mod align;
mod fasta_text;
pub mod filter;
mod ordered;

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write as _};
use std::path::Path;

use muster_sand::reads::{ReadsError, read_fasta, write_packed};
use muster_session::FileError;

/// Converts FASTA reads to SAND's compressed format. Returns the number of reads, and how many of
/// them were renamed to make their names unique.
///
/// The files default to standard input and output. `name_part` shortens comma-separated read names
/// to one part: for example, `Some(1)` turns `a,b,c` into `b`.
///
/// # Errors
/// Fails if the input is invalid, or a file cannot be used.
pub fn compress(
    input: Option<&Path>,
    output: Option<&Path>,
    name_part: Option<usize>,
) -> Result<(usize, usize), FileError> {
    let (name, input) = open_or_stdin(input)?;
    let mut input =
        fasta_text::plain_fasta(input).map_err(|source| FileError::new(name, source))?;
    let mut name_counts = HashMap::new();
    let mut renamed = 0;
    let write_error =
        |source| FileError::new(output.unwrap_or(Path::new("standard output")), source);
    let file: Box<dyn io::Write> = match output {
        Some(path) => Box::new(File::create(path).map_err(write_error)?),
        None => Box::new(io::stdout().lock()),
    };
    let mut file = BufWriter::new(file);
    while let Some(mut read) = read_fasta(&mut input).map_err(|error| reads_error(name, error))? {
        if let Some(part) = name_part {
            let part = read.name.split(|byte| *byte == b',').nth(part);
            read.name = part.unwrap_or(&read.name).to_vec();
        }
        renamed += usize::from(make_unique(&mut read.name, &mut name_counts));
        write_packed(&mut file, &read, None).map_err(write_error)?;
    }
    if input.fill_buf().is_ok_and(|rest| !rest.is_empty()) {
        return Err(FileError::new(
            name,
            io::Error::other("a line begins with `>>`, which would end the list of reads"),
        ));
    }
    file.flush().map_err(write_error)?;
    Ok((name_counts.len(), renamed))
}

/// Appends `/2`, `/3` and so on to a duplicate or empty name. Returns whether the name changed.
fn make_unique(name: &mut Vec<u8>, name_counts: &mut HashMap<Vec<u8>, u64>) -> bool {
    let original = name.clone();
    let mut number = name_counts.get(&original).copied().unwrap_or(0);
    while name.is_empty() || name_counts.contains_key(name) {
        number += 1;
        *name = [&original[..], format!("/{number}").as_bytes()].concat();
    }
    name_counts.entry(original.clone()).and_modify(|last| *last = number);
    name_counts.insert(name.clone(), 1);
    *name != original
}

/// Opens a file, or standard input if `path` is `None`. Also returns the name to use in error
/// messages.
fn open_or_stdin(path: Option<&Path>) -> Result<(&Path, Box<dyn BufRead>), FileError> {
    Ok(match path {
        Some(path) => (path, Box::new(open(path)?)),
        None => (Path::new("standard input"), Box::new(io::stdin().lock())),
    })
}

fn open(path: &Path) -> Result<BufReader<File>, FileError> {
    let file = File::open(path).map_err(|source| FileError::new(path, source))?;
    Ok(BufReader::with_capacity(1 << 20, file))
}

fn reads_error(path: &Path, error: ReadsError) -> FileError {
    let source = match error {
        ReadsError::Io(source) => source,
        ReadsError::Start(_) | ReadsError::Damaged(_) | ReadsError::Letter(..) => {
            io::Error::other(error.to_string())
        }
    };
    FileError::new(path, source)
}
