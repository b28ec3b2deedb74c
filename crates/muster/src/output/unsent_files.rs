//! Hints at files that failed tasks may have lacked: indexes and parts of databases, which programs
//! find by the name of another file.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use muster_client::ensemble::Ensemble;
use muster_executor::glob::PathPattern;
use muster_report::escape::escape_control;

use crate::args::TaskArgs;

/// The words of the first tasks of an ensemble, and its `--input` options.
#[derive(Debug, Default)]
pub struct UnsentFiles {
    /// The program comes first.
    words: Vec<String>,
    inputs: Vec<String>,
}

impl UnsentFiles {
    /// Keeps what is needed for a hint. Tasks in place lack no files.
    pub fn new(args: &TaskArgs, ensemble: &Ensemble) -> UnsentFiles {
        if args.in_place {
            return UnsentFiles::default();
        }
        let commands =
            (0..ensemble.task_count().min(TASKS_MAX)).flat_map(|at| ensemble.given_command_of(at));
        let split = |word: String| {
            Vec::from_iter(
                word.split(|it: char| it.is_whitespace() || "'\"=;|<>".contains(it))
                    .filter(|part| !part.is_empty())
                    .map(str::to_owned),
            )
        };
        let inputs = args.inputs().iter().flat_map(|text| {
            let text = ensemble.parse_placeholders(text);
            (0..ensemble.task_count().min(TASKS_MAX)).map(move |at| ensemble.fill(&text, at))
        });
        UnsentFiles {
            words: commands.flat_map(split).take(WORDS_MAX).collect(),
            inputs: inputs.take(WORDS_MAX).collect(),
        }
    }

    /// Returns a line with the hint, or nothing.
    pub fn hint(&self) -> String {
        let is_data = |word: &&String| {
            fs::metadata(word)
                .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 == 0)
        };
        if let Some(program) = self
            .words
            .first()
            .filter(is_data)
            .filter(|_| !self.inputs.is_empty())
        {
            return format!(
                " {} became the program; if the shell has expanded a pattern of --input, put that in quotes\n",
                escape_control(program)
            );
        }
        let named: BTreeSet<&String> = self.words.iter().skip(1).chain(&self.inputs).collect();
        let hint = named.into_iter().find_map(|word| {
            let (pattern, files) = self.unsent_beside(word)?;
            let more = if files.len() > NAMES_MAX { ", ..." } else { "" };
            let names = files[..files.len().min(NAMES_MAX)].join(", ");
            Some(format!("not sent: {names}{more}; if the program reads such files beside its input, add --input '{pattern}'"))
        });
        hint.map(|hint| format!(" {}\n", escape_control(&hint)))
            .unwrap_or_default()
    }

    /// Returns the files that belong to a word and were not sent, with a pattern for them.
    fn unsent_beside(&self, word: &str) -> Option<(String, Vec<String>)> {
        let (dir, name) = word
            .rsplit_once('/')
            .map_or(("", word), |(dir, name)| (&word[..=dir.len()], name));
        let exists = Path::new(word).exists();
        let stem = name
            .rsplit_once('.')
            .filter(|_| exists)
            .map_or(name, |(stem, _)| stem);
        let belongs = |other: &str| {
            let has_index_ending = INDEX_ENDINGS
                .iter()
                .any(|ending| other.rsplit('.').next() == Some(ending));
            !stem.is_empty()
                && other
                    .strip_prefix(stem)
                    .is_some_and(|rest| rest.starts_with('.'))
                && (!exists || has_index_ending)
        };
        let entries = fs::read_dir(Path::new(".").join(dir))
            .ok()?
            .flatten()
            .take(ENTRIES_MAX);
        let names = entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .filter(|other| belongs(other));
        let mut files: Vec<String> = names
            .map(|other| format!("{dir}{other}"))
            .filter(|path| !self.is_sent(path))
            .collect();
        files.sort();
        (!files.is_empty()).then(|| (format!("{dir}{stem}.*"), files))
    }

    fn is_sent(&self, path: &str) -> bool {
        let covers = |text: &String| {
            text == "." || PathPattern::new(text.split('=').next().unwrap_or(text)).covers(path)
        };
        self.words.iter().any(|word| word == path) || self.inputs.iter().any(covers)
    }
}

/// Those of samtools, tabix, bwa, bowtie2, Picard, BLAST and others.
const INDEX_ENDINGS: [&str; 24] = [
    "fai", "gzi", "bai", "crai", "csi", "tbi", "idx", "index", "dict", "amb", "ann", "bwt", "pac",
    "sa", "0123", "bt2", "ht2", "mmi", "nhr", "nin", "nsq", "phr", "pin", "psq",
];
const TASKS_MAX: u64 = 8;
const WORDS_MAX: usize = 256;
const NAMES_MAX: usize = 5;
/// The entries of a directory that are looked at.
const ENTRIES_MAX: usize = 100_000;
