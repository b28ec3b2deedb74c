//! The task features that a Muster release supports. A foreman or worker is sent a task only if its
//! release has every capability that the task needs.

use std::fmt;
use std::ops::BitOr;

use serde::{Deserialize, Serialize};

use crate::limits::{BODY_BYTES_MAX, FILES_PER_TASK_MAX, WORD_BYTES_MAX};
use crate::task::{
    Argv, Command, InputFile, OutputFile, OutputNeed, ReturnWhen, TaskBody, Template,
};
use crate::{HERE, RelPath, os_text};

/// A set of capabilities. The bit positions are part of the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Capabilities(u64);

/// Defines the capabilities. Each row gives a constant's name, its bit, and how error messages
/// describe it.
macro_rules! capabilities {
    ($($name:ident = $bit:literal, $text:literal;)*) => {
        impl Capabilities {
            $(#[doc = concat!("Tasks with ", $text, ".")]
            pub const $name: Capabilities = Capabilities(1 << $bit);)*
            /// Every capability of this release.
            pub const ALL: Capabilities = Capabilities(0 $(| 1 << $bit)*);
            const NAMED: &[(Capabilities, &str)] = &[$((Capabilities::$name, $text),)*];
        }
    };
}

capabilities! {
    IN_PLACE = 0, "--in-place";
    STREAMS = 1, "redirected standard streams";
    GRACE = 2, "--grace";
    CHECKPOINT = 3, "--checkpoint";
    SOFTWARE = 4, "--software";
    FEATURES = 5, "--feature";
    ESCAPED_TEXT = 6, "{%}, or text that is not UTF-8";
    OUTER_PATHS = 7, "files named `.` or `..`";
    PACING = 8, "--jobs or --delay";
    DEPENDENCIES = 9, "dependencies on other tasks";
    DIRECTORY_PATTERNS = 10, "wildcards in directories of outputs";
    CALL_SETTINGS = 11, "library options for function calls";
    SNAPSHOTS = 12, "--checkpoint that keeps all outputs";
    CHECKPOINT_INTERVAL = 13, "--checkpoint-every";
    RENAMED_INPUTS = 14, "--input-from under a new name";
    PACKED_INPUTS = 15, "--input-from of packed outputs";
    START_REPORTS = 16, "--delay between real starts";
    COUNTED = 17, "--resource";
    LEASES_AHEAD = 18, "a lease before their predecessors have ended";
    EXCLUDE = 19, "--exclude";
    LARGE_TASKS = 20, "a command line above 128 KiB, or thousands of predecessors";
    DESTINATIONS = 21, "--output-to";
    WHOLE_DIRECTORY = 22, "--output . or --exclude-input";
    OVERLAYS = 23, "the outputs of earlier steps in an input directory";
    FETCH_REPORTS = 24, "reports of finished downloads";
    NODES = 25, "--nodes";
}

impl Capabilities {
    /// The empty set.
    pub const NONE: Capabilities = Capabilities(0);
    /// The capabilities that only the master needs to support, not its foremen or workers.
    pub const OF_MASTERS: Capabilities = Capabilities(
        Self::PACING.0 | Self::DEPENDENCIES.0 | Self::RENAMED_INPUTS.0 | Self::DESTINATIONS.0,
    );

    /// Returns the capabilities in `self` that `other` lacks.
    #[must_use]
    pub const fn without(self, other: Capabilities) -> Capabilities {
        Capabilities(self.0 & !other.0)
    }

    /// Returns the intersection of the two sets.
    #[must_use]
    pub const fn within(self, other: Capabilities) -> Capabilities {
        Capabilities(self.0 & other.0)
    }

    /// Whether this set includes every capability in `other`.
    pub const fn contains(self, other: Capabilities) -> bool {
        other.0 & !self.0 == 0
    }

    /// Returns `self` if `is_needed`, and otherwise the empty set.
    const fn when(self, is_needed: bool) -> Capabilities {
        if is_needed { self } else { Capabilities::NONE }
    }
}

impl BitOr for Capabilities {
    type Output = Capabilities;

    fn bitor(self, other: Capabilities) -> Capabilities {
        Capabilities(self.0 | other.0)
    }
}

impl FromIterator<Capabilities> for Capabilities {
    fn from_iter<I: IntoIterator<Item = Capabilities>>(sets: I) -> Capabilities {
        sets.into_iter().fold(Capabilities::NONE, BitOr::bitor)
    }
}

