//! Detects from a failed task's standard error that its worker lacks a module or library.

/// A dependency that a task could not find.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MissingPart {
    /// A Python module.
    Module(String),
    /// A shared library.
    Library(String),
}

impl MissingPart {
    /// Searches standard error for a message about a missing dependency.
    pub fn find(text: &str) -> Option<MissingPart> {
        let to_name = |name: &str| {
            let is_name = !name.is_empty() && name.len() < 200 && !name.contains(char::is_control);
            is_name.then(|| name.to_owned())
        };
        // The quotes are optional, because `python -m` prints the name without them.
        let module = text.rsplit_once(": No module named ");
        let module = module.and_then(|(_, rest)| {
            to_name(rest.split_whitespace().next()?.trim_matches(['\'', ';', ')']))
        });
        let library = || {
            // The dynamic loader prints this when a program starts, and when `dlopen` fails in
            // Python or R.
            let (before, _) = text.split_once(": cannot open shared object file")?;
            before.split_whitespace().next_back().and_then(to_name)
        };
        module.map(MissingPart::Module).or_else(|| library().map(MissingPart::Library))
    }

    /// Whether standard error says that the host lacks a module or a shared library.
    pub fn is_software(stderr: &[u8]) -> bool {
        MissingPart::find(&String::from_utf8_lossy(stderr)).is_some()
    }

    /// Returns advice on how to provide the missing part.
    pub fn advice(&self) -> String {
        match self {
            MissingPart::Module(name) => format!(
                " the worker's Python has no module {name}: install it there, or send \
                 a packed environment with --software"
            ),
            MissingPart::Library(name) => format!(
                " the worker has no library {name}: use --software to send a packed environment \
                 or an image that has it"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_modules_and_libraries_are_detected() {
        let text = "Traceback\nModuleNotFoundError: No module named 'numpy.linalg'\n";
        let module = MissingPart::Module("numpy.linalg".to_owned());
        assert_eq!(MissingPart::find(text), Some(module));
        let text = "./simulate: error while loading shared libraries: libfftw3.so.3: cannot open shared object file: No such \
                    file or directory";
        let library = MissingPart::Library("libfftw3.so.3".to_owned());
        assert_eq!(MissingPart::find(text), Some(library));
        let text = "cat: a.txt: No such file or directory";
        assert_eq!(MissingPart::find(text), None);
        assert_eq!(MissingPart::find("segmentation fault"), None);
    }
}
