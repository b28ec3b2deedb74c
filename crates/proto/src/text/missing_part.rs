//! Detects from a failed task's standard error that its worker lacks a module, library or file.

/// A dependency that a task could not find.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MissingPart {
    /// A Python module.
    Module(String),
    /// A shared library.
    Library(String),
    File,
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
        let is_file_missing = MISSING_FILE_MESSAGES.iter().any(|message| text.contains(message));
        module
            .map(MissingPart::Module)
            .or_else(|| library().map(MissingPart::Library))
            .or_else(|| is_file_missing.then_some(MissingPart::File))
    }

    /// Whether standard error says that the host lacks a module or a shared library.
    pub fn is_software(stderr: &[u8]) -> bool {
        let missing = MissingPart::find(&String::from_utf8_lossy(stderr));
        missing.is_some_and(|part| part != MissingPart::File)
    }

    /// Returns advice on how to provide the missing part.
    pub fn advice(&self) -> String {
        match self {
            MissingPart::Module(name) => format!(
                " the worker's Python has no module {name}: send your own module with --input, or \
                 a packed environment with --software"
            ),
            MissingPart::Library(name) => format!(
                " the worker has no library {name}: use --software to send a packed environment \
                 or an image that has it"
            ),
            MissingPart::File => {
                " check that the missing file exists here; a task gets only the files that its command \
                 names. To give it all files, use --in-place, or --input . --output ."
                    .to_owned()
            }
        }
    }
}

/// Error messages that indicate a missing file.
const MISSING_FILE_MESSAGES: [&str; 2] = ["No such file or directory", "cannot open file"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_modules_libraries_and_files_are_detected() {
        let text = "Traceback\nModuleNotFoundError: No module named 'numpy.linalg'\n";
        let module = MissingPart::Module("numpy.linalg".to_owned());
        assert_eq!(MissingPart::find(text), Some(module));
        let text = "./simulate: error while loading shared libraries: libfftw3.so.3: cannot open shared object file: No such \
                    file or directory";
        let library = MissingPart::Library("libfftw3.so.3".to_owned());
        assert_eq!(MissingPart::find(text), Some(library));
        let text = "cat: a.txt: No such file or directory";
        assert_eq!(MissingPart::find(text), Some(MissingPart::File));
        assert_eq!(MissingPart::find("segmentation fault"), None);
    }
}
