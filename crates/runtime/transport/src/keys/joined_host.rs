//! The key directory of a host that joined a federation by invitation. The host uses its own
//! certificate to request certificates for its processes from the authority.
//!
//! A key directory belongs to one Unix account, which can join in several roles, such as foreman
//! and user. Each role is a separate `JoinedHost`. The directory also stores the addresses of the
//! federation's daemons.
//!
//! ```text
//! identity.pem     the host's key and certificate
//! addresses        the daemons' addresses from the invitation token
//! catalog          the catalog replicas' addresses, from the token or learned later
//! commands/        credentials for `muster` commands, if the host joined in a daemon's role
//! workers/SITE/    fallback credentials for workers while the authority is unreachable
//! attempts         the back-off state after commands have failed to renew a certificate
//! invitation       the digest of the invitation token
//! route.json       the ssh tunnel to the federation, if the host needs one
//! roles/ROLE/      the same files for each additional role, except for the addresses
//! ```

use std::fs;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_proto::certificates::life_cycle::{Need, RenewalAttempts};
use muster_proto::certificates::{CertificateRefusal, SHARED_WORKER, derived_lifetime_ms};
use muster_proto::{Peer, Role};
use muster_store::publish::{Durability, write_bytes};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::block_on;
use super::renewal::renew_or_replace;
use super::roles::{self, root_of};
use crate::certificates::{derive, join, peer_at, renew, renew_with_signer};
use crate::identity::{Credentials, IdentityError, Token};
use crate::route;
use crate::route::{Destination, SshRoute};
use muster_host::clock::wall_ms;
use muster_host::runtime::key_files;
use muster_host::tasks::Tasks;

/// A host that has joined a federation.
#[derive(Clone, Debug)]
pub struct JoinedHost {
    /// The host's own credentials.
    pub credentials: Credentials,
    pub(super) dir: PathBuf,
}

/// Additional credentials that a host stores for its commands or workers.
#[derive(Clone, Debug)]
pub(super) struct StoredCredentials {
    identity: Peer,
    dir: PathBuf,
    pub credentials: Option<Credentials>,
}

impl StoredCredentials {
    /// Returns whether the credentials need renewal, replacement or nothing.
    pub fn need(&self) -> Need {
        self.credentials.as_ref().map_or(Need::Replacement, Credentials::renewal_need)
    }
}

impl JoinedHost {
    /// Opens the credentials that [`join_host`] wrote into `dir`, or returns `None` if this host
    /// has not joined. Chooses the role that gives commands the most permissions.
    ///
    /// # Errors
    /// Fails if the directory or a key is accessible to others, belongs to another user or is
    /// damaged. Also fails on an IO error.
    pub fn open(dir: &Path) -> Result<Option<JoinedHost>, IdentityError> {
        Ok(roles::open_all(dir)?.into_iter().next())
    }

    /// Opens the directory of one role.
    pub(super) fn open_role(dir: &Path) -> Result<Option<JoinedHost>, IdentityError> {
        if dir.join("authority.key").exists() || !dir.join("identity.pem").exists() {
            return Ok(None);
        }
        let credentials = Credentials::load(dir)?;
        Ok(credentials.map(|credentials| JoinedHost { credentials, dir: dir.to_owned() }))
    }

    /// Returns all roles of this account.
    pub fn roles(&self) -> Vec<JoinedHost> {
        roles::open_all(root_of(&self.dir)).unwrap_or_default()
    }

    /// Chooses which of the account's roles requests the certificate for `identity`. Returns `self`
    /// if no role is allowed to request that certificate.
    #[must_use]
    pub fn role_for(&self, identity: &Peer) -> JoinedHost {
        let may_request =
            |host: &JoinedHost| derived_lifetime_ms(host.credentials.peer(), identity).is_some();
        let candidates = self.roles().into_iter().filter(may_request);
        // Prefer the role that equals the requested role, because `false` sorts first.
        let best = candidates.min_by_key(|host| host.credentials.peer().role != identity.role);
        best.unwrap_or_else(|| self.clone())
    }

