//! What the user's options for the submitting command mean for the pool.

use crate::{BatchSystem, Definition};

/// The limits of a worker that its pool cannot ask for: the user's options or the host decide them.
#[derive(Clone, Copy, Debug, Default)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "each limit is fixed by itself"
)]
pub(crate) struct FixedLimits {
    pub cores: bool,
    pub memory: bool,
    pub gpus: bool,
    pub time: bool,
}

impl Definition {
    /// Returns the limits that its jobs cannot ask for.
    pub(crate) fn fixed_limits(&self) -> FixedLimits {
        let has = |names: &[&str]| self.has_option(names);
        let lists = |words: &[&str]| {
            self.option_values(&["-l", "-a", "-append"])
                .any(|list| words.iter().any(|word| list.to_lowercase().contains(word)))
        };
        let fixed = match &self.system {
            BatchSystem::Slurm => FixedLimits {
                cores: has(&["-c", "--cpus-per-task", "--cpus-per-gpu", "--exclusive"]),
                memory: has(&["--mem", "--mem-per-cpu", "--mem-per-gpu"]),
                gpus: has(&["-G", "--gpus", "--gpus-per-node", "--gpus-per-task"])
                    || self
                        .option_values(&["--gres"])
                        .any(|list| list.contains("gpu")),
                time: has(&["-t", "--time"]),
            },
            BatchSystem::GridEngine => FixedLimits {
                cores: has(&["-pe"]),
                memory: lists(&["h_vmem"]),
                gpus: lists(&["gpu"]),
                time: lists(&["h_rt"]),
            },
            BatchSystem::Pbs => {
                let selects = lists(&["select=", "nodes="]);
                FixedLimits {
                    cores: selects,
                    memory: selects,
                    gpus: selects,
                    time: lists(&["walltime"]),
                }
            }
            BatchSystem::HtCondor => {
                let sets = |name: &str| {
                    self.options
                        .iter()
                        .any(|option| option.to_lowercase().contains(name))
                };
                FixedLimits {
                    cores: sets("request_cpus"),
                    memory: sets("request_memory"),
                    gpus: sets("request_gpus"),
                    time: true,
                }
            }
            BatchSystem::Command { submit, .. } => FixedLimits {
                gpus: !submit.contains("{gpus}"),
                time: !submit.contains("{minutes}") && !submit.contains("{seconds}"),
                ..FixedLimits::default()
            },
            BatchSystem::Ssh { .. } | BatchSystem::Local | BatchSystem::Ec2(_) => FixedLimits {
                cores: true,
                memory: true,
                gpus: true,
                time: true,
            },
        };
        FixedLimits {
            cores: fixed.cores || self.has_whole_nodes(),
            memory: fixed.memory || self.no_memory || self.has_whole_nodes(),
            ..fixed
        }
    }

    /// Returns why the pool could not keep track of jobs with these options.
    pub fn check_options(&self) -> Result<(), String> {
        const ARRAY: &str = "a job array would start more workers than --max-workers allows";
        const OWN: &str = "the pool sets this option itself";
        let refused: &[(&[&str], &str)] = match self.system {
            BatchSystem::Slurm => &[
                (&["-a", "--array"], ARRAY),
                (
                    &["--wrap", "-W", "--wait", "--test-only", "-Q", "--quiet"],
                    "the pool must submit its own script and read the job ID",
                ),
            ],
            BatchSystem::GridEngine => &[(&["-t"], ARRAY), (&["-sync"], OWN)],
            BatchSystem::Pbs => &[(&["-J"], ARRAY), (&["-I", "-z"], OWN)],
            BatchSystem::HtCondor => &[(&["-queue"], ARRAY)],
            BatchSystem::Ec2(_) => &[
                (&["--count", "--min-count", "--max-count"], ARRAY),
                (&["--tag-specifications"], "use --tag"),
                (&["--instance-market-options"], "use --spot"),
                (&["--user-data"], "use --prolog"),
                (
                    &[
                        "--client-token",
                        "--instance-initiated-shutdown-behavior",
                        "--query",
                        "--output",
                        "--dry-run",
                    ],
                    OWN,
                ),
                (
                    &["--disable-api-termination"],
                    "the pool could not terminate its instances",
                ),
            ],
            BatchSystem::Ssh { .. } | BatchSystem::Local | BatchSystem::Command { .. } => &[],
        };
        for (names, reason) in refused {
            if let Some(name) = names
                .iter()
                .find(|name| self.has_option(&[name]) || self.has_shortened(name))
            {
                return Err(format!("a pool cannot pass on {name}: {reason}"));
            }
        }
        if let (Some(nodes), Some(chunks)) = (self.nodes, self.given_chunks())
            && nodes != chunks.count
        {
            return Err(format!(
                "--nodes is {nodes}, but the options for qsub ask for {}: give only one of them",
                chunks.count
            ));
        }
        self.check_slurm_options()
    }

