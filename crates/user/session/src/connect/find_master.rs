//! Finds a project's master by address, in the catalog, or on this host.
//!
//! Each master writes a registration file, named after its project, to the user's state directory.
//! The file has five lines:
//!
//! 1. the listening address
//! 2. the host name
//! 3. the master's state directory
//! 4. the external addresses, separated by commas
//! 5. the addresses that the master is configured to advertise, if any
//!
//! This host may have joined a federation with an invitation token. The addresses in that token are
//! then searched too; see `joined`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use muster_host::machine::host_name;
use muster_host::tasks::BoxFuture;
use muster_proto::Role;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::peer::is_name;
use muster_proto::text::quantity::counted;
use muster_study::dirs;
use muster_study::running_runs::{RunningRun, running_runs};
use muster_transport::catalog;
use muster_transport::catalog::{CatalogError, addresses};
use muster_transport::identity::Credentials;
use muster_transport::keys::{Keys, block_on};

use super::stopped_master::StoppedMaster;
use crate::connect::address::{BadAddress, resolve_address};
use crate::connect::joined;
use crate::{Client, ClientOptions, FileError, Relocation, ShareDir, user_credentials};

/// How long to keep reconnecting to a lost master. Allows for a reboot of its host.
pub const RECONNECT_TIMEOUT: Duration = Duration::from_secs(900);

/// The options with which the user selects a master.
#[derive(Clone, Debug, Default)]
pub struct MasterLocation {
    pub project: Option<String>,
    /// The master's address; overrides the project.
    pub address: Option<String>,
    /// Addresses of the catalog's replicas, if the project is to be looked up there.
    pub catalog: Option<Vec<String>>,
    /// The key directory, if it differs from the user's default.
    pub keys: Option<PathBuf>,
    /// Whether the embedded master of an active `muster run` may be selected.
    pub includes_runs: bool,
}

impl MasterLocation {
    /// Returns the master's name in files and JSON: the project, or else the address as given.
    ///
    /// # Errors
    /// Fails if no project was given, and this host has none or several.
    pub fn name(&self) -> Result<String, CommandError> {
        match (&self.address, &self.project) {
            (Some(address), None) => Ok(address.clone()),
            (_, Some(project)) if is_name(project) => Ok(project.clone()),
            (_, Some(project)) => Err(NoMaster::NotRunning { name: project.clone() }.into()),
            (None, None) => self.default_project(),
        }
    }

    /// Returns the command-line arguments that select the same master in another `muster` command.
    ///
    /// # Errors
    /// Fails if no project was given, and this host has none or several.
    pub fn to_arguments(&self) -> Result<Vec<String>, CommandError> {
        let mut arguments = match &self.address {
            Some(address) => vec!["--master".to_owned(), address.clone()],
            None => vec!["--project".to_owned(), self.name()?],
        };
        if let Some(keys) = &self.keys {
            arguments.extend(["--keys".to_owned(), keys.display().to_string()]);
        }
        if let Some(catalog) = &self.catalog {
            arguments.extend(["--catalog".to_owned(), catalog.join(",")]);
        }
        Ok(arguments)
    }

    /// Returns the project to use if none was given: the only one running on this host. Falls back
    /// to an active `muster run`, and then to the only project in the joined federation.
    fn default_project(&self) -> Result<String, CommandError> {
        let mut projects = projects_here()?;
        if self.includes_runs && projects.is_empty() {
            projects.extend(running_runs().into_iter().map(|run| run.name));
        }
        if projects.is_empty() {
            projects = joined::projects(self.keys.as_deref());
        }
        match &projects[..] {
            [name] => Ok(name.clone()),
            [] if joined::host(self.keys.as_deref()).is_some() => {
                Err(NoMaster::NoneInFederation.into())
            }
            _ => Err(NoMaster::Ambiguous { known: projects }.into()),
        }
    }

    /// Returns the active `muster run` that this location refers to, if any.
    fn find_run(&self) -> Option<RunningRun> {
        if !self.includes_runs || self.address.is_some() {
            return None;
        }
        let runs = running_runs();
        let name = self.name().ok().filter(|_| !runs.is_empty())?;
        runs.into_iter().find(|run| run.name == name)
    }

