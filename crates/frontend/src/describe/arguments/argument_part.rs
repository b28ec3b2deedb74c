//! The part of an argument that a placeholder stands for, exactly as GNU parallel computes it.

use std::sync::Arc;

use super::edit::Edit;

/// A part of an argument.
#[derive(Clone, Debug)]
pub(super) enum ArgumentPart {
    /// `{}`
    Whole,
    /// `{.}`, `{..}`, `{...}`: the argument without this many extensions, if it has that many.
    Stem(usize),
    /// `{/}`: the text after the last slash.
    Base,
    /// `{//}`: the directory, as `dirname` prints it.
    Directory,
    /// `{+/}`: the text before the last slash.
    DirectoryOrNothing,
    /// `{/.}`, `{/..}`, `{/...}`: the last component without this many extensions.
    BaseStem(usize),
    /// `{+.}`, `{+..}`, `{+...}`: this many trailing extensions, without the first dot.
    Extensions(usize),
    /// `{= s/A/B/ =}`, and the forms of `--plus`.
    Edited(Arc<Edit>),
}

/// Placeholder suffixes. If one suffix ends with another, the longer suffix comes first.
const SUFFIXES: [(&str, ArgumentPart); 13] = [
    ("+...", ArgumentPart::Extensions(3)),
    ("+..", ArgumentPart::Extensions(2)),
    ("+.", ArgumentPart::Extensions(1)),
    ("+/", ArgumentPart::DirectoryOrNothing),
    ("/...", ArgumentPart::BaseStem(3)),
    ("/..", ArgumentPart::BaseStem(2)),
    ("/.", ArgumentPart::BaseStem(1)),
    ("//", ArgumentPart::Directory),
    ("/", ArgumentPart::Base),
    ("...", ArgumentPart::Stem(3)),
    ("..", ArgumentPart::Stem(2)),
    (".", ArgumentPart::Stem(1)),
    ("", ArgumentPart::Whole),
];

impl ArgumentPart {
    /// Splits the text between braces into a name or position, and the part that follows it.
    pub(super) fn split(text: &str) -> (&str, ArgumentPart) {
        let mut suffixes = SUFFIXES.into_iter();
        let found = suffixes.find_map(|(suffix, part)| Some((text.strip_suffix(suffix)?, part)));
        found.unwrap_or((text, ArgumentPart::Whole))
    }

    /// Returns this part of an argument that was `given` as a path, and is `value` in the sandbox.
    ///
    /// An edit reads the given path. If it only changes the name, the result is beside the
    /// argument in the sandbox too.
    pub(super) fn of_renamed(&self, value: &str, given: &str) -> String {
        let inside = self.of(value);
        let ArgumentPart::Edited(edit) = self else {
            return inside;
        };
        let as_typed = edit.apply(given);
        let is_beside = match given.strip_suffix(value) {
            Some(directory) => as_typed.strip_prefix(directory) == Some(&inside),
            // The value leads to an absolute path from the current directory.
            None => as_typed.starts_with('/') && inside.ends_with(&as_typed),
        };
        if is_beside { inside } else { as_typed }
    }

    /// Returns this part of `value`.
    pub(super) fn of(&self, value: &str) -> String {
        let (directory, base) = value.rsplit_once('/').unwrap_or(("", value));
        let part = match self {
            ArgumentPart::Whole => value,
            ArgumentPart::Base => base,
            ArgumentPart::BaseStem(count) => &base[..base.len() - extensions(base, *count).len()],
            ArgumentPart::Stem(count) => &value[..value.len() - extensions(base, *count).len()],
            // GNU parallel finds a single extension also in the name of a directory.
            ArgumentPart::Extensions(1) => value.rsplit_once('.').unwrap_or_default().1,
            ArgumentPart::Extensions(count) => {
                extensions(base, *count).get(1..).unwrap_or_default()
            }
            ArgumentPart::DirectoryOrNothing => directory,
            ArgumentPart::Directory => dirname(value),
            ArgumentPart::Edited(edit) => return edit.apply(value),
        };
        part.to_owned()
    }
}

/// Returns the last `count` extensions of a name with their dots; nothing if it has fewer.
fn extensions(base: &str, count: usize) -> &str {
    let dot = base.rmatch_indices('.').nth(count - 1);
    dot.map_or("", |(at, _)| &base[at..])
}

fn dirname(path: &str) -> &str {
    let directory = path.trim_end_matches('/').rsplit_once('/');
    match directory.map(|(directory, _)| directory.trim_end_matches('/')) {
        Some("") | None if path.starts_with('/') => "/",
        Some(directory) => directory,
        None => ".",
    }
}
