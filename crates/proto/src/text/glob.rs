//! Matches names against glob patterns, by translating a shell's syntax for the `glob` crate.

use glob::Pattern;

/// A pattern for one file name or catalog key.
#[derive(Clone, Debug)]
pub struct NamePattern {
    pattern: Pattern,
    matches_hidden: bool,
}

impl NamePattern {
    /// Compiles a pattern under shell rules: `*` matches any characters, `?` matches one character,
    /// and `[a-z]` and `[!a-z]` match one character in or outside a set. A leading dot must be
    /// matched explicitly. An unclosed `[` matches itself.
    pub fn new(text: &str) -> NamePattern {
        let mut translated = String::new();
        let mut rest = text.chars();
        while let Some(character) = rest.next() {
            match character {
                // The library gives `**` another meaning.
                '*' if translated.ends_with('*') => {}
                '*' | '?' => translated.push(character),
                '[' if let Some((set, after)) = split_set(rest.as_str()) => {
                    translated += &set;
                    rest = after.chars();
                }
                _ => translated += &Pattern::escape(unescaped(character).encode_utf8(&mut [0; 4])),
            }
        }
        NamePattern {
            pattern: Pattern::new(&translated).expect("all sets are closed, and all stars single"),
            matches_hidden: text.starts_with('.'),
        }
    }

    /// Compiles a pattern in which only `*` and `?` are special.
    pub fn of_wildcards(text: &str) -> NamePattern {
        NamePattern { matches_hidden: true, ..NamePattern::new(&text.replace('[', "[[]")) }
    }

    pub fn matches(&self, name: &str) -> bool {
        if name.starts_with('.') && !self.matches_hidden {
            false
        } else if name.is_ascii() {
            self.pattern.matches(name)
        } else {
            self.pattern.matches(&String::from_iter(name.chars().map(unescaped)))
        }
    }
}

/// Splits the text after a `[` into the set, in the library's syntax, and the rest. Returns `None`
/// if the set is not closed. A `]` that comes first in the set is a member.
fn split_set(text: &str) -> Option<(String, &str)> {
    let (negation, text) = text.strip_prefix(['!', '^']).map_or(("", text), |rest| ("!", rest));
    let (end, _) = text.match_indices(']').find(|(index, _)| *index > 0)?;
    Some((format!("[{negation}{}]", &text[..end]), &text[end + 1..]))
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
            ("[^é]x", &["ex"], &["éx"]),
            ("a***b[!]", &["ab[!]", "axb[!]"], &["abx"]),
            ("a[^b", &["a[^b", "a\u{ef5b}^b"], &["a[!b"]),
            ("{a,b}\\*", &["{a,b}\\x"], &["a*"]),
            // U+EFFF is the byte 0xff, which is not valid UTF-8.
            ("a?", &["a\u{efff}"], &["a"]),
            ("a[b", &["a[b"], &["ab"]),
            ("*a*b*c", &["abc", "xaxbxc", "aabbcc"], &["acb", "abcx"]),
            ("*", &["", "x"], &[".x"]),
            // U+EF2A is an escaped `*`, which is not a wildcard. U+EF5B is an escaped `[`.
            ("a\u{ef2a}[[]", &["a\u{ef2a}\u{ef5b}"], &["ab\u{ef5b}"]),
        ] {
            for name in matching {
                assert!(NamePattern::new(pattern).matches(name), "{pattern} should match {name}");
            }
            for name in non_matching {
                assert!(
                    !NamePattern::new(pattern).matches(name),
                    "{pattern} should not match {name}"
                );
            }
        }
    }

    #[test]
    fn many_stars_cause_no_exponential_backtracking() {
        let pattern = "a*".repeat(500) + "b";
        assert!(!NamePattern::new(&pattern).matches(&"a".repeat(2_000)));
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
            assert_eq!(
                NamePattern::of_wildcards(glob).matches(name),
                should_match,
                "{glob} {name}"
            );
        }
    }
}
