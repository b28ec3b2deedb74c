//! Polls a project's master for the data that the dashboard and `muster top` show.
//!
//! Two replies are polled: the cheap *overview*, and the more expensive full *status*, which also
//! covers the sites. Nothing is polled unless a view calls `refresh`.

use std::cell::{Cell, Ref, RefCell};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_host::clock::wall_ms;
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::logs::load_history::LoadHistory;
use muster_proto::wire::Overview;
use muster_report::live::LiveProject;
use muster_session::connect::find_master::{CONNECT_TIMEOUT, MasterLocation};
use muster_session::{Client, ClientError};
use tokio::time::timeout;

use crate::poll::Poll;

/// A connection to a master that reconnects after any error and caches the latest replies.
#[derive(Debug)]
pub struct ProjectFollower {
    location: MasterLocation,
    client: RefCell<Option<Rc<Client>>>,
    project: RefCell<LiveProject>,
    overview_poll: Poll,
    status_poll: Poll,
    last_failures_fetch: Cell<FailuresFetch>,
}

/// The project's state at a `fetch_failures` request.
#[derive(Clone, Copy, Debug, Default)]
struct FailuresFetch {
    /// The number of failed tasks.
    failed: u64,
    /// The time on the master's clock.
    at_ms: u64,
}

impl ProjectFollower {
    /// Follows the project `name`. If `client` is `None`, the follower connects on the first
    /// refresh.
    pub fn new(name: String, location: MasterLocation, client: Option<Client>) -> ProjectFollower {
        let mut project = LiveProject::default();
        project.name = name;
        ProjectFollower {
            location,
            client: RefCell::new(client.map(Rc::new)),
            project: RefCell::new(project),
            overview_poll: Poll::new(),
            status_poll: Poll::new(),
            last_failures_fetch: Cell::default(),
        }
    }

    /// Polls the master whenever a view requests fresh data.
    pub async fn run(&self) -> Infallible {
        let overviews = self.overview_poll.serve(async || {
            if let Err(error) = self.fetch_overview().await {
                self.client.take();
                self.project.borrow_mut().last_error = Some(error.to_string());
            }
        });
        let statuses = self.status_poll.serve(async || {
            let Some(client) = self.client() else { return };
            // Ignore errors here, because the next overview request reports them.
            if let Ok(status) = client.status().await {
                self.project.borrow_mut().set_status(status);
            }
        });
        tokio::select! {
            never = overviews => never,
            never = statuses => never,
        }
    }

    /// Closes the connection.
    pub async fn close(&self) {
        if let Some(client) = self.client.take().and_then(Rc::into_inner) {
            timeout(ANSWER_TIMEOUT, client.close()).await.ok();
        }
    }

