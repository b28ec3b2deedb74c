use proptest::prelude::*;

use super::*;

/// Generates a read and a mutated copy.
fn similar() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    let first = proptest::collection::vec(0_u8..4, 1..120);
    let changes = proptest::collection::vec((0_usize..120, 0_u8..12), 0..12);
    (first, changes, 0_usize..40).prop_map(|(first, changes, cut)| {
        let mut second = first[cut.min(first.len() - 1)..].to_vec();
        for (place, change) in changes {
            let place = place % (second.len() + 1);
            match change {
                0..4 => second.insert(place, change),
                4..8 if place < second.len() => second[place] = change - 4,
                _ if place < second.len() && second.len() > 1 => drop(second.remove(place)),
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
    fn simd_alignment_matches_scalar((first, second) in similar(), method in methods()) {
        let reads = [&first[..], &second[..]];
        let mut aligner = Aligner::default();
        // Leave stale data in the aligner's buffers.
        aligner.align([&second, &first], Method::Parts);
        let (one, all) = (ScoreMatrix::new(reads, method).best(reads, method), aligner.align(reads, method));
        prop_assert_eq!(format!("{one:?}"), format!("{all:?}"));
    }
}

#[test]
fn the_end_of_one_read_lies_on_the_start_of_the_other() {
    let (first, second) = ([0, 1, 2, 3, 3, 1, 0, 2], [3, 1, 0, 2, 2, 2]);
    let found = Aligner::default().align([&first, &second], Method::Ends { min: 0 });
    assert_eq!((found.starts, found.ends), ([4, 0], [7, 3]));
    assert_eq!((found.score, found.quality), (8, 0.0));
}
