//! Forwards each connection that arrives through an ssh tunnel to the daemon that it asks for, such
//! as a project's master or the catalog.
//!
//! Addresses come from the catalog, from the daemons on this host (`local`), and from command-line
//! options or a join token (`given`), usually in that order. The catalog is watched in the
//! background, so connections wait only for its first answer. Before an address is used, a test
//! connection (a "probe") confirms that the expected daemon listens there.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_host::clock::Clock;
use muster_host::runtime::spawn_blocking;
use muster_host::tasks::Tasks;
use muster_node::catalog::watch::{KnownItems, watch_items};
use muster_proto::catalog::{KeyKind, Value};
use muster_proto::sync::Locked as _;
use muster_proto::{Peer, Role, Span, Time};
use muster_transport::catalog::CatalogClient;
use muster_transport::catalog::addresses::resolve;
use muster_transport::certificates::peer_at;
use muster_transport::identity::Credentials;
use muster_transport::route;
use muster_transport::route::{Destination, RouteReply, RouteRequest};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::known_daemons::{KnownDaemons, Source, with_loopback};
use super::mux::splice;

pub struct Resolver {
    source: Arc<Source>,
    /// The addresses and credentials that were last read from this host's files.
    known: watch::Sender<Arc<KnownDaemons>>,
    /// Held while `reload_known` refreshes `known`, so that only one read runs at a time.
    read_lock: Arc<tokio::sync::Mutex<()>>,
    clock: Clock,
    state: Mutex<ResolverState>,
}

#[derive(Default)]
struct ResolverState {
    catalog: Option<CatalogWatch>,
    /// The daemon that a probe found at each address, and the time of the probe.
    probed_peers: BTreeMap<SocketAddr, (Peer, Time)>,
    /// Addresses to which the last connection attempt failed. They are tried last.
    failed_addresses: BTreeSet<SocketAddr>,
}

struct CatalogWatch {
    replicas: Vec<String>,
    started_at: Time,
    projects: watch::Receiver<KnownItems>,
    members: watch::Receiver<KnownItems>,
    _tasks: Tasks,
}

impl Resolver {
    pub fn new(source: Source) -> Arc<Resolver> {
        Arc::new(Resolver {
            source: Arc::new(source),
            known: watch::Sender::default(),
            read_lock: Arc::default(),
            clock: Clock::start(),
            state: Mutex::default(),
        })
    }

    /// Reads and answers the request at the start of a connection, and then forwards the
    /// connection's data.
    pub async fn serve(
        self: Arc<Self>,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let (reply, socket): (RouteReply, _) = match route::read_line(&mut stream).await? {
            RouteRequest::Ping => (Ok(Vec::new()), None),
            RouteRequest::Projects => (Ok(self.projects().await), None),
            RouteRequest::Connect(destination) => match self.connect(&destination).await {
                Some(socket) => (Ok(Vec::new()), Some(socket)),
                None => (
                    Err("the daemon does not answer at the other end of the ssh tunnel".to_owned()),
                    None,
                ),
            },
        };
        route::write_line(&mut stream, &reply).await?;
        match socket {
            Some(socket) => splice(stream, socket).await,
            None => Ok(()),
        }
    }

    async fn connect(&self, destination: &Destination) -> Option<TcpStream> {
        self.reload_known().await;
        if let Destination::Invited(index) = destination {
            // Skip the probe, because a user who is still joining has no keys with which to
            // identify a daemon.
            let addresses = with_loopback(vec![self.known().invitation.get(*index)?.clone()]);
            for address in self.resolve_failed_last(&addresses).await {
                if let Some(socket) = self.open_socket(address).await {
                    return Some(socket);
                }
            }
            return None;
        }
        self.watch_catalog().await;
        let mut sources = [
            self.addresses_from_catalog(destination),
            self.known().local(destination),
            self.known().given(destination),
        ];
        if matches!(destination, Destination::Catalog | Destination::Authority) {
            // Try local daemons first. A local catalog replica is the nearest, and certificate
            // requests (`Authority`) need the federation's signing key, which is on this host.
            sources.rotate_left(1);
        }
        for addresses in sources {
            for address in self.resolve_failed_last(&addresses).await {
                if self
                    .identify(address)
                    .await
                    .is_some_and(|peer| matches_destination(destination, &peer))
                    && let Some(socket) = self.open_socket(address).await
                {
                    return Some(socket);
                }
            }
        }
        None
    }

    async fn projects(&self) -> Vec<String> {
        self.reload_known().await;
        self.watch_catalog().await;
        let mut names = BTreeSet::new();
        if let Some(catalog) = &self.state.locked().catalog {
            names.extend(catalog.projects.borrow().iter().flatten().map(|(name, _)| name.clone()));
        }
        // Also probe daemons directly. `Destination::Authority` matches every daemon.
        let mut addresses = self.known().local(&Destination::Authority);
        if names.is_empty() {
            addresses.extend(self.known().given(&Destination::Authority));
        }
        for address in self.resolve_failed_last(&addresses).await {
            // Once a project is known, do not wait for a remote address that failed last time.
            let should_skip = !names.is_empty()
                && !address.ip().is_loopback()
                && self.state.locked().failed_addresses.contains(&address);
            if !should_skip
                && let Some(peer) = self.identify(address).await
                && peer.role == Role::Master
            {
                names.insert(peer.name);
            }
        }
        names.into_iter().collect()
    }

