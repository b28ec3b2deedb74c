//! The data for a view of the federation (all projects and sites). It combines each master's status
//! with the listings of the catalog, the replicated directory of projects and sites.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::certificates::life_cycle::WARNING_MS;
use muster_proto::reason::{Note, Sentence};
use muster_proto::wire::{Load, SiteActivity, StandbyState};

use super::LiveProject;
use crate::amounts::seconds;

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

/// Something that an operator should look at.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Warning {
    pub subject: Subject,
    pub text: String,
}

/// What a warning is about.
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
        let site = |summary| Site { summary, project_loads: Vec::new() };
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
                let (parent_site, load) = (summary.parent_site.as_str(), summary.load());
                entry.project_loads.push(ProjectLoad { project, parent_site, load });
            }
        }
        Federation { catalog, projects, sites }
    }

    /// Returns the deduplicated warnings about the catalog, projects and sites.
    pub fn warnings(&self) -> BTreeSet<Warning> {
        let mut warnings = BTreeSet::new();
        let mut warn = |subject, text| warnings.extend([Warning { subject, text }]);
        if let Some(catalog) = self.catalog {
            if let Some(error) = &catalog.last_error {
                warn(Subject::Catalog, format!("The catalog does not answer: {error}"));
            }
            for (name, _) in catalog.replicas.iter().filter(|(_, role)| role.is_none()) {
                warn(Subject::Catalog, format!("Replica {name} of the catalog is unreachable."));
            }
            for site in
                catalog.gone_sites.iter().filter(|site| !self.sites.contains_key(site.as_str()))
            {
                warn(
                    Subject::Site(site.clone()),
                    format!("Site {site} is silent, or has left: the catalog no longer lists it."),
                );
            }
        }
        for project in &self.projects {
            for text in project_warnings(project) {
                warn(Subject::Project(project.name.clone()), text);
            }
            let notes = project.warnings().filter(|note| !self.is_about_paused_pool(note));
            for note in notes.filter(|_| project.last_error.is_none()) {
                let subject = self.site_of_note(&note);
                let subject = subject.unwrap_or_else(|| Subject::Project(project.name.clone()));
                warn(subject, format!("{}: {}", project.name, note.with_remedy()));
            }
        }
        for (name, site) in &self.sites {
            let subject = || Subject::Site((*name).to_owned());
            if site.summary.is_silent {
                warn(subject(), format!("Site {name} is silent."));
            }
            for pool in &site.summary.paused_pools {
                warn(subject(), format!("Pool {pool} of site {name} is paused."));
            }
        }
        warnings
    }

    /// Returns whether a note (a warning from a project's master) is about a paused pool. Such
    /// notes are skipped, because `warnings` already reports each paused pool under its site.
    fn is_about_paused_pool(&self, note: &Sentence<Note>) -> bool {
        self.sites.iter().any(|(name, site)| {
            let mut pools = site.summary.paused_pools.iter();
            pools.any(|pool| note.is_about_pool(name, pool))
        })
    }

    /// Returns the site that a note comes from or is about.
    fn site_of_note(&self, note: &Sentence<Note>) -> Option<Subject> {
        let site = note.site()?;
        self.sites.contains_key(site).then(|| Subject::Site(site.to_owned()))
    }
}

fn project_warnings(project: &LiveProject) -> Vec<String> {
    let (name, status) = (&project.name, &project.overview.status);
    if let Some(error) = &project.last_error {
        return vec![format!("The master of {name} does not answer: {error}")];
    }
    let standby = status.standby.iter().filter(|standby| standby.state != StandbyState::InSync);
    let standby = standby
        .map(|standby| format!("The standby of {name} is out of sync: {}", standby.describe()));
    let time_to_expiry =
        [status.certificates_left, project.status.certificates_left].into_iter().flatten().min();
    // A `Span` holds microseconds.
    let certificate = time_to_expiry
        .filter(|time_to_expiry| time_to_expiry.0 / 1_000 <= WARNING_MS)
        .map(|time_to_expiry| {
            let time_to_expiry = seconds(time_to_expiry.as_secs_f64());
            format!("A certificate of {name} or of one of its sites expires in {time_to_expiry}.")
        });
    standby.chain(certificate).collect()
}