    /// Returns the given or default project. Returns `None` if only an address was given.
    pub fn project_name(&self) -> Option<String> {
        match (&self.address, &self.project) {
            (_, Some(project)) => Some(project.clone()),
            (Some(_), None) => None,
            (None, None) => self.default_project().ok(),
        }
    }

    /// Returns the given address, or else looks the project up in the catalog or on this host.
    ///
    /// # Errors
    /// Fails if the address is invalid, the project is unknown, or there are no keys.
    pub async fn address(&self) -> Result<SocketAddr, CommandError> {
        let credentials = Arc::new(user_credentials(self.keys.clone())?);
        self.find(&credentials).await
    }

    /// Implements `address` with credentials that are already loaded.
    ///
    /// # Errors
    /// Fails if the address is invalid, or the project is unknown.
    async fn find(&self, credentials: &Arc<Credentials>) -> Result<SocketAddr, CommandError> {
        if let Some(text) = &self.address {
            let first = resolve_master(text)?;
            return Ok(choose_address(first, text, credentials).await);
        }
        let name = self.name()?;
        if let Some(catalog) = &self.catalog {
            let found = find_in_catalog(catalog.clone(), &name, credentials).await?;
            return Ok(found.ok_or_else(|| match find_on_this_host(&name) {
                Ok(Some(address)) if is_unused(address) => NoMaster::NotRunning { name },
                Ok(Some(_)) => NoMaster::WithoutCatalog { name },
                Ok(None) | Err(_) => NoMaster::NotRegistered { name },
            })?);
        }
        if let Some(found) = find_on_this_host(&name)? {
            return Ok(found);
        }
        let Some(host) = joined::host(self.keys.as_deref()) else {
            // Ask the catalog, because a standby on another host may have taken over.
            let found = match joined::catalog(self.keys.as_deref()) {
                Some(catalog) => match find_in_catalog(catalog, &name, credentials).await {
                    Err(error @ CatalogError::OtherRelease(_)) => return Err(error.into()),
                    found => found.ok().flatten(),
                },
                None => None,
            };
            return Ok(found.ok_or(NoMaster::NotRunning { name })?);
        };
        let found = joined::find(&host, &name, credentials).await?;
        Ok(found.ok_or(NoMaster::NotInFederation { name })?)
    }

    /// Returns whether a catalog was given, answers, and lists the project. Blocks.
    pub fn is_in_catalog(&self) -> bool {
        let look_up = || {
            let (catalog, project) = self.catalog.clone().zip(self.project.as_ref())?;
            let credentials = Arc::new(user_credentials(self.keys.clone()).ok()?);
            block_on(find_in_catalog_within(catalog, project, &credentials, CONNECT_TIMEOUT))
                .ok()?
                .ok()?
        };
        look_up().is_some()
    }

    /// Returns where a client should search for the master if it moves.
    pub fn relocation(&self) -> Relocation {
        let catalog = self.catalog.clone().or_else(|| joined::catalog(self.keys.as_deref()));
        // Skip the catalog if the client connects with other keys than the user's (see
        // `keys_of_master`), because the catalog would reject those keys.
        Relocation::from_catalog(
            catalog.filter(|_| self.keys_of_master() == self.keys).unwrap_or_default(),
        )
    }

    /// Returns the directory of the TLS keys to connect with. These are normally the user's keys.
    /// However, a master that is embedded in a program may have its certificate from this host's
    /// local certificate authority, and then needs that authority's keys.
    fn keys_of_master(&self) -> Option<PathBuf> {
        let name =
            (self.address.is_none() && self.catalog.is_none()).then(|| self.name().ok()).flatten();
        name.and_then(|name| local_keys_of(&name, self.keys.as_deref()))
            .or_else(|| self.keys.clone())
    }

