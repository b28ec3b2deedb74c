//! The foreman and the pool that a site should have.

use std::fs;
use std::net::SocketAddr;

use muster_frontend::records::dirs;
use muster_node::host::is_in_batch_job;
use muster_node::pools::PoolDir;
use muster_pool::{BatchSystem, Definition};
use muster_proto::diagnostic::CommandError;

use super::batch_system::{self, PoolChoice};
use super::daemon::{Daemon, on_any_port};
use super::pool_change::PoolChange;
use super::{ClusterError, project_rule};
use crate::notice::{Notice, notify};
use crate::options::offered_data::OfferedDataArgs;
use crate::options::overlay::OverlayName;
use crate::options::site_options::SiteOptions;
use crate::pool_site::{PoolError, Site, check_with_batch_system, note_loopback, remove_pools};
use crate::private_file;
use crate::services::definition::ServiceLocation;
use crate::services::{self, Manager, environment};
use crate::step::Step;
use crate::waiting::Waiting;

/// Distinguishes sites created by `up` and by `site add`, whose released behaviour differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SiteKind {
    /// A site with a master of the same name. The pool has that name too, and is local if there is
    /// no batch system.
    OfProject,
    /// A site that joined by invitation. Its pool requires a batch system and is named after it.
    Joined,
}

impl SiteKind {
    /// Returns the default of `--overlay`.
    pub fn overlay(self) -> OverlayName {
        match self {
            SiteKind::OfProject => OverlayName::Always,
            SiteKind::Joined => OverlayName::Auto,
        }
    }

    /// Returns the existing pool that `--pool` and the pool options are about.
    pub fn main_pool(
        self,
        site: &Site,
        choice: PoolChoice,
    ) -> Result<Option<Definition>, CommandError> {
        let pools: Vec<Definition> = PoolDir::all(&site.pools())
            .iter()
            .map(PoolDir::definition)
            .collect::<Result<_, _>>()?;
        let is_main = |pool: &Definition| match self {
            SiteKind::OfProject => pool.name == site.name,
            SiteKind::Joined => {
                pool.name == pool.system.name()
                    && PoolChoice::can_name(&pool.system)
                    && choice.system().is_none_or(|system| system == pool.system)
            }
        };
        Ok(pools
            .into_iter()
            .filter(is_main)
            .min_by_key(|pool| pool.system == BatchSystem::Local))
    }
}

/// The desired state of a site, with validated options.
pub struct SitePlan {
    site: Site,
    kind: SiteKind,
    choice: PoolChoice,
    foreman: Daemon,
    /// The foreman's options that offer data.
    data: Vec<String>,
    pool: Option<PoolChange>,
}

impl SitePlan {
    /// Checks the options, also with the batch system, and changes nothing. Without data options,
    /// the foreman goes on offering what it has offered.
    pub fn new(
        name: &str,
        kind: SiteKind,
        choice: PoolChoice,
        options: &SiteOptions,
    ) -> Result<SitePlan, CommandError> {
        let _waiting = Waiting::for_event("the batch system to check the options");
        let site = Site::named(name)?;
        options.data.offers()?;
        let (foreman, mut data) = (Daemon::foreman(&site)?, options.data.words());
        foreman.refuse_manual_start()?;
        if data.is_empty() {
            data = OfferedDataArgs::words_among(foreman.words());
        } else if kind == SiteKind::OfProject && has_own_options(&foreman, kind) {
            return Err(ClusterError::OwnService(services::foreman_name(name)).into());
        }
        let mut plan = SitePlan {
            site,
            kind,
            choice,
            foreman,
            data,
            pool: None,
        };
        plan.pool = plan.plan_pool(options)?;
        Ok(plan)
    }

    /// Returns the wanted pool.
    pub fn pool(&self) -> Option<&Definition> {
        self.pool.as_ref().map(PoolChange::definition)
    }

