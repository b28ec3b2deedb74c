//! A worker's GPUs, and the environment variables that assign them to a task.
//!
//! For example, a worker started with `CUDA_VISIBLE_DEVICES=4,5,6` has three GPUs. A task that is
//! given the GPUs at indices 1 and 2 runs with `CUDA_VISIBLE_DEVICES=5,6`. AMD GPUs are selected
//! with `ROCR_VISIBLE_DEVICES` instead.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use muster_host::machine::{Grant, read_output, variable};

use crate::host::{claim_name, is_batch_job};

/// Workers with the same value of this variable divide the host's GPUs among themselves, without a
/// batch system.
const GROUP_VARIABLE: &str = "MUSTER_GPU_GROUP";
const CUDA: &str = "CUDA_VISIBLE_DEVICES";
const ROCR: &str = "ROCR_VISIBLE_DEVICES";
/// On AMD GPUs, these variables index into the devices selected by [`ROCR`].
const RELATIVE_TO_ROCR: [&str; 3] = [CUDA, "HIP_VISIBLE_DEVICES", "GPU_DEVICE_ORDINAL"];
/// The values that Slurm and HTCondor set for a job without GPUs.
const NO_DEVICE: [&str; 4] = ["", "-1", "NoDevFiles", "10000"];

/// A worker's GPUs, as named in variables such as `CUDA_VISIBLE_DEVICES`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gpus {
    /// The environment variables that select GPUs, each with its names for the devices.
    variables: Vec<(&'static str, Vec<String>)>,
    /// The variables of `RELATIVE_TO_ROCR` that the worker inherited. They count from zero, so a
    /// task with `ROCR_VISIBLE_DEVICES=5,6` gets `0,1` in each of them.
    relative_variables: Vec<&'static str>,
}

impl Gpus {
    /// Finds the GPUs that this process may use: its batch job's GPUs, or else all GPUs of the
    /// host.
    ///
    /// `grant` is what the batch system has allocated. `requested` is the number of GPUs that the
    /// user asked for, if any. If the job names its devices, the worker gets no more than those.
    pub fn detect(grant: &Grant, requested: Option<u32>) -> Gpus {
        let dev_dir = Path::new("/dev");
        let all = Gpus::discover(&variable, dev_dir, None);
        if let Some(group) = variable(GROUP_VARIABLE)
            && all.count() > 0
        {
            return all.claim(&group, requested.unwrap_or(u32::MAX));
        }
        let has_assigned_devices = !Gpus::from_variables(&variable, false).variables.is_empty();
        if let Some(host) = &grant.gpu_host
            && !has_assigned_devices
        {
            // The batch system grants a number of GPUs without naming them, so lock devices that no
            // other worker on the node has taken.
            let requested = requested.unwrap_or_else(|| Gpus::count_usable(grant));
            let device_count = Gpus::discover(&|_| None, dev_dir, None).count();
            return all
                .with_count(if device_count == 0 {
                    DEVICES_MAX
                } else {
                    device_count.max(requested)
                })
                .claim(host, requested);
        }
        let visible = Gpus::visible(grant);
        let own_indices = grant.gpu_range(visible.count());
        // The user asked for more than this worker's share of the node's GPUs, so ignore the share
        // and choose from all GPUs that the process can see.
        if requested > Some(own_indices.len() as u32) {
            return Gpus::discover(&variable, dev_dir, requested);
        }
        visible.select(&Vec::from_iter(own_indices.take(requested.unwrap_or(u32::MAX) as usize)))
    }

    /// Returns the number of GPUs that a worker would offer by default, without claiming them.
    pub fn count_usable(grant: &Grant) -> u32 {
        grant.gpu_range(Gpus::visible(grant).count()).len() as u32
    }

    /// Returns the job's GPUs on this node or, outside a job, the host's GPUs.
    fn visible(grant: &Grant) -> Gpus {
        Gpus::discover(
            &variable,
            Path::new("/dev"),
            Some(grant.gpus_on_node()).filter(|count| *count > 0),
        )
    }

    /// Takes host-wide locks on up to `requested` devices that no other worker in `group` holds,
    /// and keeps only those devices.
    fn claim(self, group: &str, requested: u32) -> Gpus {
        let free =
            (0..self.count()).filter(|index| claim_name(&format!("muster-gpu-{group}-{index}")));
        self.select(&Vec::from_iter(free.take(requested as usize)))
    }

    fn select(mut self, indices: &[u32]) -> Gpus {
        for (_, names) in &mut self.variables {
            *names =
                indices.iter().filter_map(|index| names.get(*index as usize).cloned()).collect();
        }
        self
    }