    /// Connects to the master. The connection survives interruptions of up to `reconnect_timeout`.
    ///
    /// # Errors
    /// Fails if the master is not found, cannot be reached, or refuses.
    pub fn connect(
        &self,
        reconnect_timeout: Duration,
    ) -> BoxFuture<'_, Result<Client, CommandError>> {
        Box::pin(async move {
            let run = self.find_run();
            let keys = run.as_ref().map(|run| run.keys.clone());
            let credentials = Arc::new(user_credentials(keys.or_else(|| self.keys_of_master()))?);
            let address = match &run {
                Some(run) => run.address,
                None => self.find(&credentials).await?,
            };
            let options = ClientOptions {
                durability: muster_store::Durability::Synced,
                role: Role::Master,
                address,
                // Have the client verify the project name. If the project's master was killed,
                // another master may now be listening on the same address.
                project: match (&self.address, &run) {
                    (None, None) => Some(self.name()?),
                    _ => None,
                },
                relocation: if run.is_some() { Relocation::None } else { self.relocation() },
                credentials,
                reconnect_timeout: reconnect_timeout.max(CONNECT_TIMEOUT),
                share_dir: ShareDir::PerUser,
            };
            let project = options.project.clone();
            Client::connect_within(options, CONNECT_TIMEOUT).await.map_err(|error| {
                let is_killed = |name: &String| {
                    find_on_this_host(name).is_ok_and(|registered| registered == Some(address))
                        && is_unused(address)
                };
                project
                    .filter(is_killed)
                    .map_or_else(|| error.into(), |name| NoMaster::NotRunning { name }.into())
            })
        })
    }
}

/// Returns whether no process on this host listens at `address`. For the address in a registration
/// file, this means that the master was killed.
fn is_unused(address: SocketAddr) -> bool {
    std::net::UdpSocket::bind(address).is_ok()
}

/// Looks for a project's master in the catalog, then on this host, then through this host's
/// invitation token. Blocks.
///
/// # Errors
/// Fails if the catalog does not answer within `timeout`, or a system call fails.
pub fn find_project(
    project: &str,
    mut catalog: Vec<String>,
    keys: PathBuf,
    timeout: Duration,
) -> Result<Option<SocketAddr>, CommandError> {
    let host = joined::host(Some(&keys));
    if catalog.is_empty() && host.is_none() {
        if let Some(found) = find_on_this_host(project)? {
            return Ok(Some(found));
        }
        // Only this host's own catalog knows of a standby that has taken over.
        catalog = joined::catalog(Some(&keys)).unwrap_or_default();
    }
    let credentials = || user_credentials(Some(keys.clone())).map(Arc::new);
    if !catalog.is_empty()
        && let Some(found) =
            block_on(find_after_election(catalog, project, &credentials()?, timeout))??
    {
        return Ok(Some(found));
    }
    match (find_on_this_host(project)?, host) {
        (None, Some(host)) => Ok(block_on(joined::find(&host, project, &credentials()?))??),
        (found, _) => Ok(found),
    }
}

/// Returns the key directory of this host's local certificate authority, if that authority issued
/// the certificate of `project`'s master.
pub(crate) fn local_keys_of(project: &str, keys: Option<&Path>) -> Option<PathBuf> {
    let local = joined::local_keys(keys)?;
    let master = Credentials::load(&state_dir_here(project)?).ok()??;
    (master.federation() == Keys::open(&local).ok()?.federation()).then_some(local)
}

/// Looks up the address of a project's master in the catalog; `None` if it is not listed.
///
/// # Errors
/// Fails if no replica answers, or the replicas elect no leader in time.
pub fn find_in_catalog<'a>(
    catalog: Vec<String>,
    project: &'a str,
    credentials: &'a Arc<Credentials>,
) -> BoxFuture<'a, Result<Option<SocketAddr>, CatalogError>> {
    Box::pin(find_after_election(catalog, project, credentials, CONNECT_TIMEOUT))
}