    /// Returns the unresolved addresses through which the host joined.
    pub fn unresolved_addresses(&self) -> Vec<String> {
        read_lines(&root_of(&self.dir).join(ADDRESSES_FILE)).unwrap_or_default()
    }

    /// Returns the addresses through which the host joined, and the catalog replicas learned since.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let mut texts = self.unresolved_addresses();
        let replicas = read_lines(&root_of(&self.dir).join(CATALOG_FILE)).unwrap_or_default();
        texts.extend(Vec::from_iter(
            replicas.into_iter().filter(|address| !texts.contains(address)),
        ));
        if let Some(route) = self.route() {
            route.prepend(Destination::Authority, &mut texts);
        }
        resolve(&texts)
    }

    /// Returns the ssh tunnel through which this host reaches the federation, if it has one.
    pub fn route(&self) -> Option<SshRoute> {
        SshRoute::of(root_of(&self.dir))
    }

    /// Prepends `all` to the account's known addresses, and `replicas` to its catalog replicas.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn add_addresses(&self, all: &[String], replicas: &[String]) -> Result<(), IdentityError> {
        for (file, new) in [(ADDRESSES_FILE, all), (CATALOG_FILE, replicas)] {
            let path = root_of(&self.dir).join(file);
            let mut lines = new.to_vec();
            lines
                .extend(read_lines(&path).into_iter().flatten().filter(|line| !new.contains(line)));
            write_lines(&path, &lines)?;
        }
        Ok(())
    }

    /// Returns the addresses of the catalog replicas. On a host that joined with an earlier
    /// release, the first call blocks while it queries the known processes.
    pub fn replicas(&self) -> Vec<String> {
        read_lines(&root_of(&self.dir).join(CATALOG_FILE)).unwrap_or_else(|| {
            let peers = self.peers_at(self.unresolved_addresses());
            let replicas = replicas_of(&peers);
            // Save an empty list only if every address answered, because a replica may be down.
            if !replicas.is_empty() || peers.iter().all(|(_, peer)| peer.is_some()) {
                // Ignore errors, because the next command then just queries again.
                write_lines(&root_of(&self.dir).join(CATALOG_FILE), &replicas).ok();
            }
            replicas
        })
    }

    /// Returns the known addresses that belong to masters or foremen.
    pub fn parents(&self) -> Vec<String> {
        if let Some(route) = self.route() {
            let projects = route.settings.projects.iter().cloned();
            return projects.map(|name| route.name_for(Destination::Project(name))).collect();
        }
        let replicas = self.replicas();
        self.unresolved_addresses().into_iter().filter(|text| !replicas.contains(text)).collect()
    }

    /// Probes each address, and returns it with the peer that answers there, if any. This call
    /// blocks.
    pub fn peers_at(&self, texts: Vec<String>) -> Vec<(String, Option<Peer>)> {
        let mut peers: Vec<(String, Option<Peer>)> =
            texts.into_iter().map(|text| (text, None)).collect();
        let probe_all = async {
            let (sender, mut answers) = mpsc::channel(1);
            let mut tasks = Tasks::new();
            for (index, (text, _)) in peers.iter().enumerate() {
                for address in resolve(std::slice::from_ref(text)) {
                    let credentials = self.credentials.clone();
                    let sender = sender.clone();
                    tasks.spawn("probe", async move {
                        sender.send((index, peer_at(&credentials, address).await.ok())).await.ok();
                    });
                }
            }
            drop(sender);
            while peers.iter().any(|(_, peer)| peer.is_none())
                && let Some((index, peer)) = answers.recv().await
            {
                peers[index].1 = peers[index].1.take().or(peer);
            }
        };
        block_on(async { timeout(PROBE_TIMEOUT, probe_all).await }).ok();
        peers
    }

    /// Lets this host renew and replace the credentials of one of its processes.
    pub(super) fn configure_renewal(&self, credentials: &Credentials) {
        credentials.set_host(&self.dir, &self.credentials);
        // `add_parent` prepends, so add in reverse to keep the known parents first.
        let known = credentials.parents();
        for address in self.addresses().iter().rev().chain(known.iter().rev()) {
            credentials.add_parent(*address);
        }
    }

    /// Requests credentials for a process on this host. If the authority is unreachable, a worker
    /// instead gets the stored fallback credentials that all workers of its site share.
    pub(super) async fn issue_to_process(
        &self,
        identity: &Peer,
        parents: &[SocketAddr],
    ) -> Result<Credentials, IdentityError> {
        let parents = [parents, &self.addresses()].concat();
        let shared = self.stored_for_workers(&identity.site).and_then(|stored| stored.credentials);
        let Some(shared) = shared
            .filter(|shared| identity.role == Role::Worker && shared.renewal_need().is_usable())
        else {
            return derive(&self.credentials, identity, &parents).await;
        };
        match timeout(WORKER_TIMEOUT, derive(&self.credentials, identity, &parents)).await {
            Ok(Err(
                IdentityError::Unreachable(_)
                | IdentityError::Refused(CertificateRefusal::NoAuthority),
            ))
            | Err(_) => shared.with_worker_name(&identity.name),
            Ok(derived) => derived,
        }
    }

    /// Renews the host's own certificate if that is due. If the certificate is too old to
    /// authenticate the request, the request is signed with `process`, the credentials of a process
    /// on this host.
    pub(super) async fn renew_own(
        &self,
        process: Option<&Credentials>,
        parents: &[SocketAddr],
    ) -> Result<(), IdentityError> {
        if self.credentials.renewal_need() == Need::Nothing {
            return Ok(());
        }
        let renewed = renew(&self.credentials, parents).await;
        match (&renewed, process) {
            (
                Err(IdentityError::Refused(
                    CertificateRefusal::Expired | CertificateRefusal::OtherFederation,
                )),
                Some(process),
            ) => renew_with_signer(&self.credentials, process, parents).await.or(renewed),
            _ => renewed,
        }
    }

    /// Creates, renews or replaces the credentials in `stored` if that is due.
    pub(super) async fn renew_stored(
        &self,
        stored: &mut StoredCredentials,
        parents: &[SocketAddr],
    ) -> Result<(), IdentityError> {
        if let Some(credentials) = &stored.credentials {
            return renew_or_replace(credentials, Some(self), parents).await;
        }
        let issued = derive(&self.credentials, &stored.identity, parents).await?;
        issued.save(&stored.dir)?;
        self.configure_renewal(&issued);
        stored.credentials = Some(issued);
        Ok(())
    }

    /// Returns the separate credentials for this host's commands. Returns `None` if commands use
    /// the host's own credentials or are not allowed.
    pub(super) fn stored_for_commands(&self) -> Option<StoredCredentials> {
        let host = self.credentials.peer();
        let role = match host.role {
            Role::Master => Role::Submitter,
            Role::Foreman | Role::Catalog => Role::Observer,
            Role::User | Role::Submitter | Role::Observer | Role::Worker => return None,
        };
        Some(self.load_stored(Peer { role, ..host.clone() }, self.dir.join("commands")))
    }

    /// Returns the shared credentials of the workers at a site, if this host may run such workers.
    pub(super) fn stored_for_workers(&self, site: &str) -> Option<StoredCredentials> {
        let identity =
            Peer { role: Role::Worker, site: site.to_owned(), name: SHARED_WORKER.to_owned() };
        // There is no lifetime if this host may not request such a certificate.
        derived_lifetime_ms(self.credentials.peer(), &identity)?;
        Some(self.load_stored(identity, self.dir.join("workers").join(site)))
    }

    /// Loads credentials. They are treated as missing if they are damaged or predate the host's
    /// latest join.
    fn load_stored(&self, identity: Peer, dir: PathBuf) -> StoredCredentials {
        let known = dir.exists().then(|| Credentials::load(&dir).ok().flatten()).flatten();
        let credentials = known.filter(|loaded| {
            // The last of `loaded.keys()` is the key of the host that requested the certificate. If
            // that is not the host's present key, the host has joined again since.
            *loaded.peer() == identity && loaded.keys().last() == self.credentials.keys().first()
        });
        credentials.iter().for_each(|loaded| self.configure_renewal(loaded));
        StoredCredentials { identity, dir, credentials }
    }

    /// Returns the credentials for a command, after any renewal that is due. If the old credentials
    /// still work, the command waits only briefly, and skips renewal after a recent failure.
    pub(super) fn command_credentials(&self) -> Result<Credentials, IdentityError> {
        let host = &self.credentials;
        let mut stored = self.stored_for_commands();
        if stored.is_none() && !host.peer().role.is_person() {
            return Err(IdentityError::Joined { as_whom: host.peer().clone() });
        }
        let command_need = |stored: &Option<StoredCredentials>| {
            stored.as_ref().map_or(host.renewal_need(), StoredCredentials::need)
        };
        let need =
            |stored: &Option<StoredCredentials>| command_need(stored).max(host.renewal_need());
        let path = self.dir.join(ATTEMPTS_FILE);
        let mut attempts: RenewalAttempts = fs::read(&path)
            .ok()
            .and_then(|text| serde_json::from_slice(&text).ok())
            .unwrap_or_default();
        let is_usable = command_need(&stored).is_usable();
        let parents = self.addresses();
        if !is_usable || attempts.is_due(wall_ms(), need(&stored), host.trusted().number()) {
            let renewal = async {
                if let Some(stored) = &mut stored {
                    self.renew_stored(stored, &parents).await?;
                }
                self.renew_own(
                    stored.as_ref().and_then(|stored| stored.credentials.as_ref()),
                    &parents,
                )
                .await
            };
            let limit = if is_usable { COMMAND_TIMEOUT } else { Duration::MAX };
            let renewed = block_on(async { timeout(limit, renewal).await })?;
            attempts.note(wall_ms(), need(&stored), host.trusted().number());
            // Ignore errors: without the saved back-off, the next command just tries again.
            fs::write(&path, serde_json::to_vec(&attempts).unwrap_or_default()).ok();
            if let (Ok(Err(error)), false) = (renewed, command_need(&stored).is_usable()) {
                return Err(error);
            }
        }
        let credentials =
            stored.and_then(|stored| stored.credentials).unwrap_or_else(|| host.clone());
        parents.iter().rev().for_each(|address| credentials.add_parent(*address));
        Ok(credentials)
    }
}