    /// Returns the cached state of the project.
    pub(crate) fn project(&self) -> Ref<'_, LiveProject> {
        self.project.borrow()
    }

    /// Refreshes the overview, or records that the master does not answer. The full status is
    /// refreshed less often, in the background.
    pub(crate) async fn refresh(&self) {
        let is_unresponsive = self.project().last_error.is_some();
        let wait_max = if is_unresponsive { UNRESPONSIVE_TIMEOUT } else { ANSWER_TIMEOUT };
        if !self.overview_poll.refresh(OVERVIEW_AGE_MAX, wait_max).await {
            let last_error = &mut self.project.borrow_mut().last_error;
            last_error.get_or_insert_with(|| "no answer within 2 s".to_owned());
        } else if self.project().last_error.is_none() {
            let interval = self.project().status_interval();
            // Wait for the status if there is no recent one, as at startup or after a time without
            // viewers. It has the problems of the sites.
            let is_recent =
                self.status_poll.age().is_some_and(|age| age < interval + ANSWER_TIMEOUT);
            let wait_max = if is_recent { Duration::ZERO } else { ANSWER_TIMEOUT };
            self.status_poll.refresh(interval, wait_max).await;
        }
    }

    /// Like `refresh`, but also waits for the full status, for views with details of sites.
    pub(crate) async fn refresh_status(&self) {
        self.refresh().await;
        let age_max = self.project().status_interval().min(STATUS_AGE_MAX);
        if self.project().last_error.is_none() {
            self.status_poll.refresh(age_max, ANSWER_TIMEOUT).await;
        }
    }

    /// Returns the polling interval for the worker list. It grows with the number of workers.
    pub(crate) fn workers_interval(&self) -> Duration {
        let project = self.project();
        let workers = project.sites().iter().map(|site| site.workers).fold(0, u64::saturating_add);
        Duration::from_millis(workers.saturating_mul(2).clamp(1_000, 10_000))
    }

    /// Requests details that are not polled or cached. Returns `None` on an error or timeout.
    pub(crate) async fn request_details<T>(
        &self,
        request: impl AsyncFnOnce(&Client) -> Result<T, ClientError>,
    ) -> Option<T> {
        let client = self.client().filter(|_| self.project().last_error.is_none())?;
        timeout(DETAILS_TIMEOUT, request(&client)).await.ok()?.ok()
    }

    fn client(&self) -> Option<Rc<Client>> {
        self.client.borrow().clone()
    }

    async fn fetch_overview(&self) -> Result<(), CommandError> {
        let client = match self.client() {
            Some(client) => client,
            None => Rc::new(self.location.connect(CONNECT_TIMEOUT).await?),
        };
        self.client.replace(Some(Rc::clone(&client)));
        // A foreman provides no overview, so derive the overview from its status.
        let Some(overview) = client.overview().await? else {
            let status = client.status().await?;
            self.project.borrow_mut().set_overview_and_status(wall_ms(), status);
            return Ok(());
        };
        if !self.continues_history(&overview) {
            let mut history = LoadHistory::default();
            client
                .load_history()
                .await?
                .into_iter()
                .flatten()
                .for_each(|sample| history.add(sample));
            let mut project = self.project.borrow_mut();
            (project.history, project.failures) = (history, Vec::new());
            project.commands.clear();
            // Reset the count, so that the failures are fetched again.
            self.last_failures_fetch.take();
        }
        self.project.borrow_mut().set_overview(overview);
        self.fetch_failures(&client).await?;
        Ok(self.fetch_commands(&client).await?)
    }

    /// Returns whether `overview` comes from the same master process as the previous overview, and
    /// soon enough to leave no gap in the load history.
    fn continues_history(&self, overview: &Overview) -> bool {
        let last = &self.project().overview;
        let process = |overview: &Overview| (overview.status.master, overview.status.epoch);
        process(last) == process(overview) && overview.at_ms.abs_diff(last.at_ms) <= GAP_MAX_MS
    }

    async fn fetch_failures(&self, client: &Client) -> Result<(), ClientError> {
        let failed = self.project().phases().failed;
        let at_ms = self.project().overview.at_ms;
        let previous = self.last_failures_fetch.get();
        if failed != previous.failed && at_ms.abs_diff(previous.at_ms) >= FAILURES_INTERVAL_MS {
            let failures = client.failures().await?.unwrap_or_default();
            self.project.borrow_mut().failures = failures;
            self.last_failures_fetch.set(FailuresFetch { failed, at_ms });
        }
        Ok(())
    }

    /// Fetches the command line of the first task of each new submission.
    async fn fetch_commands(&self, client: &Client) -> Result<(), ClientError> {
        let new_tasks: Vec<TaskId> = {
            let project = &mut *self.project.borrow_mut();
            let submits = project.overview.submits.iter();
            let first_tasks: Vec<TaskId> =
                submits.filter_map(|submit| Some(submit.ranges.first()?.0)).collect();
            project.commands.retain(|first, _| first_tasks.contains(first));
            first_tasks.into_iter().filter(|first| !project.commands.contains_key(first)).collect()
        };
        let lists = join_all(new_tasks.iter().map(|first| client.list_tasks(*first, *first))).await;
        for (first, list) in new_tasks.iter().zip(lists) {
            let command = list?.into_iter().next().map(|record| {
                // Show the category only if it differs from the default, the program's name.
                let program = record.command.first().map_or("", String::as_str);
                let has_custom_category = !program.ends_with(&record.category);
                let category = has_custom_category.then(|| format!("@{}:", record.category));
                Vec::from_iter(category.into_iter().chain(record.command)).join(" ")
            });
            self.project.borrow_mut().commands.insert(*first, command.unwrap_or_default());
        }
        Ok(())
    }
}

/// Interval between view updates. It is short enough that a change appears within two seconds,
/// including the reporting delays of a worker and two foremen.
pub(crate) const UPDATE_INTERVAL: Duration = Duration::from_millis(900);
/// Maximum age of a cached overview.
const OVERVIEW_AGE_MAX: Duration = Duration::from_millis(200);
const STATUS_AGE_MAX: Duration = Duration::from_secs(10);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a master that did not answer the previous request.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_millis(200);
const DETAILS_TIMEOUT: Duration = Duration::from_secs(10);
/// If two overviews are further apart than this, the load history is fetched again.
const GAP_MAX_MS: u64 = 5_000;
const FAILURES_INTERVAL_MS: u64 = 800;
