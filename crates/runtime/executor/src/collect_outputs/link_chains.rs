//! Follows chains of symbolic links among a task's outputs, such as `libx.so -> libx.so.1 ->
//! libx.so.1.2`.
//!
//! The kernel cannot follow these chains, because the output files have already been moved out of
//! the sandbox when the links are collected.

use std::collections::HashMap;
use std::os::fd::BorrowedFd;

use muster_proto::RelPath;

use super::{FoundLink, resolve_name};

/// Maps the name of each link to its direct target. Links that leave the sandbox are omitted.
pub(super) struct LinkChains<'a>(HashMap<&'a str, RelPath>);

impl<'a> LinkChains<'a> {
    pub fn read(sandbox: BorrowedFd<'_>, links: &'a [FoundLink]) -> LinkChains<'a> {
        let targets = links.iter().filter_map(|link| {
            let name = link.name.as_bytes();
            let target = rustix::fs::readlinkat(sandbox, &*name, Vec::new()).ok()?;
            Some((link.name.as_str(), resolve_name(&name, target.as_bytes())?))
        });
        LinkChains(targets.collect())
    }

    /// Returns where `link` finally leads. Returns `None` for a cycle, or if `link` points outside
    /// the sandbox.
    pub fn final_target(&self, link: &RelPath) -> Option<RelPath> {
        let mut path = self.0.get(link.as_str())?.clone();
        for _ in 0..CHAIN_LENGTH_MAX {
            match self.follow_first_link(path.as_str()) {
                Some(next) => path = RelPath::new(&next).ok()?,
                None => return Some(path),
            }
        }
        None
    }

    /// Replaces the first link in `path` with its target. With `new -> v2`, `new/f` becomes `v2/f`.
    fn follow_first_link(&self, path: &str) -> Option<String> {
        let slashes = path.match_indices('/').map(|(index, _)| index);
        slashes.chain([path.len()]).find_map(|end| {
            let (prefix, rest) = path.split_at(end);
            Some(format!("{}{rest}", self.0.get(prefix)?.as_str()))
        })
    }
}

/// The number of links that Linux follows in one path.
const CHAIN_LENGTH_MAX: usize = 40;
