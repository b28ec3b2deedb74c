//! Interprets the **submit options**: the arguments after `--` that a pool passes on to the batch
//! system's submit command, such as `sbatch` or `qsub`.

use super::JobShape;
use crate::{BatchSystem, Definition};

impl Definition {
    /// Checks whether workers would offer more cores or GPUs than their batch jobs get, and returns
    /// the pool option at fault. For example, with `--cores 8 -- -c4` a worker would offer 8 cores
    /// in a job with 4, so the result is `--cores`.
    pub fn oversized_option(&self) -> Option<&'static str> {
        let user_shape = self.system.job_shape(self);
        // PBS chunks without a GPU count request zero GPUs.
        let gpus = user_shape.gpus.or(self.requested_chunks().map(|_| 0));
        if user_shape.fixes_cores
            && user_shape
                .cores
                .is_some_and(|cores| self.cores_milli > Some(cores.saturating_mul(1_000)))
        {
            Some("--cores")
        } else {
            (gpus.is_some() && self.gpus > gpus).then_some("--gpus")
        }
    }

    /// Returns which of a job's resources are fixed, so that the pool cannot fit them to the tasks.
    pub(crate) fn job_shape(&self) -> JobShape {
        let mut shape = self.system.job_shape(self);
        shape.fixes_cores |= self.has_whole_nodes();
        shape.fixes_memory |= self.no_memory || self.has_whole_nodes();
        shape
    }

    /// Rejects submit options that conflict with the pool's settings or would make it lose track of
    /// its jobs.
    pub fn check_options(&self) -> Result<(), String> {
        for (names, reason) in self.system.refused_options() {
            if let Some(name) = names
                .iter()
                .find(|name| self.has_option(&[name]) || self.has_abbreviated_option(name))
            {
                return Err(format!("a pool cannot pass on {name}: {reason}"));
            }
        }
        if let (Some(nodes), Some(chunks)) = (self.nodes, self.requested_chunks())
            && nodes != chunks.count
        {
            return Err(format!(
                "--nodes is {nodes}, but the options for qsub ask for {}: use only one of them",
                chunks.count
            ));
        }
        if self.no_memory && matches!(self.system, BatchSystem::Kubernetes(_)) {
            return Err("a pod always requests memory: omit --no-memory".to_owned());
        }
        self.check_slurm_options()
    }

    /// Returns whether the pool's jobs request whole nodes instead of a number of cores.
    pub(crate) fn has_whole_nodes(&self) -> bool {
        // `has_nodes_of_options` means that the node count comes from the submit options, which
        // then specify the cores too.
        let has_cores = self.cores_milli.is_some()
            || self.has_nodes_of_options
            || self.pbs_resource("ncpus=").is_some()
            || self.requested_chunks().is_some_and(|chunks| chunks.cores.is_some());
        self.nodes.is_some() && !has_cores
    }

    /// Returns whether the Slurm option `name` is abbreviated (`--arr` for `--array`) or combined
    /// with other short flags (`-Ha` for `-a`).
    fn has_abbreviated_option(&self, name: &str) -> bool {
        let is_match = |arg: &String| {
            if arg.starts_with("--") {
                let prefix = arg.split('=').next().unwrap_or_default();
                prefix.len() > "--".len() && name.starts_with(prefix)
            } else {
                // Skip leading short flags that take no value, such as the `H` in `-Ha`.
                let flags = arg.strip_prefix('-').unwrap_or_default();
                flags.trim_start_matches(['H', 'O', 's', 'v']).starts_with(&name[1..])
            }
        };
        self.system == BatchSystem::Slurm && self.options.iter().any(is_match)
    }

    fn check_slurm_options(&self) -> Result<(), String> {
        if self.system != BatchSystem::Slurm {
            return Ok(());
        }
        if self
            .option_values(&["-N", "--nodes"])
            .any(|nodes| self.nodes.is_some() || !matches!(nodes, "1" | "1-1"))
        {
            return Err("only one node of such a job would get a worker: put --nodes before `--`"
                .to_owned());
        }
        if super::slurm::given_clusters(self).contains(&"all") {
            return Err(
                "name the clusters instead of `all`, so that the pool finds its jobs".to_owned()
            );
        }
        Ok(())
    }

    /// Returns the job name in the submit options. A job of the pool may be listed
    /// under this name instead of the pool's.
    pub(crate) fn given_job_name(&self) -> Option<&str> {
        let names = self.system.name_options();
        self.option_values(names).last()
    }

    /// Returns whether any `-l` resource list contains one of `keywords`.
    pub(super) fn lists_resource(&self, keywords: &[&str]) -> bool {
        self.option_values(&["-l"])
            .any(|list| keywords.iter().any(|keyword| list.to_lowercase().contains(keyword)))
    }

    /// Returns the variables that `qsub -v NAME=VALUE,NAME` exports.
    pub(super) fn qsub_variables(&self) -> Vec<&str> {
        let entries = self.option_values(&["-v"]).flat_map(|list| list.split(','));
        entries.filter_map(|entry| entry.trim().split('=').next()).collect()
    }

    /// Returns whether the submit options include any of `names`.
    pub(super) fn has_option(&self, names: &[&str]) -> bool {
        self.option_values(names).next().is_some()
    }

    /// Returns the values of these options, written as `--name=V`, `--name V`, `-n V` or, for Slurm
    /// and PBS, `-nV`.
    pub(super) fn option_values<'a>(&'a self, names: &[&str]) -> impl Iterator<Item = &'a str> {
        let allows_joined_value = self.system.has_joined_options();
        self.options.iter().enumerate().filter_map(move |(index, arg)| {
            names.iter().find_map(|name| match arg.strip_prefix(name)? {
                "" => Some(self.options.get(index + 1).map_or("", String::as_str)),
                rest if name.starts_with("--") => rest.strip_prefix('='),
                rest => allows_joined_value.then_some(rest),
            })
        })
    }
}
