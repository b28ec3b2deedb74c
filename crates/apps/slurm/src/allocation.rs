//! An emulated Slurm job that has been given its job number. Provides the job's `SLURM_*` variables
//! and the paths of its standard streams.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::{Context as _, Result};
use muster_proto::os_text::local_path;
use serde::{Deserialize, Serialize};

use crate::CLUSTER;
use crate::host::host_name;
use crate::job::{Element, SbatchJob};
use crate::spool::SpooledJob;

/// The environment variable that passes the allocation to `srun`. Its name does not begin with
/// `SLURM_`, because some workflow systems remove all such variables.
pub const VARIABLE: &str = "MUSTER_SLURM_JOB";

/// A single job, or one element of a job array.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Allocation {
    pub number: u64,
    pub element: Option<Element>,
    pub job: Rc<SbatchJob>,
}

/// Identifies one process of a job step.
#[derive(Clone, Copy, Debug)]
pub struct StepTask {
    pub step: u32,
    pub rank: u32,
}

impl Allocation {
    /// Returns the job number of the array, or the job's own number if it is not in an array.
    ///
    /// Elements have consecutive job numbers. If `--array=5-7` is job 12, the element with index 7
    /// has position 2 and job number 14.
    pub fn array_number(&self) -> u64 {
        self.number.saturating_sub(self.element.map_or(0, |element| element.position))
    }

    /// Returns the job ID, for example `12` for a single job, or `12_7` for index 7 of array 12.
    pub fn id(&self) -> String {
        match self.element {
            Some(element) => format!("{}_{}", self.array_number(), element.index),
            None => self.number.to_string(),
        }
    }

    pub fn files(&self) -> SpooledJob {
        SpooledJob::new(&self.job.spool, self.number)
    }

    /// Returns the environment variables that describe the job on this host.
    pub fn variables(&self) -> Result<BTreeMap<String, String>> {
        let job = &self.job;
        let mut variables = BTreeMap::from([
            (VARIABLE.to_owned(), serde_json::to_string(self)?),
            ("SLURMD_NODENAME".to_owned(), host_name()),
        ]);
        // For example, `set("JOB_ID JOBID", ..)` sets both `SLURM_JOB_ID` and `SLURM_JOBID`.
        let mut set = |names: &str, value: &dyn ToString| {
            variables
                .extend(names.split(' ').map(|name| (format!("SLURM_{name}"), value.to_string())));
        };
        set("JOB_ID JOBID", &self.number);
        set("JOB_NAME", &job.name);
        set("JOB_USER", &job.user);
        set("JOB_UID", &job.uid);
        set("SUBMIT_HOST", &job.submit_host);
        set("CLUSTER_NAME", &CLUSTER);
        set("JOB_NODELIST NODELIST", &host_name());
        set("JOB_NUM_NODES NNODES", &1);
        set("NODEID PROCID LOCALID GTIDS", &0);
        set("JOB_GID", &rustix::process::getegid().as_raw());
        set("CPUS_ON_NODE JOB_CPUS_PER_NODE", &job.cores());
        set("TASKS_PER_NODE", &job.tasks.unwrap_or(1));
        let requested = [
            ("NTASKS NPROCS", job.tasks.unwrap_or(0).into()),
            ("CPUS_PER_TASK", job.cpus_per_task.unwrap_or(0).into()),
            ("GPUS GPUS_ON_NODE", job.gpus.into()),
            ("MEM_PER_NODE", job.memory_mib),
        ];
        requested
            .iter()
            .filter(|(_, amount)| *amount > 0)
            .for_each(|(names, amount)| set(names, amount));
        for label in
            ["partition", "account", "qos"].into_iter().filter(|label| !job.label(label).is_empty())
        {
            set(&format!("JOB_{}", label.to_uppercase()), &job.label(label));
        }
        if let Some(element) = self.element {
            set("ARRAY_JOB_ID", &self.array_number());
            set("ARRAY_TASK_ID", &element.index);
        }
        Ok(variables)
    }

    /// Returns the paths of the script's standard input, output and error.
    pub fn stream_paths(&self) -> [PathBuf; 3] {
        let job = &self.job;
        let default_output =
            if self.element.is_some() { "slurm-%A_%a.out" } else { "slurm-%j.out" };
        let output = job.output.as_deref().unwrap_or(default_output);
        let patterns = [
            job.input.as_deref().unwrap_or("none"),
            output,
            job.error.as_deref().unwrap_or(output),
        ];
        patterns.map(|pattern| local_path(&job.directory).join(self.expand(pattern, None)))
    }

    /// Expands placeholders such as `%j` and `%4a` in a file name.
    pub fn expand(&self, pattern: &str, task: Option<StepTask>) -> PathBuf {
        if pattern == "none" {
            return "/dev/null".into();
        }
        let mut name = String::new();
        let mut rest = pattern;
        while let Some((text, after)) = rest.split_once('%') {
            name += text;
            let mut letters =
                after.trim_start_matches(|letter: char| letter.is_ascii_digit()).chars();
            let width = after[..after.len() - letters.as_str().len()].parse().unwrap_or(0).min(10);
            let value = letters.next().and_then(|letter| self.placeholder(letter, width, task));
            rest = if value.is_some() { letters.as_str() } else { after };
            name += value.as_deref().unwrap_or("%");
        }
        local_path(name + rest)
    }

    /// Returns the value of the placeholder `%letter`. Numbers are zero-padded to `width` digits.
    fn placeholder(&self, letter: char, width: usize, task: Option<StepTask>) -> Option<String> {
        let padded = |number: u64| format!("{number:0width$}");
        Some(match (letter, task) {
            ('J', Some(task)) => format!("{}.{}", padded(self.number), task.step),
            ('j' | 'J', _) => padded(self.number),
            ('A', _) => padded(self.array_number()),
            ('a', _) => padded(self.element.map_or(NO_INDEX, |element| element.index).into()),
            ('t', Some(task)) => padded(task.rank.into()),
            ('t' | 'n', _) => padded(0),
            ('s', _) => task.map_or("batch".to_owned(), |task| padded(task.step.into())),
            ('x', _) => self.job.name.clone(),
            ('u', _) => self.job.user.clone(),
            ('N', _) => host_name(),
            ('%', _) => "%".to_owned(),
            _ => return None,
        })
    }
}

/// Opens an output file, creating its directory if needed. Several writers may share the file.
pub fn open_output(path: &Path, job: &SbatchJob) -> Result<File> {
    let open = || {
        path.parent().map(std::fs::create_dir_all).transpose()?;
        let file = File::options().create(true).append(true).open(path)?;
        if !job.appends && file.metadata()?.is_file() {
            file.set_len(0)?;
        }
        std::io::Result::Ok(file)
    };
    open().with_context(|| format!("cannot write {}", path.display()))
}

/// The value that Slurm substitutes for `%a` in a job that is not part of an array.
const NO_INDEX: u32 = u32::MAX - 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_name_placeholders_are_expanded_only_once() {
        let job = Rc::new(SbatchJob { name: "50%j".to_owned(), ..SbatchJob::default() });
        let allocation =
            Allocation { number: 14, element: Some(Element { position: 2, index: 7 }), job };
        // `%x` gives the job name `50%j`, whose `%j` must stay. `%é` and the last `%` are not
        // placeholders.
        let name =
            allocation.expand("%x-%j-%A_%3a-%J-%t-%%j-%é%", Some(StepTask { step: 1, rank: 3 }));
        assert_eq!(name, Path::new("50%j-14-12_007-14.1-3-%j-%é%"));
    }
}
