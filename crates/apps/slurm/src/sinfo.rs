//! `sinfo`: shows the workers and sites of the master as the nodes of one partition.

use anyhow::Result;
use clap::Parser;
use muster_proto::wire::LinkStatus;
use serde_json::{Value, json};

use crate::CLUSTER;
use crate::project::with_client;
use crate::table::{Field, TableFormat, lettered, print};

/// Show a Muster master's workers and sites
#[derive(Parser, Debug)]
pub struct Args {
    /// The name of the partition
    #[arg(short = 'p', long, default_value = CLUSTER)]
    partition: String,
    /// Ignored, because no partition is hidden
    #[arg(short = 'a', long = "all")]
    _all: bool,
    /// Ignored, because there is only one cluster
    #[arg(short = 'M', long = "clusters", alias = "cluster")]
    _clusters: Option<String>,
    /// Print no heading
    #[arg(short = 'h', long)]
    noheader: bool,
    /// Fields as a pattern, such as "%P %c"
    #[arg(short = 'o', long)]
    format: Option<String>,
    /// Also print the cores
    #[arg(short = 'l', long)]
    long: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Fields by name, such as Partition,CPUs
    #[arg(short = 'O', long = "Format")]
    names: Option<String>,
    /// Print one line per worker and site
    #[arg(short = 'N', long = "Node")]
    by_node: bool,
}

/// A table row, which describes one node or all nodes.
struct Row {
    partition: String,
    nodes: Vec<LinkStatus>,
}

pub async fn sinfo(args: Args) -> Result<u8> {
    let default_format = match (args.by_node, args.long) {
        (true, true) => "%20N %.6D %9P %.11T %C",
        (true, false) => "%20N %.6D %9P %6t",
        (false, true) => "%9P %.5a %.10l %.6D %.11T %.15C %N",
        (false, false) => "%9P %.5a %.10l %.6D %.6t %N",
    };
    let layout = match &args.names {
        Some(names) => TableFormat::of_names(names, FIELDS)?,
        None => TableFormat::of_pattern(args.format.as_deref().unwrap_or(default_format), FIELDS)?,
    };
    let mut nodes = with_client(async |client| Ok(client.status().await?.links)).await?;
    // Keep only the master's connections to workers and foremen.
    nodes.retain(|link| link.is_below);
    let groups = if args.by_node || args.json {
        nodes.into_iter().map(|node| vec![node]).collect()
    } else {
        vec![nodes]
    };
    let rows = groups.into_iter().map(|nodes| Row { partition: args.partition.clone(), nodes });
    if args.json {
        let nodes: Value = rows.map(|row| json!({ "name": row.names(), "state": row.state().0, "cpus": row.cores().1, "partitions": [row.partition] })).collect();
        return print(&format!("{:#}\n", json!({ "errors": [], "nodes": nodes })));
    }
    let heading = (!args.noheader).then(|| layout.heading());
    print(&heading.into_iter().chain(rows.map(|row| layout.row(&row))).collect::<String>())
}

impl Row {
    /// Returns the numbers of busy cores and of all cores.
    fn cores(&self) -> (u64, u64) {
        let sum = |field: fn(&LinkStatus) -> u32| self.nodes.iter().map(field).map(u64::from).sum();
        (sum(|node| node.leased.min(node.slots)), sum(|node| node.slots))
    }

    /// Returns the Slurm node state and its abbreviation.
    fn state(&self) -> (&'static str, &'static str) {
        match self.cores() {
            (_, 0) => ("n/a", "n/a"),
            (0, _) => ("idle", "idle"),
            (busy, total) if busy < total => ("mixed", "mix"),
            _ => ("allocated", "alloc"),
        }
    }

    fn names(&self) -> String {
        self.nodes.iter().map(|node| node.peer.name.as_str()).collect::<Vec<_>>().join(",")
    }
}

/// The fields of `sinfo`. Memory, GPUs and features are placeholders, because a master's status
/// does not include them.
#[rustfmt::skip]
const FIELDS: &[Field<Row>] = &[
    // Letter for `--format`, name for `--Format`, heading, and value.
    lettered('P', "Partition", "PARTITION", |row| format!("{}*", row.partition)),
    lettered('R', "PartitionName", "PARTITION", |row| row.partition.clone()),
    lettered('a', "Available", "AVAIL", |_| "up".to_owned()),
    lettered('l', "Time", "TIMELIMIT", |_| "infinite".to_owned()),
    lettered('p', "PriorityTier", "PRIO_TIER", |_| "1".to_owned()),
    lettered('D', "Nodes", "NODES", |row| row.nodes.len().to_string()),
    lettered('N', "NodeList", "NODELIST", Row::names),
    lettered('n', "NodeHost", "HOSTNAMES", Row::names),
    lettered('T', "StateLong", "STATE", |row| row.state().0.to_owned()),
    lettered('t', "StateCompact", "STATE", |row| row.state().1.to_owned()),
    lettered('c', "CPUs", "CPUS", |row| row.nodes.iter().map(|node| node.slots).min().unwrap_or(0).to_string()),
    lettered('C', "CPUsState", "CPUS(A/I/O/T)", |row| { let (used, all) = row.cores(); format!("{used}/{}/0/{all}", all - used) }),
    lettered('m', "Memory", "MEMORY", |_| "0".to_owned()),
    lettered('G', "Gres", "GRES", |_| "(null)".to_owned()),
    lettered('f', "Features", "AVAIL_FEATURES", |_| "(null)".to_owned()),
    lettered('E', "Reason", "REASON", |_| "none".to_owned()),
];
