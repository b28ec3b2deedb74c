//! `muster wavefront`: computes a table in which each cell depends on its neighbours.

use std::path::PathBuf;

use clap::Args;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_workflow::engine::Unsupported;
use muster_workflow::engine::wavefront::{WavefrontOptions, run};

use crate::args::PlaceArgs;
use crate::output::TerminalReporter;

/// Compute a table in which each cell depends on its left, lower and diagonal neighbours; repeat
/// the command to resume after an interruption
#[derive(Args, Debug)]
pub struct WavefrontArgs {
    /// Program that takes X, Y and three files containing the neighbours' values, and prints the
    /// cell's value
    function: String,
    /// The number of columns
    width: usize,
    /// The number of rows
    height: usize,
    /// File of border values, as lines `X Y VALUE` where X or Y is 0. If omitted, every cell has
    /// its own file named R.X.Y: you provide the files for the border, and Muster writes the other
    /// files
    input: Option<PathBuf>,
    /// File for the results, in the same format as INPUT
    results: Option<PathBuf>,
    /// Write the results as a table to this .csv or .npy file
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Width and height of the block that a worker computes at once [default: chosen from the run
    /// time]
    #[arg(short, long, value_name = "N")]
    block_size: Option<usize>,
    #[command(flatten)]
    place: PlaceArgs,
    /// The index at which columns and rows start.
    #[arg(long, hide = true, default_value = "1,1", value_parser = parse_start)]
    start: [usize; 2],
    /// Options of the original Wavefront tool that Muster rejects.
    #[arg(long, hide = true, aliases = ["log-file", "bitmap-interval", "auto", "verify"])]
    bitmap: Option<String>,
    /// Options that are accepted for compatibility and ignored.
    #[arg(short, long = "debug", aliases = ["debug-file", "work-queue-preferred-connection"], hide = true)]
    _ignored: Vec<String>,
}

fn parse_start(text: &str) -> Result<[usize; 2], String> {
    let numbers = text.split(',').map(|number| number.parse().ok().filter(|number| *number > 0));
    let numbers: Option<Vec<usize>> = numbers.collect();
    let numbers = numbers.and_then(|numbers| numbers.try_into().ok());
    numbers
        .ok_or_else(|| "expected two numbers of at least 1, with a comma between them".to_owned())
}

/// Computes the table.
pub fn wavefront(args: &WavefrontArgs) -> Result<ExitCode, CommandError> {
    if args.bitmap.is_some() {
        return Err(Unsupported("an image or a log of the progress".to_owned()).into());
    }
    let options = WavefrontOptions {
        function: args.function.clone(),
        width: args.width,
        height: args.height,
        start: args.start,
        input: args.input.clone(),
        results: args.results.clone(),
        output: args.output.clone(),
        block_size: args.block_size,
        place: args.place.place()?,
    };
    run(&options, &TerminalReporter::default())
}