impl fmt::Display for Capabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = Capabilities::NAMED.iter().filter(|(capability, _)| self.contains(*capability));
        let mut names: Vec<&str> = named.map(|(_, name)| *name).collect();
        names.extend((!Capabilities::ALL.contains(*self)).then_some("options of a later release"));
        f.write_str(&names.join("; "))
    }
}

impl Template {
    /// Returns the capabilities that a release needs to run the tasks of this template.
    pub fn needs(&self) -> Capabilities {
        let settings = Capabilities::IN_PLACE.when(self.in_place.is_some())
            | Capabilities::STREAMS.when(!self.streams.is_empty())
            | Capabilities::GRACE.when(self.grace.is_some())
            | Capabilities::CHECKPOINT.when(self.checkpoint)
            | Capabilities::PACING
                .when(self.running_max.is_some() || self.start_interval.is_some());
        let is_call = matches!(self.command, Command::Call(_));
        let texts = self.environment.iter().flat_map(|(name, value)| [name, value]);
        let texts = texts.map(String::as_str).chain(self.command.argv().map(|argv| argv.as_str()));
        settings
            // A function call needs an extra capability to use any of the settings above.
            | Capabilities::CALL_SETTINGS.when(is_call && settings != Capabilities::NONE)
            | Capabilities::SOFTWARE.when(self.software.is_some())
            | Capabilities::CHECKPOINT_INTERVAL.when(self.checkpoint_interval.is_some())
            | Capabilities::FEATURES.when(!self.features.is_empty())
            | Capabilities::EXCLUDE.when(!self.excluded.is_empty())
            | Capabilities::WHOLE_DIRECTORY.when(
                !self.excluded_paths.is_empty()
                    || self.outputs.iter().any(OutputFile::is_whole_directory),
            )
            | Capabilities::NODES.when(self.layout().is_some())
            | Capabilities::COUNTED.when(!self.counted.is_empty())
            | Capabilities::LARGE_TASKS.when(self.command.argv().is_some_and(is_long))
            | texts.map(required_for_text).collect()
            | required_for_files(&self.inputs, &self.outputs)
            | self.body_needs
    }
}

impl TaskBody {
    /// Returns the capabilities that this task needs in addition to its template's.
    pub fn needs(&self) -> Capabilities {
        let is_renamed =
            |dependency: &crate::task::Dependency| dependency.output() != dependency.input_name();
        Capabilities::SOFTWARE.when(self.software.is_some())
            | Capabilities::WHOLE_DIRECTORY
                .when(self.outputs.iter().any(OutputFile::is_whole_directory))
            | Capabilities::RENAMED_INPUTS.when(self.dependencies.iter().any(is_renamed))
            | Capabilities::OVERLAYS
                .when(self.dependencies.iter().any(|dependency| dependency.overlay().is_some()))
            | Capabilities::DEPENDENCIES.when(!self.dependencies.is_empty())
            | Capabilities::LARGE_TASKS
                .when(is_long(&self.argv) || self.dependencies.len() > FILES_PER_TASK_MAX)
            | Capabilities::DESTINATIONS.when(!self.destinations.is_empty())
            | required_for_text(self.argv.as_str())
            | required_for_files(&self.inputs, &self.outputs)
    }
}

impl Capabilities {
    /// Returns the capabilities needed for a task whose size, including its template, is `bytes`.
    pub const fn of_weight(bytes: usize) -> Capabilities {
        Capabilities::LARGE_TASKS.when(bytes > BODY_BYTES_MAX)
    }
}

fn is_long(argv: &Argv) -> bool {
    argv.as_str().len() > WORD_BYTES_MAX
}

fn required_for_text(text: &str) -> Capabilities {
    Capabilities::ESCAPED_TEXT.when(os_text::has_escapes(text))
}

fn required_for_files(inputs: &[InputFile], outputs: &[OutputFile]) -> Capabilities {
    let name_needs = |name: &RelPath| {
        let is_dot_or_parent = name.levels_up() > 0 || name.as_str() == HERE;
        required_for_text(name.as_str()) | Capabilities::OUTER_PATHS.when(is_dot_or_parent)
    };
    let output_needs = |output: &OutputFile| {
        let (directory, _) = output.name.as_str().rsplit_once('/').unwrap_or_default();
        let is_pattern = output.need != OutputNeed::Required && directory.contains(['*', '?']);
        name_needs(&output.name)
            | Capabilities::DIRECTORY_PATTERNS.when(is_pattern)
            | Capabilities::SNAPSHOTS.when(output.when == ReturnWhen::Checkpoint)
    };
    let inputs = inputs.iter().map(|input| name_needs(&input.name));
    inputs.chain(outputs.iter().map(output_needs)).collect()
}
