//! Plans and applies the setup of a site: its foreman service and its pool.
//!
//! `SitePlan::new` validates the options without changing anything, and `SitePlan::apply` makes the
//! changes.

use std::fs;
use std::net::SocketAddr;

use muster_node::host::is_in_batch_job;
use muster_node::pools::PoolDir;
use muster_pool::{BatchSystem, Definition};
use muster_proto::diagnostic::CommandError;
use muster_study::dirs;

use super::batch_system::{self, PoolChoice};
use super::daemon::{Daemon, with_listen_option};
use super::pool_change::PoolChange;
use super::{ClusterError, kept_options, project_rule};
use crate::notice::{Notice, notify};
use crate::options::kubernetes::keep_kubeconfig;
use crate::options::offered_data::OfferedDataArgs;
use crate::options::overlay::OverlayName;
use crate::options::site_options::SiteOptions;
use crate::pool_site::{PoolError, Site, check_with_batch_system, remove_pools, warn_if_loopback};
use crate::private_file;
use crate::services::definition::ServiceLocation;
use crate::services::{self, Manager, environment};
use crate::step::Step;
use crate::waiting::Waiting;

/// Whether a site was created by `muster up` or by `muster site add`. The two commands have
/// different defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SiteKind {
    /// Created by `muster up` for a project. The site and its pool are named after the project.
    /// Without a batch system, the workers run on this host.
    OfProject,
    /// Joined by invitation, as `muster site add` does. By default the site gets a pool only if the
    /// host has a batch system. The pool is named after the batch system.
    Joined,
}

impl SiteKind {
    /// Returns the default of `--overlay`.
    pub fn default_overlay(self) -> OverlayName {
        match self {
            SiteKind::OfProject => OverlayName::Always,
            SiteKind::Joined => OverlayName::Auto,
        }
    }

    /// Returns the existing pool to which `--pool` and the other pool options apply. If several
    /// pools qualify, a batch system's pool is preferred to a local pool.
    pub fn main_pool(
        self,
        site: &Site,
        choice: PoolChoice,
    ) -> Result<Option<Definition>, CommandError> {
        let pools: Vec<Definition> = PoolDir::all(&site.pools_dir())
            .iter()
            .map(PoolDir::definition)
            .collect::<Result<_, _>>()?;
        let is_main = |pool: &Definition| match self {
            SiteKind::OfProject => pool.name == site.name,
            SiteKind::Joined => pool.name == pool.system.name() && choice.admits(&pool.system),
        };
        Ok(pools.into_iter().filter(is_main).min_by_key(|pool| pool.system == BatchSystem::Local))
    }
}

/// The desired state of a site, with validated options.
pub struct SitePlan {
    site: Site,
    kind: SiteKind,
    choice: PoolChoice,
    foreman: Daemon,
    /// The foreman's `--data`, `--writable-data` and `--remote-data` arguments.
    data_arguments: Vec<String>,
    pool: Option<PoolChange>,
    /// Reports how the pool's options differ from the previous options.
    pub(super) option_changes: Option<Step>,
}

impl SitePlan {
    /// Validates the options, including a check with the batch system, without changing anything.
    pub(super) fn new(
        name: &str,
        kind: SiteKind,
        choice: PoolChoice,
        options: &SiteOptions,
    ) -> Result<SitePlan, CommandError> {
        let _waiting = Waiting::for_event("the batch system to check the options");
        let site = Site::named(name)?;
        // Fail now if the data options are invalid.
        options.data.offers()?;
        let foreman = Daemon::foreman(&site)?;
        let mut data = options.data.to_arguments();
        foreman.refuse_manual_start()?;
        if kind == SiteKind::OfProject && has_custom_options(&foreman, kind) {
            if !data.is_empty() {
                return Err(ClusterError::OwnService(services::foreman_name(name)).into());
            }
            data = OfferedDataArgs::data_arguments_in(foreman.arguments());
        }
        let mut plan = SitePlan {
            site,
            kind,
            choice,
            foreman,
            data_arguments: data,
            pool: None,
            option_changes: None,
        };
        plan.pool = plan.plan_pool(options)?;
        Ok(plan)
    }

    /// Returns the planned pool, if any.
    pub fn pool(&self) -> Option<&Definition> {
        self.pool.as_ref().map(PoolChange::definition)
    }

