//! The paths that `--exclude-input` keeps out of input directories and out of `--output .`.

use std::collections::HashSet;

use super::PathPattern;
use crate::publish::is_temporary_name;

/// Exclusion patterns as in `.gitignore`. A pattern such as `a/b`, with a slash before its end, is
/// anchored at the current directory. A pattern such as `*.tmp` or `venv/` matches at any depth.
///
/// The temporary files of downloads are always excluded.
#[derive(Clone, Debug, Default)]
pub struct ExcludedPaths {
    patterns: Vec<Exclusion>,
    /// Further entries, by their normalised paths below the current directory.
    paths: HashSet<String>,
}

#[derive(Clone, Debug)]
struct Exclusion {
    pattern: PathPattern,
    is_anchored: bool,
}

impl Exclusion {
    fn covers(&self, path: &str) -> bool {
        let mut names = path.split('/').filter(|name| !matches!(*name, "" | "." | ".."));
        if self.is_anchored {
            self.pattern.covers(path)
        } else {
            names.any(|name| self.pattern.covers(name))
        }
    }
}

impl ExcludedPaths {
    pub fn new(patterns: &[String]) -> ExcludedPaths {
        let parse = |text: &String| Exclusion {
            pattern: PathPattern::new(text),
            is_anchored: text.trim_end_matches('/').contains('/'),
        };
        ExcludedPaths { patterns: patterns.iter().map(parse).collect(), paths: HashSet::new() }
    }

    /// Returns a copy that also excludes the entries with exactly these paths.
    #[must_use]
    pub fn with_paths(&self, paths: HashSet<String>) -> ExcludedPaths {
        ExcludedPaths { patterns: self.patterns.clone(), paths }
    }

    /// Returns whether `path` or one of its ancestors is excluded.
    pub fn covers(&self, path: &str) -> bool {
        is_temporary(path)
            || self.paths.contains(path.trim_start_matches("./"))
            || self.patterns.iter().any(|exclusion| exclusion.covers(path))
    }

    /// Returns whether the entry `name` in the input directory `directory` is excluded. Patterns
    /// that match `directory` itself are ignored, because the user named it explicitly.
    pub fn excludes_entry(&self, directory: &str, name: &str) -> bool {
        let is_listed =
            || self.paths.contains(format!("{directory}/{name}").trim_start_matches("./"));
        is_temporary(name)
            || !self.paths.is_empty() && is_listed()
            || self.patterns.iter().any(|exclusion| {
                if exclusion.is_anchored {
                    !exclusion.covers(directory) && exclusion.covers(&format!("{directory}/{name}"))
                } else {
                    exclusion.covers(name)
                }
            })
    }
}

fn is_temporary(path: &str) -> bool {
    path.rsplit('/').next().is_some_and(|name| is_temporary_name(name.as_bytes()))
}

/// Returns whether `name` is an internal directory of git or Python, which holds no results.
pub fn is_tool_directory(name: &str) -> bool {
    matches!(name, ".git" | "__pycache__" | ".pytest_cache" | ".mypy_cache" | ".ipynb_checkpoints")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_names_match_at_any_depth_and_paths_are_anchored() {
        let excluded = ExcludedPaths::new(&["*.tmp", "venv/", "./data", "a/b"].map(str::to_owned));

        for path in ["x.tmp", ".a/b/x.tmp", "sub/venv/bin", "data/1", "./a/b/c"] {
            assert!(excluded.covers(path), "{path}");
        }
        for path in ["x.tmpl", "sub/data", "c/a/b", "a"] {
            assert!(!excluded.covers(path), "{path}");
        }
        assert!(excluded.excludes_entry("data/1", "x.tmp") && excluded.excludes_entry("a", "b"));
        // `./data` and `venv/` match the input directories themselves, so they are ignored.
        assert!(
            !excluded.excludes_entry("data/1", "deck") && !excluded.excludes_entry("venv", "bin")
        );
    }
}
