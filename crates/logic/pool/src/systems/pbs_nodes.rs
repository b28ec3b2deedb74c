//! Counts nodes and cores for PBS: how many the user's options request, how large the cluster's
//! nodes are, and how many nodes a job was allocated.
//!
//! PBS requests resources in chunks, each of which is placed on one host.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::Resources;

use super::CommandLine;
use super::pbs_record::{attribute, chunk_value, node_size};
use crate::{BatchSystem, Definition, Pool};

/// The chunks requested by a statement such as `select=2:ncpus=4+1:ncpus=8` or `nodes=3:ppn=4`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Chunks {
    pub count: u32,
    /// The smallest number of cores in a chunk, if all chunks state a number.
    pub cores: Option<u32>,
    /// The smallest number of GPUs in a chunk, if all chunks state a number.
    pub gpus: Option<u32>,
}

impl Chunks {
    fn parse(statement: &str) -> Chunks {
        let count = |chunk: &str| chunk.split(':').next()?.parse::<u32>().ok();
        let amount = |chunk: &str, names: [&str; 2]| {
            names.iter().find_map(|name| chunk_value(chunk, name))?.parse::<u32>().ok()
        };
        let chunks = || statement.trim_matches(['"', '\'']).split('+');
        Chunks {
            count: (chunks().map(|chunk| count(chunk).unwrap_or(1))).fold(0, u32::saturating_add),
            cores: chunks().map(|chunk| amount(chunk, ["ncpus", "ppn"])).min().flatten(),
            gpus: chunks().map(|chunk| amount(chunk, ["ngpus", "gpus"])).min().flatten(),
        }
    }
}

impl Definition {
    /// Returns the number of nodes that the PBS options request, if it is more than one.
    pub fn nodes_in_options(&self) -> Option<u32> {
        let place = self.pbs_resource("place=").unwrap_or_default();
        // `place=pack` puts all chunks on one host.
        let is_packed = place.split(':').any(|part| part == "pack");
        Some(self.requested_chunks()?.count).filter(|count| *count > 1 && !is_packed)
    }

    /// Returns the command that lists node sizes, if the pool requests whole nodes and must tell
    /// PBS their size.
    pub fn node_size_command(&self) -> Option<CommandLine> {
        (self.system == BatchSystem::Pbs
            && self.has_whole_nodes()
            && self.requested_chunks().is_none())
        .then(|| CommandLine::new(["pbsnodes", "-a"]))
    }

    /// Parses the output of `node_size_command`. Returns the minimum cores and the minimum memory
    /// over all nodes.
    pub fn smallest_node(stdout: &str) -> Option<Resources> {
        // Skip empty nodes, because the parent of several virtual nodes has no resources itself.
        let sizes = stdout.split("\n\n").map(node_size);
        let sizes =
            Vec::from_iter(sizes.filter(|size| size.cores_milli > 0 && size.memory_bytes > 0));
        Some(Resources {
            cores_milli: sizes.iter().map(|size| size.cores_milli).min()?,
            memory_bytes: sizes.iter().map(|size| size.memory_bytes).min()?,
            ..Resources::default()
        })
    }

    /// Returns the submit options for a job of `nodes` nodes. A PBS request for chunks keeps the size
    /// of a chunk, and each chunk gets its own node.
    pub(crate) fn options_for_nodes(&self, nodes: u32) -> Vec<String> {
        let rewrite = |resource: &str| {
            let Some((name, value)) = resource.split_once('=') else {
                return resource.to_owned();
            };
            let parts = value.trim_matches(['"', '\'']).split(':');
            let (first, rest): (String, Vec<&str>) = match name.trim_start_matches("-l").trim() {
                "select" | "nodes" => {
                    (nodes.to_string(), parts.filter(|part| part.parse::<u32>().is_err()).collect())
                }
                "place" => {
                    let is_kept =
                        |part: &&str| !["free", "pack", "scatter", "vscatter"].contains(part);
                    ("scatter".to_owned(), parts.filter(is_kept).collect())
                }
                _ => return resource.to_owned(),
            };
            format!("{name}={}", [vec![first.as_str()], rest].concat().join(":"))
        };
        let mut options = self.options.clone();
        for (index, option) in options.iter_mut().enumerate() {
            let is_list = option.starts_with("-l") || index > 0 && self.options[index - 1] == "-l";
            if is_list && self.system == BatchSystem::Pbs {
                *option = Vec::from_iter(option.split(',').map(rewrite)).join(",");
            }
        }
        options
    }

    /// Checks that the options leave room for a job of several equal nodes.
    pub(crate) fn check_options_for_nodes(&self) -> Result<(), String> {
        let chunks = self.pbs_resource("select=").or_else(|| self.pbs_resource("nodes="));
        let is_for_whole_job =
            super::pbs::CHUNK_RESOURCES.split(' ').any(|name| self.pbs_resource(name).is_some());
        if is_for_whole_job || chunks.is_some_and(|chunks| chunks.contains('+')) {
            return Err("tasks span nodes, so its options must describe one node, as in \
                `-l select=1:ncpus=4:mpiprocs=4`"
                .to_owned());
        }
        Ok(())
    }

    /// Returns the chunks that the options ask for.
    pub(super) fn requested_chunks(&self) -> Option<Chunks> {
        let statement = (self.pbs_resource("select=")).or_else(|| self.pbs_resource("nodes="));
        statement.map(Chunks::parse)
    }

    /// Returns the last value of the `-l` resource `name`, which must include the trailing `=`.
    pub(super) fn pbs_resource(&self, name: &str) -> Option<&str> {
        let resources = self.option_values(&["-l"]).flat_map(|list| list.split(','));
        let values = resources.filter_map(|resource| resource.trim().strip_prefix(name));
        values.last().filter(|_| self.system == BatchSystem::Pbs)
    }
}

impl Pool {
    /// Sets a warning if a job has more nodes than workers. This happens when a site's defaults or
    /// hooks change the request. `stdout` is the output of `qstat -f`.
    pub fn warn_of_unused_nodes(&mut self, definition: &Definition, stdout: &str) {
        if definition.system != BatchSystem::Pbs {
            return;
        }
        let workers = definition.workers_per_job();
        for (name, nodes) in listed_nodes(stdout) {
            let is_owned = |number| self.jobs.get(&number).is_some_and(|job| job.owned_nodes > 0);
            if definition.job_number(&name).is_some_and(|number| !is_owned(number))
                && nodes > workers
            {
                self.unused_nodes = format!(
                    "job {name} has {nodes} nodes and workers on {workers}; remove the pool, and add \
                     it with --nodes {nodes}"
                );
            }
        }
    }
}

/// Parses `qstat -f` output into a map from each running job's name to its number of hosts.
fn listed_nodes(stdout: &str) -> BTreeMap<String, u32> {
    // Join wrapped lines: a long value continues on the next line after a tab.
    let stdout = stdout.replace("\n\t", "");
    let job = |text: &str| {
        // For example, `n1/0*2+n1/1+n2/0` is three chunks on two hosts.
        let chunks = attribute(text, "exec_host")?.split('+');
        let hosts = BTreeSet::from_iter(chunks.filter_map(|chunk| chunk.split('/').next()));
        let name = attribute(text, "Job_Name")?.to_owned();
        Some((name, u32::try_from(hosts.len()).ok()?))
    };
    stdout.split("Job Id:").filter_map(job).collect()
}
