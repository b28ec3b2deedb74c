//! Measures transfers between a sender and a receiver over a simulated network, for development.
//!
//! Both sides run in this process, with the daemons' code for endpoints, streams and stores. A UDP
//! proxy between them simulates the network. Two baselines, a bare QUIC connection and TCP with
//! TLS, separate Muster's overhead from the transport's.

mod baseline;
mod udp_proxy;

use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;

use muster_host::clock::{Clock, cpu_seconds};
use muster_host::runtime::Runtime;
use muster_host::tasks::Tasks;
use muster_proto::machine::{FetchResult, Urgency};
use muster_proto::task::FileRef;
use muster_proto::{LinkId, Peer, Role, Time};
use muster_store::{ContentError, ContentStore, HostShare, StoreOwner};
use muster_transport::endpoint::{
    CloseReason, DialError, EndpointError, Link, LinkKind, dial, listen,
};
use muster_transport::identity::{Authority, Credentials, IdentityError};

use crate::fetch::fetch;
use crate::fetch_queue::FetchQueue;
use crate::host_share::entry_name;
use crate::serve::serve;
use crate::{CHUNK_BYTES, ConnectionPool, StoreHandle, parallel};

pub use baseline::{measure_quic, measure_tls};
pub use udp_proxy::{Connectivity, NetworkConditions, TrafficBytes, UdpProxy};

/// The cost of one transfer.
#[derive(Clone, Copy, Debug)]
pub struct Measurement {
    /// The time from the first request until the last byte is stored.
    pub seconds: f64,
    /// CPU time of both sides and the proxy, in seconds.
    pub cpu_seconds: f64,
    /// The time to transfer the second half of the bytes, which excludes the ramp-up.
    pub second_half_seconds: f64,
    /// The fraction of the sent bytes that were dropped because the proxy's queue was full.
    pub dropped: f64,
    /// The largest packet size that the path carries.
    pub packet_bytes: u16,
}

