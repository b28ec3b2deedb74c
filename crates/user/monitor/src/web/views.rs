//! Maps the dashboard's URLs to pages, and requests the data for each page.
//!
//! The data comes from followers. A follower polls one project's master, or the catalog, and keeps
//! the latest answers.

use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_proto::TaskId;
use muster_proto::limits::TASK_NUMBER_MAX;
use muster_proto::task_set::TaskSet;
use muster_report::live::LiveProject;
use muster_report::live::federation::Federation;
use muster_report::live::metrics::{MetricsFormat, metrics};
use muster_report::live::pages::{self, TaskListFilter, WorkerListFilter, query_value};
use muster_report::live::site_state::Severity;
use muster_report::markup::{Markup, all};
use muster_session::connect::find_master::MasterLocation;
use tokio::task::{AbortHandle, spawn_local};

use crate::project_follower::UPDATE_INTERVAL;
use crate::task_search::{describe_task, find_tasks};
use crate::{CatalogFollower, ProjectFollower};

/// The projects and the catalog that a server shows.
#[derive(Debug)]
pub struct ServedProjects {
    /// The project served at `/`. If there is none, `/` is the federation page with all projects.
    home: Option<Rc<ProjectFollower>>,
    catalog: Option<(Rc<CatalogFollower>, MasterLocation)>,
    /// The catalog's other projects, each with a handle to the Tokio task that polls it.
    other_projects: RefCell<BTreeMap<String, (Rc<ProjectFollower>, AbortHandle)>>,
}

/// A rendered page.
#[derive(Debug)]
pub(super) struct Page {
    pub title: String,
    pub navigation: Markup,
    pub sections: Markup,
    /// The time until the page is rendered again.
    pub interval: Duration,
}

impl ServedProjects {
    /// Serves a project, a catalog, or both. The `MasterLocation` is a template for connecting to
    /// the catalog's projects: only its project name is replaced. Must run in a Tokio `LocalSet`.
    pub fn new(
        home: Option<ProjectFollower>,
        catalog: Option<(CatalogFollower, MasterLocation)>,
    ) -> ServedProjects {
        let home = home.map(|home| spawn_follower(home).0);
        let catalog = catalog.map(|(catalog, location)| (Rc::new(catalog), location));
        if let Some((catalog, _)) = catalog.clone() {
            spawn_local(async move { catalog.run().await });
        }
        ServedProjects { home, catalog, other_projects: RefCell::default() }
    }

    /// Renders the metrics at `path`. Returns `None` if there is no such project.
    pub(super) async fn metrics(&self, path: &str, format: MetricsFormat) -> Option<String> {
        let catalog = self.catalog.as_ref().filter(|_| path == "/metrics");
        let follower = match self.project_at(path).await {
            Some((follower, "metrics")) => Some(follower),
            // The path does not name a project's metrics. Continue without a follower if there are
            // catalog metrics to serve, and otherwise return `None`.
            Some(_) | None => catalog.map(|_| None)?,
        };
        if let Some((catalog, _)) = catalog {
            catalog.refresh().await;
        }
        if let Some(follower) = &follower {
            follower.refresh_status().await;
        }
        let project = follower.as_ref().map(|follower| follower.project());
        let catalog = catalog.map(|(catalog, _)| catalog.view());
        Some(metrics(project.as_deref(), catalog.as_deref(), format))
    }

    /// Renders the page at `path`. Returns `None` if there is no such page.
    pub(super) async fn page(&self, path: &str, query: &str) -> Option<Page> {
        if path == "/federation" || path == "/" && self.home.is_none() {
            return Some(self.federation_page().await);
        }
        let (follower, name) = self.project_at(path).await?;
        if ["sites", "files"].contains(&name) {
            follower.refresh_status().await;
        } else {
            follower.refresh().await;
        }
        let (sections, interval) = match name {
            "" => (pages::overview(&follower.project(), query), UPDATE_INTERVAL),
            "sites" => (pages::sites(&follower.project()), UPDATE_INTERVAL),
            "files" => (pages::files(&follower.project()), UPDATE_INTERVAL),
            "workers" => (workers_page(&follower, query).await, follower.workers_interval()),
            "tasks" => (tasks_page(&follower, query).await, follower.workers_interval()),
            "task" => {
                let task = TaskId(query_value(query, "id")?.parse().ok()?);
                let details = follower
                    .request_details(async |client| describe_task(client, task).await)
                    .await;
                let page = details.map(|details| {
                    pages::task(task, details.record.as_ref(), &details.output, &details.history)
                });
                (
                    page.unwrap_or_else(|| pages::banner(Severity::Caution, NO_ANSWER)),
                    follower.workers_interval(),
                )
            }
            _ => return None,
        };
        let project = follower.project();
        Some(Page {
            title: project.name.clone(),
            navigation: pages::navigation(root_of(path), name),
            sections: all([pages::unreachable_alert(&project), sections]),
            interval,
        })
    }