    /// Returns the NUMA node of each GPU, where it is known.
    pub(crate) fn numa_nodes(&self) -> Vec<Option<u32>> {
        let Some((variable, names)) = self.variables.first().filter(|(_, names)| !names.is_empty())
        else {
            return Vec::new();
        };
        let devices = if *variable == ROCR { amd_devices() } else { nvidia_devices() };
        let node_of = |name: &String| {
            let (_, dir) = match name.parse::<usize>() {
                Ok(index) => devices.get(index)?,
                Err(_) => devices.iter().find(|(uuid, _)| uuid.starts_with(name))?,
            };
            fs::read_to_string(format!("{dir}/numa_node")).ok()?.trim().parse().ok()
        };
        names.iter().map(node_of).collect()
    }

    /// Finds the GPUs in the environment variables, or else counts the device files in `dev_dir`.
    fn discover(
        variable: &impl Fn(&str) -> Option<String>,
        dev_dir: &Path,
        requested: Option<u32>,
    ) -> Gpus {
        let nvidia_count = count_devices(dev_dir, "nvidia");
        let has_amd_driver = dev_dir.join("kfd").exists();
        let has_nvidia_smi = || which::which_in("nvidia-smi", variable("PATH"), ".").is_ok();
        // A set `ROCR` variable does not prove an AMD host, because NVIDIA hosts may set it too.
        let is_amd =
            nvidia_count == 0 && (has_amd_driver || variable(ROCR).is_some() && !has_nvidia_smi());
        let mut gpus = Gpus::from_variables(variable, is_amd);
        if let Some(listed_count) = gpus.variables.iter().map(|(_, names)| names.len() as u32).min()
        {
            let limit = if is_batch_job(variable) { listed_count } else { u32::MAX };
            return gpus
                .with_count(requested.map_or(listed_count, |requested| requested.min(limit)));
        }
        let (names, device_count): (&[&str], _) = match (is_amd, nvidia_count) {
            (true, _) => (&[ROCR], count_devices(&dev_dir.join("dri"), "renderD")),
            (false, 0) => (&[CUDA, ROCR], 0),
            (false, _) => (&[CUDA], nvidia_count),
        };
        gpus.variables = names.iter().map(|name| (*name, Vec::new())).collect();
        // A batch job without assigned devices gets no GPUs, even if its host has some.
        gpus.with_count(requested.unwrap_or(if is_batch_job(variable) { 0 } else { device_count }))
    }

    /// Returns the devices listed in the environment variables.
    fn from_variables(variable: &impl Fn(&str) -> Option<String>, is_amd: bool) -> Gpus {
        let from_grid_engine =
            || Some(variable("SGE_HGR_gpu")?.replace("gpu", "").replace(' ', ","));
        let cuda =
            variable(CUDA).or_else(from_grid_engine).map(|value| (CUDA, parse_device_list(&value)));
        match variable(ROCR).map(|value| (ROCR, parse_device_list(&value))) {
            Some(rocr) if is_amd => Gpus {
                variables: vec![rocr],
                relative_variables: RELATIVE_TO_ROCR
                    .into_iter()
                    .filter(|name| variable(name).is_some())
                    .collect(),
            },
            rocr => Gpus {
                variables: cuda.into_iter().chain(rocr).collect(),
                relative_variables: Vec::new(),
            },
        }
    }

    /// Truncates or extends the list to `requested` GPUs. Added GPUs get the lowest unused numbers.
    fn with_count(mut self, requested: u32) -> Gpus {
        for (_, names) in &mut self.variables {
            names.truncate(requested as usize);
            let known = names.clone();
            let free =
                (0..u32::MAX).map(|number| number.to_string()).filter(|name| !known.contains(name));
            names.extend(free.take(requested as usize - known.len()));
        }
        self
    }

    /// Returns the number of GPUs.
    pub fn count(&self) -> u32 {
        let first = self.variables.first();
        first.map_or(0, |(_, names)| names.len() as u32)
    }

    /// Returns the environment variables that restrict a program to the GPUs at `indices`.
    pub(super) fn environment(&self, indices: &[u32]) -> Vec<(&'static str, String)> {
        if indices.is_empty() {
            return Vec::new();
        }
        let named = self.variables.iter().map(|(variable, names)| {
            let names = indices.iter().filter_map(|device| names.get(*device as usize));
            (*variable, Vec::from_iter(names.map(String::as_str)).join(","))
        });
        let from_zero =
            Vec::from_iter((0..indices.len()).map(|number| number.to_string())).join(",");
        named
            .chain(self.relative_variables.iter().map(|variable| (*variable, from_zero.clone())))
            .collect()
    }
}