/// Looks up a project. A replica must answer within `timeout`. If the catalog has no leader, the
/// lookup also waits for the election.
async fn find_after_election(
    catalog: Vec<String>,
    project: &str,
    credentials: &Arc<Credentials>,
    timeout: Duration,
) -> Result<Option<SocketAddr>, CatalogError> {
    match find_in_catalog_within(catalog.clone(), project, credentials, timeout).await {
        Err(CatalogError::NoQuorum) if timeout < ELECTION_TIMEOUT => {
            tracing::warn!("the catalog has no leader; waiting for an election");
            find_in_catalog_within(catalog, project, credentials, ELECTION_TIMEOUT - timeout).await
        }
        found => found,
    }
}

/// Looks up a project, and gives up after `timeout` even during an election.
pub(super) async fn find_in_catalog_within(
    catalog: Vec<String>,
    project: &str,
    credentials: &Arc<Credentials>,
    timeout: Duration,
) -> Result<Option<SocketAddr>, CatalogError> {
    let client = catalog::CatalogClient::new(catalog, Arc::clone(credentials));
    let found = catalog::find_project::find_project(&client, project, timeout).await;
    client.close().await;
    let found = found?;
    // The project may be missing because the catalog refuses its master.
    let mut refused = credentials.refusals().list().into_iter();
    if found.is_empty()
        && let Some(master) =
            refused.find(|entry| entry.peer.role == Role::Master && entry.peer.name == project)
    {
        return Err(CatalogError::OtherRelease(Box::new(master)));
    }
    Ok(addresses::first_that_answers(&found, credentials, &[Role::Master]).await)
}

/// Returns the address in the registration file of `project`, or `None` if there is no such file.
///
/// # Errors
/// Fails if the registration file cannot be read or has no usable address.
pub fn find_on_this_host(project: &str) -> Result<Option<SocketAddr>, CommandError> {
    let path = projects_dir()?.join(project);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(Some(resolve_registration(project, &text, &host_name())?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(FileError::new(&path, source).into()),
    }
}

/// Returns the state directory from the registration file of `project`.
pub fn state_dir_here(project: &str) -> Option<PathBuf> {
    let registration = fs::read_to_string(projects_dir().ok()?.join(project)).ok()?;
    // Skip the lines with the address and the host name.
    registration.lines().nth(2).map(PathBuf::from)
}

/// Parses a registration file and returns the address to dial. The master may run on another host
/// that shares this home directory.
fn resolve_registration(
    project: &str,
    registration: &str,
    this_host: &str,
) -> Result<SocketAddr, CommandError> {
    let mut lines = registration.lines();
    let address = resolve_address(lines.next().unwrap_or_default())?;
    match lines.next() {
        Some(host) if host != this_host && address.ip().is_unspecified() => {
            // The master listens on all interfaces of another host. Try that host's name, and then
            // the first external address on line 4.
            let by_name = resolve_address(&format!("{host}:{}", address.port()));
            let external_address =
                lines.nth(1).and_then(|line| line.split(',').next()?.parse().ok());
            Ok(by_name.or_else(|error| external_address.ok_or(error))?)
        }
        Some(host) if host != this_host && address.ip().is_loopback() => {
            let name = project.to_owned();
            let host = host.to_owned();
            Err(NoMaster::OnOtherHost { name, host }.into())
        }
        _ => Ok(addresses::same_host_address(address)),
    }
}

/// The reason why no master is found.
#[derive(Debug, thiserror::Error)]
pub enum NoMaster {
    /// No master of this project runs on this host.
    #[error(
        "no master of project {} runs under your name on this host: start one with muster up {name} or muster master --project {name}, or pass --master ADDR:PORT or --catalog ADDR:PORT{}",
        describe_project(name),
        other_projects_hint(name)
    )]
    NotRunning { name: String },
    /// The master runs on another host and accepts no connections from this one.
    #[error(
        "the master of project {name} runs on {host} and accepts only local connections: start it \
         with --listen 0.0.0.0:PORT"
    )]
    OnOtherHost { name: String, host: String },
    /// No project was given, and this host runs either no master or several.
    #[error(
        "no project is specified: pass --project NAME or --master ADDR:PORT{}",
        known_projects_hint(known)
    )]
    Ambiguous {
        /// The projects of this host's masters.
        known: Vec<String>,
    },
    /// No project was named, and none runs in the federation that this host has joined.
    #[error(
        "no project is specified, and no master answers in the federation that this host has joined: ask \
         the project's owner whether it is running, or pass --master ADDR:PORT{}",
        stopped_projects_hint()
    )]
    NoneInFederation,
    /// The project is unknown to the catalog and to the masters in this host's invitation token.
    #[error(
        "no master of project {name} answers in the federation that this host has joined: check the \
         name, ask the project's owner whether it is running, or pass --master ADDR:PORT or --catalog ADDR:PORT"
    )]
    NotInFederation { name: String },
    /// The master runs on this host, and the catalog does not know it.
    #[error(
        "the master of {name} has registered on this host, but not with the catalog. If it was started \
         without the catalog, start it again with MUSTER_CATALOG set; `muster service install` does that \
         for a service"
    )]
    WithoutCatalog { name: String },
    /// The catalog does not know this project.
    #[error(
        "no project {name} is registered with the catalog; `muster projects` lists the registered \
         ones"
    )]
    NotRegistered { name: String },
}

