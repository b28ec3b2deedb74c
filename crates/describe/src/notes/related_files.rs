//! Finds *related* files, which a program may open next to an input, such as the index `ref.fa.fai`
//! for `ref.fa`. Warns if they are not uploaded.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;

use muster_proto::outcome::RunResult;

use crate::arguments::CommandWord;
use crate::command_files::Listings;
use crate::syntax::{Syntax, format_list};

/// The related files that are not uploaded, keyed by an input pattern that would upload them, such
/// as `ref.fa.*`.
#[derive(Debug, Default)]
pub struct RelatedFiles {
    /// Files related to the inputs that all tasks share. They are always reported.
    always_reported: BTreeMap<String, BTreeSet<String>>,
    /// Files that are less likely to be needed. They are reported only after a failure.
    reported_on_failure: BTreeMap<String, BTreeSet<String>>,
}

impl RelatedFiles {
    /// Searches for related files.
    ///
    /// `shared` has the paths and arguments that all tasks share. `sample` has the paths of a few
    /// tasks, one list per task. `is_declared` says whether a path is an input or output of any
    /// task.
    pub fn find(
        shared: &[String],
        sample: &[Vec<String>],
        is_declared: &dyn Fn(&str) -> bool,
    ) -> RelatedFiles {
        let listings = Listings::below(".");
        let mut related = RelatedFiles::default();
        let sampled_paths = sample.iter().flat_map(|paths| paths.iter().take(SAMPLED_PATHS_MAX));
        // Treat a path as shared if every sampled task has it, as happens with a one-element
        // argument list.
        let is_common = |path| sample.len() > 1 && sample.iter().all(|paths| paths.contains(path));
        let shared = shared.iter().map(|word| (word, true));
        let words = shared.chain(sampled_paths.map(|word| (word, is_common(word))));
        // Some programs take a common prefix of several files, as `plink --bfile` does.
        let is_prefix = |word: &str| {
            word.contains(char::is_alphabetic)
                && listings.starting_with(&format!("{word}.")).len() > 1
        };
        let mut seen = BTreeSet::new();
        for (word, is_shared) in words {
            let word = word.trim_start_matches("./");
            let stat = listings.metadata(word);
            if word.is_empty() || stat.as_ref().is_some_and(|metadata| metadata.is_dir()) {
                continue;
            }
            let is_program =
                stat.as_ref().is_some_and(|metadata| metadata.permissions().mode() & 0o111 != 0);
            // Also search without the file's extension, to find `a.bai` for `a.bam`.
            let stem = word
                .rsplit_once('.')
                .filter(|(_, extension)| stat.is_some() && !extension.contains('/'));
            let stem =
                stem.map(|(stem, _)| stem).filter(|stem| !stem.is_empty() && !stem.ends_with('/'));
            for (prefix, path) in [word].into_iter().chain(stem).flat_map(|prefix| {
                let paths = listings.starting_with(&format!("{prefix}."));
                paths.into_iter().map(move |path| (prefix, path))
            }) {
                let suffix = path.rsplit('.').next().unwrap_or_default();
                let is_index = INDEX_EXTENSIONS.contains(&suffix);
                let adds_extension = prefix == word;
                // A file is likely to be needed if it has an index extension, or extends the name
                // of a shared input file, as `ref.fa.x` extends `ref.fa`.
                let is_likely = is_index || adds_extension && stat.is_some() && is_shared;
                let is_related = is_likely || adds_extension && stat.is_none() && is_prefix(word);
                let is_irrelevant =
                    is_program && SOURCE_EXTENSIONS.contains(&suffix) || is_leftover(suffix);
                if is_related && !is_irrelevant && !is_declared(&path) && seen.insert(path.clone())
                {
                    let files = if is_likely && is_shared {
                        &mut related.always_reported
                    } else {
                        &mut related.reported_on_failure
                    };
                    files.entry(format!("{prefix}.*")).or_default().insert(path);
                }
            }
        }
        related
    }

    /// Forgets the files that a task has written itself.
    pub fn remove_written(&mut self, run_result: &RunResult) {
        for files in self.always_reported.values_mut().chain(self.reported_on_failure.values_mut())
        {
            for name in run_result.file_names() {
                files.remove(name.as_str());
            }
        }
    }

    /// Returns a note for each shared input with related files. If a task has failed, also adds a
    /// note for the first entry of `reported_on_failure`.
    pub fn describe(&self, syntax: Syntax, has_failure: bool) -> Vec<String> {
        let has_files = |(_, files): &(&String, &BTreeSet<String>)| !files.is_empty();
        let shared =
            self.always_reported.iter().filter(has_files).take(crate::syntax::NAMES_SHOWN_MAX);
        let other = self.reported_on_failure.iter().find(has_files).filter(|_| has_failure);
        let describe = |(pattern, files): (&String, &BTreeSet<String>)| {
            format!(
                "not sent: {}; if the program reads such files beside its input, add {}",
                format_list(&Vec::from_iter(files.iter().cloned())),
                syntax.input(pattern)
            )
        };
        shared.chain(other).map(describe).collect()
    }
}

/// Returns the arguments of a command, except absolute paths, which refer to files on the worker.
pub fn relative_words(words: Vec<CommandWord>) -> impl Iterator<Item = String> {
    words.into_iter().map(|word| word.text).filter(|text| !text.starts_with('/'))
}

/// Returns whether an extension marks a leftover: a backup, a batch job's log (`o1234`), or a
/// result that was renamed with its task's id (`t7`).
fn is_leftover(suffix: &str) -> bool {
    let job = suffix.strip_prefix(['o', 'e', 't']).map(str::parse::<u64>);
    matches!(suffix, "bak" | "orig" | "old" | "save")
        || suffix.ends_with('~')
        || matches!(job, Some(Ok(_)))
}

/// Maximum number of paths per task that are searched for related files.
const SAMPLED_PATHS_MAX: usize = 64;
/// Index file suffixes of samtools, tabix, bwa, bowtie2, Picard, BLAST and others.
const INDEX_EXTENSIONS: [&str; 24] = [
    "fai", "gzi", "bai", "crai", "csi", "tbi", "idx", "index", "dict", "amb", "ann", "bwt", "pac",
    "sa", "0123", "bt2", "ht2", "mmi", "nhr", "nin", "nsq", "phr", "pin", "psq",
];
/// Extensions of source files, which a compiled program of the same name does not need.
const SOURCE_EXTENSIONS: [&str; 13] =
    ["c", "cc", "cpp", "cxx", "cu", "h", "hpp", "f", "f90", "F90", "rs", "go", "o"];
