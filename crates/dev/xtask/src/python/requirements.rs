//! Determines which packages from `tests/requirements.in` the selected Python tests need, so that
//! only those are installed.

/// The requirements, in groups separated by blank lines. Each group starts with `# for: PATH` lines
/// that name the tests that need it.
const REQUIREMENTS: &str = include_str!("../../../../../tests/requirements.in");

/// Returns the requirements of the tests selected by the pytest `arguments`.
pub fn needed_by(arguments: &[&str]) -> Vec<&'static str> {
    let is_needed = |group: &&str| test_paths(group).any(|path| is_selected(path, arguments));
    let lines = REQUIREMENTS.split("\n\n").filter(is_needed).flat_map(str::lines);
    lines.filter(|line| !line.starts_with('#')).collect()
}

fn test_paths(group: &str) -> impl Iterator<Item = &str> {
    group.lines().filter_map(|line| line.strip_prefix("# for: "))
}

/// Returns whether `arguments` select any test in `path`, which names a directory, a file or a
/// single test.
fn is_selected(path: &str, arguments: &[&str]) -> bool {
    let mut has_match = path == "all tests";
    let mut arguments = arguments.iter().map(|argument| argument.trim_start_matches("./"));
    while let Some(argument) = arguments.next() {
        if !matches!(argument, "--deselect" | "--ignore") {
            // The argument may name a directory above `path`, or a test inside `path`.
            has_match |= path.starts_with(argument) || argument.starts_with(path);
        } else if arguments.next().is_some_and(|excluded| path.starts_with(excluded)) {
            return false;
        }
    }
    has_match
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::python::suites;
    use crate::suite::Tier;

    #[test]
    fn the_quick_tests_need_no_large_package() {
        let arguments = suites(Tier::Quick, None).into_iter().map(|suite| suite.arguments());

        assert_eq!(
            package_names(&Vec::from_iter(arguments.flatten())),
            ["pytest", "pytest-xdist", "cloudpickle", "maturin", "setuptools"]
        );
    }

    #[test]
    fn a_test_gets_its_packages_however_it_is_selected() {
        for selection in ["tests", "./tests/browser/", "tests/browser/test_pages.py::test_x"] {
            let names = package_names(&[selection, "-x"]);
            assert!(names.contains(&"selenium"), "{selection}");
            assert!(!names.contains(&"openmm"), "{selection}");
        }
    }

    #[test]
    fn requirements_refer_to_existing_tests() {
        for path in test_paths(REQUIREMENTS).filter(|path| *path != "all tests") {
            let file = path.split("::").next().unwrap();
            assert!(crate::cargo::root().join(file).exists(), "{path}");
        }
    }

    fn package_names(arguments: &[&str]) -> Vec<&'static str> {
        let name = |requirement: &'static str| requirement.split(['>', '=', ';']).next();
        needed_by(arguments).into_iter().filter_map(name).collect()
    }
}
