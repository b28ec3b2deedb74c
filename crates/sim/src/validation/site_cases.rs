//! Validation workloads that compare simulated and real scheduling: tasks of many sizes, several
//! submitters, unequal sites, and pools.
//!
//! Each workload becomes an ordinary simulator scenario in TOML, which lists every task with its
//! run time, cores and memory. The real run starts the same sites, workers and pools, and submits
//! tasks that sleep for the listed times.

use std::cmp::Reverse;

use muster_proto::rng::Rng;

use super::model::{MASTER, SUBMIT_AT};

/// A workload with the sites that run it.
#[derive(Clone, Copy, Debug)]
pub struct SiteCase {
    /// The value of `--workload`.
    pub name: &'static str,
    /// One line for the help text and the report.
    pub description: &'static str,
    /// The name of each site, and the bandwidth of its link in bytes per second.
    sites: &'static [(&'static str, u64)],
    /// The comma-separated TOML keys of each pool.
    pools: &'static [&'static str],
    submits: &'static [Submit],
}

/// Tasks that are submitted together.
#[derive(Clone, Copy, Debug)]
struct Submit {
    /// Additional TOML keys for the submit's `[[work]]` table.
    keys: &'static str,
    /// The delay after the workload's start, in seconds.
    after_s: u64,
    tasks: u32,
    /// The values from which each task's core count is drawn.
    cores: &'static [u64],
    /// The smallest and the largest memory request of a task.
    memory_mib: (u64, u64),
    /// Whether the run time grows with the memory, and the largest tasks come first.
    is_sorted: bool,
}

impl SiteCase {
    /// All workloads, in the order in which they are run.
    pub const ALL: [SiteCase; 8] = [
        SiteCase {
            name: "memory",
            description: "each task has its own memory request, and memory limits the workers",
            sites: &[("a", FAST_LINK)],
            pools: &[THREE_NODES],
            submits: &[Submit { tasks: 110, memory_mib: (200, 1_600), ..DEFAULT_SUBMIT }],
        },
        SiteCase {
            name: "sorted",
            description: "a table lists the largest and longest tasks first",
            sites: &[],
            pools: &["machines = 3, at_once = 3, cores = 8, memory = '16GiB'"],
            submits: &[Submit {
                tasks: 45,
                memory_mib: (100, 2_000),
                is_sorted: true,
                ..DEFAULT_SUBMIT
            }],
        },
        SiteCase {
            name: "wide",
            description: "tasks request one to eight cores",
            sites: &[("a", FAST_LINK)],
            pools: &[THREE_NODES],
            submits: &[Submit { tasks: 80, cores: &[1, 1, 1, 2, 4, 8], ..DEFAULT_SUBMIT }],
        },
        SiteCase {
            name: "people",
            description: "a second person submits behind a long queue",
            sites: &[("a", FAST_LINK)],
            pools: &[THREE_NODES],
            submits: &[
                DEFAULT_SUBMIT,
                Submit { keys: "submitter = 'second'", after_s: 5, tasks: 40, ..DEFAULT_SUBMIT },
            ],
        },
        SiteCase {
            name: "urgent",
            description: "wide tasks with a higher priority arrive behind a long queue",
            sites: &[("a", FAST_LINK)],
            pools: &[THREE_NODES],
            submits: &[
                DEFAULT_SUBMIT,
                Submit {
                    keys: "priority = 5",
                    after_s: 5,
                    tasks: 18,
                    cores: &[4],
                    ..DEFAULT_SUBMIT
                },
            ],
        },
        SiteCase {
            name: "sites",
            description: "tasks with inputs run at a large site, and at a small site with a slow link",
            sites: &[("a", FAST_LINK), ("b", 500_000)],
            pools: &[
                THREE_NODES,
                "site = 'b', machines = 2, at_once = 2, cores = 4, memory = '2GiB'",
            ],
            submits: &[Submit {
                keys: "own_input = 250000",
                tasks: 240,
                memory_mib: (200, 900),
                ..DEFAULT_SUBMIT
            }],
        },
        SiteCase {
            name: "pool",
            description: "a pool starts workers through a batch queue",
            sites: &[("a", FAST_LINK)],
            pools: &["site = 'a', machines = 4, max_workers = 4, cores = 4, queue = '8s'"],
            submits: &[DEFAULT_SUBMIT],
        },
        SiteCase {
            name: "sized-pool",
            description: "a pool sizes its batch jobs from the tasks",
            sites: &[("a", FAST_LINK)],
            pools: &[
                "site = 'a', machines = 4, max_workers = 4, cores = 8, queue = '8s', size_jobs = true",
            ],
            submits: &[Submit { tasks: 40, cores: &[2], memory_mib: (300, 300), ..DEFAULT_SUBMIT }],
        },
    ];

    /// Returns the scenario. `tasks` overrides the total number of tasks.
    pub fn to_toml(&self, tasks: Option<u32>, seed: u64) -> String {
        let link =
            |bytes_per_s| format!("link = {{ latency = '200us', bandwidth = '{bytes_per_s}B/s' }}");
        let mut text = format!(
            "about = 'Written by `muster sim validate`: {}.'\ncosts = 'measured'\n\n[[master]]\nname = '{MASTER}'\n{}\n",
            self.description,
            link(FAST_LINK)
        );
        for (name, bytes_per_s) in self.sites {
            text += &format!("\n[[site]]\nname = '{name}'\n{}\n", link(*bytes_per_s));
        }
        for (number, keys) in (1..).zip(self.pools) {
            text += &format!("\n[[pool]]\nname = 'pool{number}'\n{}\n", keys.replace(", ", "\n"));
        }
        let default_total: u32 = self.submits.iter().map(|submit| submit.tasks).sum();
        let mut rng = Rng::new(seed);
        for (number, submit) in (1..).zip(self.submits) {
            let count = (submit.tasks * tasks.unwrap_or(default_total)).div_ceil(default_total);
            text += &format!(
                "\n[[work]]\ncategory = 'submit{number}'\nat = '{}s'\n{}\nlist = '''\nrun_time,cores,memory\n{}'''\n",
                SUBMIT_AT.0 / 1_000_000 + submit.after_s,
                submit.keys,
                submit.draw_rows(count, &mut rng)
            );
        }
        text
    }
}

impl Submit {
    fn draw_rows(&self, count: u32, rng: &mut Rng) -> String {
        let (min_mib, max_mib) = self.memory_mib;
        let mut sizes =
            Vec::from_iter((0..count).map(|_| min_mib + rng.below(1 + max_mib - min_mib)));
        if self.is_sorted {
            sizes.sort_unstable_by_key(|mib| Reverse(*mib));
        }
        let row = |mib: u64| {
            let run_ms = if self.is_sorted {
                // Quadratic growth, from 50 ms at 100 MiB to 20 s at 2,000 MiB.
                mib * mib / 200
            } else {
                rng.between(2_000, 4_000)
            };
            let cores = self.cores[rng.below(self.cores.len() as u64) as usize];
            format!("{run_ms}ms,{cores},{mib}MiB\n")
        };
        sizes.into_iter().map(row).collect()
    }
}

const DEFAULT_SUBMIT: Submit = Submit {
    keys: "",
    after_s: 0,
    tasks: 160,
    cores: &[1],
    memory_mib: (100, 100),
    is_sorted: false,
};
const THREE_NODES: &str = "site = 'a', machines = 3, at_once = 3, cores = 8, memory = '4GiB'";
/// The bandwidth of a fast link in bytes per second: 1 Gbit/s.
const FAST_LINK: u64 = 125_000_000;
