//! Parses the options that determine a Slurm job's size. Used by pools and by Muster's `sbatch`
//! emulation.

/// The size options of a job. Each field is named after its `sbatch` option, and is `None` if the
/// option was not given. A "task" here is a Slurm task (one process of the job), not a Muster task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlurmSize {
    pub ntasks: Option<u32>,
    pub ntasks_per_node: Option<u32>,
    pub ntasks_per_gpu: Option<u32>,
    pub mincpus: Option<u32>,
    pub cpus_per_task: Option<u32>,
    pub cpus_per_gpu: Option<u32>,
    pub mem_mib: Option<u64>,
    pub mem_per_cpu_mib: Option<u64>,
    pub mem_per_gpu_mib: Option<u64>,
    /// The entries of `--gres` (generic resources), for example `gpu:a100:2`.
    pub gres: Vec<String>,
    pub gpus: Option<u32>,
    pub gpus_per_node: Option<u32>,
    pub gpus_per_task: Option<u32>,
}

/// One of [`SlurmSize::OPTIONS`].
#[derive(Clone, Copy, Debug)]
pub struct SizeOption {
    /// The long name, followed by its aliases.
    pub names: &'static [&'static str],
    pub short: Option<char>,
    pub help: &'static str,
    /// Stores a value of this option, or fails with a description of the expected form.
    pub set: fn(&mut SlurmSize, &str) -> Result<(), &'static str>,
}

impl SlurmSize {
    /// Extracts the size options from `sbatch` arguments. Ignores other options and invalid values,
    /// which Slurm checks itself.
    pub fn parse(arguments: &[String]) -> SlurmSize {
        let mut size = SlurmSize::default();
        for (index, argument) in arguments.iter().enumerate() {
            if let Some((option, inline_value)) = find_option(argument)
                && let Some(value) = inline_value.or(arguments.get(index + 1).map(String::as_str))
            {
                (option.set)(&mut size, value).ok();
            }
        }
        size
    }

    /// Returns the number of Slurm tasks on each of `nodes` nodes.
    pub fn tasks_on_node(&self, nodes: u32) -> Option<u32> {
        let from_gpus = || Some(self.ntasks_per_gpu?.saturating_mul(self.explicit_gpus(nodes)?));
        let from_total = self.ntasks.map(|tasks| tasks / nodes);
        from_total.or(self.ntasks_per_node).or_else(from_gpus).map(|tasks| tasks.max(1))
    }

    /// Returns the number of CPUs per Slurm task.
    pub fn cpus_of_task(&self, nodes: u32) -> Option<u32> {
        self.cpus_per_task.or_else(|| {
            let cpus = self.cpus_per_gpu?.saturating_mul(self.gpus_on_node(nodes)?);
            Some(cpus.max(1).div_ceil(self.tasks_on_node(nodes).unwrap_or(1)))
        })
    }

    /// Returns the number of GPUs on each of `nodes` nodes.
    pub fn gpus_on_node(&self, nodes: u32) -> Option<u32> {
        self.explicit_gpus(nodes).or_else(|| {
            Some(self.gpus_per_task?.saturating_mul(self.tasks_on_node(nodes).unwrap_or(1)))
        })
    }

    /// Returns whether `--gres` names a resource other than GPUs.
    pub fn has_other_gres(&self) -> bool {
        self.gres.iter().any(|entry| entry != "none" && !is_gpu(entry))
    }

    /// Returns the GPUs per node from `--gpus-per-node`, `--gpus` or `--gres`, none of which depend
    /// on the task count.
    fn explicit_gpus(&self, nodes: u32) -> Option<u32> {
        let from_gres = self.gres.iter().filter(|entry| is_gpu(entry));
        let from_gres =
            from_gres.map(|entry| parse_gpus(entry).unwrap_or(1)).reduce(u32::saturating_add);
        self.gpus_per_node.or(self.gpus.map(|gpus| gpus.div_ceil(nodes))).or(from_gres)
    }

