//! Tests the alignment of two reads.

use proptest::prelude::*;

use super::*;

/// Generates a read (with its bases coded 0 to 3) and a mutated copy.
fn similar_reads() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    let first = proptest::collection::vec(0_u8..4, 1..120);
    let mutations = proptest::collection::vec((0_usize..120, 0_u8..12), 0..12);
    (first, mutations, 0_usize..40).prop_map(|(first, mutations, skipped_prefix)| {
        let mut second = first[skipped_prefix.min(first.len() - 1)..].to_vec();
        for (position, mutation) in mutations {
            let position = position % (second.len() + 1);
            // 0 to 3 insert a base, 4 to 7 replace a base, and higher values delete a base.
            match mutation {
                0..4 => second.insert(position, mutation),
                4..8 if position < second.len() => second[position] = mutation - 4,
                _ if position < second.len() && second.len() > 1 => drop(second.remove(position)),
                _ => {}
            }
        }
        (first, second)
    })
}

fn methods() -> impl Strategy<Value = Method> {
    prop_oneof![
        Just(Method::Parts),
        (0_usize..50).prop_map(|min| Method::Ends { min }),
        (-60_i32..60, 5_i32..60).prop_map(|(offset, width)| Method::Band { offset, width }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn simd_alignment_matches_scalar((first, second) in similar_reads(), method in methods()) {
        let reads = [&first[..], &second[..]];
        let mut aligner = Aligner::default();
        // Align a different pair first, to check that stale data in the aligner's buffers does no
        // harm.
        aligner.align([&second, &first], Method::Parts);
        let scalar = ScoreMatrix::new(reads, method).best(reads, method);
        let simd = aligner.align(reads, method);
        prop_assert_eq!(format!("{scalar:?}"), format!("{simd:?}"));
    }
}

#[test]
fn overlap_alignment_finds_suffix_prefix_match() {
    let first = [0, 1, 2, 3, 3, 1, 0, 2];
    let second = [3, 1, 0, 2, 2, 2];
    let alignment = Aligner::default().align([&first, &second], Method::Ends { min: 0 });
    // The reads share 3, 1, 0, 2, at 4..=7 in the first and 0..=3 in the second. A match scores 2.
    assert_eq!((alignment.starts, alignment.ends), ([4, 0], [7, 3]));
    assert_eq!((alignment.score, alignment.error_rate), (8, 0.0));
}
