//! Decides the one state in which a site is shown, and describes its reserve. `muster status`,
//! `muster top` and the web pages all use these functions.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use muster_proto::reason::{Note, NoteKind, Problem, Sentence};
use muster_proto::text::quantity::counted;
use muster_proto::wire::{ReserveState, ReserveStatus, SiteActivity};

use super::LiveProject;
use crate::amounts::{count, seconds};

/// How much attention a note or a site needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Nothing needs to be done.
    Information,
    /// A problem, but nothing is broken. For example, a budget is nearly spent.
    Caution,
    /// Something is broken. Only faults are shown in red.
    Fault,
}

impl Severity {
    pub fn of(note: &Sentence<Note>) -> Severity {
        match note.problem() {
            None => Severity::Information,
            Some(problem) if problem.kind.is_fault => Severity::Fault,
            Some(_) => Severity::Caution,
        }
    }

    /// Returns the class in the pages' style sheet.
    pub fn class(self) -> &'static str {
        match self {
            Severity::Information => "note",
            Severity::Caution => "caution",
            Severity::Fault => "alert",
        }
    }
}

/// The state of a site, as one project sees it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SiteState {
    pub severity: Severity,
    /// The kind of the site's most severe problem, or else a text that begins with "linked".
    pub label: String,
}

impl SiteState {
    pub(super) fn of_problem(problem: Problem<'_>) -> SiteState {
        SiteState {
            severity: Severity::of(problem.note),
            label: problem.kind.name.replace('_', " "),
        }
    }
}

impl LiveProject {
    /// Returns the state of one of the project's sites.
    pub fn site_state(&self, site: &SiteActivity) -> SiteState {
        let problems = self.problems().filter(|problem| problem.note.site() == Some(&site.site));
        // A broken link comes first, because whatever else is known about the site is out of date.
        let worst = problems
            .min_by_key(|problem| Reverse((problem.is_about_link(), problem.kind.is_fault)));
        match worst {
            Some(problem) => SiteState::of_problem(problem),
            // The note names another site, such as this site's parent, or the master is restarting.
            None if site.is_silent => {
                SiteState { severity: Severity::Information, label: "not linked".to_owned() }
            }
            None => SiteState { severity: Severity::Information, label: self.describe_link(site) },
        }
    }

    fn describe_link(&self, site: &SiteActivity) -> String {
        let mut label = "linked".to_owned();
        if !site.parent_site.is_empty() {
            label += &format!(" through {}", site.parent_site);
        }
        if self.notes().any(|note| site_linked_by_tcp(note) == Some(&site.site)) {
            label += " by TCP";
        }
        let mut pools = self.overview.status.pools.iter();
        if site.workers == 0 && pools.any(|pool| pool.site == site.site && pool.queued_jobs > 0) {
            label += ", starting workers";
        }
        for pool in &site.paused_pools {
            label += &format!(", pool {pool} paused");
        }
        label
    }

    /// Returns the size of a site's reserve in a few words, or `None` if reserves are not set up
    /// for the site.
    pub fn reserve_size(&self, site: &str) -> Option<String> {
        let reserve = self.overview.status.reserves.iter().find(|reserve| reserve.site == site)?;
        let tasks = |tasks| counted(count(tasks), "task");
        Some(match (reserve.state, reserve.span) {
            (ReserveState::Nested, _) => "shared".to_owned(),
            _ if !reserve.is_configured() => return None,
            (ReserveState::Held, Some(span)) => seconds(span.as_secs_f64().round()),
            (ReserveState::Held, None) => tasks(reserve.ready_tasks),
            _ if reserve.tasks > 0 => tasks(reserve.tasks),
            _ => "empty".to_owned(),
        })
    }

    /// Returns a sentence about each reserve that `is_shown` selects. Sites with the same sentence
    /// share a line.
    pub fn reserve_lines(&self, is_shown: impl Fn(&ReserveStatus) -> bool) -> Vec<String> {
        let mut sites: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for reserve in self.overview.status.reserves.iter().filter(|reserve| is_shown(reserve)) {
            sites.entry(reserve.to_string()).or_default().push(&reserve.site);
        }
        let lines = sites.iter().map(|(text, sites)| format!("{}: {text}", sites.join(", ")));
        let mut lines = Vec::from_iter(lines);
        lines.sort();
        lines
    }
}

/// Returns the site whose foreman, according to `note`, is linked by TCP, as through an ssh tunnel.
pub(super) fn site_linked_by_tcp(note: &Sentence<Note>) -> Option<&str> {
    let kind = &note.typed()?.kind;
    kind.site().filter(|_| matches!(kind, NoteKind::LinkByTcp { .. }))
}
