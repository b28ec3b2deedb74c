//! `muster bench transfer`: measures transfers between two content stores and compares them with
//! baselines.
//!
//! As in production, each end has its own thread and content store, and uses mutual TLS and digest
//! verification. The baselines are:
//!
//! - a bare QUIC connection;
//! - TCP with TLS;
//! - the local copy that processes on one host use instead of a connection;
//! - the file work alone: reading, hashing and writing.

use std::path::PathBuf;

use clap::Args;
use muster_node::runtime::SystemError;
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_proto::text::quantity::parse_bytes;
use muster_session::FileError;
use muster_session::scratch::{Cleanup, command_scratch};
use muster_transfer::netbench::{self, BenchError, Measurement, NetworkConditions};
use serde::Serialize;

use super::median;

/// Options of `bench transfer`.
#[derive(Args, Debug)]
pub struct TransferArgs {
    /// Size of each file
    #[arg(long, value_name = "SIZE", default_value = "512MiB", value_parser = parse_bytes)]
    bytes: u64,
    /// Number of files
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    files: u32,
    /// Number of rounds; the result is the median
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Simulated one-way delay of packets in milliseconds
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(0..=10_000))]
    delay: Option<u64>,
    /// Simulated packet loss in percent
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    loss: Option<f64>,
    /// Simulated bandwidth in megabits per second
    #[arg(long, value_name = "MBIT", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    rate: Option<u64>,
    /// Length of the simulated bottleneck queue in milliseconds; packets are dropped when it is
    /// full
    #[arg(long, value_name = "MS", default_value_t = 100, requires = "rate", value_parser = clap::value_parser!(u64).range(0..=10_000))]
    queue: u64,
    /// Maximum packet size of the simulated network in bytes, for example 1500 [default: 6500, as
    /// within one host]
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u16).range(1_280..))]
    mtu: Option<u16>,
    /// Directory for the two stores, for example on a RAM disk [default: in your state directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The results, with the JSON schema `muster.bench.transfer/1`.
