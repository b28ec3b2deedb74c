//! Computes the files that a task writes in a chaos test. A task works in steps, and each step
//! appends to every output and to standard output.
//!
//! Files have no real contents. Each file is represented by a running hash, into which every step
//! mixes the command and the inputs. The file's fake digest stores that hash and the number of
//! steps. An attempt can therefore resume from a checkpoint's digests, and anything missing from
//! the checkpoint changes the result.

use muster_proto::outcome::{CapturedStream, ReturnedFile};
use muster_proto::rng::mix;
use muster_proto::task::{
    Argv, Checkpoint, FileRef, InputFile, InputKind, OutputFile, OutputLocation, ReturnWhen,
    Template,
};
use muster_proto::{Digest, RelPath, Span};

use crate::actor::SimulatedRun;

/// The file in which a task saves its state.
pub const STATE: &str = "state";
/// An output that is a directory of two files.
pub const DIRECTORY: &str = "dir";
/// An output that is a directory of so many files that they are returned in an archive.
pub const PACK: &str = "many";
/// The input that a site reads from its data directories.
pub const SITE_DATA: &str = "data";

/// The parameters that determine a program's output.
#[derive(Debug)]
pub struct Invocation<'a> {
    pub argv: &'a Argv,
    /// The settings shared with other tasks, including the environment variables.
    pub template: &'a Template,
    /// The inputs and the software, by their names.
    pub files: Vec<(RelPath, FileRef)>,
    /// The declared outputs.
    pub outputs: Vec<OutputFile>,
}

impl Invocation<'_> {
    /// Collects the command and the files in a run's sandbox.
    pub(super) fn of(run: &SimulatedRun) -> Invocation<'_> {
        // An input that another task made may arrive only as an archive (`pack`). The archive then
        // counts as the input file.
        let packed = run.made_inputs.iter().filter(|input| input.files.is_empty());
        let packed =
            packed.filter_map(|input| Some((input.name.clone(), input.pack.as_ref()?.file)));
        let files =
            run.inputs.iter().chain(&run.software).map(|input| (input.name.clone(), input.file));
        Invocation {
            argv: &run.argv,
            template: &run.template,
            files: files.chain(packed).collect(),
            outputs: run.outputs.clone(),
        }
    }
}

/// The files of a task after some steps.
#[derive(Debug)]
pub struct WrittenFiles {
    /// The number of completed steps.
    pub steps: u64,
    /// The hash of the command, the environment and the inputs.
    invocation_hash: u64,
    /// Whether the task has deleted an input, which it does in its first step. Later steps mix this
    /// flag into their output, so a checkpoint that forgets the deletion changes the result.
    has_deleted_input: bool,
    /// An input that the task copies unchanged to its first site output (an output that stays at
    /// the site), like a filter that finds nothing to remove.
    copied_input: Option<FileRef>,
    files: Vec<(ReturnedFile, ReturnWhen)>,
    /// The running hash that represents standard output.
    stdout: u64,
}

impl WrittenFiles {
    /// Returns the files of an uninterrupted attempt, which are the reference for all attempts with
    /// these inputs.
    pub fn uninterrupted(invocation: &Invocation<'_>, steps: u64) -> WrittenFiles {
        let mut written = WrittenFiles::restored(invocation, &Checkpoint::default());
        written.advance_to(steps);
        written
    }

