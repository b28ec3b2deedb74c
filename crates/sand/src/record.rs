//! Writes overlaps in the Celera Assembler's formats, and in a human-readable format.

use std::io::{self, Write};

use crate::align::{Alignment, AlignmentStep, ScoreMatrix};
use crate::reads::LETTERS;

/// How far each read goes beyond the other, and whether one contains the other.
fn overhangs(found: &Alignment) -> (i32, i32, bool) {
    let ([first, second], [first_end, second_end]) = (found.starts, found.ends);
    let [first_rest, second_rest] = [0, 1].map(|read| found.lengths[read] - 1 - found.ends[read]);
    let start = first + second;
    if second <= first && second_end <= first_end {
        let end = if second_rest == 0 {
            -first_rest
        } else {
            second_rest
        };
        (start, end, first_rest >= second_rest)
    } else if first <= second && first_end <= second_end {
        // The second read is on the left.
        (-start, -first_rest, second_rest >= first_rest)
    } else {
        let end = if second_rest == 0 {
            -first_rest
        } else {
            second_rest
        };
        (start, end, false)
    }
}

/// Writes an `OVL` message of Celera 5.
pub fn write_message(
    output: &mut impl Write,
    found: &Alignment,
    names: [&[u8]; 2],
    is_reverse: bool,
) -> io::Result<()> {
    let (ahead, behind, is_contained) = overhangs(found);
    let length = (found.ends[0] - found.starts[0]).min(found.ends[1] - found.starts[1]);
    output.write_all(b"{OVL\nafr:")?;
    output.write_all(names[0])?;
    output.write_all(b"\nbfr:")?;
    output.write_all(names[1])?;
    let direction = if is_reverse { 'I' } else { 'N' };
    let kind = if is_contained { 'C' } else { 'D' };
    writeln!(
        output,
        "\nori:{direction}\nolt:{kind}\nahg:{ahead}\nbhg:{behind}\nqua:{:.6}\nmno:{length}\nmxo:{}\npct:0\n}}",
        found.quality, found.score
    )
}

/// Writes a line as Celera 7 reads it.
pub fn write_line(
    output: &mut impl Write,
    found: &Alignment,
    names: [&[u8]; 2],
    is_reverse: bool,
) -> io::Result<()> {
    let (ahead, behind, _) = overhangs(found);
    output.write_all(names[0])?;
    output.write_all(b" ")?;
    output.write_all(names[1])?;
    let direction = if is_reverse { 'I' } else { 'N' };
    let percent = found.quality * 100.0;
    writeln!(
        output,
        " {direction} {ahead} {behind} {percent:.1} {percent:.1}"
    )
}

/// Writes a line that names the two reads.
pub fn write_title(
    output: &mut impl Write,
    found: &Alignment,
    names: [&[u8]; 2],
    method: &str,
) -> io::Result<()> {
    write!(output, "*** {method} alignment of sequences ")?;
    output.write_all(names[0])?;
    output.write_all(b" and ")?;
    output.write_all(names[1])?;
    writeln!(output, " (quality {:.6}):\n", found.quality)
}

/// Writes the two reads one below the other.
pub fn write_alignment(
    output: &mut impl Write,
    found: &Alignment,
    reads: [&[u8]; 2],
) -> io::Result<()> {
    let letter = |read: usize, place: i32| {
        let base = usize::try_from(place)
            .ok()
            .and_then(|place| reads[read].get(place));
        base.map_or(b'*', |base| LETTERS[usize::from(*base)])
    };
    let [first, second] = found.starts;
    let before = first.max(second);
    let mut rows: Vec<[u8; 2]> = (0..before)
        .map(|column| {
            [
                letter(0, column - before + first),
                letter(1, column - before + second),
            ]
        })
        .collect();
    let [mut i, mut j] = found.starts;
    for step in &found.steps {
        let (has_first, has_second) = (
            *step != AlignmentStep::Second,
            *step != AlignmentStep::First,
        );
        let row = [
            if has_first { letter(0, i) } else { b'.' },
            if has_second { letter(1, j) } else { b'.' },
        ];
        rows.push(row);
        i += i32::from(has_first);
        j += i32::from(has_second);
    }
    let rest = (found.lengths[0] - i).max(found.lengths[1] - j);
    rows.extend((0..rest).map(|column| [letter(0, i + column), letter(1, j + column)]));
    for part in rows.chunks(LINE_WIDTH) {
        for read in [0, 1] {
            let line: Vec<u8> = part.iter().map(|row| row[read]).collect();
            output.write_all(&line)?;
            output.write_all(b"\n")?;
        }
        output.write_all(b"\n")?;
    }
    // The last block may be empty, as in the original.
    if rows.len().is_multiple_of(LINE_WIDTH) {
        output.write_all(b"\n\n\n")?;
    }
    Ok(())
}

/// Writes all scores, each with the step that led there.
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
        let name = j
            .checked_sub(1)
            .and_then(|j| reads[1].get(j))
            .map_or(' ', letter);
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