#[derive(Debug, Serialize)]
struct TransferResults {
    schema: &'static str,
    files: u32,
    bytes: u64,
    /// The complete transfer from one content store to the other.
    contents: Speed,
    /// A bare QUIC connection, without content stores.
    bare: Speed,
    /// The store-to-store speed divided by the bare connection's speed, median of the rounds.
    ratio: f64,
    /// Reading, hashing and writing without a connection; absent with a simulated network.
    alone: Option<Speed>,
    /// The CPU time of the complete transfer relative to its parts, `contents / (bare + alone)`, as
    /// the median of the rounds. 1.0 means no overhead. Absent with a simulated network.
    of_parts: Option<f64>,
    /// From store to store by a local copy; absent with a simulated network.
    one_host: Option<Speed>,
    /// TCP with TLS 1.3; absent with a simulated network.
    tcp_tls: Option<Speed>,
    /// The speed relative to the simulated bandwidth.
    of_rate: Option<f64>,
    /// Fraction of the sent bytes that the simulated queue dropped.
    dropped: Option<f64>,
    /// Size of the largest delivered packet, excluding IP and UDP headers.
    packet_bytes: u16,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Speed {
    seconds: f64,
    bytes_per_s: f64,
    /// Throughput during the second half of the transfer.
    second_half_bytes_per_s: f64,
    /// CPU seconds per 10^9 bytes, for both endpoints and the network path.
    processor_s_per_gb: f64,
}

/// Runs the benchmark and prints the results.
pub fn run(args: &TransferArgs) -> Result<(), CommandError> {
    let results = measure(args)?;
    if args.json {
        println!("{}", serde_json::json!(results));
    } else {
        print(&results);
    }
    Ok(())
}

fn measure(args: &TransferArgs) -> Result<TransferResults, CommandError> {
    // Use the same allocator settings as a daemon.
    muster_host::memory::return_large_buffers();
    let conditions = args.conditions();
    let lengths = vec![args.bytes; args.files as usize];
    let bytes = args.bytes * u64::from(args.files);
    let scratch = command_scratch(Cleanup::Remove)?;
    let base = args.dir.as_deref().unwrap_or(scratch.path());
    let mut store_to_store = Vec::new();
    let mut bare = Vec::new();
    let mut without_network = Vec::new();
    let mut one_host = Vec::new();
    let mut tcp = Vec::new();
    for _ in 0..args.rounds {
        let new_temp_dir =
            || tempfile::tempdir_in(base).map_err(|error| FileError::new(base, error));
        store_to_store.push(
            netbench::measure_transfer(new_temp_dir()?.path(), conditions, &lengths)
                .map_err(to_system_error)?,
        );
        bare.push(netbench::measure_quic(conditions, bytes).map_err(to_system_error)?);
        if conditions.is_none() {
            without_network.push(
                netbench::measure_copy(new_temp_dir()?.path(), &lengths)
                    .map_err(to_system_error)?,
            );
            one_host.push(
                netbench::measure_host_share(new_temp_dir()?.path(), &lengths)
                    .map_err(to_system_error)?,
            );
            tcp.push(netbench::measure_tls(bytes).map_err(to_system_error)?);
        }
    }
    let ratios = store_to_store.iter().zip(&bare);
    let ratios = ratios.map(|(store_to_store, bare)| bare.seconds / store_to_store.seconds);
    let parts = bare.iter().zip(&without_network).zip(&store_to_store);
    let cpu_ratios = parts.map(|((bare, without_network), store_to_store)| {
        store_to_store.cpu_seconds / (bare.cpu_seconds + without_network.cpu_seconds)
    });
    let cpu_ratios: Vec<f64> = cpu_ratios.collect();
    let dropped =
        args.rate.map(|_| median(store_to_store.iter().map(|round| round.dropped).collect()));
    let packet_bytes = store_to_store.iter().map(|round| round.packet_bytes).max().unwrap_or(0);
    let store_to_store = speed(&store_to_store, bytes);
    Ok(TransferResults {
        schema: "muster.bench.transfer/1",
        files: args.files,
        dropped,
        packet_bytes,
        bytes,
        contents: store_to_store,
        bare: speed(&bare, bytes),
        ratio: median(ratios.collect()),
        alone: (!without_network.is_empty()).then(|| speed(&without_network, bytes)),
        of_parts: (!cpu_ratios.is_empty()).then(|| median(cpu_ratios)),
        one_host: (!one_host.is_empty()).then(|| speed(&one_host, bytes)),
        tcp_tls: (!tcp.is_empty()).then(|| speed(&tcp, bytes)),
        // 1 Mbit/s is 125 000 bytes per second.
        of_rate: args.rate.map(|mbit| store_to_store.bytes_per_s / (mbit as f64 * 125_000.0)),
    })
}

impl TransferArgs {
    /// Returns the simulated network, if an option asks for one.
    fn conditions(&self) -> Option<NetworkConditions> {
        if self.delay.is_none() && self.loss.is_none() && self.rate.is_none() && self.mtu.is_none()
        {
            return None;
        }
        Some(NetworkConditions {
            delay: Span::millis(self.delay.unwrap_or(0)),
            lost_permille: (self.loss.unwrap_or(0.0) * 10.0).round() as u32,
            bytes_per_s: self.rate.map(|mbit| mbit * 125_000),
            queue_time: Span::millis(self.queue),
            mtu: self.mtu,
            ..NetworkConditions::GOOD
        })
    }
}

fn parse_percent(text: &str) -> Result<f64, String> {
    let percent = text.trim_end_matches('%').parse().ok();
    percent
        .filter(|percent| (0.0..=100.0).contains(percent))
        .ok_or_else(|| "a percentage is a number from 0 to 100, in steps of 0.1".to_owned())
}

fn speed(measurements: &[Measurement], bytes: u64) -> Speed {
    let seconds = median(measurements.iter().map(|round| round.seconds).collect());
    let cpu_seconds = median(measurements.iter().map(|round| round.cpu_seconds).collect());
    Speed {
        seconds,
        bytes_per_s: bytes as f64 / seconds,
        second_half_bytes_per_s: bytes as f64
            / 2.0
            / median(measurements.iter().map(|round| round.second_half_seconds).collect()),
        processor_s_per_gb: cpu_seconds * 1e9 / bytes.max(1) as f64,
    }
}

fn print(results: &TransferResults) {
    let print_speed = |name: &str, speed: Speed| {
        let megabytes = speed.bytes_per_s / 1e6;
        let cpu_s_per_gb = speed.processor_s_per_gb;
        println!("{name:<22} {megabytes:>8.1} MB/s {cpu_s_per_gb:>6.2} CPU s/GB");
    };
    print_speed("store to store", results.contents);
    let second_half = results.contents.second_half_bytes_per_s / 1e6;
    println!(
        "{:<22} {second_half:>8.1} MB/s, packets of {} bytes",
        "its second half", results.packet_bytes
    );
    if let Some(one_host) = results.one_host {
        print_speed("the same on one host", one_host);
    }
    print_speed("bare connection", results.bare);
    if let Some(alone) = results.alone {
        print_speed("read, hashed, written", alone);
    }
    if let Some(tcp) = results.tcp_tls {
        print_speed("TCP with TLS", tcp);
    }
    println!("store to store is {:.2} of the bare connection", results.ratio);
    if let Some(of_parts) = results.of_parts {
        println!(
            "and takes {of_parts:.2} of the CPU time of the bare connection plus reading, \
             hashing and writing"
        );
    }
    if let Some(of_rate) = results.of_rate {
        println!("and {:.0} % of what the path carries", of_rate * 100.0);
    }
    if let Some(dropped) = results.dropped {
        println!("the queue has dropped {:.1} % of the packets", dropped * 100.0);
    }
}

fn to_system_error(error: BenchError) -> SystemError {
    SystemError(std::io::Error::other(error))
}
