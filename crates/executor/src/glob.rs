//! Glob patterns in the names of outputs. This file matches one component, [`PathPattern`] paths.

mod path_pattern;

pub use path_pattern::{PathPattern, SEARCH_STEPS_MAX, SearchError};

use muster_proto::RelPath;
use muster_proto::task::{OutputFile, OutputNeed};

/// Returns the need with which a client declares a pattern in a sandbox. It may match nothing.
///
/// Workers of earlier releases match only the last component. They would drop the files of an
/// optional `out/*/stats` and report success. Declared as `Present`, it makes the task fail there.
pub fn declared_need(pattern: &str) -> OutputNeed {
    if has_wildcard_directory(pattern) {
        OutputNeed::Present
    } else {
        OutputNeed::Optional
    }
}

/// Returns the need that a declaration stands for; the inverse of [`declared_need`].
pub(super) fn effective_need(output: &OutputFile) -> OutputNeed {
    if output.need == OutputNeed::Present && has_wildcard_directory(output.name.as_str()) {
        OutputNeed::Optional
    } else {
        output.need
    }
}

/// Returns whether a component before the last contains a wildcard.
pub fn has_wildcard_directory(name: &str) -> bool {
    name.rsplit_once('/')
        .is_some_and(|(directory, _)| is_pattern(directory))
}

/// Returns the name whose parent directories are created for an output: it ends at the first `*`
/// or `?` of a pattern. Brackets are common in real names, so `run[1]` is created.
pub(super) fn name_to_prepare(output: &OutputFile) -> RelPath {
    let name = output.name.as_str();
    name.find(['*', '?'])
        .filter(|_| output.need != OutputNeed::Required)
        .and_then(|wildcard| RelPath::new(&name[..=wildcard]).ok())
        .unwrap_or_else(|| output.name.clone())
}

/// Returns whether `name` contains a wildcard.
pub fn is_pattern(name: &str) -> bool {
    name.contains(['*', '?', '['])
}

/// Returns whether a character of a name is escaped as in [`muster_proto::os_text`] before the name is matched, so that it
/// equals the escaped character of a pattern that stands for itself.
pub(super) fn is_special(character: char) -> bool {
    character.is_control() || matches!(character, '*' | '?' | '[')
}

/// Returns the character of a name for which an escape stands, if it is one of ASCII.
fn unescaped(character: char) -> char {
    let code = u32::from(character).wrapping_sub(0xef00);
    let ascii = u8::try_from(code).ok().filter(u8::is_ascii);
    ascii.map_or(character, char::from)
}

/// Returns whether `name` matches `pattern` by the rules of a shell: `*` matches any characters, `?` one, `[a-z]` and
/// `[!a-z]` one of a set. Only a leading dot matches a leading dot. A `[` that is never closed matches itself.
///
/// Costs at most the product of the two lengths.
pub(super) fn matches(pattern: &str, name: &str) -> bool {
    if name.starts_with('.') && !pattern.starts_with('.') {
        return false;
    }
    let pattern: Vec<char> = pattern.chars().collect();
    let name: Vec<char> = name.chars().collect();
    let (mut p, mut n) = (0, 0);
    // Where to resume when the text behind the last star does not match: after that star, one character further on.
    let mut resume = None;
    while n < name.len() {
        if pattern.get(p) == Some(&'*') {
            p += 1;
            resume = Some((p, n));
        } else if let Some(after) = match_one(&pattern, p, name[n]) {
            p = after;
            n += 1;
        } else if let Some((star, from)) = resume {
            p = star;
            n = from + 1;
            resume = Some((star, n));
        } else {
            return false;
        }
    }
    pattern[p..].iter().all(|&c| c == '*')
}

/// Matches `c` against the pattern element at `at`, which is no star. Returns the index behind that element.
fn match_one(pattern: &[char], at: usize, c: char) -> Option<usize> {
    match *pattern.get(at)? {
        '?' => Some(at + 1),
        '[' => match find_set_end(pattern, at) {
            Some(end) => set_has(&pattern[at + 1..end], unescaped(c)).then_some(end + 1),
            None => (unescaped(c) == '[').then_some(at + 1),
        },
        literal => (literal == c).then_some(at + 1),
    }
}

/// Returns the index of the `]` that closes the set at `open`. A `]` in first place is a member of the set.
fn find_set_end(pattern: &[char], open: usize) -> Option<usize> {
    let negated = matches!(pattern.get(open + 1), Some('!' | '^'));
    let first = open + 2 + usize::from(negated);
    (first..pattern.len()).find(|&i| pattern[i] == ']')
}

fn set_has(set: &[char], c: char) -> bool {
    let (members, wanted) = match set {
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
    found == wanted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_to_a_shell() {
        for (pattern, yes, no) in [
            (
                "*.dat",
                &["a.dat", "a.b.dat"][..],
                &["a.dat2", ".dat", ".x.dat", "dat"][..],
            ),
            (".*", &[".x"], &["x"]),
            ("a?c", &["abc", "aéc"], &["ac", "abbc"]),
            ("run[0-9]*", &["run1", "run12x"], &["run", "runx"]),
            ("[!a-c]x", &["dx"], &["ax", "cx", "x"]),
            ("[]x]", &["]", "x"], &["[", "y"]),
            ("[a-]", &["a", "-"], &["b"]),
            ("a[b", &["a[b"], &["ab"]),
            ("*a*b*c", &["abc", "xaxbxc", "aabbcc"], &["acb", "abcx"]),
            ("*", &["", "x"], &[".x"]),
            ("a\u{ef2a}[[]", &["a\u{ef2a}\u{ef5b}"], &["ab\u{ef5b}"]),
        ] {
            for name in yes {
                assert!(matches(pattern, name), "{pattern} takes {name}");
            }
            for name in no {
                assert!(!matches(pattern, name), "{pattern} refuses {name}");
            }
        }
    }

    #[test]
    fn a_hostile_pattern_costs_no_more_than_the_product() {
        let pattern = "a*".repeat(500) + "b";
        assert!(!matches(&pattern, &"a".repeat(2_000)));
    }
}
