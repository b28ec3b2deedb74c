//! The data for a view of the federation (all projects and sites). It combines each master's status
//! with the listings of the catalog, the replicated directory of projects and sites.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_proto::reason::{Note, Problem, Sentence};
use muster_proto::wire::{Load, SiteActivity};

use super::LiveProject;
use super::site_state::{Severity, SiteState};

/// The catalog's listings.
#[derive(Clone, Debug, Default)]
pub struct CatalogView {
    pub projects: BTreeSet<String>,
    /// The sites, with their workers and cores.
    pub sites: BTreeMap<String, SiteActivity>,
    /// Sites that the catalog no longer lists.
    pub gone_sites: BTreeSet<String>,
    /// The name and Raft role of each replica. The role is `None` if the replica is unreachable.
    pub replicas: Vec<(String, Option<&'static str>)>,
    /// The error of the last request, if the catalog does not answer.
    pub last_error: Option<String>,
}

/// Projects and sites, and the links between them.
#[derive(Debug)]
pub struct Federation<'a> {
    /// The catalog, if one is known.
    pub catalog: Option<&'a CatalogView>,
    pub projects: Vec<&'a LiveProject>,
    pub sites: BTreeMap<&'a str, Site<'a>>,
}

/// A site with the projects that it serves.
#[derive(Debug)]
pub struct Site<'a> {
    /// The summary from a master connected to the site, or else from the catalog.
    pub summary: &'a SiteActivity,
    /// The most severe state in which a project sees the site, or `None` if it serves no project.
    pub state: Option<SiteState>,
    /// The load of each project that is connected to the site.
    pub project_loads: Vec<ProjectLoad<'a>>,
}

/// The tasks of one project at one site.
#[derive(Debug)]
pub struct ProjectLoad<'a> {
    /// An index into `Federation::projects`.
    pub project: usize,
    /// The site that forwards the tasks, or empty if the link is direct.
    pub parent_site: &'a str,
    pub load: Load,
}

/// Something that an operator should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    pub severity: Severity,
    pub subject: Subject,
    pub text: String,
}

/// What a notice is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Catalog,
    Project(String),
    Site(String),
}

impl<'a> Federation<'a> {
    /// Combines the catalog's listings with the status of each project.
    pub fn new(catalog: Option<&'a CatalogView>, projects: Vec<&'a LiveProject>) -> Federation<'a> {
        let catalog_sites = catalog.into_iter().flat_map(|catalog| catalog.sites.values());
        let site = |summary| Site { summary, state: None, project_loads: Vec::new() };
        let mut sites: BTreeMap<&str, Site<'_>> =
            catalog_sites.map(|summary| (summary.site.as_str(), site(summary))).collect();
        let reachable_projects =
            projects.iter().enumerate().filter(|(_, project)| project.last_error.is_none());
        for (project, live) in reachable_projects {
            for summary in live.sites() {
                let entry = sites.entry(&summary.site).or_insert_with(|| site(summary));
                // The first master's summary replaces the catalog's. A later master's summary is
                // used only if the previous one says that the site is silent (does not answer).
                if entry.project_loads.is_empty() || entry.summary.is_silent {
                    entry.summary = summary;
                }
                entry.state = entry.state.take().max(Some(live.site_state(summary)));
                let parent_site = summary.parent_site.as_str();
                let load = summary.load();
                entry.project_loads.push(ProjectLoad { project, parent_site, load });
            }
        }
        Federation { catalog, projects, sites }
    }

    /// Returns the notices about the catalog, projects and sites, the most severe first.
    pub fn notices(&self) -> Vec<Notice> {
        let mut notices = self.catalog.map(CatalogView::notices).unwrap_or_default();
        for project in &self.projects {
            notices.extend(project.last_error.as_ref().map(|error| Notice {
                severity: Severity::Fault,
                subject: Subject::Project(project.name.clone()),
                text: format!("The master of {} is unavailable: {error}", project.name),
            }));
        }
        notices.extend(self.project_notes().into_iter().map(|(note, projects)| Notice {
            severity: Severity::of(&note),
            subject: match note.site() {
                Some(site) if self.sites.contains_key(site) => Subject::Site(site.to_owned()),
                Some(_) | None => Subject::Project(projects[0].to_owned()),
            },
            text: format!("{}: {}", projects.join(", "), note.with_remedy()),
        }));
        // The projects know better why a site that they use has left the catalog.
        let gone_sites = self.catalog.into_iter().flat_map(|catalog| &catalog.gone_sites);
        let gone_sites = gone_sites.filter(|site| !self.sites.contains_key(site.as_str()));
        notices.extend(gone_sites.map(|site| Notice {
            severity: Severity::Information,
            subject: Subject::Site(site.clone()),
            text: format!("Site {site} has left the catalog."),
        }));
        notices.sort_by_key(|notice| Reverse(notice.severity));
        notices
    }

    /// Returns the notices of the reachable projects, each with the projects that report it.
    /// Several masters report the same note about a site that they share. They may notice a broken
    /// link at different times, so only the note that gives the site its state is kept.
    fn project_notes(&self) -> Vec<(Sentence<Note>, Vec<&'a str>)> {
        let mut notes: Vec<(Sentence<Note>, Vec<&str>)> = Vec::new();
        for project in self.projects.iter().filter(|project| project.last_error.is_none()) {
            for note in project.notices() {
                let mut about_sites = notes.iter_mut().filter(|_| note.site().is_some());
                let is_same = |known: &Sentence<Note>| {
                    known.is_like(&note)
                        || known.site() == note.site()
                            && link_state(known).and(link_state(&note)).is_some()
                };
                match about_sites.find(|(known, _)| is_same(known)) {
                    Some((known, projects)) => {
                        if link_state(&note) > link_state(known) {
                            *known = note;
                        }
                        projects.push(&project.name);
                    }
                    None => notes.push((note, vec![&project.name])),
                }
            }
        }
        notes
    }
}

/// Returns the state of the site that `note` is about, if the note reports a broken link.
fn link_state(note: &Sentence<Note>) -> Option<SiteState> {
    note.problem().filter(Problem::is_about_link).map(SiteState::of_problem)
}

impl CatalogView {
    fn notices(&self) -> Vec<Notice> {
        let silent_replicas = self.replicas.iter().filter(|(_, role)| role.is_none());
        // Only a majority can change the members.
        let has_majority = silent_replicas.clone().count() * 2 < self.replicas.len();
        let texts = match &self.last_error {
            Some(error) => vec![format!("The catalog does not answer: {error}")],
            None => Vec::from_iter(silent_replicas.map(|(name, _)| {
                let removal =
                    format!(", or run `muster catalog remove {name}` if it is gone for good");
                let otherwise = if has_majority { removal.as_str() } else { "" };
                format!("Replica {name} of the catalog does not answer; start it{otherwise}.")
            })),
        };
        let notice = |text| Notice { severity: Severity::Fault, subject: Subject::Catalog, text };
        texts.into_iter().map(notice).collect()
    }
}
