//! Parses and writes reads, in FASTA and in the packed format of the SAND assembly tools.
//!
//! A packed read is a line `>NAME BASES BYTES METADATA`, the bases at two bits each, and a newline.
//! Eight bases form a little-endian 16-bit word, with the first base in the highest bits.
//!
//! A word's first four bases are therefore in its second byte. If the last word has four bases or
//! fewer, SAND writes only its first byte, so these bases are lost and read back as C. Muster keeps
//! this behaviour so that both tools can read each other's files.
//!
//! In both formats, a line `>>` ends a group of reads.

use std::io::{self, BufRead, Read as _, Write};

/// A genome read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Read {
    pub name: Vec<u8>,
    /// One code per base: 0 for C, 1 for A, 2 for T and U, 3 for G and unknown bases.
    pub bases: Vec<u8>,
    /// The header line after the name.
    pub metadata: Vec<u8>,
}

/// An error while parsing reads.
#[derive(Debug, thiserror::Error)]
pub enum ReadsError {
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A header line does not start with `>`.
    #[error("a read must begin with `>`, not with `{0}`")]
    Start(String),
    /// A packed read is truncated or has an invalid header.
    #[error("the read {0} is damaged, or not packed: `muster sand compress` packs reads")]
    Damaged(String),
    /// A read contains a letter that is not a base.
    #[error("the read {0} has `{1}`, which is not a DNA or RNA base")]
    Letter(String, String),
}

/// The letter for each base code.
pub const LETTERS: [u8; 4] = *b"CATG";

/// Parses the next FASTA read. Returns `None` at the end of the input or at a `>>` line.
///
/// # Errors
/// Fails if the input cannot be read or is not FASTA.
pub fn read_fasta(input: &mut impl BufRead) -> Result<Option<Read>, ReadsError> {
    let Some((name, metadata)) = read_header(input)? else {
        return Ok(None);
    };
    let mut bases = Vec::new();
    let mut line = Vec::new();
    while input.fill_buf()?.first().is_some_and(|next| *next != b'>') {
        line.clear();
        input.read_until(b'\n', &mut line)?;
        // Skip digits and gap characters, because GenBank files number their lines and alignments
        // contain gaps.
        let is_filler = |letter: &u8| {
            letter.is_ascii_whitespace() || letter.is_ascii_digit() || b"-*".contains(letter)
        };
        for letter in
            line.iter().take_while(|letter| **letter != b';').filter(|letter| !is_filler(letter))
        {
            let unknown = || {
                ReadsError::Letter(
                    name.escape_ascii().to_string(),
                    letter.escape_ascii().to_string(),
                )
            };
            bases.push(base_code(*letter).ok_or_else(unknown)?);
        }
    }
    Ok(Some(Read { name, bases, metadata }))
}

/// Parses the next packed read. Returns `None` at the end of the input or at a `>>` line.
///
/// # Errors
/// Fails if the input cannot be read or does not contain packed reads.
pub fn read_packed(input: &mut impl BufRead) -> Result<Option<Read>, ReadsError> {
    let Some((name, rest)) = read_header(input)? else {
        return Ok(None);
    };
    let damaged = || ReadsError::Damaged(String::from_utf8_lossy(&name).into_owned());
    let mut fields = rest.splitn(3, |byte| *byte == b' ');
    let mut number = || -> Option<usize> { str::from_utf8(fields.next()?).ok()?.parse().ok() };
    let (Some(base_count), Some(bytes)) = (number(), number()) else {
        return Err(damaged());
    };
    if bytes != base_count.div_ceil(4) {
        return Err(damaged());
    }
    let mut packed = Vec::new();
    // Also consume the trailing newline. The buffer grows as data arrives, so a corrupt length
    // cannot cause a huge allocation.
    input.by_ref().take(bytes as u64 + 1).read_to_end(&mut packed)?;
    if packed.len() < bytes {
        return Err(damaged());
    }
    packed.truncate(bytes);
    packed.resize(base_count.div_ceil(8) * 2, 0);
    Ok(Some(Read {
        bases: unpack(&packed, base_count),
        metadata: fields.next().unwrap_or_default().to_vec(),
        name,
    }))
}

/// Parses packed reads up to the end of the input or a `>>` line.
///
/// # Errors
/// Fails if the input cannot be read or does not contain packed reads.
pub fn read_all(input: &mut impl BufRead) -> Result<Vec<Read>, ReadsError> {
    let mut reads = Vec::new();
    while let Some(read) = read_packed(input)? {
        reads.push(read);
    }
    Ok(reads)
}

/// Writes a read in the packed format, with `extra_metadata` appended to its metadata.
///
/// # Errors
/// Fails if the output cannot be written.
pub fn write_packed(
    output: &mut impl Write,
    read: &Read,
    extra_metadata: Option<&[u8]>,
) -> Result<(), io::Error> {
    let bytes = read.bases.len().div_ceil(4);
    output.write_all(b">")?;
    output.write_all(&read.name)?;
    write!(output, " {} {bytes} ", read.bases.len())?;
    output.write_all(&read.metadata)?;
    if let Some(extra_metadata) = extra_metadata {
        output.write_all(b" ")?;
        output.write_all(extra_metadata)?;
    }
    output.write_all(b"\n")?;
    output.write_all(&pack(&read.bases)[..bytes])?;
    output.write_all(b"\n")
}