    /// Returns the state of the files after restoring `checkpoint`.
    pub(super) fn restored(invocation: &Invocation<'_>, checkpoint: &Checkpoint) -> WrittenFiles {
        let mut files: Vec<_> = invocation.outputs.iter().flat_map(files_of).collect();
        for (file, _) in &mut files {
            let name = file.to_input().name;
            let saved = checkpoint.files.iter().find(|saved| saved.name == name);
            file.file = saved.map_or(file.file, |saved| saved.file);
        }
        let HashAndSteps { hash: stdout, steps: printed_steps } = checkpoint
            .stdout
            .as_ref()
            .map(|stdout| hash_and_steps(stdout.file))
            .unwrap_or_default();
        // An in-place task runs in the user's directory and keeps its state there, not in the
        // checkpoint. Read its progress from the saved standard output instead.
        let is_in_place = invocation.template.in_place.is_some();
        if is_in_place {
            files.clear();
        }
        let state = files.iter().find(|(file, _)| file.name.as_str() == STATE);
        // Read the step count from the state file's digest, or else from standard output.
        let steps = state.map_or(printed_steps, |(state, _)| hash_and_steps(state.file).steps);
        WrittenFiles {
            steps,
            invocation_hash: hash_invocation(invocation),
            copied_input: choose_copied_input(invocation),
            // `snapshot` sets `layout` only to record a deletion.
            has_deleted_input: checkpoint.layout.is_some(),
            files,
            stdout,
        }
    }

    /// Runs steps until `steps` of them are complete.
    pub(super) fn advance_to(&mut self, steps: u64) {
        while self.steps < steps {
            self.steps += 1;
            let step_hash =
                mix(self.invocation_hash ^ mix(2 * self.steps + u64::from(self.has_deleted_input)));
            for (file, _) in &mut self.files {
                let previous_hash =
                    hash(hash_and_steps(file.file).hash, file.name.as_str().as_bytes());
                file.file = fake_file(mix(previous_hash ^ step_hash), self.steps);
            }
            self.stdout = mix(self.stdout ^ step_hash);
            self.has_deleted_input = true;
        }
    }

    /// Mixes `salt` into the contents of the outputs that may vary between runs.
    pub(super) fn vary_outputs(&mut self, salt: u64) {
        for (file, _) in &mut self.files {
            if may_vary(file) {
                file.file = fake_file(mix(hash_and_steps(file.file).hash ^ salt), self.steps);
            }
        }
    }

    /// Returns the outputs of a successful run.
    pub fn outputs_of_success(&self) -> Vec<ReturnedFile> {
        let mut outputs =
            self.outputs(|when| matches!(when, ReturnWhen::Always | ReturnWhen::Success));
        if let Some((output, input)) = outputs
            .iter_mut()
            .find(|output| output.location == OutputLocation::Site)
            .zip(self.copied_input)
        {
            output.file = input;
        }
        outputs
    }

    /// Returns the outputs of an unsuccessful run.
    pub(super) fn outputs_of_failure(&self) -> Vec<ReturnedFile> {
        self.outputs(|when| when != ReturnWhen::Success)
    }

    /// Returns the standard output.
    pub fn stdout(&self) -> CapturedStream {
        CapturedStream { bytes: 8, tail: self.stdout.to_le_bytes().to_vec(), file: None }
    }

    /// Returns a checkpoint of these files, taken after `run_time`.
    pub(super) fn snapshot(&self, run_time: Span) -> Checkpoint {
        let checkpoint_file = |name, value| InputFile {
            name: path(name),
            file: fake_file(value, self.steps),
            kind: InputKind::Data,
        };
        let files = self.files.iter().map(|(file, _)| file.to_input());
        Checkpoint {
            has_lost_output: false,
            files: files.collect(),
            withheld: 0,
            layout: self
                .has_deleted_input
                .then(|| checkpoint_file("deletions", self.invocation_hash)),
            stdout: Some(checkpoint_file("stdout", self.stdout)),
            stderr: None,
            run_time,
            charged_time: Span::ZERO,
            empty_stops: 0,
            is_final: false,
        }
    }

    fn outputs(&self, is_returned: impl Fn(ReturnWhen) -> bool) -> Vec<ReturnedFile> {
        let files = self.files.iter().filter(|(_, when)| self.steps > 0 && is_returned(*when));
        files.map(|(file, _)| file.clone()).collect()
    }
}