    /// Whether its jobs ask for whole nodes, whatever these have.
    pub(crate) fn has_whole_nodes(&self) -> bool {
        let has_cores = self.cores_milli.is_some()
            || self.has_nodes_of_options
            || self.given_chunks().is_some_and(|it| it.cores.is_some());
        self.nodes.is_some() && !has_cores
    }

    /// Whether an option of Slurm is there as an abbreviation, or behind flags in one word.
    fn has_shortened(&self, name: &str) -> bool {
        let is_it = |word: &String| {
            if word.starts_with("--") {
                let given = word.split('=').next().unwrap_or_default();
                given.len() > "--".len() && name.starts_with(given)
            } else {
                let flags = word.strip_prefix('-').unwrap_or_default();
                flags
                    .trim_start_matches(['H', 'O', 's', 'v'])
                    .starts_with(&name[1..])
            }
        };
        self.system == BatchSystem::Slurm && self.options.iter().any(is_it)
    }

    fn check_slurm_options(&self) -> Result<(), String> {
        if self.system != BatchSystem::Slurm {
            return Ok(());
        }
        if self
            .option_values(&["-N", "--nodes"])
            .any(|nodes| self.nodes.is_some() || !matches!(nodes, "1" | "1-1"))
        {
            return Err(
                "only one node of such a job would get a worker: give --nodes before `--`"
                    .to_owned(),
            );
        }
        if super::slurm::given_clusters(self).contains(&"all") {
            return Err(
                "name the clusters instead of `all`, so that the pool finds its jobs".to_owned(),
            );
        }
        Ok(())
    }

    /// Returns the name that the options give to jobs. Earlier releases have let it replace the pool's.
    pub(crate) fn given_job_name(&self) -> Option<&str> {
        let names: &[&str] = if self.system == BatchSystem::Slurm {
            &["-J", "--job-name"]
        } else {
            &["-N"]
        };
        self.option_values(names).last()
    }

    /// Whether the options have one of these.
    pub(super) fn has_option(&self, names: &[&str]) -> bool {
        self.option_values(names).next().is_some()
    }

    /// Returns the values of these options, written as `--name=V`, `--name V`, `-n V` or, for Slurm and PBS, `-nV`.
    pub(super) fn option_values<'a>(&'a self, names: &[&str]) -> impl Iterator<Item = &'a str> {
        let has_short_options = matches!(self.system, BatchSystem::Slurm | BatchSystem::Pbs);
        self.options
            .iter()
            .enumerate()
            .filter_map(move |(at, word)| {
                names
                    .iter()
                    .find_map(|name| match word.strip_prefix(name)? {
                        "" => Some(self.options.get(at + 1).map_or("", String::as_str)),
                        rest if name.starts_with("--") => rest.strip_prefix('='),
                        rest => has_short_options.then_some(rest),
                    })
            })
    }
}
