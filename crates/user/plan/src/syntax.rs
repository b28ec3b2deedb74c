//! Formats options, names and lists for messages, in the syntax of each front end.

use muster_proto::os_text::printable;

/// The syntax in which notes suggest options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Syntax {
    /// `--input 'a'`
    #[default]
    CommandLine,
    /// `inputs=['a']`
    Python,
}

impl Syntax {
    /// Formats the options that run in place, send only the named files, and send all files.
    pub fn directory_options(self) -> [&'static str; 3] {
        match self {
            Syntax::CommandLine => ["--in-place", "--sandbox", "--input ."],
            Syntax::Python => ["in_place=True", "sandbox=True", r#"input=".""#],
        }
    }
}

/// Joins the first few names with commas, and adds `...` if there are more.
pub fn format_list(names: &[String]) -> String {
    let first = names.iter().take(NAMES_SHOWN_MAX).map(|name| printable(name));
    let rest = (names.len() > NAMES_SHOWN_MAX).then(|| "...".to_owned());
    Vec::from_iter(first.chain(rest)).join(", ")
}

/// Maximum number of names that a note lists.
pub const NAMES_SHOWN_MAX: usize = 5;
