//! Detects the generation of this host's GPUs, as a feature that tasks can require.

use std::fs;
use std::process::Command;

/// Returns the GPU feature names. An NVIDIA GPU of generation 8.0 yields `sm_80` and the names of
/// all earlier generations. An AMD GPU yields one name, such as `gfx90a`.
pub fn gpu_features() -> Vec<String> {
    // Run the query under `timeout`, so that a hung driver cannot keep the worker from starting.
    let mut query = Command::new("timeout");
    query.args(["10", "nvidia-smi", "--query-gpu=compute_cap", "--format=csv,noheader"]);
    let nvidia = query.output().map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    let nodes = fs::read_dir(KFD_NODES).into_iter().flatten().flatten();
    let amd = nodes.filter_map(|node| fs::read_to_string(node.path().join("properties")).ok());
    let mut features = nvidia_generations(&nvidia.unwrap_or_default());
    features.extend(amd.filter_map(|properties| amd_target(&properties)));
    features
}

/// Returns the generations that all NVIDIA devices support. `text` has one line per device with its
/// generation ("compute capability"), such as `8.6`. A device also runs programs built for earlier
/// generations, so the result goes up to the generation of the oldest device.
fn nvidia_generations(text: &str) -> Vec<String> {
    let generation = |line: &str| {
        let (major, minor) = line.trim().split_once('.')?;
        Some(10 * major.parse::<u32>().ok()? + minor.parse::<u32>().ok()?)
    };
    let oldest = text.lines().filter_map(generation).min().unwrap_or(0);
    let older = NVIDIA_GENERATIONS.into_iter().filter(|older| *older < oldest);
    let supported = older.chain((oldest > 0).then_some(oldest));
    supported.map(|generation| format!("sm_{generation}")).collect()
}

/// Converts an AMD device's `gfx_target_version` to its target name. For example, `90010` means
/// major version 9, minor version 00 and stepping 10, and becomes `gfx90a`. CPUs report 0.
fn amd_target(properties: &str) -> Option<String> {
    let mut lines = properties.lines();
    let version = lines.find_map(|line| line.strip_prefix("gfx_target_version "))?;
    let version: u32 = version.trim().parse().ok().filter(|version| *version > 0)?;
    let major = version / 10_000;
    let minor = version / 100 % 100;
    let step = version % 100;
    Some(format!("gfx{major}{minor}{step:x}"))
}

/// The directory in which AMD's driver describes both CPUs and GPUs.
const KFD_NODES: &str = "/sys/class/kfd/kfd/topology/nodes";
/// The NVIDIA compute capabilities that programs commonly target.
const NVIDIA_GENERATIONS: [u32; 14] = [50, 52, 60, 61, 70, 72, 75, 80, 86, 87, 89, 90, 100, 120];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_cover_the_oldest_device_and_earlier_generations() {
        assert_eq!(nvidia_generations("7.5\n7.0\n"), ["sm_50", "sm_52", "sm_60", "sm_61", "sm_70"]);
        assert_eq!(nvidia_generations("No devices were found"), [""; 0]);
        let amd =
            |version: &str| amd_target(&format!("simd_count 4\ngfx_target_version {version}\n"));
        assert_eq!(amd("90010").as_deref(), Some("gfx90a"));
        assert_eq!(amd("110000").as_deref(), Some("gfx1100"));
        assert_eq!(amd("0"), None, "a CPU has no GPU target");
    }
}
