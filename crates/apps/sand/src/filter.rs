//! Finds pairs of reads that may overlap. The results match the original SAND genome assembly
//! tools.
//!
//! A minimizer is the smallest k-mer in a window of consecutive k-mers. Reads that overlap share
//! minimizers. A k-mer and its reverse complement (the same DNA, read from the opposite strand) are
//! treated as equal.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::io::{self, BufRead, Write};

use rustc_hash::{FxHashMap, FxHashSet};

use crate::reads::Read;

/// Settings for choosing the k-mers that are compared.
#[derive(Clone, Debug)]
pub struct KmerSettings {
    /// The k-mer length, up to 32 bases.
    pub length: u32,
    /// The number of consecutive k-mers from which one minimizer is chosen.
    pub window: usize,
    /// K-mers that are ignored because they are too frequent to be informative.
    pub repeats: FxHashSet<u64>,
}

/// Two reads that may overlap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The index of the first read.
    pub first: u32,
    /// The index of the second read.
    pub second: u32,
    /// Whether the second read matches as its reverse complement.
    pub is_reverse: bool,
    /// The position of the shared k-mer in the first read.
    pub first_start: u32,
    /// The position of the shared k-mer in the second read.
    pub second_start: u32,
}

/// A minimizer of a read.
#[derive(Clone, Copy, Debug)]
struct Minimizer {
    kmer: u64,
    read: u32,
    is_reverse: bool,
    start: u32,
}

impl KmerSettings {
    /// Reads k-mers that must not be used as minimizers, from `>COUNT KMER` lines as the k-mer
    /// counter `meryl` writes them.
    ///
    /// # Errors
    /// Fails if the input cannot be read.
    pub fn add_repeats(&mut self, input: impl BufRead) -> Result<(), io::Error> {
        for line in input.lines() {
            let line = line?;
            let Some(letters) = line.strip_prefix('>').and_then(|line| line.split(' ').nth(1))
            else {
                continue;
            };
            let codes = letters.bytes().map(|letter| match letter {
                b'C' | b'c' => 0,
                b'A' | b'a' => 1,
                b'T' | b't' => 2,
                _ => 3,
            });
            let kmer = codes.fold(0_u64, |kmer, code| kmer << 2 | code);
            self.repeats.insert(self.canonical(kmer, self.complement(kmer)).0);
        }
        Ok(())
    }

    fn mask(&self) -> u64 {
        u64::MAX >> (64 - 2 * self.length)
    }

    /// Returns the reverse complement of a k-mer, which is packed at two bits per base.
    fn complement(&self, kmer: u64) -> u64 {
        let pairs = (0..self.length).map(|base| kmer >> (2 * base) & 3);
        !pairs.fold(0, |complement, pair| complement << 2 | pair) & self.mask()
    }

    /// Returns a k-mer's sort key. Every other base is inverted, so that runs of a single base,
    /// such as CCCC, do not sort first.
    fn sort_key(&self, kmer: u64) -> u64 {
        (kmer ^ ODD_BASES) & self.mask()
    }

    /// Returns whichever of a k-mer and its reverse complement sorts first, and `true` if that is
    /// the reverse complement.
    fn canonical(&self, kmer: u64, complement: u64) -> (u64, bool) {
        if self.sort_key(kmer) < self.sort_key(complement) {
            (kmer, false)
        } else {
            (complement, true)
        }
    }

