//! Read-only queries of the directory: single items, paginated listings, and the changes since a
//! revision.
//!
//! The argument `age` is copied into the page. It tells the client how stale the page may be.

use std::ops::Bound;

use muster_proto::Span;
use muster_proto::catalog::{Change, Filter, ItemPage, Key, NamedItem, Pattern, Revision};
use muster_proto::limits::{PAGE_BYTES_MAX, PAGE_ITEMS_MAX};
use muster_proto::text::glob::NamePattern;

use super::Directory;
use super::keys::encode;

impl Directory {
    /// Returns a page that contains only the item under `key`, or an empty page if there is none.
    pub(crate) fn get_page(&self, key: &Key, age: Span) -> ItemPage {
        let item = self.items.get(key).cloned();
        let named_item = item.map(|item| NamedItem { key: key.clone(), item });
        ItemPage {
            items: named_item.into_iter().collect(),
            next: None,
            revision: self.revision,
            age,
        }
    }

    /// Returns one page of the matching items, sorted by name and starting after the name `after`.
    /// Costs O(items of `filter.kind`).
    pub fn list(&self, filter: &Filter, after: Option<&str>, limit: u32, age: Span) -> ItemPage {
        let key = |name: &str| Key { kind: filter.kind, name: name.to_owned() };
        let prefix = match &filter.names {
            Pattern::All => "",
            Pattern::Prefix(prefix) => prefix,
            Pattern::Glob(glob) => glob.split(['*', '?']).next().unwrap_or_default(),
        };
        let first = match after {
            Some(after) if after >= prefix => Bound::Excluded(key(after)),
            Some(_) | None => Bound::Included(key(prefix)),
        };
        let candidates = self.items.range((first, Bound::Unbounded));
        let candidates = candidates
            .take_while(|(key, _)| key.kind == filter.kind && key.name.starts_with(prefix));
        let mut page = ItemPage { items: Vec::new(), next: None, revision: self.revision, age };
        let limit = (limit.max(1) as usize).min(PAGE_ITEMS_MAX);
        let mut bytes = 0;
        let is_match = compile(&filter.names);
        for (key, item) in candidates.filter(|(key, _)| is_match(&key.name)) {
            if page.items.len() >= limit || bytes >= PAGE_BYTES_MAX {
                page.next = page.items.last().map(|named_item| named_item.key.name.clone());
                break;
            }
            bytes += encode(&(key, item)).len();
            page.items.push(NamedItem { key: key.clone(), item: item.clone() });
        }
        page
    }

    /// Returns at most a page of matching changes after `since`, and the revision up to which the
    /// list is complete.
    ///
    /// # Errors
    /// Fails if some of the changes have been discarded. The error is the lowest value of `since`
    /// that is still accepted.
    pub fn changes(
        &self,
        since: Revision,
        filter: &Filter,
    ) -> Result<(Vec<Change>, Revision), Revision> {
        // Each revision is exactly one change, and `self.changes` keeps the most recent ones.
        let kept_count = self.changes.len() as u64;
        let oldest = Revision(self.revision.0 - kept_count);
        if since < oldest {
            return Err(oldest);
        }
        let skipped = (since.0 - oldest.0).min(kept_count) as usize;
        let mut changes = Vec::new();
        let mut complete_through = since.max(self.revision);
        let mut bytes = 0;
        let is_match = compile(&filter.names);
        for change in self.changes.range(skipped..) {
            if changes.len() >= PAGE_ITEMS_MAX || bytes >= PAGE_BYTES_MAX {
                complete_through = Revision(change.revision.0 - 1);
                break;
            }
            if change.key.kind == filter.kind && is_match(&change.key.name) {
                bytes += encode(change).len();
                changes.push(change.clone());
            }
        }
        Ok((changes, complete_through))
    }
}

/// Returns a test for the names that match `pattern`.
fn compile(pattern: &Pattern) -> impl Fn(&str) -> bool {
    let (prefix, glob) = match pattern {
        Pattern::All => ("", None),
        Pattern::Prefix(prefix) => (prefix.as_str(), None),
        Pattern::Glob(glob) => ("", Some(NamePattern::of_wildcards(glob))),
    };
    move |name| name.starts_with(prefix) && glob.as_ref().is_none_or(|glob| glob.matches(name))
}