    fn plan_pool(&self, options: &SiteOptions) -> Result<Option<PoolChange>, CommandError> {
        let (site, options) = (&self.site, &options.pool);
        let earlier = self.kind.main_pool(site, self.choice)?;
        // Options after `--` imply that the user wants a batch system.
        let needs_batch = options.has_batch_options();
        let known = earlier
            .as_ref()
            .map(|pool| pool.system.clone())
            .filter(|system| *system != BatchSystem::Local || !needs_batch);
        let system = match (self.choice, known) {
            (PoolChoice::Auto, Some(known)) => Some(known),
            (PoolChoice::Auto, None)
                if site.state_dir.join(NO_POOL_FILE).exists() && !needs_batch =>
            {
                None
            }
            (PoolChoice::Auto, None) => Some(batch_system::detect()?)
                .filter(|system| *system != BatchSystem::Local || self.kind == SiteKind::OfProject),
            (choice, _) => choice.system(),
        };
        if needs_batch
            && system
                .as_ref()
                .is_none_or(|system| *system == BatchSystem::Local)
        {
            return Err(ClusterError::NoBatchSystem.into());
        }
        let Some(system) = system else {
            return Ok(None);
        };
        let name = match self.kind {
            SiteKind::OfProject => &site.name,
            SiteKind::Joined => system.name(),
        };
        let mut wanted = options.definition(name, system, &dirs::keys()?)?;
        if !options.has_overlay() {
            wanted.overlay = self.kind.overlay().worker_option();
        }
        options.check(&wanted).map_err(PoolError::BadOption)?;
        let change = PoolChange::new(earlier.filter(|pool| pool.name == name), wanted);
        if change.has_other_jobs() {
            let checked = check_with_batch_system(
                site,
                &PoolDir::new(&site.pools(), name),
                change.definition(),
            );
            if !site.state_dir.join("port").exists() {
                // An empty directory would count as a site. `remove_dir` keeps non-empty ones.
                fs::remove_dir(site.pools()).ok();
                fs::remove_dir(&site.state_dir).ok();
            }
            checked?;
        }
        Ok(Some(change))
    }

    /// Starts the foreman and stores the pool. `project` is the site's
    /// own project, and `parent` the address of its master on this host.
    pub fn apply(
        &self,
        manager: Manager,
        project: Option<&str>,
        parent: Option<SocketAddr>,
    ) -> Result<Vec<Step>, CommandError> {
        if let Some(project) = project
            && self.would_widen_access()?
        {
            project_rule::restrict(&self.site, project)?;
        }
        let mut steps = self.start_foreman(manager, parent)?;
        if !self.data.is_empty() {
            steps.push(Step::DataOffered(self.data.clone()));
        }
        steps.extend(self.apply_pool()?);
        steps.extend(self.describe_leftovers()?);
        super::joined_site::forget(&self.site)?;
        if manager == Manager::None {
            note_missing_manager();
        }
        steps.extend(project_rule::describe(&self.site)?);
        Ok(steps)
    }

    /// Reports the data that is no longer offered, and the other pools that keep running.
    fn describe_leftovers(&self) -> Result<Vec<Step>, CommandError> {
        let (mut steps, mut withdrawn) = (
            Vec::new(),
            OfferedDataArgs::words_among(self.foreman.words()),
        );
        withdrawn.retain(|word| !self.data.contains(word));
        if !withdrawn.is_empty() {
            steps.push(Step::DataWithdrawn(withdrawn));
        }
        for dir in PoolDir::all(&self.site.pools()) {
            let name = dir.definition()?.name;
            if self.pool().is_none_or(|own| own.name != name) {
                steps.push(Step::OtherPoolKept(name));
            }
        }
        Ok(steps)
    }

    /// Returns whether other projects would get access to something that they cannot use now.
    fn would_widen_access(&self) -> Result<bool, CommandError> {
        let foreman = &self.foreman;
        let has_served_one = self.kind == SiteKind::OfProject
            && foreman.installed.is_some()
            && !has_own_options(foreman, self.kind)
            && !foreman.has_argument("--projects");
        let earlier = self
            .kind
            .main_pool(&self.site, self.choice)?
            .filter(project_rule::has_batch_options);
        let has_new_options = self.pool().is_some_and(|pool| {
            project_rule::has_batch_options(pool)
                && (foreman.installed.is_none()
                    || earlier.is_none_or(|earlier| earlier.options != pool.options))
        });
        Ok(has_served_one
            || has_new_options
            || self.data.iter().any(|word| !foreman.has_argument(word)))
    }

