//! `muster allpairs`: compares each file of one set with each of another.

use std::path::PathBuf;

use clap::Args;
use muster_engine::allpairs::{AllPairsOptions, compute_block, run};
use muster_proto::diagnostic::{CommandError, ExitCode};

use crate::args::PlaceArgs;
use crate::output::{TerminalReporter, print};

/// Compare each file of one set with each of another, by any program; the same command resumes
/// after an interruption
#[derive(Args, Debug)]
pub struct AllPairsArgs {
    /// File with the path of a member on each line
    set_a: PathBuf,
    /// The other set
    set_b: PathBuf,
    /// The program: it gets two files, and prints its result. Or BITWISE, which counts different bytes
    function: String,
    /// File for the results: lines of both names and the result; or a table, if its name ends in .csv or .npy
    #[arg(
        short,
        long,
        alias = "output-file",
        short_alias = 'O',
        value_name = "FILE"
    )]
    output: Option<PathBuf>,
    /// Arguments for the program, before the files
    #[arg(
        short,
        long,
        value_name = "ARGS",
        default_value = "",
        allow_hyphen_values = true
    )]
    extra_args: String,
    /// File that the program needs as well
    #[arg(short = 'f', long, value_name = "FILE")]
    input_file: Vec<PathBuf>,
    /// Compare each pair once only: the sets are the same, and the order of a pair does not matter
    #[arg(long)]
    symmetric: bool,
    /// Seconds that one comparison takes [default: measured]
    #[arg(short = 't', long, value_name = "SECONDS")]
    estimated_time: Option<f64>,
    /// Members of the first set in a block [default: by time]
    #[arg(short = 'x', long, value_name = "N")]
    width: Option<usize>,
    /// Members of the second set in a block [default: by time]
    #[arg(short = 'y', long, value_name = "N")]
    height: Option<usize>,
    #[command(flatten)]
    place: PlaceArgs,
    /// Name members as the sets do, with their directories.
    #[arg(long, hide = true)]
    whole_names: bool,
    /// Compute the pairs of this file only, and write them as the caller reads them.
    #[arg(long, hide = true)]
    block: Option<PathBuf>,
    /// Options without a meaning here.
    #[arg(
        short,
        long = "debug",
        short_aliases = ['s', 'b'],
        aliases = ["debug-file", "wqstats-file", "block-size", "work-queue-preferred-connection"],
        hide = true
    )]
    _ignored: Vec<String>,
}

/// Compares all pairs.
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