/// Returns whether an output's contents may differ from run to run. This is true for outputs that
/// stay at their site, and for a task's first output, which is named `o0`.
pub fn may_vary(output: &ReturnedFile) -> bool {
    output.location == OutputLocation::Site || output.name.as_str() == "o0"
}

/// Returns the file that every site has at `path` in its data directories.
pub fn site_data(path: &RelPath) -> FileRef {
    fake_file(hash(0, path.as_str().as_bytes()), 0)
}

/// The name of the object store that all sites offer.
pub const BUCKET: &str = "bucket";

/// Returns a key that identifies a storage location across sites. All sites share `BUCKET`, so its
/// keys omit the site.
pub fn storage_key(place: &muster_proto::task::DataPlace) -> muster_proto::task::DataPlace {
    let mut key = place.clone();
    if place.storage() == BUCKET {
        key.site.clear();
    }
    key
}

/// Converts a name to a `RelPath`.
///
/// # Panics
/// Panics if `name` is not a relative path.
pub fn path(name: &str) -> RelPath {
    RelPath::new(name).expect("the simulator's names are paths")
}

/// Returns the files of a declared output, all empty.
fn files_of(output: &OutputFile) -> Vec<(ReturnedFile, ReturnWhen)> {
    let file = |name| (ReturnedFile::new(name, fake_file(0, 0), output.location), output.when);
    match output.name.as_str() {
        DIRECTORY => ["a", "b"].map(|name| file(path(&format!("{DIRECTORY}/{name}")))).into(),
        PACK => vec![(ReturnedFile::archive(output.name.clone(), fake_file(0, 0)), output.when)],
        _ => vec![file(output.name.clone())],
    }
}

/// Returns the input that a program copies unchanged to an output. One program in six does so, and
/// prefers an input that another task produced.
fn choose_copied_input(invocation: &Invocation<'_>) -> Option<FileRef> {
    let is_filter = hash(0, invocation.argv.as_str().as_bytes()).is_multiple_of(6);
    let files = invocation.files.iter().filter(|(name, _)| is_filter && name.as_str() != SITE_DATA);
    files
        // Files that tasks produced sort first, because their digests store a small step count.
        // Other digests are random, so their "step count" is almost surely above 255.
        .min_by_key(|(name, file)| {
            (hash_and_steps(*file).steps > u64::from(u8::MAX), name, file.digest)
        })
        .map(|(_, file)| *file)
}

/// Hashes a program's arguments, environment and inputs, independently of the order of the inputs.
fn hash_invocation(invocation: &Invocation<'_>) -> u64 {
    let files = invocation
        .files
        .iter()
        .map(|(name, file)| hash(hash_and_steps(*file).hash, name.as_str().as_bytes()));
    let variables = invocation
        .template
        .environment
        .iter()
        .map(|(name, value)| hash(hash(0, name.as_bytes()), value.as_bytes()));
    files.chain(variables).fold(hash(0, invocation.argv.as_str().as_bytes()), u64::wrapping_add)
}

fn hash(seed: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(seed, |state, byte| mix(state ^ u64::from(*byte)))
}

/// Builds a fake file whose digest stores a hash `value` and a number of steps.
fn fake_file(value: u64, steps: u64) -> FileRef {
    let mut digest = [0; 32];
    digest[..8].copy_from_slice(&value.to_le_bytes());
    digest[8..16].copy_from_slice(&steps.to_le_bytes());
    FileRef { digest: Digest(digest), bytes: 1_000 + value % 20_000 }
}

#[derive(Clone, Copy, Debug, Default)]
struct HashAndSteps {
    hash: u64,
    steps: u64,
}

/// Returns the hash value and the number of steps that `fake_file` stored.
fn hash_and_steps(file: FileRef) -> HashAndSteps {
    let (words, _) = file.digest.0.as_chunks();
    HashAndSteps { hash: u64::from_le_bytes(words[0]), steps: u64::from_le_bytes(words[1]) }
}
