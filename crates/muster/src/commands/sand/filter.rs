//! `muster sand filter`: finds pairs of reads that may overlap.

use std::fs;
use std::path::PathBuf;

use clap::Args;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_session::FileError;
use muster_workflow::engine::sand::filter::{FilterOptions, KmerOptions, compare_files, run};

use crate::args::{DebugArgs, PlaceArgs};
use crate::output::{TerminalReporter, print};

/// Find pairs of reads that may overlap, because they have k-mers in common
#[derive(Args, Debug)]
pub struct FilterArgs {
    /// Packed reads
    reads: PathBuf,
    /// Output file for the pairs; each line has both names, the direction and the positions of a
    /// common k-mer
    output: PathBuf,
    /// Number of reads per block
    #[arg(short = 's', long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    block_size: u32,
    #[command(flatten)]
    pieces: PieceArgs,
    /// Checkpoint file from which an interrupted run resumes [default: beside the output]
    #[arg(short = 'c', long, value_name = "FILE")]
    checkpoint: Option<PathBuf>,
    #[command(flatten)]
    place: PlaceArgs,
    #[command(flatten)]
    _debug: DebugArgs,
    /// Options that are accepted for compatibility and ignored.
    #[arg(short = 'R', hide = true)]
    _retries: Option<u32>,
    /// Options that are accepted for compatibility and ignored.
    #[arg(short = 'u', short_aliases = ['a', 'x'], hide = true, action = clap::ArgAction::Count)]
    _flags: u8,
}

/// Options that select the k-mers to compare.
#[derive(Args, Clone, Debug)]
pub struct PieceArgs {
    /// Length of the k-mers
    #[arg(short, value_name = "BASES", default_value_t = 22, value_parser = clap::value_parser!(u32).range(1..=32))]
    k: u32,
    /// Window size; one k-mer from each window of neighbouring k-mers is compared
    #[arg(short, value_name = "N", default_value_t = 22, value_parser = clap::value_parser!(u32).range(1..))]
    window: u32,
    /// File with repetitive k-mers to ignore: lines `>COUNT PIECE`, as meryl writes them
    #[arg(short, value_name = "FILE")]
    repeats: Option<PathBuf>,
}

impl PieceArgs {
    fn options(&self) -> KmerOptions {
        KmerOptions { k: self.k, window: self.window, repeats: self.repeats.clone() }
    }
}

/// Compare reads within one file, or between two files
#[derive(Args, Debug)]
pub struct FilterKernelArgs {
    first: PathBuf,
    second: Option<PathBuf>,
    #[command(flatten)]
    pieces: PieceArgs,
    /// The output [default: standard output]
    #[arg(short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Options that are accepted for compatibility and ignored.
    #[arg(short, short_alias = 'd', hide = true)]
    size: Vec<String>,
}

/// Runs `filter-kernel`: compares the reads within one file, or between two files.
pub fn kernel(args: &FilterKernelArgs) -> Result<ExitCode, CommandError> {
    let output = compare_files(&args.first, args.second.as_deref(), &args.pieces.options())?;
    match &args.output {
        None => print(&output),
        Some(path) => {
            fs::write(path, output).map_err(|source| FileError::new(path, source))?;
            Ok(ExitCode::Success)
        }
    }
}

/// Finds the candidate pairs among all reads.
pub fn filter(args: &FilterArgs) -> Result<ExitCode, CommandError> {
    let options = FilterOptions {
        reads: args.reads.clone(),
        output: args.output.clone(),
        block_size: args.block_size,
        pieces: args.pieces.options(),
        checkpoint: args.checkpoint.clone(),
        place: args.place.place()?,
    };
    run(&options, &TerminalReporter::default())
}
