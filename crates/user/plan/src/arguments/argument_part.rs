//! The part of an argument that a placeholder stands for, exactly as GNU parallel computes it.
//! For example, for `dir/a.txt`, `{/}` is `a.txt` and `{.}` is `dir/a`.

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
    /// Splits the text between braces into the argument's name or position, and the part that the
    /// suffix selects. For example, `2/.` gives `2` and `BaseStem(1)`.
    pub(super) fn split(text: &str) -> (&str, ArgumentPart) {
        let mut suffixes = SUFFIXES.into_iter();
        let found = suffixes.find_map(|(suffix, part)| Some((text.strip_suffix(suffix)?, part)));
        found.unwrap_or((text, ArgumentPart::Whole))
    }

    /// Returns this part of the path of a file that the user typed as `typed_path`, and that the
    /// task sees as `sandbox_path`.
    ///
    /// An edit applies to the typed path. If it changes only the file name, the result is next to
    /// `sandbox_path`. For example, with `/data/a.txt` typed and `a.txt` in the sandbox, `s/txt/csv/`
    /// gives `a.csv`, but `s/data/out/` gives `/out/a.txt`.
    pub(super) fn of_sandbox_path(&self, sandbox_path: &str, typed_path: &str) -> String {
        let sandbox_part = self.of(sandbox_path);
        let ArgumentPart::Edited(edit) = self else {
            return sandbox_part;
        };
        let typed_part = edit.apply(typed_path);
        let is_in_same_directory = match typed_path.strip_suffix(sandbox_path) {
            Some(directory) => typed_part.strip_prefix(directory) == Some(&sandbox_part),
            // The user typed an absolute path, and `sandbox_path` is its relative form.
            None => typed_part.starts_with('/') && sandbox_part.ends_with(&typed_part),
        };
        if is_in_same_directory { sandbox_part } else { typed_part }
    }

    /// Returns this part of `value`.
    pub(super) fn of(&self, value: &str) -> String {
        let (directory, base) = value.rsplit_once('/').unwrap_or(("", value));
        let part = match self {
            ArgumentPart::Whole => value,
            ArgumentPart::Base => base,
            ArgumentPart::BaseStem(count) => &base[..base.len() - extensions(base, *count).len()],
            ArgumentPart::Stem(count) => &value[..value.len() - extensions(base, *count).len()],
            // GNU parallel's `{+.}` searches the whole path for the last dot, including directory
            // names.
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

/// Returns the last `count` extensions of `base` with their dots, or an empty string if it has
/// fewer.
fn extensions(base: &str, count: usize) -> &str {
    let dot = base.rmatch_indices('.').nth(count - 1);
    dot.map_or("", |(offset, _)| &base[offset..])
}

fn dirname(path: &str) -> &str {
    let directory = path.trim_end_matches('/').rsplit_once('/');
    match directory.map(|(directory, _)| directory.trim_end_matches('/')) {
        Some("") | None if path.starts_with('/') => "/",
        Some(directory) => directory,
        None => ".",
    }
}
