//! "Did you mean" suggestions for misspelled keys and names in a scenario.

use strsim::levenshtein;

/// Returns a hint for an unknown `word`: the closest of `known` if it looks like a typo, and
/// otherwise the whole list.
pub(super) fn suggest<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> String {
    let mut known: Vec<&str> = known.collect();
    known.sort_unstable();
    known.dedup();
    let nearest = known.iter().min_by_key(|other| levenshtein(word, other));
    match nearest {
        Some(nearest) if is_likely_typo(word, nearest) => format!("the nearest is `{nearest}`"),
        Some(only) if known.len() == 1 => format!("the only one is `{only}`"),
        Some(_) => format!("there are {}", quote(&known)),
        None => "there are none".to_owned(),
    }
}

/// Returns the words of `known` that are nearest to `word`, quoted.
pub(super) fn nearest_words<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> String {
    let mut known: Vec<&str> = known.collect();
    known.sort_by_key(|other| levenshtein(word, other));
    known.truncate(NEAREST_COUNT);
    quote(&known)
}

/// Returns whether `word` is probably a misspelling of `other`. The allowed edit distance grows
/// from 1 to 4 with the length of `other`.
pub(super) fn is_likely_typo(word: &str, other: &str) -> bool {
    let length = other.chars().count();
    levenshtein(word, other) <= (length / 3).max(usize::from(length > 3) + 1).min(4)
}

fn quote(words: &[&str]) -> String {
    let quoted: Vec<String> = words.iter().map(|word| format!("`{word}`")).collect();
    quoted.join(", ")
}

/// The number of suggestions in an error message.
const NEAREST_COUNT: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_closest_word_or_lists_all() {
        let known = ["speed", "site", "cores"];
        assert_eq!(suggest("core", known.into_iter()), "the nearest is `cores`");
        assert_eq!(
            suggest("colour_of_hair", known.into_iter()),
            "there are `cores`, `site`, `speed`"
        );
    }
}
