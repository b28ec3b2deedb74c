//! Parses the records that PBS prints for jobs (`qstat -f`) and for nodes (`pbsnodes`).

use std::collections::BTreeSet;

use muster_proto::text::quantity::parse_span;
use muster_proto::{Resources, Span};

/// The resources that a job has on one host.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct HostAllocation {
    /// The sum of the job's chunks. A resource that the chunks do not state is 0.
    pub size: Resources,
    /// The virtual nodes that hold the chunks.
    pub vnodes: BTreeSet<String>,
    pub is_exclusive: bool,
    pub host: String,
    /// The MPI ranks of the chunks. `pbsdsh` starts a process for each rank.
    pub ranks: u32,
    /// The rest of the job's wall time, if that is limited.
    pub time_left: Option<Span>,
}

impl HostAllocation {
    /// Reads the allocation of `job` from the output of `qstat -f`. `host_index` counts the job's
    /// distinct hosts from 0, like `PBS_NODENUM`.
    pub fn parse(printed: &str, job: &str, host_index: usize) -> Option<HostAllocation> {
        // A long value continues on the next line, after a tab.
        let printed = printed.replace("\n\t", "");
        let number = job.split('.').next();
        let record = printed
            .split("Job Id: ")
            .find(|record| record.split(['.', '\n']).next() == number)?;
        // Both attributes have an entry for each chunk: `n1/0*2+n2/0` and `(n1:ncpus=2)+(n2:ncpus=1)`.
        let hosts = attribute(record, "exec_host")?
            .split('+')
            .filter_map(|chunk| chunk.split_once('/'));
        let mut chunks = attribute(record, "exec_vnode")
            .unwrap_or_default()
            .split(")+(");
        let mut seen = BTreeSet::new();
        let (own, _) = hosts
            .clone()
            .filter(|(host, _)| seen.insert(*host))
            .nth(host_index)?;
        let place = attribute(record, "Resource_List.place").unwrap_or_default();
        let time = |name| parse_span(attribute(record, name)?).ok();
        let mut allocation = HostAllocation {
            time_left: time("Resource_List.walltime")
                .map(|limit| limit - time("resources_used.walltime").unwrap_or_default()),
            is_exclusive: place.split(':').any(|part| part.starts_with("excl")),
            host: own.to_owned(),
            ..HostAllocation::default()
        };
        let mut ranks = chunk_ranks(record);
        for (host, slots) in hosts {
            let chunk = chunks.next().unwrap_or_default().trim_matches(['(', ')']);
            let ranks = ranks.next().unwrap_or(1);
            if host == own {
                allocation.ranks = allocation.ranks.saturating_add(ranks);
                allocation.add_chunk(slots, chunk);
            }
        }
        Some(allocation)
    }

    /// Adds the rest of each virtual node that no other job may use. `printed` is the output of
    /// `pbsnodes`. The job's memory stays as requested, because PBS enforces it as a limit.
    pub fn add_exclusive_nodes(&mut self, printed: &str) {
        let is_own = |record: &&str| {
            record
                .split_whitespace()
                .next()
                .is_some_and(|name| self.vnodes.contains(name))
                && (self.is_exclusive
                    || attribute(record, "state")
                        .is_some_and(|state| state.contains("job-exclusive")))
        };
        let sizes = printed.split("\n\n").filter(is_own).map(node_size);
        let whole = sizes.fold(Resources::default(), |sum, size| sum.plus(&size));
        self.size.cores_milli = self.size.cores_milli.max(whole.cores_milli);
        self.size.gpus = self.size.gpus.max(whole.gpus);
        if self.size.memory_bytes == 0 {
            self.size.memory_bytes = whole.memory_bytes;
        }
    }

    fn add_chunk(&mut self, slots: &str, chunk: &str) {
        if chunk.is_empty() {
            // Torque has no `exec_vnode`.
            let cores = slots.split_once('*').map_or("1", |(_, cores)| cores);
            self.size = self
                .size
                .plus(&read_size(|name| (name == "ncpus").then_some(cores)));
            return;
        }
        for part in chunk.split('+') {
            self.vnodes
                .extend(part.split(':').next().map(str::to_owned));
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
    record
        .lines()
        .find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(" = "))
}

/// Returns a resource of a chunk such as `2:ncpus=4:mem=1gb`.
pub(super) fn chunk_value<'a>(chunk: &'a str, name: &str) -> Option<&'a str> {
    chunk
        .split(':')
        .find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
}

/// Returns the `mpiprocs` of each chunk of a job.
fn chunk_ranks(record: &str) -> impl Iterator<Item = u32> {
    let statement = attribute(record, "Resource_List.select").unwrap_or_default();
    statement.split('+').flat_map(|chunks| {
        let ranks = chunk_value(chunks, "mpiprocs").and_then(|ranks| ranks.parse().ok());
        let count = chunks
            .split(':')
            .next()
            .and_then(|count| count.parse().ok());
        std::iter::repeat_n(ranks.unwrap_or(1), count.unwrap_or(1))
    })
}

fn read_size<'a>(value_of: impl Fn(&str) -> Option<&'a str>) -> Resources {
    let count = |name| {
        value_of(name)
            .and_then(|text| text.parse::<u32>().ok())
            .unwrap_or(0)
    };
    Resources {
        cores_milli: count("ncpus").saturating_mul(1_000),
        gpus: count("ngpus"),
        memory_bytes: value_of("mem").and_then(parse_bytes).unwrap_or(0),
        disk_bytes: 0,
    }
}

fn parse_bytes(text: &str) -> Option<u64> {
    let unit = text.trim_start_matches(|letter: char| letter.is_ascii_digit());
    let power = ["b", "kb", "mb", "gb", "tb"]
        .iter()
        .position(|known| unit.eq_ignore_ascii_case(known))?;
    text.strip_suffix(unit)?
        .parse::<u64>()
        .ok()?
        .checked_mul(1 << (10 * power))
}