    /// Returns the addresses that the catalog had for a destination when it last answered.
    fn addresses_from_catalog(&self, destination: &Destination) -> Vec<String> {
        let state = self.state.locked();
        let mut addresses = Vec::new();
        for items in state.catalog.iter().flat_map(|catalog| [&catalog.members, &catalog.projects])
        {
            for (_, item) in items.borrow().iter().flatten() {
                if let Value::Project(project) = &item.value
                    && matches_destination(destination, &item.owner)
                {
                    addresses.extend_from_slice(&project.addresses);
                } else if let Value::Member(member) = &item.value
                    && matches_destination(destination, &member.peer)
                {
                    addresses.extend_from_slice(&member.addresses);
                }
            }
        }
        addresses
    }

    /// Starts or renews the catalog watch if necessary, and waits briefly for its first answer.
    async fn watch_catalog(&self) -> Option<()> {
        let now = self.clock.now();
        let replicas = self.known().replicas.clone();
        let is_current = |watch: &CatalogWatch| {
            now.since(watch.started_at) < WATCH_LIFETIME
                && replicas.iter().any(|text| watch.replicas.contains(text))
        };
        let (mut projects, since) = {
            let mut state = self.state.locked();
            if !state.catalog.as_ref().is_some_and(is_current) {
                state.catalog = if replicas.is_empty() {
                    None
                } else {
                    Some(CatalogWatch::start(now, replicas, self.known().credentials.clone()?))
                };
            }
            let watch = state.catalog.as_ref()?;
            (watch.projects.clone(), watch.started_at)
        };
        let remaining =
            FIRST_ANSWER_TIMEOUT.checked_sub(Duration::from_micros(now.since(since).0))?;
        timeout(remaining, projects.wait_for(Option::is_some)).await.ok().map(drop)
    }

    /// Resolves host names, and moves the addresses whose last connection failed to the end.
    async fn resolve_failed_last(&self, texts: &[String]) -> Vec<SocketAddr> {
        let mut addresses = resolve(texts).await;
        let state = self.state.locked();
        addresses.sort_by_key(|address| state.failed_addresses.contains(address));
        addresses
    }

    /// Returns the daemon of this federation that listens at an address.
    async fn identify(&self, address: SocketAddr) -> Option<Peer> {
        let now = self.clock.now();
        if let Some((peer, probed_at)) = self.state.locked().probed_peers.get(&address)
            && now.since(*probed_at) < PROBE_RESULT_LIFETIME
        {
            return Some(peer.clone());
        }
        // Try a TCP connection first. It reports a closed port at once, whereas the probe would
        // wait for its timeout.
        drop(self.open_socket(address).await?);
        let Ok(Ok(peer)) =
            timeout(PROBE_TIMEOUT, peer_at(&self.known().credentials.clone()?, address)).await
        else {
            self.state.locked().failed_addresses.insert(address);
            return None;
        };
        self.state.locked().probed_peers.insert(address, (peer.clone(), now));
        Some(peer)
    }

    async fn open_socket(&self, address: SocketAddr) -> Option<TcpStream> {
        let socket =
            timeout(CONNECT_TIMEOUT, route::connect(address)).await.ok().and_then(Result::ok);
        let mut state = self.state.locked();
        if socket.is_some() {
            state.failed_addresses.remove(&address);
        } else {
            state.failed_addresses.insert(address);
            state.probed_peers.remove(&address);
        }
        socket
    }

    /// Reads `known` from disk again. If the disk is slow, the previous value stays in use.
    async fn reload_known(&self) {
        let source = Arc::clone(&self.source);
        let known = self.known.clone();
        let read = async {
            let guard = Arc::clone(&self.read_lock).lock_owned().await;
            spawn_blocking(move || {
                known.send_replace(Arc::new(KnownDaemons::read(&source)));
                drop(guard);
            })
            .await
        };
        // The previous value is useless without credentials, so in that case wait for the read.
        let time_limit =
            if self.known().credentials.is_some() { RELOAD_TIMEOUT } else { Duration::MAX };
        timeout(time_limit, read).await.ok();
    }

    fn known(&self) -> Arc<KnownDaemons> {
        Arc::clone(&self.known.borrow())
    }
}

impl CatalogWatch {
    fn start(now: Time, replicas: Vec<String>, credentials: Credentials) -> CatalogWatch {
        let client = CatalogClient::new(replicas.clone(), Arc::new(credentials));
        let mut tasks = Tasks::new();
        let [projects, members] = [KeyKind::Project, KeyKind::Member].map(|kind| {
            let (sender, items) = watch::channel(None);
            tasks.spawn("catalog watch", watch_items(client.clone(), kind, sender));
            items
        });
        CatalogWatch { replicas, started_at: now, projects, members, _tasks: tasks }
    }
}

fn matches_destination(destination: &Destination, peer: &Peer) -> bool {
    match destination {
        Destination::Project(name) => peer.role == Role::Master && peer.name == *name,
        Destination::Catalog => peer.role == Role::Catalog,
        Destination::Replica(replica) => replica == peer,
        // Any daemon can answer or forward a certificate request.
        Destination::Authority => true,
        Destination::Invited(_) => false,
    }
}

const RELOAD_TIMEOUT: Duration = Duration::from_millis(300);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_RESULT_LIFETIME: Span = Span::secs(60);
/// How often the catalog watch is restarted to pick up a renewed certificate.
const WATCH_LIFETIME: Span = Span::secs(3_600);
