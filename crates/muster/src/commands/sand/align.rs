//! `muster sand align`: aligns pairs of reads that may overlap.
//!
//! The pairs are split into blocks. The program that aligns one block is called the kernel. It is
//! either the hidden `align-kernel` subcommand or an external program.

use std::fs;
use std::path::PathBuf;

use clap::{Args, Parser, ValueEnum};
use muster_plan::arguments::QuotedWords;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_sand::kernel::{Format, KernelOptions, Kind};
use muster_session::FileError;
use muster_workflow::engine::sand::align::{AlignOptions, align_list, run};
use muster_workflow::engine::{Unsupported, find_program};

use crate::args::PlaceArgs;
use crate::output::{TerminalReporter, print};

/// Align pairs of reads, and write their overlaps for an assembler
#[derive(Args, Debug)]
pub struct AlignArgs {
    /// Three files: the pairs from `muster sand filter`, the packed reads, and the output file for
    /// overlaps. To use another alignment program, name it before the files
    #[arg(value_names = ["PAIRS", "READS", "OUTPUT"], num_args = 3..=4, required = true)]
    files: Vec<PathBuf>,
    /// Number of pairs per block
    #[arg(short = 'n', long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    block_size: u32,
    #[command(flatten)]
    options: AlignmentArgs,
    /// Alignment options as one quoted string, as for `sand_align_master`
    #[arg(short = 'e', long, value_name = "OPTIONS", allow_hyphen_values = true, hide = true)]
    extra: Option<QuotedWords>,
    #[command(flatten)]
    place: PlaceArgs,
    /// Options that are accepted for compatibility and ignored.
    #[arg(short = 'd', short_alias = 'o', hide = true)]
    _debug: Vec<String>,
}

/// How reads are aligned.
#[derive(Args, Clone, Debug)]
pub struct AlignmentArgs {
    /// sw: Smith-Waterman local alignment; ps: prefix-suffix alignment of two reads; banded: the
    /// same, in a band around the common k-mer
    #[arg(short = 'a', long, value_name = "KIND", default_value = "banded")]
    alignment: KindArg,
    /// Minimum overlap length for ps alignment
    #[arg(short, long, value_name = "BASES", default_value_t = 0)]
    min_length: usize,
    /// Maximum number of errors per base of an overlap
    #[arg(short = 'q', long, value_name = "NUMBER", default_value_t = 1.0)]
    max_errors: f64,
    /// Output format: Celera 5 messages, Celera 7 lines, or human-readable alignments or scores
    #[arg(long, value_name = "FORMAT", default_value = "ovl")]
    format: FormatArg,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum KindArg {
    Sw,
    Ps,
    Banded,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum FormatArg {
    Ovl,
    #[value(name = "ovl_new")]
    OvlNew,
    Align,
    Matrix,
}

impl AlignmentArgs {
    /// Converts the command-line options to the settings of the built-in kernel.
    fn kernel(&self) -> KernelOptions {
        KernelOptions {
            kind: match self.alignment {
                KindArg::Sw => Kind::Parts,
                KindArg::Ps => Kind::Ends,
                KindArg::Banded => Kind::Band,
            },
            format: match self.format {
                FormatArg::Ovl => Format::Messages,
                FormatArg::OvlNew => Format::Lines,
                FormatArg::Align => Format::Alignments,
                FormatArg::Matrix => Format::Scores,
            },
            min_length: self.min_length,
            max_errors: self.max_errors,
        }
    }

    fn to_command_line(&self) -> QuotedWords {
        let name = |value: &dyn Fn() -> Option<clap::builder::PossibleValue>| {
            value().map_or_else(String::new, |value| value.get_name().to_owned())
        };
        let text = format!(
            "-a {} -m {} -q {} -o {}",
            name(&|| self.alignment.to_possible_value()),
            self.min_length,
            self.max_errors,
            name(&|| self.format.to_possible_value())
        );
        QuotedWords { words: text.split(' ').map(str::to_owned).collect(), text }
    }
}

/// Align one block of read pairs; `muster sand align` runs this on workers
#[derive(Args, Debug)]
pub struct AlignKernelArgs {
    /// File that lists the pairs [default: standard input]
    list: Option<PathBuf>,
    #[command(flatten)]
    options: AlignmentArgs,
    /// The same as --format.
    #[arg(short = 'o', hide = true)]
    output_format: Option<FormatArg>,
    /// Remove the list afterwards.
    #[arg(short = 'x', hide = true)]
    remove: bool,
    /// Options that are accepted for compatibility and ignored.
    #[arg(short = 'd', short_alias = 'k', hide = true)]
    _debug: Vec<String>,
}

/// Parses the kernel options in the value of `--extra`.
#[derive(Debug, Parser)]
struct KernelCli {
    #[command(flatten)]
    args: AlignKernelArgs,
}

impl AlignKernelArgs {
    fn options(&self) -> AlignmentArgs {
        let mut options = self.options.clone();
        options.format = self.output_format.unwrap_or(options.format);
        options
    }
}

/// Runs `align-kernel`: aligns one block of pairs and prints the results.
pub fn kernel(args: &AlignKernelArgs) -> Result<ExitCode, CommandError> {
    print(&align_list(args.list.as_deref(), &args.options().kernel())?)?;
    if let Some(list) = args.list.as_ref().filter(|_| args.remove) {
        fs::remove_file(list).map_err(|source| FileError::new(list, source))?;
    }
    Ok(ExitCode::Success)
}

/// Aligns all pairs.
pub fn align(args: &AlignArgs) -> Result<ExitCode, CommandError> {
    // With four arguments, the first names the kernel program.
    let (program, files) = match args.files.split_first() {
        Some((program, files)) if files.len() == 3 => (Some(program), files),
        Some(_) | None => (None, &args.files[..]),
    };
    let [pairs, reads, output] = files else {
        return Err(Unsupported(
            "a number of files other than three (pairs, reads, output)".to_owned(),
        )
        .into());
    };
    let is_builtin_kernel =
        |program: &&PathBuf| program.file_name().is_some_and(|name| name == "sand_align_kernel");
    let program = program.filter(|program| !is_builtin_kernel(program));
    let program = program.map(|program| find_program(&program.to_string_lossy())).transpose()?;
    // An external kernel receives `--extra` unchanged. For the built-in kernel, `--extra` is parsed
    // and replaces the alignment options.
    let extra = args.extra.clone().unwrap_or_default();
    let options = if args.extra.is_some() && program.is_none() {
        KernelCli::parse_from(
            ["sand_align_kernel".to_owned()].into_iter().chain(extra.words.clone()),
        )
        .args
        .options()
    } else {
        args.options.clone()
    };
    let kernel_args = if program.is_some() { extra } else { options.to_command_line() };
    let options = AlignOptions {
        pairs: pairs.clone(),
        reads: reads.clone(),
        output: output.clone(),
        block_size: args.block_size,
        kernel: options.kernel(),
        program,
        arguments: kernel_args,
        place: args.place.place()?,
    };
    run(&options, &TerminalReporter::default())
}