    /// Resolves a URL path to a project and a page name. `/p/blast/sites` is the `sites` page of
    /// the project `blast`, and `/sites` is the same page of the home project.
    async fn project_at<'a>(&self, path: &'a str) -> Option<(Rc<ProjectFollower>, &'a str)> {
        let Some(rest) = path.strip_prefix("/p/") else {
            return Some((self.home.clone()?, path.strip_prefix('/')?));
        };
        let (name, page) = rest.split_once('/')?;
        if self.follower_of(name).is_none() {
            self.follow_catalog_projects().await;
        }
        Some((self.follower_of(name)?, page))
    }

    fn follower_of(&self, name: &str) -> Option<Rc<ProjectFollower>> {
        let home = self.home.clone().filter(|home| home.project().name == name);
        home.or_else(|| Some(Rc::clone(&self.other_projects.borrow().get(name)?.0)))
    }

    /// Starts a follower for each project in the catalog, and stops the followers of projects that
    /// have left it. A project with unfinished tasks keeps its follower, so that a lost master
    /// stays visible.
    async fn follow_catalog_projects(&self) {
        let Some((catalog, location)) = &self.catalog else {
            return;
        };
        catalog.refresh().await;
        let catalog_projects = &catalog.view().projects;
        self.other_projects.borrow_mut().retain(|name, (follower, poller)| {
            let keep = catalog_projects.contains(name) || follower.project().phases().open() > 0;
            if !keep {
                poller.abort();
            }
            keep
        });
        for name in catalog_projects {
            if self.follower_of(name).is_none() && self.other_projects.borrow().len() < PROJECTS_MAX
            {
                let location = MasterLocation { project: Some(name.clone()), ..location.clone() };
                let follower = spawn_follower(ProjectFollower::new(name.clone(), location, None));
                self.other_projects.borrow_mut().insert(name.clone(), follower);
            }
        }
    }

    async fn federation_page(&self) -> Page {
        self.follow_catalog_projects().await;
        let others = self
            .other_projects
            .borrow()
            .values()
            .map(|(follower, _)| Rc::clone(follower))
            .collect::<Vec<_>>();
        let followers: Vec<_> = self.home.iter().cloned().chain(others).collect();
        join_all(followers.iter().map(|follower| follower.refresh())).await;
        let mut projects: Vec<Ref<'_, LiveProject>> =
            followers.iter().map(|follower| follower.project()).collect();
        projects.sort_by(|one, other| one.name.cmp(&other.name));
        let catalog = self.catalog.as_ref().map(|(catalog, _)| catalog.view());
        let mut distinct: Vec<&LiveProject> = Vec::new();
        for project in &projects {
            // Remove duplicates, because a master that the user specified by address also appears
            // in the catalog under its name. The ID 0 means that the master has not identified
            // itself.
            let master = project.overview.status.master;
            distinct.retain(|other| other.overview.status.master != master || master.0 == 0);
            distinct.push(project);
        }
        let is_truncated = catalog.as_ref().is_some_and(|view| view.projects.len() > PROJECTS_MAX);
        let truncation_note = is_truncated
            .then(|| pages::information(&format!("Only {PROJECTS_MAX} projects are shown.")));
        let page = pages::federation(&Federation::new(catalog.as_deref(), distinct));
        Page {
            title: "Federation".to_owned(),
            navigation: pages::federation_navigation(self.home.is_some()),
            sections: all(truncation_note.into_iter().chain([page])),
            interval: UPDATE_INTERVAL,
        }
    }
}

/// Returns the relative URL that leads from the page at `path` to the top of the dashboard.
pub(super) fn root_of(path: &str) -> &'static str {
    if path.starts_with("/p/") { "../../" } else { "./" }
}

fn spawn_follower(follower: ProjectFollower) -> (Rc<ProjectFollower>, AbortHandle) {
    let follower = Rc::new(follower);
    let running = Rc::clone(&follower);
    (follower, spawn_local(async move { running.run().await }).abort_handle())
}

async fn workers_page(follower: &ProjectFollower, query: &str) -> Markup {
    match follower.request_details(async |client| client.workers().await).await {
        Some(page) => pages::workers(&WorkerListFilter::of_query(query), &page),
        None => pages::banner(Severity::Caution, NO_ANSWER),
    }
}

async fn tasks_page(follower: &ProjectFollower, query: &str) -> Markup {
    let filter = TaskListFilter::of_query(query);
    let searched_tasks = match filter.submit {
        None => Some(TaskSet::from_iter([(TaskId(1), TaskId(TASK_NUMBER_MAX))])),
        Some(first_task_of_submit) => (follower.project().overview.submits.iter())
            .find(|submit| {
                submit.ranges.first().is_some_and(|range| range.0 == first_task_of_submit)
            })
            .map(|submit| submit.ranges.iter().copied().collect()),
    };
    let Some(searched_tasks) = searched_tasks else {
        return pages::information(
            "This submit is no longer in the overview. Look for its tasks in the list of all tasks.",
        );
    };
    match follower
        .request_details(async |client| find_tasks(client, &filter, &searched_tasks).await)
        .await
    {
        Some(found) => pages::tasks(&filter, &found.records, found.next, &found.notes),
        None => pages::banner(Severity::Caution, NO_ANSWER),
    }
}

const NO_ANSWER: &str = "The master has not sent the details.";
/// The maximum number of projects followed in addition to the home project.
const PROJECTS_MAX: usize = 100;
