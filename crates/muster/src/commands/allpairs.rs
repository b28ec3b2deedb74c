//! `muster allpairs`: compares every file in one set with every file in another. The pairs are
//! divided into rectangular blocks.

use std::path::PathBuf;

use clap::Args;
use muster_plan::arguments::QuotedWords;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_workflow::engine::allpairs::{AllPairsOptions, compute_block, run};

use crate::args::PlaceArgs;
use crate::output::{TerminalReporter, print};

/// Run a program to compare every file in one set with every file in another; repeat the command to
/// resume after an interruption
#[derive(Args, Debug)]
pub struct AllPairsArgs {
    /// File that lists the first set, one path per line
    set_a: PathBuf,
    /// File that lists the second set
    set_b: PathBuf,
    /// Program that takes two files and prints the result of comparing them, or BITWISE to count
    /// the bytes that differ
    function: String,
    /// Write the results to this file, one line per pair with both names and the result. A .csv or
    /// .npy file gets a table instead
    #[arg(short, long, alias = "output-file", short_alias = 'O', value_name = "FILE")]
    output: Option<PathBuf>,
    /// Extra arguments for the program, placed before the two files
    #[arg(short, long, value_name = "ARGS", default_value = "", allow_hyphen_values = true)]
    extra_args: QuotedWords,
    /// Additional input file that the program needs
    #[arg(short = 'f', long, value_name = "FILE")]
    input_file: Vec<PathBuf>,
    /// Compare each pair only once; use this when both sets are the same and the order within a
    /// pair does not matter
    #[arg(long)]
    symmetric: bool,
    /// Seconds that one comparison takes [default: measured]
    #[arg(short = 't', long, value_name = "SECONDS")]
    estimated_time: Option<f64>,
    /// Number of files from the first set in each block [default: chosen from the comparison time]
    #[arg(short = 'x', long, value_name = "N")]
    width: Option<usize>,
    /// Number of files from the second set in each block [default: chosen from the comparison time]
    #[arg(short = 'y', long, value_name = "N")]
    height: Option<usize>,
    #[command(flatten)]
    place: PlaceArgs,
    /// Print file names as the set files list them, including directories.
    #[arg(long, hide = true)]
    whole_names: bool,
    /// Compute only the block that this file describes, and print the results for the parent
    /// command.
    #[arg(long, hide = true)]
    block: Option<PathBuf>,
    /// Options that are accepted for compatibility and ignored.
    #[arg(
        short,
        long = "debug",
        short_aliases = ['s', 'b'],
        aliases = ["debug-file", "wqstats-file", "block-size", "work-queue-preferred-connection"],
        hide = true
    )]
    _ignored: Vec<String>,
}

/// Compares all pairs, or only one block if `--block` is given.
pub fn allpairs(args: &AllPairsArgs) -> Result<ExitCode, CommandError> {
    let options = AllPairsOptions {
        sets: [args.set_a.clone(), args.set_b.clone()],
        function: args.function.clone(),
        extra_args: args.extra_args.clone(),
        input_files: args.input_file.clone(),
        output: args.output.clone(),
        symmetric: args.symmetric,
        whole_names: args.whole_names,
        estimated_time: args.estimated_time,
        width: args.width,
        height: args.height,
        place: args.place.place()?,
    };
    let Some(block) = &args.block else {
        return run(&options, &TerminalReporter::default());
    };
    let (output, failure) = compute_block(&options, block)?;
    print(&output)?;
    if let Some(failure) = failure {
        eprintln!("{failure}");
        return Ok(ExitCode::Failed);
    }
    Ok(ExitCode::Success)
}
