//! Parses the records that PBS prints for jobs (`qstat -f`) and for nodes (`pbsnodes`).
//!
//! PBS allocates resources in chunks. Each chunk lies on one host, but may span several of that
//! host's virtual nodes.

use std::collections::BTreeSet;

use muster_proto::text::quantity::parse_span;
use muster_proto::{Resources, Span};

/// The resources that a job has on one host.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct HostAllocation {
    /// The total of the job's chunks on this host. A resource that no chunk specifies is 0.
    pub size: Resources,
    /// The virtual nodes that hold the chunks.
    pub vnodes: BTreeSet<String>,
    pub is_exclusive: bool,
    pub host: String,
    /// Number of MPI ranks on this host. `pbsdsh` starts one process per rank.
    pub ranks: u32,
    /// The job's remaining wall time, if it has a limit.
    pub time_left: Option<Span>,
}

impl HostAllocation {
    /// Reads the allocation of `job` from the output of `qstat -f`. `host_index` counts the job's
    /// distinct hosts from 0, like `PBS_NODENUM`.
    pub fn parse(stdout: &str, job: &str, host_index: usize) -> Option<HostAllocation> {
        // Join wrapped lines: a long value continues on the next line after a tab.
        let stdout = stdout.replace("\n\t", "");
        let number = job.split('.').next();
        let record =
            stdout.split("Job Id: ").find(|record| record.split(['.', '\n']).next() == number)?;
        // `exec_host` and `exec_vnode` both have one entry for each chunk, for example
        // `n1/0*2+n2/0` and `(n1:ncpus=2)+(n2:ncpus=1)`.
        let hosts =
            attribute(record, "exec_host")?.split('+').filter_map(|chunk| chunk.split_once('/'));
        let mut chunks = attribute(record, "exec_vnode").unwrap_or_default().split(")+(");
        let mut seen = BTreeSet::new();
        let (this_host, _) =
            hosts.clone().filter(|(host, _)| seen.insert(*host)).nth(host_index)?;
        let placement = attribute(record, "Resource_List.place").unwrap_or_default();
        let time = |name| parse_span(attribute(record, name)?).ok();
        let mut allocation = HostAllocation {
            time_left: time("Resource_List.walltime")
                .map(|limit| limit - time("resources_used.walltime").unwrap_or_default()),
            is_exclusive: placement.split(':').any(|part| part.starts_with("excl")),
            host: this_host.to_owned(),
            ..HostAllocation::default()
        };
        let mut ranks_per_chunk = chunk_ranks(record);
        for (host, slots) in hosts {
            let chunk = chunks.next().unwrap_or_default().trim_matches(['(', ')']);
            let ranks = ranks_per_chunk.next().unwrap_or(1);
            if host == this_host {
                allocation.ranks = allocation.ranks.saturating_add(ranks);
                allocation.add_chunk(slots, chunk);
            }
        }
        Some(allocation)
    }

    /// Grows the allocation to the full size of the virtual nodes that the job holds exclusively.
    /// `stdout` is the output of `pbsnodes`. Requested memory is left unchanged, because PBS
    /// enforces it as a limit.
    pub fn add_exclusive_nodes(&mut self, stdout: &str) {
        let is_held_exclusively = |record: &&str| {
            record.split_whitespace().next().is_some_and(|name| self.vnodes.contains(name))
                && (self.is_exclusive
                    || attribute(record, "state")
                        .is_some_and(|state| state.contains("job-exclusive")))
        };
        let sizes = stdout.split("\n\n").filter(is_held_exclusively).map(node_size);
        let total = sizes.fold(Resources::default(), |sum, size| sum.plus(&size));
        self.size.cores_milli = self.size.cores_milli.max(total.cores_milli);
        self.size.gpus = self.size.gpus.max(total.gpus);
        if self.size.memory_bytes == 0 {
            self.size.memory_bytes = total.memory_bytes;
        }
    }

    /// Adds one chunk's resources. `slots` comes from `exec_host`, for example `0*2`, and `chunk`
    /// from `exec_vnode`, for example `n1:ncpus=2`.
    fn add_chunk(&mut self, slots: &str, chunk: &str) {
        if chunk.is_empty() {
            // Torque has no `exec_vnode`, so take the core count from `exec_host`.
            let cores = slots.split_once('*').map_or("1", |(_, cores)| cores);
            self.size = self.size.plus(&read_size(|name| (name == "ncpus").then_some(cores)));
            return;
        }
        for part in chunk.split('+') {
            self.vnodes.extend(part.split(':').next().map(str::to_owned));
            self.size = self.size.plus(&read_size(|name| chunk_value(part, name)));
        }
    }
}

/// Returns the resources in a node's record.
pub(super) fn node_size(record: &str) -> Resources {
    read_size(|name| attribute(record, &format!("resources_available.{name}")))
}

/// Returns the value of a line `NAME = VALUE`.
pub(super) fn attribute<'a>(record: &'a str, name: &str) -> Option<&'a str> {
    record.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(" = "))
}

/// Returns the value of the resource `name` in a chunk such as `2:ncpus=4:mem=1gb`.
pub(super) fn chunk_value<'a>(chunk: &'a str, name: &str) -> Option<&'a str> {
    chunk.split(':').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
}

/// Returns the `mpiprocs` of each chunk of a job.
fn chunk_ranks(record: &str) -> impl Iterator<Item = u32> {
    let statement = attribute(record, "Resource_List.select").unwrap_or_default();
    statement.split('+').flat_map(|chunks| {
        let ranks = chunk_value(chunks, "mpiprocs").and_then(|ranks| ranks.parse().ok());
        let count = chunks.split(':').next().and_then(|count| count.parse().ok());
        std::iter::repeat_n(ranks.unwrap_or(1), count.unwrap_or(1))
    })
}

fn read_size<'a>(value_of: impl Fn(&str) -> Option<&'a str>) -> Resources {
    let count = |name| value_of(name).and_then(|text| text.parse::<u32>().ok()).unwrap_or(0);
    Resources {
        cores_milli: count("ncpus").saturating_mul(1_000),
        gpus: count("ngpus"),
        memory_bytes: value_of("mem").and_then(parse_bytes).unwrap_or(0),
        disk_bytes: 0,
    }
}

fn parse_bytes(text: &str) -> Option<u64> {
    let unit = text.trim_start_matches(|letter: char| letter.is_ascii_digit());
    let power =
        ["b", "kb", "mb", "gb", "tb"].iter().position(|known| unit.eq_ignore_ascii_case(known))?;
    text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}