/// A read's name, and the rest of its header line.
type Header = (Vec<u8>, Vec<u8>);

/// Parses the next header line, skipping blank lines and comments.
fn read_header(input: &mut impl BufRead) -> Result<Option<Header>, ReadsError> {
    let mut line = Vec::new();
    while line.is_empty() {
        if input.read_until(b'\n', &mut line)? == 0 {
            return Ok(None);
        }
        while line.last().is_some_and(u8::is_ascii_whitespace) {
            line.pop();
        }
        if line.starts_with(b";") {
            line.clear();
        }
    }
    match line.strip_prefix(b">") {
        Some([b'>', ..]) => Ok(None),
        Some(text) => {
            let text = text.trim_ascii_start();
            let end = text.iter().position(u8::is_ascii_whitespace);
            let (name, rest) = text.split_at(end.unwrap_or(text.len()));
            Ok(Some((name.to_vec(), rest.trim_ascii_start().to_vec())))
        }
        None => {
            let start = &line[..line.len().min(QUOTED_BYTES_MAX)];
            let start = String::from_utf8_lossy(start).into_owned();
            Err(ReadsError::Start(start.escape_debug().to_string()))
        }
    }
}

fn base_code(letter: u8) -> Option<u8> {
    match letter.to_ascii_uppercase() {
        b'C' => Some(0),
        b'A' => Some(1),
        b'T' | b'U' => Some(2),
        // G, and the letters for ambiguous or unknown bases.
        other => b"GNRYSWKMBDHVX.".contains(&other).then_some(3),
    }
}

/// Returns the byte offset and bit shift of the base at index `base` in the packed data.
fn bit_position(base: usize) -> (usize, usize) {
    let in_second_byte = usize::from(base % 8 < 4);
    (base / 8 * 2 + in_second_byte, 6 - base % 4 * 2)
}

fn pack(bases: &[u8]) -> Vec<u8> {
    let mut packed = vec![0; bases.len().div_ceil(8) * 2];
    for (index, base) in bases.iter().enumerate() {
        let (byte, shift) = bit_position(index);
        packed[byte] |= base << shift;
    }
    packed
}

fn unpack(packed: &[u8], base_count: usize) -> Vec<u8> {
    let base = |index| {
        let (byte, shift) = bit_position(index);
        packed[byte] >> shift & 3
    };
    (0..base_count).map(base).collect()
}

/// How many bytes of an invalid header are quoted in the error.
const QUOTED_BYTES_MAX: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_fasta(text: &str) -> Result<Vec<Read>, ReadsError> {
        let mut input = text.as_bytes();
        let mut reads = Vec::new();
        while let Some(read) = read_fasta(&mut input)? {
            reads.push(read);
        }
        Ok(reads)
    }

    #[test]
    fn fasta_parser_accepts_common_variants_and_rejects_invalid_input() {
        let reads = parse_fasta(">a one two\r\nCATG\r\nnn\n\n>b\ncc").unwrap();
        assert_eq!(reads[0].name, b"a");
        assert_eq!(reads[0].metadata, b"one two");
        assert_eq!(reads[0].bases, [0, 1, 2, 3, 3, 3]);
        assert_eq!(reads[1].bases, [0, 0]);
        let rna = parse_fasta("; a comment\n> r x\n1 cau-g 60\n").unwrap().remove(0);
        assert_eq!((&*rna.name, &*rna.bases), (&b"r"[..], &[0, 1, 2, 3][..]));
        assert!(
            matches!(parse_fasta(">p\nMKVL"), Err(ReadsError::Letter(_, letter)) if letter == "L")
        );
        assert!(matches!(parse_fasta("@a\nACGT"), Err(ReadsError::Start(start)) if start == "@a"));
    }

    /// The expected bytes match the original SAND.
    #[test]
    fn a_packed_read_has_words_of_eight_bases() {
        let reads = parse_fasta(">a x\nGCCCCCCCTCCCC").unwrap();
        let mut packed = Vec::new();
        write_packed(&mut packed, &reads[0], None).unwrap();
        // 13 bases in 4 bytes. C is 0, so GCCCCCCC (G = 3) is 0xc000 and TCCCC (T = 2) is 0x8000.
        assert_eq!(packed, b">a 13 4 x\n\x00\xc0\x00\x80\n");
        let read = read_packed(&mut &packed[..]).unwrap();
        assert_eq!(read.as_ref(), reads.first());
        assert!(read_packed(&mut &b">a 13 4 x\n\x00"[..]).is_err());
        assert!(read_packed(&mut &b">a x\nACGT\n"[..]).is_err());
    }

    #[test]
    fn up_to_four_bases_of_the_last_word_are_lost() {
        let reads = parse_fasta(">a\nGGGGGGGGGGG").unwrap();
        let mut packed = Vec::new();
        write_packed(&mut packed, &reads[0], None).unwrap();
        let read = read_packed(&mut &packed[..]).unwrap().unwrap();
        assert_eq!(read.bases, [3, 3, 3, 3, 3, 3, 3, 3, 0, 0, 0]);
    }
}