impl Diagnostic for NoMaster {
    fn code(&self) -> &'static str {
        match self {
            NoMaster::NotRunning { .. }
            | NoMaster::OnOtherHost { .. }
            | NoMaster::NotInFederation { .. } => "MU0309",
            NoMaster::Ambiguous { .. } | NoMaster::NoneInFederation => "MU0310",
            NoMaster::NotRegistered { .. } | NoMaster::WithoutCatalog { .. } => "MU0710",
        }
    }

    fn exit_code(&self) -> ExitCode {
        match self {
            NoMaster::Ambiguous { .. } | NoMaster::NoneInFederation => ExitCode::Usage,
            NoMaster::NotRunning { .. }
            | NoMaster::OnOtherHost { .. }
            | NoMaster::NotInFederation { .. }
            | NoMaster::WithoutCatalog { .. }
            | NoMaster::NotRegistered { .. } => ExitCode::Unreachable,
        }
    }
}

fn known_projects_hint(projects: &[String]) -> String {
    match projects {
        [] => format!("; no master of yours runs on this host{}", stopped_projects_hint()),
        projects => format!("; the projects are {}", projects.join(", ")),
    }
}

/// Lists the other projects on this host, because `name` may be a typing error.
fn other_projects_hint(name: &str) -> String {
    let mut others = projects_here().unwrap_or_default();
    others.retain(|other| other != name);
    if others.is_empty() {
        return String::new();
    }
    format!(". Your projects on this host: {}", others.join(", "))
}

/// Returns the projects whose state is on this host, whether their masters run or not.
pub fn stored_projects() -> Vec<String> {
    let entries = dirs::state().ok().and_then(|state| fs::read_dir(state.join("masters")).ok());
    let names = entries.into_iter().flatten().flatten();
    let names = names.filter_map(|entry| entry.file_name().into_string().ok());
    let mut names = Vec::from_iter(names.filter(|name| is_name(name)));
    names.sort();
    names
}

/// Formats a hint that lists this host's stopped projects and says how to restart one.
fn stopped_projects_hint() -> String {
    let names = stored_projects();
    let name = match &names[..] {
        [] => return String::new(),
        [name] => name,
        _ => "NAME",
    };
    format!(
        ". Stopped: {}; `muster master --project {name}` starts the master again with its tasks, and `muster up {name}` also its workers",
        Vec::from_iter(names.iter().map(|name| describe_project(name))).join(", ")
    )
}

/// Formats a project name with its counts of waiting tasks and undelivered results, read from its
/// journal.
fn describe_project(name: &str) -> String {
    let state = dirs::state().ok().filter(|_| is_name(name));
    match state.and_then(|state| StoppedMaster::read(&state.join("masters").join(name))) {
        Some(StoppedMaster { open_tasks, undelivered: 0, .. }) => {
            format!("{name} ({tasks})", tasks = counted(open_tasks, "waiting task"))
        }
        Some(StoppedMaster { open_tasks, undelivered, .. }) => format!(
            "{name} ({tasks}, {results} to fetch)",
            tasks = counted(open_tasks, "waiting task"),
            results = counted(undelivered, "result")
        ),
        None => name.to_owned(),
    }
}

