//! Detects this host's x86-64 level and glibc version, as features that tasks can require.

use std::process::Command;

use muster_proto::features::{LIBRARY, PROCESSOR};

/// Returns a feature name for every x86-64 level and glibc version whose programs can run on this
/// host.
pub fn host_features() -> Vec<String> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output();
    // If `getconf` is missing, assume that glibc is too.
    let glibc_version = output.map_or_else(
        |_| String::new(),
        |output| String::from_utf8_lossy(&output.stdout).into_owned(),
    );
    let levels = (1..=processor_level()).map(|level| format!("{PROCESSOR}{level}"));
    levels.chain(glibc_features(&glibc_version)).collect()
}

/// Parses text such as `glibc 2.36`. Returns a feature for that version and each older one, because
/// glibc is backward compatible.
fn glibc_features(text: &str) -> Vec<String> {
    let version = text.trim().strip_prefix("glibc 2.");
    let newest = version.and_then(|minor| minor.split('.').next()?.parse::<u32>().ok());
    let versions = newest.map(|newest| GLIBC_MINOR_MIN..=newest.min(GLIBC_MINOR_MAX));
    { versions.into_iter().flatten() }.map(|minor| format!("{LIBRARY}{minor}")).collect()
}

/// Returns the highest x86-64 psABI level that this CPU supports, or 0 on other architectures.
#[cfg(target_arch = "x86_64")]
fn processor_level() -> u32 {
    use std::arch::is_x86_feature_detected as has;
    let has_v2 = has!("cmpxchg16b")
        && has!("popcnt")
        && has!("sse3")
        && has!("sse4.1")
        && has!("sse4.2")
        && has!("ssse3");
    let has_v3 = has!("avx")
        && has!("avx2")
        && has!("bmi1")
        && has!("bmi2")
        && has!("f16c")
        && has!("fma")
        && has!("lzcnt")
        && has!("movbe");
    let has_v4 = has!("avx512f")
        && has!("avx512bw")
        && has!("avx512cd")
        && has!("avx512dq")
        && has!("avx512vl");
    let levels = [has_v2, has_v3, has_v4];
    1 + levels.iter().take_while(|has_level| **has_level).count() as u32
}

#[cfg(not(target_arch = "x86_64"))]
fn processor_level() -> u32 {
    0
}

/// The oldest glibc minor version still in use, on systems from 2014.
const GLIBC_MINOR_MIN: u32 = 17;
/// Caps the minor version, in case `getconf` reports nonsense.
const GLIBC_MINOR_MAX: u32 = 99;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn glibc_features_include_older_versions() {
        let versions = ["glibc-2.17", "glibc-2.18", "glibc-2.19"];
        assert_eq!(glibc_features("glibc 2.19\n"), versions);
        assert_eq!(glibc_features("glibc 2.19.1"), versions);
        assert_eq!(glibc_features("musl"), [""; 0]);
    }
}