    fn start_foreman(
        &self,
        manager: Manager,
        parent: Option<SocketAddr>,
    ) -> Result<Vec<Step>, CommandError> {
        let foreman = &self.foreman;
        if self.kind == SiteKind::OfProject && has_own_options(foreman, self.kind) {
            return foreman.start_if_installed(manager);
        }
        let mut words = foreman.words().to_vec();
        words.retain(|word| !OfferedDataArgs::is_word(word));
        if !has_own_options(foreman, self.kind) {
            words = on_any_port(&["foreman", "--site", &self.site.name]);
            if let Some(parent) = parent {
                words.extend(
                    ["--parent", &parent.to_string(), "--projects", ".*"].map(str::to_owned),
                );
            }
        }
        let mut wanted = foreman.definition(&[words, self.data.clone()].concat())?;
        wanted.renew_environment()?;
        // A restart by cron loses secrets, for example a bucket's credentials.
        if manager != Manager::Systemd
            && let (Some(installed), ServiceLocation::Process(pid)) =
                (&foreman.installed, foreman.whereabouts()?)
            && environment::lacks_secrets(pid)
        {
            services::end_process(installed)?;
        }
        note_secrets();
        Ok(vec![Step::Daemon(foreman.converge(manager, &wanted)?)])
    }

    fn apply_pool(&self) -> Result<Vec<Step>, CommandError> {
        let (site, marker) = (&self.site, self.site.state_dir.join(NO_POOL_FILE));
        if let Some(change) = &self.pool {
            let steps = change.apply(
                site,
                &PoolDir::new(&site.pools(), &change.definition().name),
            )?;
            private_file::remove(&marker)?;
            note_loopback(site, change.definition())?;
            return Ok(steps);
        }
        if self.choice == PoolChoice::None {
            private_file::write(&marker, &true)?;
        }
        let own = PoolDir::new(&site.pools(), &site.name);
        if self.kind == SiteKind::OfProject && own.exists() {
            remove_pools(site, &[own])?;
        }
        Ok(vec![Step::NoPool {
            is_requested: marker.exists(),
        }])
    }
}

/// Returns whether the user has installed a foreman with more than its parent and its data.
pub fn has_own_options(foreman: &Daemon, kind: SiteKind) -> bool {
    let words = foreman.words().iter().map(String::as_str);
    let words = Vec::from_iter(words.filter(|word| !OfferedDataArgs::is_word(word)));
    match (kind, &words[..]) {
        (_, [])
        | (
            SiteKind::Joined,
            ["foreman", "--site", _] | ["foreman", "--site", _, "--listen", "[::]:0" | "0.0.0.0:0"],
        ) => false,
        (
            SiteKind::OfProject,
            [
                "foreman",
                "--site",
                _,
                "--listen",
                "[::]:0" | "0.0.0.0:0",
                "--parent",
                parent,
                rest @ ..,
            ],
        ) => {
            rest != ["--projects", ".*"]
                && !(rest.is_empty() && muster_node::catalog::addresses::is_loopback(parent))
        }
        _ => true,
    }
}

fn note_secrets() {
    let names = Vec::from_iter(environment::secrets().into_keys());
    if !names.is_empty() {
        notify(&Notice::SecretsNotStored {
            names: names.join(", "),
        });
    }
}

fn note_missing_manager() {
    if is_in_batch_job() {
        notify(&Notice::EndsWithBatchJob);
    } else {
        notify(&Notice::NoServiceManager);
    }
}

/// The file in a foreman's state directory that remembers `--pool none`.
const NO_POOL_FILE: &str = "no-pool";
