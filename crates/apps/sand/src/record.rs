//! Writes overlaps between reads in the Celera Assembler's formats, and in a human-readable format.

use std::io::{self, Write};

use crate::align::{Alignment, AlignmentStep, ScoreMatrix};
use crate::reads::LETTERS;

/// How two reads overlap, in Celera's terms. For example, reads that cover the bases 0..16 and
/// 8..20 have the hangs 8 and 4.
struct Overhangs {
    /// How much later the second read starts than the first.
    a_hang: i32,
    /// How much later the second read ends than the first.
    b_hang: i32,
    /// Whether one read lies entirely within the other.
    is_contained: bool,
}

fn overhangs(alignment: &Alignment) -> Overhangs {
    let [first_start, second_start] = alignment.starts;
    let [first_end, second_end] = alignment.ends;
    // The number of bases in each read after the aligned region.
    let [first_rest, second_rest] =
        [0, 1].map(|read| alignment.lengths[read] - 1 - alignment.ends[read]);
    let a_hang = first_start + second_start;
    if second_start <= first_start && second_end <= first_end {
        let b_hang = if second_rest == 0 { -first_rest } else { second_rest };
        Overhangs { a_hang, b_hang, is_contained: first_rest >= second_rest }
    } else if first_start <= second_start && first_end <= second_end {
        // The second read is on the left.
        Overhangs { a_hang: -a_hang, b_hang: -first_rest, is_contained: second_rest >= first_rest }
    } else {
        let b_hang = if second_rest == 0 { -first_rest } else { second_rest };
        Overhangs { a_hang, b_hang, is_contained: false }
    }
}

/// Writes an overlap as a Celera 5 `OVL` message.
///
/// `afr` and `bfr` name the two reads. The orientation `ori` is `N` (normal) or `I` (the second
/// read is reversed). The overlap type `olt` is `C` (contained) or `D` (dovetail: the ends
/// overlap).
pub fn write_message(
    output: &mut impl Write,
    alignment: &Alignment,
    names: [&[u8]; 2],
    is_reverse: bool,
) -> io::Result<()> {
    let Overhangs { a_hang, b_hang, is_contained } = overhangs(alignment);
    let length =
        (alignment.ends[0] - alignment.starts[0]).min(alignment.ends[1] - alignment.starts[1]);
    output.write_all(b"{OVL\nafr:")?;
    output.write_all(names[0])?;
    output.write_all(b"\nbfr:")?;
    output.write_all(names[1])?;
    let direction = if is_reverse { 'I' } else { 'N' };
    let kind = if is_contained { 'C' } else { 'D' };
    writeln!(
        output,
        "\nori:{direction}\nolt:{kind}\nahg:{a_hang}\nbhg:{b_hang}\nqua:{:.6}\nmno:{length}\nmxo:{}\npct:0\n}}",
        alignment.error_rate, alignment.score
    )
}

/// Writes an overlap in Celera 7's one-line format.
pub fn write_line(
    output: &mut impl Write,
    alignment: &Alignment,
    names: [&[u8]; 2],
    is_reverse: bool,
) -> io::Result<()> {
    let Overhangs { a_hang, b_hang, .. } = overhangs(alignment);
    output.write_all(names[0])?;
    output.write_all(b" ")?;
    output.write_all(names[1])?;
    let direction = if is_reverse { 'I' } else { 'N' };
    let percent = alignment.error_rate * 100.0;
    writeln!(output, " {direction} {a_hang} {b_hang} {percent:.1} {percent:.1}")
}

/// Writes a line that names the two reads.
pub fn write_title(
    output: &mut impl Write,
    alignment: &Alignment,
    names: [&[u8]; 2],
    method: &str,
) -> io::Result<()> {
    write!(output, "*** {method} alignment of sequences ")?;
    output.write_all(names[0])?;
    output.write_all(b" and ")?;
    output.write_all(names[1])?;
    writeln!(output, " (quality {:.6}):\n", alignment.error_rate)
}

/// Writes the two reads one below the other. `.` marks a gap, and `*` a position outside a read.
pub fn write_alignment(
    output: &mut impl Write,
    alignment: &Alignment,
    reads: [&[u8]; 2],
) -> io::Result<()> {
    let letter = |read: usize, position: i32| {
        let base = usize::try_from(position).ok().and_then(|position| reads[read].get(position));
        base.map_or(b'*', |base| LETTERS[usize::from(*base)])
    };
    let [first_start, second_start] = alignment.starts;
    let prefix_len = first_start.max(second_start);
    let mut letter_pairs: Vec<[u8; 2]> = (0..prefix_len)
        .map(|column| {
            [
                letter(0, column - prefix_len + first_start),
                letter(1, column - prefix_len + second_start),
            ]
        })
        .collect();
    let [mut i, mut j] = alignment.starts;
    for step in &alignment.steps {
        let has_first = *step != AlignmentStep::Second;
        let has_second = *step != AlignmentStep::First;
        let pair = [
            if has_first { letter(0, i) } else { b'.' },
            if has_second { letter(1, j) } else { b'.' },
        ];
        letter_pairs.push(pair);
        i += i32::from(has_first);
        j += i32::from(has_second);
    }
    let rest = (alignment.lengths[0] - i).max(alignment.lengths[1] - j);
    letter_pairs.extend((0..rest).map(|column| [letter(0, i + column), letter(1, j + column)]));
    for block in letter_pairs.chunks(LINE_WIDTH) {
        for read in [0, 1] {
            let line: Vec<u8> = block.iter().map(|pair| pair[read]).collect();
            output.write_all(&line)?;
            output.write_all(b"\n")?;
        }
        output.write_all(b"\n")?;
    }
    // If the last block is full, write an extra empty block, as the original SAND tools do.
    if letter_pairs.len().is_multiple_of(LINE_WIDTH) {
        output.write_all(b"\n\n\n")?;
    }
    Ok(())
}

/// Writes the score matrix, with each cell's traceback step.
pub fn write_matrix(
    output: &mut impl Write,
    matrix: &ScoreMatrix,
    reads: [&[u8]; 2],
) -> io::Result<()> {
    let letter = |base: &u8| char::from(LETTERS[usize::from(*base)]);
    write!(output, "     ")?;
    for base in reads[0] {
        write!(output, "    {}", letter(base))?;
    }
    writeln!(output)?;
    for j in 0..=reads[1].len() {
        let name = j.checked_sub(1).and_then(|j| reads[1].get(j)).map_or(' ', letter);
        write!(output, "{name} ")?;
        for i in 0..=reads[0].len() {
            let (score, step) = matrix.get(i, j);
            let step = match step {
                AlignmentStep::Both => '\\',
                AlignmentStep::First => '-',
                AlignmentStep::Second => '|',
                AlignmentStep::Start => 'X',
            };
            write!(output, "{score:3}{step} ")?;
        }
        writeln!(output)?;
    }
    Ok(())
}

const LINE_WIDTH: usize = 80;