/// The reason why a measurement failed.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("the connection broke: {0}")]
    ReceiveError(#[from] CloseReason),
    #[error(transparent)]
    Content(#[from] ContentError),
    #[error("the benchmark failed: {0}")]
    System(#[from] io::Error),
    /// The TLS configurations of the two ends do not match.
    #[error(transparent)]
    Tls(#[from] rustls::Error),
    #[error("{missing} files did not arrive")]
    Missing { missing: usize },
}

/// Measures transferring newly generated files of the given lengths from one store to another.
///
/// If `conditions` is set, a proxy simulates that network. Both stores are created in `dir` and are
/// not removed.
///
/// # Errors
/// See [`BenchError`].
pub fn measure_transfer(
    dir: &Path,
    conditions: Option<NetworkConditions>,
    lengths: &[u64],
) -> Result<Measurement, BenchError> {
    let TestFiles { source, target, wanted } = TestFiles::create(dir, lengths)?;
    let sender_store = StoreHandle::start(source)?;
    let receiver_store = StoreHandle::start(target)?;
    transfer(conditions, sender_store, receiver_store, &wanted)
}

/// Measures a transfer between two stores that share files on one host. The sides are connected,
/// but no file data is sent over the connection.
///
/// # Errors
/// See [`BenchError`].
pub fn measure_host_share(dir: &Path, lengths: &[u64]) -> Result<Measurement, BenchError> {
    let TestFiles { source, target, wanted } = TestFiles::create(dir, lengths)?;
    let share_dir = dir.join("host");
    let [master, worker] = [Role::Master, Role::Worker].map(|role| entry_name(&peer(role)));
    let _registration = HostShare::register(&share_dir, &source, &master, StoreOwner::Master)?;
    let host_share = HostShare::register(&share_dir, &target, &worker, StoreOwner::Worker)?;
    let receiver_store = StoreHandle::start(target)?.with_host_share(Some(host_share), true);
    transfer(None, StoreHandle::start(source)?, receiver_store, &wanted)
}

/// Measures the minimum cost of copying files between stores: each file is read, hashed and written
/// once, on one thread and without a connection.
///
/// # Errors
/// See [`BenchError`].
pub fn measure_copy(dir: &Path, lengths: &[u64]) -> Result<Measurement, BenchError> {
    let TestFiles { source, target, wanted } = TestFiles::create(dir, lengths)?;
    let stopwatch = Stopwatch::start();
    let mut chunk = vec![0; CHUNK_BYTES];
    for FileRef { digest, bytes } in wanted {
        let mut contents = source.open_object(digest)?;
        let mut writer = target.writer(bytes)?;
        loop {
            match contents.read(&mut chunk)? {
                0 => break,
                count => writer.write_all(&chunk[..count])?,
            }
        }
        writer.finish(Some(digest))?;
    }
    Ok(stopwatch.elapsed())
}

/// Measures elapsed time and CPU time.
struct Stopwatch {
    clock: Clock,
    /// The CPU time that the process had used when the stopwatch started.
    cpu_seconds: f64,
}

impl Stopwatch {
    fn start() -> Stopwatch {
        Stopwatch { clock: Clock::start(), cpu_seconds: cpu_seconds() }
    }

    /// Returns the times so far. Assumes a constant rate, and leaves the network fields at zero.
    fn elapsed(&self) -> Measurement {
        let seconds = self.clock.now().since(Time(0)).as_secs_f64();
        Measurement {
            seconds,
            second_half_seconds: seconds / 2.0,
            dropped: 0.0,
            packet_bytes: 0,
            cpu_seconds: cpu_seconds() - self.cpu_seconds,
        }
    }
}

/// A source store that holds the `wanted` files, and an empty target store.
struct TestFiles {
    source: Arc<ContentStore>,
    target: Arc<ContentStore>,
    wanted: Vec<FileRef>,
}

impl TestFiles {
    fn create(dir: &Path, lengths: &[u64]) -> Result<TestFiles, ContentError> {
        let source = Arc::new(ContentStore::open(&dir.join("source"))?);
        let target = Arc::new(ContentStore::open(&dir.join("target"))?);
        let wanted = (0..).zip(lengths);
        let wanted = wanted.map(|(number, bytes)| write_test_file(&source, number, *bytes));
        Ok(TestFiles { wanted: wanted.collect::<Result<_, _>>()?, source, target })
    }
}

/// Transfers the `wanted` files from the store `sender_store` to the store `receiver_store`.
fn transfer(
    conditions: Option<NetworkConditions>,
    sender_store: StoreHandle,
    receiver_store: StoreHandle,
    wanted: &[FileRef],
) -> Result<Measurement, BenchError> {
    let accepted = Arc::new(ConnectionPool::default());
    let serve_link = move |link: Link| {
        let accepted = Arc::clone(&accepted);
        let sender_store = sender_store.clone();
        async move {
            if link.is_parallel() {
                return parallel::accept(link, &accepted, sender_store).await;
            }
            let _guard = accepted.insert(link.clone());
            serve(link, Arc::default(), sender_store).await;
        }
    };
    let bytes = wanted.iter().map(|file| file.bytes).sum();
    measure_between(conditions, bytes, serve_link, async |link, credentials| {
        let connections = Arc::new(ConnectionPool::default());
        let _guard = connections.insert(link.clone());
        let missing = tokio::select! {
            missing = fetch_all(&connections, &receiver_store, link.peer(), wanted) => missing,
            () = parallel::maintain(&link, credentials, &receiver_store) => wanted.len(),
        };
        match missing {
            0 => Ok(()),
            missing => Err(BenchError::Missing { missing }),
        }
    })
}

/// Writes an incompressible file into `store`, using `number` as the seed.
fn write_test_file(store: &ContentStore, number: u64, bytes: u64) -> Result<FileRef, ContentError> {
    let mut stream = blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof();
    let mut writer = store.writer(bytes)?;
    let mut chunk = vec![0; 1 << 20];
    let mut bytes_left = bytes;
    while bytes_left > 0 {
        let length = bytes_left.min(chunk.len() as u64) as usize;
        stream.fill(&mut chunk[..length]);
        writer.write_all(&chunk[..length])?;
        bytes_left -= length as u64;
    }
    let (digest, bytes) = writer.finish(None)?;
    // Precompute the hashes that verify the file's parts, as if the file had been served before.
    store.open_parts(digest, &[])?;
    Ok(FileRef { digest, bytes })
}

/// Fetches files the way a daemon does. Returns how many did not arrive.
async fn fetch_all(
    connections: &Arc<ConnectionPool>,
    store: &StoreHandle,
    peer: &Peer,
    wanted: &[FileRef],
) -> usize {
    let link = LinkId(1);
    let mut queue = FetchQueue::default();
    wanted.iter().for_each(|file| queue.push(link, *file, Urgency::default()));
    let (sender, mut finished_batches) = tokio::sync::mpsc::channel(1);
    let mut transfers = Tasks::new();
    let mut files_left = wanted.len();
    let mut missing = 0;
    while files_left > 0 {
        while let Some(mut batch) = queue.next_batch() {
            let connections = Arc::clone(connections);
            let store = store.clone();
            let peer = peer.clone();
            let sender = sender.clone();
            transfers.spawn("transfer", async move {
                let results = fetch(&connections, &store, &peer, &mut batch, &mut |_| false).await;
                // Ignore errors, because the receiver is gone if the measurement was aborted.
                sender.send((batch, results)).await.ok();
            });
        }
        let Some((batch, results)) = finished_batches.recv().await else {
            break;
        };
        for (_, fetch_result) in queue.finish(&batch, results) {
            files_left -= 1;
            missing += usize::from(fetch_result != FetchResult::Stored);
        }
    }
    missing
}

/// Connects a server and a client on separate threads, and times `run_client`, which receives
/// `bytes` bytes. `serve_link` serves each accepted link.
fn measure_between<F: Future<Output = ()> + Send + 'static>(
    conditions: Option<NetworkConditions>,
    bytes: u64,
    serve_link: impl Fn(Link) -> F + Send + 'static,
    run_client: impl AsyncFnOnce(Link, &Credentials) -> Result<(), BenchError>,
) -> Result<Measurement, BenchError> {
    let authority = Authority::ephemeral()?;
    let master = issue(&authority, Role::Master)?;
    let worker = issue(&authority, Role::Worker)?;
    let (address_sender, address_receiver) = mpsc::sync_channel(1);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let server = thread::spawn(move || -> Result<(), BenchError> {
        Runtime::new()?.block_on(async {
            let listen_address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
            let mut listener = listen(listen_address, &master, &[Role::Worker])?;
            // Ignore errors, because the client side may have failed to start.
            address_sender.send(listener.local_address()).ok();
            let mut server_tasks = Tasks::new();
            let accept = async {
                while let Some(link) = listener.accept().await {
                    server_tasks.spawn("far end", serve_link(link));
                }
            };
            tokio::select! {
                () = accept => {}
                _ = stopped => {}
            }
            Ok(())
        })
    });
    let Ok(address) = address_receiver.recv() else {
        let server_result = server.join().unwrap_or(Ok(()));
        server_result?;
        return Err(io::Error::from(io::ErrorKind::BrokenPipe).into());
    };
    let proxy = conditions.map(|conditions| UdpProxy::start_with(address, 1, conditions));
    let proxy = proxy.transpose()?;
    let address = proxy.as_ref().map_or(address, UdpProxy::address);
    let mut measurement = Runtime::new()?.block_on(async {
        let link = dial(address, &worker, LinkKind::Bulk, &[Role::Master]).await?;
        let measurement = time_transfer(&link, bytes, run_client(link.clone(), &worker)).await;
        link.finish(muster_proto::wire::CloseCode::Done).await;
        measurement
    })?;
    if let Some(TrafficBytes { down, dropped, .. }) = proxy.map(|proxy| proxy.passed()) {
        measurement.dropped = dropped as f64 / (down + dropped).max(1) as f64;
    }
    drop(stop);
    server.join().unwrap_or(Ok(()))?;
    Ok(measurement)
}

/// Times `transfer`, which receives `bytes` bytes over `link`.
async fn time_transfer(
    link: &Link,
    bytes: u64,
    transfer: impl Future<Output = Result<(), BenchError>>,
) -> Result<Measurement, BenchError> {
    let stopwatch = Stopwatch::start();
    let mut first_half_seconds = 0.0;
    let mut transfer = std::pin::pin!(transfer);
    loop {
        if let Ok(result) = tokio::time::timeout(SAMPLE_INTERVAL, &mut transfer).await {
            let total = stopwatch.elapsed();
            return result.map(|()| Measurement {
                second_half_seconds: total.seconds - first_half_seconds,
                packet_bytes: link.statistics().packet_bytes,
                ..total
            });
        }
        if link.statistics().received_bytes < bytes / 2 {
            first_half_seconds = stopwatch.elapsed().seconds;
        }
    }
}

const SAMPLE_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);

fn issue(authority: &Authority, role: Role) -> Result<Credentials, IdentityError> {
    authority.issue(&peer(role))
}

fn peer(role: Role) -> Peer {
    Peer { role, site: "trial".to_owned(), name: role.to_string() }
}