/// The catalog replicas that a joined host remembers.
#[derive(Debug)]
pub struct KnownReplicas {
    dir: PathBuf,
}

impl KnownReplicas {
    /// Returns the host's saved replica list. Returns `None` if the list has no address in common
    /// with `configured`, because the list then describes a different catalog.
    pub fn of(credentials: &Credentials, configured: &[String]) -> Option<KnownReplicas> {
        let dir = account_dir(credentials)?;
        let known = read_lines(&dir.join(CATALOG_FILE))?;
        configured.iter().any(|address| known.contains(address)).then_some(KnownReplicas { dir })
    }

    /// Adds the replicas that a parent has announced to this host's saved list. Does nothing unless
    /// the host is a joined host.
    pub fn learn(credentials: &Credentials, announced: &[String]) {
        let Some(dir) = account_dir(credentials).filter(|_| !announced.is_empty()) else {
            return;
        };
        let mut announced = announced.to_vec();
        let extend = move || {
            let known = KnownReplicas::read(&dir);
            // If the saved list already contains an announced replica, nothing needs to be added:
            // catalog clients can reach that replica, and learn the other replicas from it.
            if !dir.join(ADDRESSES_FILE).exists()
                || announced
                    .iter()
                    .any(|address| known.contains(address) || address.contains(char::is_whitespace))
            {
                return Ok(());
            }
            announced.extend(known);
            announced.truncate(muster_proto::limits::ADDRESSES_MAX);
            KnownReplicas::write(&dir, &announced)
        };
        // Ignore errors, because the parent announces the replicas again on the next connection.
        key_files::save(extend).ok();
    }

