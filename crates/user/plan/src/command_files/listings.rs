//! Caches local directory listings, and matches shell wildcards against them.
//!
//! Thousands of tasks may refer to the same directory. The cache also ensures that they all see the
//! same files, even while results are being downloaded into that directory.

use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use muster_proto::os_text;
use muster_proto::os_text::local_path;
use muster_proto::sync::Locked as _;
use muster_store::glob::{PathPattern, is_pattern};

/// Cached directory listings. Paths are relative to a base directory, and encoded with [`os_text`].
#[derive(Debug)]
pub struct Listings {
    base: PathBuf,
    cache: Mutex<Cache>,
}

#[derive(Debug, Default)]
struct Cache {
    sorted_names: HashMap<String, Arc<[String]>>,
    name_count: usize,
}

impl Listings {
    pub fn below(base: &str) -> Listings {
        Listings { base: local_path(base), cache: Mutex::default() }
    }

    /// Returns the paths that complete the prefix `start`. For example, `data/a` may yield
    /// `data/a1.txt` and `data/ab`.
    pub fn starting_with(&self, start: &str) -> Vec<String> {
        let (directory, prefix) = start.split_at(start.rfind('/').map_or(0, |offset| offset + 1));
        self.select(directory, prefix, |_| true)
    }

    /// Expands a glob as bash would.
    pub fn matches(&self, pattern: &str) -> Vec<String> {
        let mut paths = vec![String::new()];
        for part in pattern.split_inclusive('/') {
            let name = part.trim_end_matches('/');
            let slash = &part[name.len()..];
            let expand_in = |directory: &String| self.matches_in(directory, name);
            let matching = paths.iter().flat_map(expand_in).take(MATCHES_MAX);
            paths = matching.map(|path| path + slash).collect();
        }
        paths.retain(|path| self.base.join(local_path(path)).exists());
        paths
    }

    fn matches_in(&self, directory: &str, name: &str) -> Vec<String> {
        if !is_pattern(name) {
            return vec![format!("{directory}{}", unescape(name))];
        }
        let prefix = name.split(['*', '?', '[']).next().unwrap_or_default();
        // Filter by the longest literal part first, which is much faster than glob matching.
        let before_bracket = name.split('[').next().unwrap_or_default();
        let longest = before_bracket.split(['*', '?']).max_by_key(|part| part.len());
        let longest = unescape(longest.unwrap_or_default());
        let pattern = PathPattern::new(name);
        let is_match = |name: &str| name.contains(&longest) && pattern.covers(name);
        self.select(directory, &unescape(prefix), is_match)
    }

    fn select(
        &self,
        directory: &str,
        prefix: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        let names = self.names(directory);
        let from_prefix = &names[names.partition_point(|name| name.as_str() < prefix)..];
        let matching = from_prefix.iter().take_while(|name| name.starts_with(prefix));
        let matching = matching.filter(|name| is_wanted(name));
        matching.map(|name| format!("{directory}{name}")).collect()
    }

    /// Returns the sorted names in a directory, or an empty list if it cannot be read.
    fn names(&self, directory: &str) -> Arc<[String]> {
        let mut cache = self.cache.locked();
        if let Some(names) = cache.sorted_names.get(directory) {
            return Arc::clone(names);
        }
        let entries = fs::read_dir(self.base.join(local_path(directory)));
        let name_of = |entry: fs::DirEntry| {
            os_text::encode(entry.file_name().as_encoded_bytes()).into_owned()
        };
        let mut names: Vec<String> = entries.into_iter().flatten().flatten().map(name_of).collect();
        names.sort_unstable();
        if cache.name_count > CACHED_NAMES_MAX {
            *cache = Cache::default();
        }
        cache.name_count += names.len() + 1;
        let names = Arc::<[String]>::from(names);
        cache.sorted_names.insert(directory.to_owned(), Arc::clone(&names));
        names
    }
}

/// Returns the directory before the first wildcard of a pattern, with its slash.
pub(super) fn base_of(pattern: &str) -> String {
    let literal_prefix = pattern.split(['*', '?', '[']).next().unwrap_or_default();
    unescape(&literal_prefix[..literal_prefix.rfind('/').map_or(0, |offset| offset + 1)])
}

/// Converts a literal part of a pattern to path text by removing its wildcard escapes.
fn unescape(text: &str) -> String {
    os_text::encode(&os_text::decode(text)).into_owned()
}

/// Maximum number of cached names (about 100 MB).
const CACHED_NAMES_MAX: usize = 2_000_000;
/// Maximum number of matches for one pattern component. This is far above the upload limit.
const MATCHES_MAX: usize = 1_000_000;
