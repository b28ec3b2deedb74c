//! Matches names against glob patterns, in O(pattern length * name length) time.

/// Returns whether `name` matches `pattern` under shell rules: `*` matches any characters, `?`
/// matches one character, and `[a-z]` and `[!a-z]` match one character in or outside a set. A
/// leading dot must be matched explicitly. An unclosed `[` matches itself.
pub fn matches_file_name(pattern: &str, name: &str) -> bool {
    let is_hidden = name.starts_with('.') && !pattern.starts_with('.');
    !is_hidden && matches(pattern, name, match_one)
}

/// Returns whether `name` matches `pattern`, in which only `*` and `?` are special.
pub fn matches_wildcards(pattern: &str, name: &str) -> bool {
    matches(pattern, name, |pattern, index, c| {
        let element = *pattern.get(index)?;
        (element == '?' || element == c).then_some(index + 1)
    })
}

/// Handles `*` by backtracking, and delegates every other pattern element to `match_one`.
fn matches(
    pattern: &str,
    name: &str,
    match_one: impl Fn(&[char], usize, char) -> Option<usize>,
) -> bool {
    let pattern: Vec<char> = pattern.chars().collect();
    let name: Vec<char> = name.chars().collect();
    let mut pattern_pos = 0;
    let mut name_pos = 0;
    // The backtracking point: the pattern position after the last star, and the matching name
    // position. After a mismatch, that star consumes one more character.
    let mut backtrack_point = None;
    while name_pos < name.len() {
        if pattern.get(pattern_pos) == Some(&'*') {
            pattern_pos += 1;
            backtrack_point = Some((pattern_pos, name_pos));
        } else if let Some(after) = match_one(&pattern, pattern_pos, name[name_pos]) {
            pattern_pos = after;
            name_pos += 1;
        } else if let Some((after_star, tried_name_pos)) = backtrack_point {
            pattern_pos = after_star;
            name_pos = tried_name_pos + 1;
            backtrack_point = Some((after_star, name_pos));
        } else {
            return false;
        }
    }
    pattern[pattern_pos..].iter().all(|&c| c == '*')
}

/// Matches `c` against the pattern element at `index`, which is not a star. Returns the index after
/// that element.
fn match_one(pattern: &[char], index: usize, c: char) -> Option<usize> {
    match *pattern.get(index)? {
        '?' => Some(index + 1),
        '[' => match find_set_end(pattern, index) {
            Some(end) => set_contains(&pattern[index + 1..end], unescaped(c)).then_some(end + 1),
            None => (unescaped(c) == '[').then_some(index + 1),
        },
        literal => (literal == c).then_some(index + 1),
    }
}

/// Returns the index of the `]` that closes the set at `open`. A `]` that comes first in the set is
/// a literal member.
fn find_set_end(pattern: &[char], open: usize) -> Option<usize> {
    let negated = matches!(pattern.get(open + 1), Some('!' | '^'));
    // Skip the `[`, any negation sign, and the first member.
    let first = open + 2 + usize::from(negated);
    (first..pattern.len()).find(|&i| pattern[i] == ']')
}

/// Decodes an escaped ASCII character, and returns other characters unchanged.
///
/// Callers escape a literal `*`, `?` or `[` in a file name to distinguish it from a wildcard.
/// [`crate::os_text`] escapes a byte `b` as U+EF00 + `b`, for example `[` as U+EF5B.
fn unescaped(character: char) -> char {
    let code = u32::from(character).wrapping_sub(0xef00);
    let ascii = u8::try_from(code).ok().filter(u8::is_ascii);
    ascii.map_or(character, char::from)
}

fn set_contains(set: &[char], c: char) -> bool {
    let (members, should_match) = match set {
        ['!' | '^', rest @ ..] => (rest, false),
        _ => (set, true),
    };
    let mut found = false;
    let mut i = 0;
    while i < members.len() {
        if i + 2 < members.len() && members[i + 1] == '-' {
            found |= (members[i]..=members[i + 2]).contains(&c);
            i += 3;
        } else {
            found |= members[i] == c;
            i += 1;
        }
    }
    found == should_match
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_name_patterns_follow_shell_rules() {
        for (pattern, matching, non_matching) in [
            ("*.dat", &["a.dat", "a.b.dat"][..], &["a.dat2", ".dat", ".x.dat", "dat"][..]),
            (".*", &[".x"], &["x"]),
            ("a?c", &["abc", "aéc"], &["ac", "abbc"]),
            ("run[0-9]*", &["run1", "run12x"], &["run", "runx"]),
            ("[!a-c]x", &["dx"], &["ax", "cx", "x"]),
            ("[]x]", &["]", "x"], &["[", "y"]),
            ("[a-]", &["a", "-"], &["b"]),
            ("a[b", &["a[b"], &["ab"]),
            ("*a*b*c", &["abc", "xaxbxc", "aabbcc"], &["acb", "abcx"]),
            ("*", &["", "x"], &[".x"]),
            // U+EF2A is an escaped `*`, which is not a wildcard. U+EF5B is an escaped `[`.
            ("a\u{ef2a}[[]", &["a\u{ef2a}\u{ef5b}"], &["ab\u{ef5b}"]),
        ] {
            for name in matching {
                assert!(matches_file_name(pattern, name), "{pattern} should match {name}");
            }
            for name in non_matching {
                assert!(!matches_file_name(pattern, name), "{pattern} should not match {name}");
            }
        }
    }

    #[test]
    fn many_stars_cause_no_exponential_backtracking() {
        let pattern = "a*".repeat(500) + "b";
        assert!(!matches_file_name(&pattern, &"a".repeat(2_000)));
    }

    #[test]
    fn a_star_is_any_text_and_a_question_mark_is_one_character() {
        for (glob, name, should_match) in [
            ("*", "", true),
            ("", "", true),
            ("", "a", false),
            ("a*b", "a-x-b", true),
            ("a*b", "a-x-bc", false),
            ("*fold*", "my-folding-2", true),
            ("p?", "p1", true),
            ("p?", "p", false),
            ("*a*a*a*b", "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", false),
            ("a**", "a", true),
            ("*", ".hidden", true),
            ("[a]", "[a]", true),
            ("[a]", "a", false),
        ] {
            assert_eq!(matches_wildcards(glob, name), should_match, "{glob} {name}");
        }
    }
}