    /// Adds the minimizers of a read.
    fn add_minimizers(&self, number: u32, read: &Read, minimizers: &mut Vec<Minimizer>) {
        let length = self.length as usize;
        let Some(last_start) = read.bases.len().checked_sub(length) else {
            return;
        };
        let top_base_shift = 2 * (self.length - 1);
        let mut kmer = 0_u64;
        let mut complement = 0_u64;
        let mut window = VecDeque::with_capacity(self.window);
        // The window's minimizer. Like the entries of `window`, it is paired with its sort key.
        let mut smallest: Option<(u64, Minimizer)> = None;
        let mut seen = FxHashSet::default();
        let mut keep = |minimizer: Minimizer| {
            // Keep only the first occurrence of a k-mer.
            if !self.repeats.contains(&minimizer.kmer) && seen.insert(minimizer.kmer) {
                minimizers.push(minimizer);
            }
        };
        for (position, base) in kmer_bases(&read.bases).enumerate() {
            kmer = (kmer << 2 | base) & self.mask();
            complement = complement >> 2 | (3 - base) << top_base_shift;
            let Some(start) = (position + 1).checked_sub(length) else {
                continue;
            };
            let (chosen, is_reverse) = self.canonical(kmer, complement);
            let minimizer =
                Minimizer { kmer: chosen, read: number, is_reverse, start: start as u32 };
            let sort_key = self.sort_key(chosen);
            if window.len() == self.window {
                window.pop_front();
            }
            window.push_back((sort_key, minimizer));
            // Wait until the window is full, or until a short read has ended.
            let is_first_window = start + 1 == self.window.min(last_start + 1);
            if start + 1 < self.window && !is_first_window {
                continue;
            }
            let start_leaving_window = start.checked_sub(self.window);
            match smallest {
                Some((smallest_key, _)) if sort_key < smallest_key => {
                    smallest = Some((sort_key, minimizer));
                    keep(minimizer);
                }
                // The previous minimizer is still in the window.
                Some((_, previous)) if start_leaving_window != Some(previous.start as usize) => {}
                Some(_) | None => {
                    // Search the whole window. If the smallest k-mer occurs twice, choose the lower
                    // position modulo the window size, as SAND does.
                    let slot = |entry: &&(u64, Minimizer)| entry.1.start as usize % self.window;
                    let next = window.iter().min_by_key(|entry| (entry.0, slot(entry)));
                    smallest = next.copied();
                    next.into_iter().for_each(|(_, minimizer)| keep(*minimizer));
                }
            }
        }
    }
}

/// Returns the bases from which SAND builds k-mers. This reproduces a quirk: SAND packs eight bases
/// into a word, and shifts an incomplete last word left by the number of missing bases. So a last
/// word `a b c d e f` becomes `c d e f 0 0`.
fn kmer_bases(bases: &[u8]) -> impl Iterator<Item = u64> {
    let (full, rest) = bases.split_at(bases.len() / 8 * 8);
    let shifted = rest.iter().skip(8 - rest.len()).copied();
    let shifted = shifted.chain(std::iter::repeat(0)).take(rest.len());
    full.iter().copied().chain(shifted).map(u64::from)
}

/// Returns the candidate pairs within `first`, or between `first` and `second` if `second` is not
/// empty. The reads in `second` are numbered after the reads in `first`.
pub fn candidates(first: &[Read], second: &[Read], settings: &KmerSettings) -> Vec<Candidate> {
    let mut minimizers = Vec::new();
    for (number, read) in (0..).zip(first.iter().chain(second)) {
        settings.add_minimizers(number, read, &mut minimizers);
    }
    let mut by_kmer: FxHashMap<u64, Vec<Minimizer>> = FxHashMap::default();
    let mut order = Vec::new();
    for minimizer in minimizers {
        let group = by_kmer.entry(minimizer.kmer).or_default();
        if group.is_empty() {
            order.push(minimizer.kmer);
        }
        group.push(minimizer);
    }
    // If two reads share several k-mers, report the k-mer that SAND would find first. It visits its
    // hash table bucket by bucket, and the newest k-mer of each bucket first.
    let buckets = 5 * (first.len() + second.len()) as u64;
    let mut order: Vec<(usize, u64)> = order.into_iter().enumerate().collect();
    order.sort_by_key(|(number, kmer)| (kmer % buckets, Reverse(*number)));
    let mut seen_pairs = FxHashSet::default();
    let mut candidate_pairs = Vec::new();
    let is_in_first_group = |read: u32| (read as usize) < first.len();
    for (_, kmer) in order {
        let group = by_kmer.get(&kmer).map_or(&[][..], Vec::as_slice);
        for (number, later) in group.iter().enumerate().rev() {
            for earlier in group[..number].iter().rev() {
                let is_pair = second.is_empty()
                    || is_in_first_group(earlier.read) != is_in_first_group(later.read);
                let is_reverse = earlier.is_reverse != later.is_reverse;
                if is_pair && seen_pairs.insert((earlier.read, later.read, is_reverse)) {
                    candidate_pairs.push(Candidate {
                        first: earlier.read,
                        second: later.read,
                        is_reverse,
                        first_start: earlier.start,
                        second_start: later.start,
                    });
                }
            }
        }
    }
    // A pair can be listed twice, once for each direction. Reversing before the stable sort puts
    // the entry that was found later first.
    candidate_pairs.reverse();
    candidate_pairs.sort_by_key(|pair| (pair.first, pair.second));
    candidate_pairs
}