    fn plan_pool(&self, options: &SiteOptions) -> Result<Option<PoolChange>, CommandError> {
        let site = &self.site;
        let options = &options.pool;
        let existing = self.kind.main_pool(site, self.choice)?;
        // Options after `--` imply that the user wants a batch system.
        let needs_batch = options.has_batch_options();
        let existing_system = existing
            .as_ref()
            .map(|pool| pool.system.clone())
            .filter(|system| *system != BatchSystem::Local || !needs_batch);
        // `--pool auto` keeps the existing batch system, or an earlier `--pool none`. Otherwise it
        // detects the system. `None` means that the site gets no pool.
        let system = match (self.choice, existing_system) {
            (PoolChoice::Kubernetes, _) => Some(options.kubernetes()?),
            (PoolChoice::Auto, Some(existing_system)) => Some(existing_system),
            (PoolChoice::Auto, None)
                if site.state_dir.join(NO_POOL_FILE).exists() && !needs_batch =>
            {
                None
            }
            (PoolChoice::Auto, None) => Some(batch_system::detect()?)
                .filter(|system| *system != BatchSystem::Local || self.kind == SiteKind::OfProject),
            (choice, _) => choice.system(),
        };
        options.check_system(system.as_ref()).map_err(PoolError::BadOption)?;
        if needs_batch && system.as_ref().is_none_or(|system| *system == BatchSystem::Local) {
            return Err(ClusterError::NoBatchSystem.into());
        }
        let Some(system) = system else {
            return Ok(None);
        };
        let name = match self.kind {
            SiteKind::OfProject => &site.name,
            SiteKind::Joined => system.name(),
        };
        let mut desired = options.definition(name, system, &dirs::keys()?)?;
        if !options.has_overlay() {
            desired.overlay = self.kind.default_overlay().worker_option();
        }
        if let Some(existing) = &existing {
            keep_kubeconfig(&mut desired, existing);
        }
        options.check(&desired).map_err(PoolError::BadOption)?;
        let change = PoolChange::new(existing.filter(|pool| pool.name == name), desired);
        if change.changes_batch_jobs() {
            let check_result = check_with_batch_system(
                site,
                &PoolDir::new(&site.pools_dir(), name),
                change.definition(),
            );
            if !site.state_dir.join("port").exists() {
                // There is no `port` file, so the foreman has never run. Remove the directories
                // that the check created, because they would be mistaken for a site. `remove_dir`
                // leaves non-empty directories alone.
                fs::remove_dir(site.pools_dir()).ok();
                fs::remove_dir(&site.state_dir).ok();
            }
            check_result?;
        }
        Ok(Some(change))
    }

    /// Starts the foreman and stores the pool. `project` is the project for which the site is set
    /// up. `parent` is the address of that project's master, if the master runs on this host.
    pub fn apply(
        &self,
        manager: Manager,
        project: Option<&str>,
        parent: Option<SocketAddr>,
    ) -> Result<Vec<Step>, CommandError> {
        // A foreman serves all projects by default. Restrict it to this project, so that the
        // command does not share workers or data by accident.
        if let Some(project) = project
            && self.would_widen_access()?
        {
            project_rule::restrict(&self.site, project)?;
        }
        let mut steps = self.start_foreman(manager, parent)?;
        if !self.data_arguments.is_empty() {
            steps.push(Step::DataOffered(self.data_arguments.clone()));
        }
        let keeps_saved_options = self.kind == SiteKind::OfProject && self.pool.is_none();
        if keeps_saved_options {
            kept_options::remember(&self.site, self.kind)?;
        }
        steps.extend(self.apply_pool()?);
        steps.extend(self.option_changes.clone());
        steps.extend(self.report_old_data_and_pools()?);
        if !keeps_saved_options {
            kept_options::forget(&self.site)?;
        }
        if manager == Manager::None {
            warn_about_missing_manager();
        }
        steps.extend(project_rule::describe(&self.site)?);
        Ok(steps)
    }

    /// Reports the data that is no longer offered, and the other pools that keep running.
    fn report_old_data_and_pools(&self) -> Result<Vec<Step>, CommandError> {
        let mut steps = Vec::new();
        let mut withdrawn = OfferedDataArgs::data_arguments_in(self.foreman.arguments());
        withdrawn.retain(|argument| !self.data_arguments.contains(argument));
        if !withdrawn.is_empty() {
            steps.push(Step::DataWithdrawn(withdrawn));
        }
        for dir in PoolDir::all(&self.site.pools_dir()) {
            let name = dir.definition()?.name;
            if self.pool().is_none_or(|planned| planned.name != name) {
                steps.push(Step::OtherPoolKept(name));
            }
        }
        Ok(steps)
    }

