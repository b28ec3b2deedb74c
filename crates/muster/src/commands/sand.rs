//! `muster sand`: finds and aligns overlapping reads for genome assembly.

mod align;
mod filter;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::quantity::counted;
use muster_workflow::engine::sand;

use align::{AlignArgs, AlignKernelArgs};
use filter::{FilterArgs, FilterKernelArgs};

/// Find overlaps of a genome's reads: compress the reads, find candidate pairs, and align the pairs
#[derive(Subcommand, Debug)]
pub enum SandCommand {
    Compress(CompressArgs),
    Filter(Box<FilterArgs>),
    Align(Box<AlignArgs>),
    #[command(hide = true)]
    FilterKernel(FilterKernelArgs),
    #[command(hide = true)]
    AlignKernel(AlignKernelArgs),
}

/// Pack reads, for `muster sand filter` and `muster sand align`
#[derive(Args, Debug)]
pub struct CompressArgs {
    /// FASTA file of reads, optionally gzipped [default: standard input]
    input: Option<PathBuf>,
    /// File for the packed reads [default: standard output]
    output: Option<PathBuf>,
    /// Do not print the number of reads
    #[arg(short, long)]
    quiet: bool,
    /// Keep only the first part of names with commas, as Celera's gatekeeper writes them
    #[arg(short = 'c')]
    first_name: bool,
    /// Keep only the second part of names with commas
    #[arg(short = 'i')]
    second_name: bool,
}

pub fn run(command: &SandCommand) -> Result<ExitCode, CommandError> {
    match command {
        SandCommand::Compress(args) => compress(args),
        SandCommand::Filter(args) => filter::filter(args),
        SandCommand::Align(args) => align::align(args),
        SandCommand::FilterKernel(args) => filter::kernel(args),
        SandCommand::AlignKernel(args) => align::kernel(args),
    }
}

fn compress(args: &CompressArgs) -> Result<ExitCode, CommandError> {
    // The index of the comma-separated part of each name to keep: 0 for `-c`, 1 for `-i`.
    let name_part = (args.first_name || args.second_name).then_some(usize::from(args.second_name));
    let (count, renamed) =
        sand::compress(args.input.as_deref(), args.output.as_deref(), name_part)?;
    if renamed > 0 {
        eprintln!(
            "muster: warning: {reads} had the name of an earlier read, up to the first space; /2, \
             /3 and so on were appended",
            reads = counted(renamed, "read")
        );
    }
    if !args.quiet {
        eprintln!("{count} sequences compressed.");
    }
    Ok(ExitCode::Success)
}