/// Returns the addresses at which other hosts can reach this host's masters.
pub fn advertised_by_masters_here() -> Result<Vec<String>, CommandError> {
    let mut advertised = Vec::new();
    for project in projects_here()? {
        let text = fs::read_to_string(projects_dir()?.join(project)).unwrap_or_default();
        // The fifth line of the registration file has the configured addresses, which take
        // priority.
        if let Some(configured) = text.lines().nth(4).filter(|line| !line.is_empty()) {
            advertised.extend(configured.split(',').map(str::to_owned));
            continue;
        }
        let mut lines = text.lines();
        let address: Option<SocketAddr> = lines.next().and_then(|line| line.parse().ok());
        let Some(address) = address else { continue };
        let host = lines.next().filter(|host| *host != host_name());
        advertised.extend(match host {
            Some(host) => {
                // The master runs on another host. Line 4 has its external addresses.
                let external_address = lines.nth(1).into_iter().flat_map(|line| line.split(','));
                let host_address = format!("{host}:{}", address.port());
                addresses::for_other_hosts(
                    external_address.map(str::to_owned).chain([host_address]).collect(),
                )
            }
            None => addresses::advertised_addresses(address, &[]),
        });
    }
    advertised.dedup();
    Ok(advertised)
}

/// Returns the directory with the masters' registration files.
fn projects_dir() -> Result<PathBuf, CommandError> {
    Ok(dirs::state()?.join("projects"))
}

/// Returns the sorted names of the projects registered on this host.
pub fn projects_here() -> Result<Vec<String>, CommandError> {
    let entries = fs::read_dir(projects_dir()?).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| is_name(name))
        .collect();
    names.sort();
    Ok(names)
}

/// Resolves a master's address. An unspecified address, such as 0.0.0.0, means this host.
fn resolve_master(text: &str) -> Result<SocketAddr, BadAddress> {
    Ok(addresses::same_host_address(resolve_address(text)?))
}

/// Returns an address of the host name `text` at which a daemon answers, falling back to `first`.
pub async fn choose_address(
    first: SocketAddr,
    text: &str,
    credentials: &Credentials,
) -> SocketAddr {
    let mut candidates = addresses::resolve(&[text.to_owned()]).await;
    candidates.retain(|address| *address != first && !address.ip().is_unspecified());
    candidates.insert(0, first);
    let roles = &[Role::Master, Role::Foreman, Role::Catalog];
    (addresses::first_that_answers(&candidates, credentials, roles).await).unwrap_or(first)
}

/// Timeout for the initial connection to a master.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a command waits for replicas that answer but have no leader. One round of an election
/// takes up to ten round trips, so this allows for a split vote at a round-trip time of 1.5 s.
pub(super) const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn master_with_shared_home_is_resolved_by_host_name() {
        let find = |registered: &str, this_host: &str| {
            let found = resolve_registration("p", registered, this_host);
            found.map_err(|error| error.to_string())
        };
        let here: SocketAddr = "127.0.0.1:9123".parse().expect("an address");
        // The first case has no host line.
        for registered in ["0.0.0.0:9123\n", "0.0.0.0:9123\nnode7\n", "127.0.0.1:9123\nnode7\n"] {
            assert_eq!(find(registered, "node7"), Ok(here), "{registered}");
        }
        // `localhost` plays the other host, because that name can be resolved.
        assert_eq!(find("0.0.0.0:9123\nlocalhost\n", "node7"), Ok(here));
        let error = find("127.0.0.1:9123\nnode7\n", "node8")
            .expect_err("another host's loopback address is unreachable");
        assert!(error.contains("runs on node7"), "{error}");
        let elsewhere = "10.1.2.3:9123\nnode7\n";
        assert_eq!(find(elsewhere, "node8"), Ok("10.1.2.3:9123".parse().expect("an address")));
    }
}