/// Writes pairs as lines `NAME NAME DIRECTION START START`, separated by tabs.
///
/// # Errors
/// Fails if the output cannot be written.
pub fn write_candidates(
    output: &mut impl Write,
    candidate_pairs: &[Candidate],
    reads: [&[Read]; 2],
    settings: &KmerSettings,
) -> Result<(), io::Error> {
    let [first, second] = reads;
    let read = |number: u32| {
        let number = number as usize;
        first.get(number).unwrap_or_else(|| &second[number - first.len()])
    };
    for pair in candidate_pairs {
        let first_read = read(pair.first);
        let second_read = read(pair.second);
        output.write_all(&first_read.name)?;
        output.write_all(b"\t")?;
        output.write_all(&second_read.name)?;
        let (direction, start) = if pair.is_reverse {
            // For a reverse complement, the position is counted from the end of the read.
            let end = i64::from(pair.second_start) + i64::from(settings.length);
            (-1, second_read.bases.len() as i64 - end)
        } else {
            (1, i64::from(pair.second_start))
        };
        writeln!(output, "\t{direction}\t{}\t{start}", pair.first_start)?;
    }
    Ok(())
}

/// A mask of every other base. `KmerSettings::sort_key` inverts these bases.
const ODD_BASES: u64 = 0x3333_3333_3333_3333;

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns 200-base reads that start every 50 bases of a random genome. Every third read is
    /// from the reverse strand.
    fn reads() -> Vec<Read> {
        let mut state = 7_u64;
        let mut base = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 62) as u8
        };
        let genome: Vec<u8> = (0..2_000).map(|_| base()).collect();
        let read = |number: usize| {
            let mut bases = genome[number * 50..number * 50 + 200].to_vec();
            if number.is_multiple_of(3) {
                bases.reverse();
                bases.iter_mut().for_each(|base| *base = 3 - *base);
            }
            Read { name: format!("r{number}").into_bytes(), bases, metadata: Vec::new() }
        };
        (0..36).map(read).collect()
    }

    fn test_settings() -> KmerSettings {
        KmerSettings { length: 22, window: 22, repeats: FxHashSet::default() }
    }

    #[test]
    fn reads_that_overlap_are_found_with_their_direction() {
        let reads = reads();
        let candidate_pairs = candidates(&reads, &[], &test_settings());
        let pairs: Vec<(u32, u32)> =
            candidate_pairs.iter().map(|pair| (pair.first, pair.second)).collect();
        let pairs_at_distance =
            |distance| (0..36 - distance).map(move |first| (first, first + distance));
        // Overlaps of 100 and 150 bases are found, and disjoint reads are not paired.
        assert!(pairs_at_distance(1).chain(pairs_at_distance(2)).all(|pair| pairs.contains(&pair)));
        assert!(pairs.iter().all(|(first, second)| second - first < 4));
        for pair in &candidate_pairs {
            let strands = [pair.first, pair.second].map(|read| read.is_multiple_of(3));
            assert_eq!(pair.is_reverse, strands[0] != strands[1]);
        }
    }

    #[test]
    fn two_groups_give_the_pairs_between_them() {
        let reads = reads();
        let (first, second) = reads.split_at(20);
        let mut within_groups = 0;
        for group in [first, second] {
            within_groups += candidates(group, &[], &test_settings()).len();
        }
        let between = candidates(second, first, &test_settings());
        assert!(!between.is_empty());
        assert_eq!(within_groups + between.len(), candidates(&reads, &[], &test_settings()).len());
    }

    #[test]
    fn repeated_kmers_are_ignored() {
        let reads = reads();
        let mut settings = test_settings();
        let mut list = Vec::new();
        for read in &reads {
            for kmer in read.bases.windows(22) {
                let letters = kmer.iter().map(|base| crate::reads::LETTERS[usize::from(*base)]);
                list.extend(b">9 ");
                list.extend(letters);
                list.push(b'\n');
            }
        }
        settings.add_repeats(&list[..]).unwrap();
        // Every k-mer of every read is now listed as a repeat, so hardly any pair may be found.
        assert!(candidates(&reads, &[], &settings).len() < 5);
    }
}
