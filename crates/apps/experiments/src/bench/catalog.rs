//! `muster bench catalog`: measures the throughput and latency of a catalog, with journals, fsync and TLS.
//!
//! The replicas are processes on loopback. Clients in this process register projects (durable on a majority), look them
//! up (linearizable), and list them with a filter.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use muster_embedded::embedded::EmbeddedCatalog;
use muster_host::clock::Clock;
use muster_host::tasks::Tasks;
use muster_node::runtime::runtime;
use muster_proto::catalog::{
    CatalogCommand, Filter, Freshness, Key, KeyKind, Pattern, Project, Value,
};
use muster_proto::diagnostic::CommandError;
use muster_proto::{Epoch, Peer, Role, Span};
use muster_session::scratch::{Cleanup, command_scratch};
use muster_transport::catalog::CatalogClient;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// Options of `bench catalog`.
#[derive(Args, Debug)]
pub struct CatalogArgs {
    /// Number of replicas
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=11))]
    replicas: u32,
    /// Number of projects to register
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=40_000))]
    projects: u32,
    /// Number of lookups
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u32).range(1..))]
    lookups: u32,
    /// Number of clients, each with its own connection
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=256))]
    clients: u32,
    /// Number of concurrent requests per client
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    depth: u32,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The results, with the JSON schema `muster.bench.catalog/1`.
#[derive(Debug, Serialize)]
struct CatalogResults {
    schema: &'static str,
    replicas: u32,
    clients: u32,
    registrations_per_s: f64,
    /// Latency of one registration without other load, in milliseconds.
    registration_ms: f64,
    lookups_per_s: f64,
    /// Latency of one lookup without other load, in milliseconds.
    lookup_ms: f64,
    /// Number of projects that the filtered list request returned.
    listed: usize,
    list_ms: f64,
}

/// Runs the benchmark and prints the results.
pub fn run(args: &CatalogArgs) -> Result<(), CommandError> {
    let results = runtime()?.block_on(measure(args))?;
    if args.json {
        println!("{}", serde_json::json!(results));
        return Ok(());
    }
    println!(
        "{} replicas, {} clients\nregistrations: {:.0}/s, one alone {:.2} ms",
        results.replicas, results.clients, results.registrations_per_s, results.registration_ms
    );
    println!(
        "lookups: {:.0}/s, one alone {:.2} ms\na list of {} of {} projects: {:.1} ms",
        results.lookups_per_s, results.lookup_ms, results.listed, args.projects, results.list_ms
    );
    Ok(())
}

async fn measure(args: &CatalogArgs) -> Result<CatalogResults, CommandError> {
    let scratch = command_scratch(Cleanup::Remove)?;
    let replicas = EmbeddedCatalog::start(&scratch.path().join("catalog"), args.replicas).await?;
    let clients: Vec<CatalogClient> =
        (0..args.clients).map(|n| client(&replicas, n)).collect::<Result<_, _>>()?;
    let first_client = clients.first().ok_or_else(|| {
        muster_node::runtime::SystemError(std::io::Error::other("the benchmark needs a client"))
    })?;
    while first_client.status(REQUEST_TIMEOUT).await?.voters.len() < args.replicas as usize {
        sleep(Duration::from_millis(50)).await;
    }
    let clock = Clock::start();
    let registrations_per_s =
        measure_throughput(clock, &clients, args.depth, args.projects, register).await?;
    let projects = args.projects;
    let look_up_registered = move |client, n: u32| look_up(client, n % projects);
    let lookups_per_s =
        measure_throughput(clock, &clients, args.depth, args.lookups, look_up_registered).await?;
    let registration_ms =
        measure_latency(clock, async |n| register(first_client.clone(), projects + n).await)
            .await?;
    let lookup_ms =
        measure_latency(clock, async |n| look_up(first_client.clone(), n).await).await?;
    let mut listed = 0;
    let list_ms = measure_latency(clock, async |_| {
        let filter = Filter { kind: KeyKind::Project, names: Pattern::Glob("bench-*7".to_owned()) };
        let list = first_client.list(&filter, Freshness::Linearizable, REQUEST_TIMEOUT);
        listed = list.await?.0.len();
        Ok(())
    })
    .await?;
    for client in clients {
        client.close().await;
    }
    replicas.stop().await;
    Ok(CatalogResults {
        schema: "muster.bench.catalog/1",
        replicas: args.replicas,
        clients: args.clients,
        registrations_per_s,
        registration_ms,
        lookups_per_s,
        lookup_ms,
        listed,
        list_ms,
    })
}

