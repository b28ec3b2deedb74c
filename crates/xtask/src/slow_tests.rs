//! Divides the tests between `cargo xtask test` and its options `--slow` and `--long`.

/// The slow tests: substrings of Rust test names, and pytest paths or node ids.
const SLOW_TESTS: &str = include_str!("../../../.config/slow-tests.txt");
/// The slow tests that only `--long` runs.
const LONG_TESTS: &str = include_str!("../../../.config/long-tests.txt");

/// The tests that a command runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TestSelection {
    All,
    /// The tests that are not listed as slow.
    Quick,
    /// The tests that are listed as slow, but not as long.
    Slow,
    Long,
}

impl TestSelection {
    /// Returns the filter arguments to append to `cargo test` or nextest.
    pub fn rust_arguments(self) -> Vec<&'static str> {
        let slow = entries(SLOW_TESTS).filter(|entry| !entry.contains(".py"));
        let long = entries(LONG_TESTS).filter(|entry| !entry.contains(".py"));
        match self {
            TestSelection::All => Vec::new(),
            TestSelection::Quick => {
                ["--"].into_iter().chain(slow.flat_map(|name| ["--skip", name])).collect()
            }
            TestSelection::Slow => ["--"]
                .into_iter()
                .chain(slow)
                .chain(long.flat_map(|name| ["--skip", name]))
                .collect(),
            TestSelection::Long => ["--"].into_iter().chain(long).collect(),
        }
    }

    /// Returns pytest's arguments for the selected tests under `path`, or `None` if there are none.
    pub fn python_arguments(self, path: &str) -> Option<Vec<&str>> {
        let [slow, long] = [SLOW_TESTS, LONG_TESTS].map(|list| {
            entries(list).filter(|entry| entry.contains(".py") && entry.starts_with(path))
        });
        let arguments: Vec<&str> = match self {
            TestSelection::All => vec![path],
            TestSelection::Long => long.collect(),
            TestSelection::Quick if entries(SLOW_TESTS).any(|entry| entry == path) => Vec::new(),
            TestSelection::Quick => {
                slow.flat_map(|name| [exclusion_option(name), name]).chain([path]).collect()
            }
            TestSelection::Slow => slow.chain(long.flat_map(|name| ["--deselect", name])).collect(),
        };
        (!arguments.is_empty()).then_some(arguments)
    }
}

/// Returns the pytest option that excludes `name`. Whole files use `--ignore`, so that they are not
/// imported and their dependencies need not be installed.
fn exclusion_option(name: &str) -> &'static str {
    if name.ends_with(".py") { "--ignore" } else { "--deselect" }
}

fn entries(list: &'static str) -> impl Iterator<Item = &'static str> {
    let lines = list.lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_tests_are_also_listed_as_slow() {
        for long in entries(LONG_TESTS) {
            assert!(entries(SLOW_TESTS).any(|slow| long.contains(slow)), "{long}");
        }
    }

    #[test]
    fn listed_tests_run_only_in_slow_selection() {
        let arguments = |selection: TestSelection| {
            let python = crate::python::SUITES
                .iter()
                .filter_map(|suite| selection.python_arguments(suite.path));
            python.flatten().chain(selection.rust_arguments()).collect::<Vec<_>>()
        };
        let (quick, slow) = (arguments(TestSelection::Quick), arguments(TestSelection::Slow));

        for entry in entries(SLOW_TESTS) {
            // The quick selection may name a slow test only after an option such as `--skip`.
            let occurrences = quick.windows(2).filter(|pair| pair[1] == entry);
            assert!(
                occurrences.map(|pair| pair[0]).all(|option| option.starts_with("--")),
                "{entry}"
            );
            assert!(slow.contains(&entry), "{entry}");
        }
    }
}