/// Returns the UUID and the sysfs directory of each NVIDIA GPU that this process may open.
fn nvidia_devices() -> Vec<(String, String)> {
    let mut command = Command::new("nvidia-smi");
    command.args(["--query-gpu=uuid,pci.bus_id", "--format=csv,noheader"]);
    let stdout = read_output(command, Duration::from_secs(10)).unwrap_or_default();
    let device = |line: &str| {
        // Strip four zeros, because the PCI domain has eight digits here and four in sysfs.
        let (uuid, bus) = line.split_once(", 0000")?;
        Some((uuid.to_owned(), format!("/sys/bus/pci/devices/{}", bus.to_lowercase())))
    };
    stdout.lines().filter_map(device).collect()
}

/// Returns the sysfs directory of each AMD GPU that this process may open, with an empty UUID.
fn amd_devices() -> Vec<(String, String)> {
    // Linux numbers its render devices from 128.
    let usable = (128..128 + DEVICES_MAX)
        .filter(|minor| fs::File::open(format!("/dev/dri/renderD{minor}")).is_ok());
    usable.map(|minor| (String::new(), format!("/sys/class/drm/renderD{minor}/device"))).collect()
}

/// An upper bound on the number of GPUs in one host.
const DEVICES_MAX: u32 = 64;

/// Counts the files in `dir` whose names are `prefix` and a number.
fn count_devices(dir: &Path, prefix: &str) -> u32 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let numbers = entries
        .filter_map(|entry| entry.file_name().to_str()?.strip_prefix(prefix)?.parse::<u32>().ok());
    numbers.count() as u32
}

/// Parses a device list such as `CUDA_VISIBLE_DEVICES`, stopping at the first `NO_DEVICE` entry.
fn parse_device_list(value: &str) -> Vec<String> {
    let names = value.split(',').map(str::trim);
    names.take_while(|name| !NO_DEVICE.contains(name)).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_in_a_group_get_disjoint_gpus() {
        let group = format!("test-{}", std::process::id());
        let claim = || gpus(&[(CUDA, "4,5,6")], &[], None).claim(&group, 2);
        assert_eq!(claim().environment(&[0, 1]), [(CUDA, "4,5".to_owned())]);
        assert_eq!(claim().environment(&[0]), [(CUDA, "6".to_owned())]);
        assert_eq!(claim().count(), 0);
    }

    fn gpus(variables: &[(&str, &str)], devices: &[&str], requested: Option<u32>) -> Gpus {
        let dir = tempfile::tempdir().expect("a directory");
        for device in devices {
            let path = dir.path().join(device);
            fs::create_dir_all(path.parent().expect("the device path has a parent"))
                .expect("a directory");
            fs::write(path, "").expect("a file");
        }
        let variable = |name: &str| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        Gpus::discover(&variable, dir.path(), requested)
    }

    #[test]
    fn job_gpus_take_precedence_over_host_gpus() {
        let count =
            |variables: &[(&str, &str)], devices: &[&str]| gpus(variables, devices, None).count();
        let host = ["nvidia0", "nvidia1", "nvidiactl", "nvidia-uvm"];
        assert_eq!(count(&[], &host), 2);
        assert_eq!(count(&[("CUDA_VISIBLE_DEVICES", "1")], &host), 1);
        assert_eq!(count(&[("CUDA_VISIBLE_DEVICES", "")], &host), 0);
        assert_eq!(count(&[("CUDA_VISIBLE_DEVICES", "NoDevFiles")], &host), 0);
        assert_eq!(count(&[("ROCR_VISIBLE_DEVICES", "0, 2,3")], &[]), 3);
        assert_eq!(count(&[], &["kfd", "dri/renderD128", "dri/card0"]), 1);
        assert_eq!(count(&[], &[]), 0);
        assert_eq!(gpus(&[], &[], Some(2)).count(), 2);
        assert_eq!(count(&[("SLURM_JOB_ID", "7")], &host), 0);
        let condor = [("_CONDOR_MACHINE_AD", "ad"), (CUDA, "10000")];
        assert_eq!(gpus(&condor, &host, Some(1)).count(), 0);
    }

    #[test]
    fn device_variables_follow_vendor_numbering() {
        let both = [(CUDA, "4,5,6"), (ROCR, "4,5,6")];
        let task_environment = |devices: &[&str]| gpus(&both, devices, None).environment(&[1, 2]);
        assert_eq!(
            task_environment(&["nvidia0"]),
            [(CUDA, "5,6".to_owned()), (ROCR, "5,6".to_owned())]
        );
        assert_eq!(
            task_environment(&["kfd"]),
            [(ROCR, "5,6".to_owned()), (CUDA, "0,1".to_owned())]
        );
        assert!(gpus(&both, &[], None).environment(&[]).is_empty());
    }
}