    /// Reads the replica list in the key directory `dir`.
    pub fn read(dir: &Path) -> Vec<String> {
        read_lines(&dir.join(CATALOG_FILE)).unwrap_or_default()
    }

    /// Returns the current list of replicas, which another process may have extended.
    pub fn list(&self) -> Vec<String> {
        KnownReplicas::read(&self.dir)
    }

    /// Saves `replicas` as the replica list in the key directory `dir`.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write(dir: &Path, replicas: &[String]) -> Result<(), IdentityError> {
        write_lines(&dir.join(CATALOG_FILE), replicas)
    }

    /// Replaces the list with the addresses of the catalog's current `members`, and returns the new
    /// list. Addresses from the invitation token are kept, because they may be host names that are
    /// reachable from more networks.
    pub fn update(&self, members: impl Iterator<Item = String>) -> Vec<String> {
        let read = |name| read_lines(&self.dir.join(name)).unwrap_or_default();
        let known = read(CATALOG_FILE);
        let token_addresses = read(ADDRESSES_FILE);
        let mut replicas = Vec::from_iter(
            known.iter().filter(|address| token_addresses.contains(address)).cloned(),
        );
        for address in members.filter(|address| !address.contains(char::is_whitespace)) {
            replicas.extend((!replicas.contains(&address)).then_some(address));
        }
        if replicas != known && !replicas.is_empty() {
            let dir = self.dir.clone();
            let replicas = replicas.clone();
            // Ignore errors, because the next process learns the replicas again.
            key_files::save(move || KnownReplicas::write(&dir, &replicas)).ok();
        }
        replicas
    }
}

