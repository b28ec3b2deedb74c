//! Finds which reads of a genome overlap, and how.
//!
//! Each step is a list of blocks. They are computed by threads here, or by this program at workers.
//! Their results are written in order.

pub mod align;
pub mod filter;
mod ordered;

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write as _};
use std::path::Path;

use muster_client::FileError;
use muster_sand::reads::{ReadsError, read_fasta, write_packed};

/// Packs reads in FASTA and returns their number. The defaults are standard input and output.
/// With `name_part`, only that part of a name with commas is kept, counted from 0.
///
/// # Errors
/// The input is invalid, or a file cannot be used.
pub fn compress(
    input: Option<&Path>,
    output: Option<&Path>,
    name_part: Option<usize>,
) -> Result<u64, FileError> {
    let (name, mut input) = open_or_stdin(input)?;
    let mut count = 0;
    let written = |source| FileError::new(output.unwrap_or(Path::new("standard output")), source);
    let file: Box<dyn io::Write> = match output {
        Some(path) => Box::new(File::create(path).map_err(written)?),
        None => Box::new(io::stdout().lock()),
    };
    let mut file = BufWriter::new(file);
    while let Some(mut read) = read_fasta(&mut input).map_err(|error| reads_error(name, error))? {
        if let Some(part) = name_part {
            let part = read.name.split(|byte| *byte == b',').nth(part);
            read.name = part.unwrap_or(&read.name).to_vec();
        }
        write_packed(&mut file, &read, None).map_err(written)?;
        count += 1;
    }
    file.flush().map_err(written)?;
    Ok(count)
}

/// Opens a file or standard input. Returns its name for errors, too.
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
        ReadsError::Start(_) | ReadsError::Damaged(_) => io::Error::other(error.to_string()),
    };
    FileError::new(path, source)
}