    /// All options that determine the size.
    pub const OPTIONS: [SizeOption; 13] = [
        SizeOption {
            names: &["ntasks"],
            short: Some('n'),
            help: "Number of tasks",
            set: |size, text| store(&mut size.ntasks, parse_count(text)),
        },
        SizeOption {
            names: &["ntasks-per-node", "tasks-per-node"],
            short: None,
            help: "Number of tasks, if --ntasks is not given",
            set: |size, text| store(&mut size.ntasks_per_node, parse_count(text)),
        },
        SizeOption {
            names: &["mincpus"],
            short: None,
            help: "Minimum number of CPU cores for the job",
            set: |size, text| store(&mut size.mincpus, parse_count(text)),
        },
        SizeOption {
            names: &["ntasks-per-gpu"],
            short: None,
            help: "Tasks for each GPU",
            set: |size, text| store(&mut size.ntasks_per_gpu, parse_count(text)),
        },
        SizeOption {
            names: &["cpus-per-task"],
            short: Some('c'),
            help: "CPU cores per task",
            set: |size, text| store(&mut size.cpus_per_task, parse_count(text)),
        },
        SizeOption {
            names: &["cpus-per-gpu"],
            short: None,
            help: "CPU cores per GPU",
            set: |size, text| store(&mut size.cpus_per_gpu, parse_count(text)),
        },
        SizeOption {
            names: &["mem"],
            short: None,
            help: "Memory limit",
            set: |size, text| store(&mut size.mem_mib, parse_mebibytes(text)),
        },
        SizeOption {
            names: &["mem-per-cpu"],
            short: None,
            help: "Memory limit per CPU core",
            set: |size, text| store(&mut size.mem_per_cpu_mib, parse_mebibytes(text)),
        },
        SizeOption {
            names: &["mem-per-gpu"],
            short: None,
            help: "Memory per GPU, which is not enforced",
            set: |size, text| store(&mut size.mem_per_gpu_mib, parse_mebibytes(text)),
        },
        SizeOption {
            names: &["gres"],
            short: None,
            help: "GPUs, as gpu[:TYPE][:COUNT]",
            set: |size, text| {
                size.gres = text.split(',').map(str::to_owned).collect();
                Ok(())
            },
        },
        SizeOption {
            names: &["gpus"],
            short: Some('G'),
            help: "GPUs, as [TYPE:]COUNT",
            set: |size, text| store(&mut size.gpus, parse_gpus(text)),
        },
        SizeOption {
            names: &["gpus-per-node"],
            short: None,
            help: "The same as --gpus",
            set: |size, text| store(&mut size.gpus_per_node, parse_gpus(text)),
        },
        SizeOption {
            names: &["gpus-per-task"],
            short: None,
            help: "GPUs of each task",
            set: |size, text| store(&mut size.gpus_per_task, parse_gpus(text)),
        },
    ];
}

/// Returns the option that an argument names, and the value if it is in the same argument. Like
/// Slurm, this accepts abbreviations such as `--cpus-per-t`, and combined short options such as
/// `-Hc4`.
fn find_option(argument: &str) -> Option<(SizeOption, Option<&str>)> {
    let mut options = SlurmSize::OPTIONS.iter();
    if let Some(long) = argument.strip_prefix("--") {
        let (name, value) =
            long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
        // An exact match is found first, because `OPTIONS` lists `mem` before `mem-per-cpu`, and so
        // on.
        let option =
            options.find(|option| option.names.iter().any(|known| known.starts_with(name)))?;
        return Some((*option, value));
    }
    // Skip leading short flags that take no value.
    let letters = argument.strip_prefix('-')?.trim_start_matches(['H', 'O', 's', 'v']);
    options.find_map(|option| {
        let value = letters.strip_prefix(option.short?)?;
        Some((*option, (!value.is_empty()).then_some(value)))
    })
}

fn store<T, E>(field: &mut Option<T>, value: Result<T, E>) -> Result<(), E> {
    *field = Some(value?);
    Ok(())
}

fn is_gpu(entry: &str) -> bool {
    matches!(entry.split(':').next(), Some("gpu" | "gres/gpu"))
}

fn parse_count(text: &str) -> Result<u32, &'static str> {
    text.parse()
        .ok()
        .filter(|count| (1..=1_000_000).contains(count))
        .ok_or("use a number from 1 to 1000000")
}

fn parse_gpus(text: &str) -> Result<u32, &'static str> {
    text.rsplit(':').next().unwrap_or(text).parse().or(Err("use [TYPE:]COUNT"))
}

fn parse_mebibytes(text: &str) -> Result<u64, &'static str> {
    const FORM: &str = "use a whole number with K, M, G or T";
    let number = text.trim_end_matches(char::is_alphabetic);
    let shift_to_kib = match text[number.len()..].to_uppercase().as_str() {
        "K" | "KB" => 0,
        "" | "M" | "MB" => 10,
        "G" | "GB" => 20,
        "T" | "TB" => 30,
        _ => return Err(FORM),
    };
    Ok((u64::from(number.parse::<u32>().or(Err(FORM))?) << shift_to_kib).div_ceil(1 << 10))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_rounded_up_to_mebibytes() {
        assert_eq!(
            ["100", "2g", "1GB", "1K"].map(|text| parse_mebibytes(text).unwrap()),
            [100, 2_048, 1_024, 1]
        );
        assert!(parse_mebibytes("1.5G").is_err());
    }
}