/// Loads the files that are needed for dialling into the cache, so that no dial waits for a disk.
pub(super) fn preload_addresses(credentials: &Credentials) {
    if let Some(dir) = account_dir(credentials) {
        for path in [dir.join(CATALOG_FILE), dir.join(ADDRESSES_FILE), route::settings_file(&dir)] {
            key_files::read(&path);
        }
    }
}

/// Returns the key directory of the account that a process belongs to.
pub(crate) fn account_dir(credentials: &Credentials) -> Option<PathBuf> {
    let dir = credentials.host_dir().or_else(|| credentials.saved_in())?;
    Some(root_of(&dir).to_owned())
}

/// Joins a federation and saves the host's credentials and addresses in `dir`, keeping its other
/// roles in that federation. `prepare` is called after the authority has agreed and before anything
/// is written. This call blocks.
///
/// # Errors
/// Fails if no process answers, or the authority refuses the request. Also fails on an IO error.
pub fn join_host<E: From<IdentityError>>(
    dir: &Path,
    token: &Token,
    name: &str,
    prepare: impl FnOnce() -> Result<(), E>,
) -> Result<JoinedHost, E> {
    let addresses = addresses_to_redeem(dir, token);
    let credentials = block_on(join(token, &addresses, None, name))??;
    prepare()?;
    let role_dir = roles::prepare_role_dir(dir, &credentials)?;
    credentials.save(&role_dir)?;
    let host = JoinedHost { credentials, dir: role_dir };
    // This is the account's only role, so discard the addresses from any earlier join.
    if host.roles().len() == 1 {
        write_lines(&dir.join(ADDRESSES_FILE), &[])?;
        write_lines(&dir.join(CATALOG_FILE), &[])?;
    }
    remember_token(&host, token)?;
    write_lines(&host.dir.join(INVITATION_FILE), &[digest_of(token)])?;
    Ok(host)
}