fn client(replicas: &EmbeddedCatalog, n: u32) -> Result<CatalogClient, CommandError> {
    let credentials = replicas.authority.issue(&Peer {
        role: Role::Master,
        site: "home".to_owned(),
        name: format!("bench-{n}"),
    })?;
    // Each client starts at a different replica, to spread the lookups over all replicas.
    let mut addresses = replicas.addresses.clone();
    let count = addresses.len();
    addresses.rotate_left(n as usize % count);
    Ok(CatalogClient::new(addresses, Arc::new(credentials)))
}

fn key(n: u32) -> Key {
    Key { kind: KeyKind::Project, name: format!("bench-{n}") }
}

async fn register(client: CatalogClient, n: u32) -> Result<(), CommandError> {
    let value = Value::Project(Project {
        addresses: vec!["192.0.2.1:9123".to_owned()],
        epoch: Epoch(1),
        waiting: u64::from(n),
        version: "bench".to_owned(),
        ..Project::default()
    });
    let command = CatalogCommand::Register { key: key(n), value, lease: Span::secs(3_600) };
    client.command(command, REQUEST_TIMEOUT).await?;
    Ok(())
}

async fn look_up(client: CatalogClient, n: u32) -> Result<(), CommandError> {
    client.get(key(n), Freshness::Linearizable, REQUEST_TIMEOUT).await?;
    Ok(())
}

/// Runs `count` requests, with `depth` at once in each client; returns requests per second.
async fn measure_throughput<F>(
    clock: Clock,
    clients: &[CatalogClient],
    depth: u32,
    count: u32,
    request: impl Fn(CatalogClient, u32) -> F + Clone + Send + 'static,
) -> Result<f64, CommandError>
where
    F: Future<Output = Result<(), CommandError>> + Send + 'static,
{
    let start = clock.now();
    // A lane is an async task that sends its share of the requests one at a time.
    let lanes = u32::try_from(clients.len()).unwrap_or(u32::MAX) * depth;
    let (sender, mut errors) = mpsc::channel(1);
    let mut tasks = Tasks::new();
    for (lane, client) in (0..lanes).zip(clients.iter().cycle()) {
        let client = client.clone();
        let request = request.clone();
        let sender = sender.clone();
        tasks.spawn("bench lane", async move {
            for n in (lane..count).step_by(lanes as usize) {
                if let Err(error) = request(client.clone(), n).await {
                    // The first error aborts the benchmark.
                    sender.send(error).await.ok();
                    return;
                }
            }
        });
    }
    drop(sender);
    match errors.recv().await {
        Some(error) => Err(error),
        None => Ok(f64::from(count) / clock.now().since(start).as_secs_f64()),
    }
}

/// Returns the median latency of single requests in milliseconds.
async fn measure_latency(
    clock: Clock,
    mut request: impl AsyncFnMut(u32) -> Result<(), CommandError>,
) -> Result<f64, CommandError> {
    let mut times = Vec::new();
    for n in 0..SINGLE_REQUESTS {
        let start = clock.now();
        request(n).await?;
        times.push(clock.now().since(start).0);
    }
    times.sort_unstable();
    Ok(times[times.len() / 2] as f64 / 1e3)
}

/// Number of sequential requests in a latency measurement.
const SINGLE_REQUESTS: u32 = 21;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