    /// Returns whether applying the plan would give other projects access to workers or data that
    /// they cannot use now.
    ///
    /// That happens in three cases:
    ///
    /// - The foreman has served only one project so far, and will now serve all (`--projects .*`).
    /// - The pool gets new batch options, for example an account to which its jobs are charged.
    /// - The foreman offers new data.
    fn would_widen_access(&self) -> Result<bool, CommandError> {
        let foreman = &self.foreman;
        let was_single_project = self.kind == SiteKind::OfProject
            && foreman.installed.is_some()
            && !has_custom_options(foreman, self.kind)
            && !foreman.has_argument("--projects");
        let existing =
            self.kind.main_pool(&self.site, self.choice)?.filter(project_rule::has_batch_options);
        let has_new_options = self.pool().is_some_and(|pool| {
            project_rule::has_batch_options(pool)
                && (foreman.installed.is_none()
                    || existing.is_none_or(|existing| existing.options != pool.options))
        });
        Ok(was_single_project
            || has_new_options
            || self.data_arguments.iter().any(|argument| !foreman.has_argument(argument)))
    }

    fn start_foreman(
        &self,
        manager: Manager,
        parent: Option<SocketAddr>,
    ) -> Result<Vec<Step>, CommandError> {
        let foreman = &self.foreman;
        if self.kind == SiteKind::OfProject && has_custom_options(foreman, self.kind) {
            return foreman.start_if_installed(manager);
        }
        let mut arguments = foreman.arguments().to_vec();
        arguments.retain(|argument| !OfferedDataArgs::is_data_argument(argument));
        if !has_custom_options(foreman, self.kind) {
            arguments = with_listen_option(&["foreman", "--site", &self.site.name]);
            if let Some(parent) = parent {
                arguments.extend(
                    ["--parent", &parent.to_string(), "--projects", ".*"].map(str::to_owned),
                );
            }
        }
        let mut desired = foreman.definition(&[arguments, self.data_arguments.clone()].concat())?;
        desired.renew_environment()?;
        // Secret variables, such as a bucket's credentials, are lost when cron restarts the
        // foreman. Stop such a foreman, so that it is started again below with this shell's
        // environment.
        if manager != Manager::Systemd
            && let (Some(installed), ServiceLocation::Process(pid)) =
                (&foreman.installed, foreman.location()?)
            && environment::lacks_secrets(pid)
        {
            services::stop_process(installed)?;
        }
        warn_about_secrets();
        Ok(vec![Step::Daemon(foreman.ensure_running(manager, &desired)?)])
    }

    fn apply_pool(&self) -> Result<Vec<Step>, CommandError> {
        let site = &self.site;
        let marker = self.site.state_dir.join(NO_POOL_FILE);
        if let Some(change) = &self.pool {
            let steps =
                change.apply(site, &PoolDir::new(&site.pools_dir(), &change.definition().name))?;
            private_file::remove(&marker)?;
            warn_if_loopback(site, change.definition())?;
            return Ok(steps);
        }
        if self.choice == PoolChoice::None {
            private_file::write(&marker, &true)?;
        }
        let main_pool_dir = PoolDir::new(&site.pools_dir(), &site.name);
        if self.kind == SiteKind::OfProject && main_pool_dir.exists() {
            remove_pools(site, &[main_pool_dir])?;
        }
        Ok(vec![Step::NoPool { is_requested: marker.exists() }])
    }
}

/// Returns whether the user has customised the foreman's service with options that `muster up` and
/// `muster site add` do not generate.
pub fn has_custom_options(foreman: &Daemon, kind: SiteKind) -> bool {
    let arguments = foreman.arguments().iter().map(String::as_str);
    let arguments =
        Vec::from_iter(arguments.filter(|argument| !OfferedDataArgs::is_data_argument(argument)));
    // The patterns are the command lines that `muster up` and `muster site add` generate.
    match (kind, &arguments[..]) {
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
            // A generated command line ends with `--projects .*`, or with a loopback parent.
            rest != ["--projects", ".*"]
                && !(rest.is_empty() && muster_transport::catalog::addresses::is_loopback(parent))
        }
        _ => true,
    }
}

fn warn_about_secrets() {
    let names = Vec::from_iter(environment::secrets().into_keys());
    if !names.is_empty() {
        notify(&Notice::SecretsNotStored { names: names.join(", ") });
    }
}

fn warn_about_missing_manager() {
    if is_in_batch_job() {
        notify(&Notice::EndsWithBatchJob);
    } else {
        notify(&Notice::NoServiceManager);
    }
}

/// The file in a foreman's state directory that remembers `--pool none`.
pub(super) const NO_POOL_FILE: &str = "no-pool";
