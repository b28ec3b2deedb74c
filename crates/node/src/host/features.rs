//! Detects this host's features: its CPU level and its C library.

use std::process::Command;

use muster_proto::features::{LIBRARY, PROCESSOR};

/// Returns the names of the features: one for each level and version that programs may have been built for.
pub fn host_features() -> Vec<String> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output();
    // If `getconf` is missing, assume that glibc is too.
    let library = output.map_or_else(|_| String::new(), |output| lossy(&output.stdout));
    let levels = (1..=processor_level()).map(|level| format!("{PROCESSOR}{level}"));
    levels.chain(library_versions(&library)).collect()
}

fn lossy(text: &[u8]) -> String {
    String::from_utf8_lossy(text).into_owned()
}

/// Reads `glibc 2.36`. Programs that were built for an older version run with a newer one.
fn library_versions(text: &str) -> Vec<String> {
    let version = text.trim().strip_prefix("glibc 2.");
    let newest = version.and_then(|minor| minor.split('.').next()?.parse::<u32>().ok());
    let versions = newest.map(|newest| OLDEST_LIBRARY..=newest.min(NEWEST_LIBRARY));
    { versions.into_iter().flatten() }
        .map(|minor| format!("{LIBRARY}{minor}"))
        .collect()
}

/// Returns the highest x86-64 psABI level that this CPU supports, or 0 on other architectures.
#[cfg(target_arch = "x86_64")]
fn processor_level() -> u32 {
    use std::arch::is_x86_feature_detected as has;
    let second = has!("cmpxchg16b")
        && has!("popcnt")
        && has!("sse3")
        && has!("sse4.1")
        && has!("sse4.2")
        && has!("ssse3");
    let third = has!("avx")
        && has!("avx2")
        && has!("bmi1")
        && has!("bmi2")
        && has!("f16c")
        && has!("fma")
        && has!("lzcnt")
        && has!("movbe");
    let fourth = has!("avx512f")
        && has!("avx512bw")
        && has!("avx512cd")
        && has!("avx512dq")
        && has!("avx512vl");
    let levels = [second, third, fourth];
    1 + levels.iter().take_while(|has_level| **has_level).count() as u32
}

#[cfg(not(target_arch = "x86_64"))]
fn processor_level() -> u32 {
    0
}

/// The minor version of the C library on the oldest systems in use, which date from 2014.
const OLDEST_LIBRARY: u32 = 17;
/// Caps the minor version, in case `getconf` reports nonsense.
const NEWEST_LIBRARY: u32 = 99;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn glibc_features_include_older_versions() {
        let versions = ["glibc-2.17", "glibc-2.18", "glibc-2.19"];
        assert_eq!(library_versions("glibc 2.19\n"), versions);
        assert_eq!(library_versions("glibc 2.19.1"), versions);
        assert_eq!(library_versions("musl"), [""; 0]);
    }
}