/// Adds a token's addresses to the front of the account's address list.
fn remember_token(host: &JoinedHost, token: &Token) -> Result<(), IdentityError> {
    // The token's first `replica_count` addresses are catalog replicas.
    let replicas = match token.replica_count {
        // The token marks no address as a catalog replica, so probe the addresses.
        0 if host.route().is_none() => replicas_of(&host.peers_at(token.addresses.clone())),
        count => token.addresses[..count].to_vec(),
    };
    host.add_addresses(&token.addresses, &replicas)
}

/// Returns where to send the request that redeems `token`, using the SSH tunnel if there is one.
fn addresses_to_redeem(dir: &Path, token: &Token) -> Vec<SocketAddr> {
    match SshRoute::of(dir) {
        Some(route)
            if route.settings.login.as_ref().is_some_and(|login| !login.invitation.is_empty()) =>
        {
            (0..token.addresses.len())
                .map(|index| route.address(Destination::Invited(index)))
                .collect()
        }
        Some(route) => vec![route.address(Destination::Authority)],
        None => resolve(&token.addresses),
    }
}

/// Returns the role for which the key directory `dir` has already redeemed `token`, if any.
pub fn role_joined_with(dir: &Path, token: &Token) -> Option<JoinedHost> {
    let wanted = Some(vec![digest_of(token)]);
    let mut roles = roles::open_all(dir).ok()?.into_iter();
    roles.find(|host| {
        read_lines(&host.dir.join(INVITATION_FILE)) == wanted
            && host.credentials.renewal_need().is_usable()
    })
}

/// Checks that the account already has the role `SITE/ROLE` by renewing its certificate at the
/// token's addresses. On success, saves those addresses and returns the role. This call blocks.
pub fn confirm_role(dir: &Path, token: &Token, site_and_role: &str) -> Option<JoinedHost> {
    let mut roles = roles::open_all(dir).ok()?.into_iter();
    let is_match = |peer: &Peer| format!("{}/{}", peer.site, peer.role.as_str()) == site_and_role;
    let host = roles.find(|host| is_match(host.credentials.peer()))?;
    block_on(renew(&host.credentials, &addresses_to_redeem(dir, token))).ok()?.ok()?;
    remember_token(&host, token).ok()?;
    Some(host)
}

fn digest_of(token: &Token) -> String {
    blake3::hash(token.to_string().as_bytes()).to_string()
}

fn replicas_of(peers: &[(String, Option<Peer>)]) -> Vec<String> {
    let replicas = peers
        .iter()
        .filter(|(_, peer)| peer.as_ref().is_some_and(|peer| peer.role == Role::Catalog));
    replicas.map(|(text, _)| text.clone()).collect()
}

fn read_lines(path: &Path) -> Option<Vec<String>> {
    let text = key_files::read(path)?;
    Some(text.split_whitespace().map(str::to_owned).collect())
}

fn write_lines(path: &Path, lines: &[String]) -> Result<(), IdentityError> {
    let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
    let written = write_bytes(path, Durability::Unsynced, text);
    // Refresh the cache, so that this process's event loops see the new lines.
    key_files::read(path);
    written.map_err(|source| IdentityError::Disk { path: path.to_owned(), source })
}

fn resolve(addresses: &[String]) -> Vec<SocketAddr> {
    let resolved = addresses.iter().filter_map(|text| {
        let found = text.to_socket_addrs().ok()?;
        Some(found.inspect(|address| crate::endpoint::remember_host_name(text, *address)))
    });
    let tunnelled = addresses.iter().filter_map(|text| route::resolve(text));
    tunnelled.chain(resolved.flatten()).collect()
}

const ADDRESSES_FILE: &str = "addresses";
const CATALOG_FILE: &str = "catalog";
const INVITATION_FILE: &str = "invitation";
const ATTEMPTS_FILE: &str = "attempts";
/// How long a command whose credentials are still usable waits for their renewal.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a worker waits for its own credentials before it falls back to the shared credentials.
const WORKER_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for probing which peer is at an address, long enough for a fallback to TCP.
const PROBE_TIMEOUT: Duration = Duration::from_millis(2_500);
