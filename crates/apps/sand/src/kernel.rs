//! Aligns a list of pairs of reads. One list is the unit of work that is sent to a worker.
//!
//! The list contains groups of reads in the packed format of the `reads` module. A group is one
//! read, its partner reads, and a line `>>`. Each partner shares a k-mer with the first read. The
//! partner's metadata ends with three numbers from [`crate::filter`]: the direction (-1 if the
//! partner comes from the opposite strand, otherwise 1), and the k-mer's position in each of the
//! two reads.

use std::io::{BufRead, Write};

use crate::align::{Aligner, Method, ScoreMatrix};
use crate::reads::{Read, ReadsError, read_packed};
use crate::record;

/// How reads are aligned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// Local alignment (Smith-Waterman): the best-matching parts of the two reads.
    Parts,
    /// Overlap alignment of the reads' ends: a suffix of one read against a prefix of the other.
    Ends,
    /// Overlap alignment that searches only a diagonal band of the score matrix, around the shared
    /// k-mer.
    #[default]
    Band,
}

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// `OVL` messages for Celera Assembler 5.
    #[default]
    Messages,
    /// One line per overlap, for Celera Assembler 7.
    Lines,
    /// Human-readable alignments.
    Alignments,
    /// The human-readable score matrix.
    Scores,
}

/// The alignment settings and the output format.
#[derive(Clone, Copy, Debug)]
pub struct KernelOptions {
    pub kind: Kind,
    pub format: Format,
    /// The minimum overlap in bases, for `Kind::Ends`.
    pub min_length: usize,
    /// The maximum number of errors per base.
    pub max_errors: f64,
}

impl Default for KernelOptions {
    fn default() -> KernelOptions {
        KernelOptions {
            kind: Kind::default(),
            format: Format::default(),
            min_length: 0,
            max_errors: 1.0,
        }
    }
}

/// An error while aligning pairs.
#[derive(Debug, thiserror::Error)]
pub enum KernelError {
    /// The list cannot be read.
    #[error(transparent)]
    Reads(#[from] ReadsError),
    /// A read's metadata lacks the position of the shared k-mer.
    #[error("the read {0} lacks the position of a shared k-mer; a banded alignment needs it")]
    Place(String),
}

/// Aligns every pair in the list `input`, and writes the overlaps to `output`.
///
/// # Errors
/// Fails if the list is invalid, or the output cannot be written.
pub fn run(
    input: &mut impl BufRead,
    output: &mut impl Write,
    options: &KernelOptions,
) -> Result<(), KernelError> {
    let has_brackets = matches!(options.format, Format::Messages | Format::Lines);
    let mut aligner = Aligner::default();
    if has_brackets {
        output.write_all(b"[\n").map_err(ReadsError::from)?;
    }
    // The inner loop ends at the `>>` line that closes a group.
    while let Some(first) = read_packed(input)? {
        while let Some(second) = read_packed(input)? {
            align(&mut aligner, &first, second, output, options)?;
        }
    }
    if has_brackets {
        output.write_all(b"]\n").map_err(ReadsError::from)?;
    }
    Ok(())
}

fn align(
    aligner: &mut Aligner,
    first: &Read,
    mut second: Read,
    output: &mut impl Write,
    options: &KernelOptions,
) -> Result<(), KernelError> {
    let fields = second.metadata.split(u8::is_ascii_whitespace);
    let number = |field: &[u8]| str::from_utf8(field).ok()?.parse::<i32>().ok();
    let numbers: Vec<i32> = fields.filter_map(number).collect();
    let shared_kmer = numbers.last_chunk::<3>().copied();
    let is_reverse = shared_kmer.is_some_and(|[direction, ..]| direction == -1);
    if is_reverse {
        // Take the reverse complement. The codes of complementary bases add up to 3.
        second.bases.reverse();
        second.bases.iter_mut().for_each(|base| *base = 3 - *base);
    }
    // "sw" stands for Smith-Waterman and "ps" for prefix-suffix.
    let (method, method_name) = match (options.kind, shared_kmer) {
        (Kind::Parts, _) => (Method::Parts, "sw"),
        (Kind::Ends, _) => {
            let min = options.min_length;
            (Method::Ends { min }, "ps")
        }
        (Kind::Band, Some([_, first_start, second_start])) => {
            let shorter = first.bases.len().min(second.bases.len());
            // A lower error limit allows a narrower band.
            let width = 2.0 + options.max_errors * shorter as f64 / 2.0;
            let method = Method::Band {
                offset: first_start - second_start,
                width: (width as i32).max(BAND_WIDTH_MIN),
            };
            (method, "banded")
        }
        (Kind::Band, None) => {
            let name = String::from_utf8_lossy(&second.name).into_owned();
            return Err(KernelError::Place(name));
        }
    };
    let reads = [&first.bases[..], &second.bases[..]];
    let alignment = aligner.align(reads, method);
    // An overlap of length zero has a NaN or infinite error rate, so this check skips it too.
    if alignment.error_rate <= options.max_errors {
        let names = [&first.name[..], &second.name[..]];
        let result = match options.format {
            Format::Messages => record::write_message(output, &alignment, names, is_reverse),
            Format::Lines => record::write_line(output, &alignment, names, is_reverse),
            Format::Alignments => record::write_title(output, &alignment, names, method_name)
                .and_then(|()| record::write_alignment(output, &alignment, reads)),
            Format::Scores => {
                record::write_title(output, &alignment, names, method_name).and_then(|()| {
                    record::write_matrix(output, &ScoreMatrix::new(reads, method), reads)
                })
            }
        };
        result.map_err(ReadsError::from)?;
    }
    Ok(())
}

const BAND_WIDTH_MIN: i32 = 5;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reads::{read_fasta, write_packed};

    fn align_example(format: Format, kind: Kind) -> String {
        let mut fasta = &b">one\nCATGCATTGGCAACGT\n>two\nGGCAACGTTTAACCGG\n"[..];
        let mut list = Vec::new();
        let first = read_fasta(&mut fasta).unwrap().unwrap();
        write_packed(&mut list, &first, Some(b"")).unwrap();
        let second = read_fasta(&mut fasta).unwrap().unwrap();
        // Same direction (1); the shared GGCAACGT starts at 8 in read one and at 0 in read two.
        write_packed(&mut list, &second, Some(b"1\t8\t0")).unwrap();
        let mut output = Vec::new();
        let options = KernelOptions { kind, format, ..KernelOptions::default() };
        run(&mut &list[..], &mut output, &options).unwrap();
        String::from_utf8(output).unwrap()
    }

    #[test]
    fn overlap_is_written_in_celera_formats() {
        let message = "[\n{OVL\nafr:one\nbfr:two\nori:N\nolt:D\nahg:8\nbhg:8\nqua:0.000000\nmno:7\nmxo:16\npct:0\n}\n]\n";
        assert_eq!(align_example(Format::Messages, Kind::Ends), message);
        assert_eq!(align_example(Format::Messages, Kind::Band), message);
        assert_eq!(align_example(Format::Lines, Kind::Parts), "[\none two N 8 8 0.0 0.0\n]\n");
    }

    #[test]
    fn alignment_format_prints_both_reads() {
        let text = align_example(Format::Alignments, Kind::Ends);
        assert!(text.contains("CATGCATTGGCAACGT********\n********GGCAACGTTTAACCGG\n"), "{text}");
    }
}
