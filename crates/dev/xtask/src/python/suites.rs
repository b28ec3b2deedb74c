//! Says which directories have the quick Python tests, and which have the slow ones.

use crate::suite::Tier;

/// A set of tests that runs in one pytest invocation.
pub struct Suite {
    /// The name shown in the summary.
    pub name: &'static str,
    /// The directory or file with the tests. Another suite's directory inside it is left out.
    pub path: &'static str,
    /// The number of parallel pytest workers. With 0, the tests run in the main process.
    pub processes: &'static str,
    tier: Tier,
    /// The Rust package for which `cargo xtask test CRATE` runs this suite.
    package: &'static str,
}

impl Suite {
    /// Returns pytest's arguments that select the suite.
    pub fn arguments(&self) -> Vec<&'static str> {
        let paths = SUITES.iter().map(|suite| suite.path);
        let nested = paths.filter(|path| *path != self.path && path.starts_with(self.path));
        nested.flat_map(|path| ["--ignore", path]).chain([self.path]).collect()
    }
}

/// Returns the suites of a tier, either all of them or those of one package.
pub fn suites(tier: Tier, package: Option<&str>) -> Vec<&'static Suite> {
    let is_selected =
        |suite: &&Suite| suite.tier == tier && package.is_none_or(|name| name == suite.package);
    SUITES.iter().filter(is_selected).collect()
}

/// Returns whether pytest's arguments select tests in [`ROOT_DIRECTORY`] by name.
pub fn needs_root(arguments: &[&str]) -> bool {
    let previous = [""].iter().chain(arguments);
    previous.zip(arguments).any(|(previous, argument)| {
        *previous != "--ignore" && argument.trim_start_matches("./").starts_with(ROOT_DIRECTORY)
    })
}

/// The tests that start real batch systems, and therefore keep root privileges.
const ROOT_DIRECTORY: &str = "tests/batch/as_root";

const SUITES: [Suite; 8] = [
    Suite {
        name: "python",
        path: "crates/python/tests",
        processes: "4",
        tier: Tier::Quick,
        package: "muster-python",
    },
    Suite {
        name: "slurm",
        path: "integrations/tests/test_commands.py",
        processes: "4",
        tier: Tier::Quick,
        package: "muster-slurm",
    },
    Suite { name: "ci", path: "tests/pytest", processes: "0", tier: Tier::Quick, package: "xtask" },
    Suite {
        name: "python",
        path: "crates/python/tests/slow",
        processes: "4",
        tier: Tier::Slow,
        package: "muster-python",
    },
    Suite {
        name: "batch",
        path: "tests/batch",
        processes: "4",
        tier: Tier::Slow,
        package: "muster-pool",
    },
    Suite {
        name: "real slurm",
        path: ROOT_DIRECTORY,
        processes: "0",
        tier: Tier::Slow,
        package: "muster-pool",
    },
    Suite {
        name: "browser",
        path: "tests/browser",
        processes: "2",
        tier: Tier::Slow,
        package: "muster-monitor",
    },
    Suite {
        name: "libraries",
        path: "crates/capi/tests",
        processes: "2",
        tier: Tier::Slow,
        package: "muster-capi",
    },
];

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::cargo;

    #[test]
    fn a_suite_leaves_out_the_suites_inside_it() {
        let [batch, real_slurm] = suites(Tier::Slow, Some("muster-pool"))[..] else {
            panic!("the pools have two slow suites");
        };

        assert_eq!(batch.arguments(), ["--ignore", ROOT_DIRECTORY, "tests/batch"]);
        assert!(!needs_root(&batch.arguments()));
        assert!(needs_root(&real_slurm.arguments()));
    }

    #[test]
    fn every_python_test_is_in_a_suite_or_belongs_to_the_integrations() {
        let mut tests = Vec::new();
        for directory in ["crates", "examples", "tests"] {
            find_tests(&cargo::root().join(directory), &mut tests);
        }

        assert!(tests.len() > 30, "{tests:?}");
        tests.retain(|test| !SUITES.iter().any(|suite| test.starts_with(suite.path)));
        assert_eq!(tests, [""; 0]);
    }

    fn find_tests(directory: &Path, tests: &mut Vec<String>) {
        for entry in directory.read_dir().unwrap().map(Result::unwrap) {
            let name = entry.file_name().into_string().unwrap();
            if entry.file_type().unwrap().is_dir() {
                find_tests(&entry.path(), tests);
            } else if name.starts_with("test_") && name.ends_with(".py") {
                tests.push(entry.path().strip_prefix(cargo::root()).unwrap().display().to_string());
            }
        }
    }
}
