//! The metadata that a master stores about a submit.
//!
//! The metadata consists of the submit's key (its unique id), the output directories, and a digest
//! of each task. A resumed command uses the digests to recognise tasks that it has already
//! submitted.

use std::path::PathBuf;
use std::sync::Arc;

use muster_proto::submit::{OutputDir, SubmitKey};
use muster_proto::tagged;
use muster_proto::task::{
    Command, FailureLimit, InputFile, InputKind, OutputFile, TaskBody, TaskChanges, Template,
};
use muster_study::records::updates::RunUpdate;
use muster_study::signer::Signer;

use super::Ensemble;
use crate::arguments::{PlaceholderText, Row};
use crate::task_options::identity_of;

/// An output directory that differs per task.
#[derive(Debug)]
pub(super) struct PerTaskOutputDirs {
    dir: PlaceholderText,
    /// The working directory, to which `dir` is relative.
    base: PathBuf,
    /// Authenticates each task's output path.
    signer: Signer,
}

impl Ensemble {
    /// Adds the ensemble's tasks to the submit with this key.
    pub fn join_submit(&mut self, key: SubmitKey) {
        self.settings.submit = Some(key);
    }

    /// Returns the key of the submit that the ensemble's tasks belong to.
    pub fn submit_key(&self) -> Option<SubmitKey> {
        self.settings.submit
    }

    /// Adds the output directory `dir` to the tasks' settings, so that the master stores it. `dir`
    /// is relative to the working directory `base`. `signer` signs the path, so that a later
    /// command can trust it when reading it back from the master.
    pub fn store_output_dir(&mut self, dir: &PlaceholderText, base: PathBuf, signer: Signer) {
        if dir.has_placeholders() {
            self.per_task_output_dirs = Some(PerTaskOutputDirs { dir: dir.clone(), base, signer });
        } else {
            self.settings.output_dir = Some(signer.output_dir(&base, dir.fill(&Row::empty())));
        }
    }

    /// Returns a digest of the options and environment variables that all tasks share.
    pub fn options_digest(&self) -> u64 {
        TaskDigests::of(&self.settings).digest(&TaskBody::default())
    }

    /// Like `options_digest`, but ignores the options that can be changed after submission.
    pub fn fixed_options_digest(&self) -> u64 {
        TaskDigests::of(&self.settings.without_changeable_options()).digest(&TaskBody::default())
    }

    /// Returns the options of the task at `position` that can be changed after submission. The
    /// concurrency limit is included only if `--jobs` was given.
    pub fn changeable_options(&self, position: u64) -> TaskChanges {
        let row_template = self.request_of(position).map(|request| request.apply(&self.settings));
        TaskChanges {
            running_max: self.settings.running_max.map(Some),
            ..TaskChanges::of(row_template.as_ref().unwrap_or(&self.settings))
        }
    }

    /// Returns the changeable options that all tasks share, without the failure limit.
    pub fn common_options(&self) -> TaskChanges {
        let running_max = self.settings.running_max.map(Some);
        TaskChanges { running_max, failure_limit: None, ..TaskChanges::of(&self.settings) }
    }

    /// Makes tasks keep the options that `muster update` gave to their earlier tries. No two
    /// `updates` may cover the same task.
    pub fn inherit_updates(&mut self, updates: Vec<RunUpdate>) {
        self.inherited_updates = updates;
    }

    pub fn inherited_updates(&self) -> &[RunUpdate] {
        &self.inherited_updates
    }

    /// Returns whether the tasks continue from checkpoints.
    pub fn has_checkpoints(&self) -> bool {
        self.settings.checkpoint
    }

    /// Makes the master cancel the remaining tasks when too many have failed.
    pub fn limit_failures(&mut self, limit: FailureLimit) {
        self.settings.failure_limit = Some(limit);
    }

    /// Returns a digest of the step's name, or else of the command without its arguments.
    pub fn command_digest(&self) -> u64 {
        use muster_study::digest::short_digest;
        self.step.as_ref().map_or_else(|| short_digest(&self.command), short_digest)
    }

    pub(super) fn output_dir_of(&self, row: &Row, sandbox_row: &Row) -> Option<Arc<OutputDir>> {
        let PerTaskOutputDirs { dir, base, signer } = self.per_task_output_dirs.as_ref()?;
        Some(signer.output_dir(base, self.fill_path(dir, row, sandbox_row)))
    }
}

/// Computes digests of task descriptions, including the contents of the input files.
#[derive(Debug)]
pub struct TaskDigests<'a> {
    /// The settings that the tasks have in common, such as the environment and shared inputs.
    template: &'a Template,
    /// The hash state after the template's fields. Each task's digest continues from a copy.
    shared: blake3::Hasher,
}

impl TaskDigests<'_> {
    /// Hashes the parts of `template` that all its tasks share.
    pub fn of(template: &Template) -> TaskDigests<'_> {
        let variables = compared_variables(template);
        let variables = variables.filter(|(name, _)| !is_session_variable(name));
        let directory = template.in_place.as_ref().map(|in_place| &in_place.directory);
        let files = input_digests(template.files(), &[&template.outputs]);
        let mut bytes = Vec::new();
        tagged::append(&(Vec::from_iter(variables), directory, files), &mut bytes);
        // Hash all other fields, including fields added later. The concurrency and rate limits are
        // left out because they do not affect results. The command is hashed per task, in `digest`.
        let options = Template {
            running_max: None,
            start_interval: None,
            command: Command::Noop,
            environment: Vec::new(),
            inputs: Vec::new(),
            software: None,
            in_place: None,
            output_dir: None,
            submit: None,
            ..identity_of(template)
        };
        tagged::append(&options, &mut bytes);
        let mut shared = blake3::Hasher::new();
        shared.update(&bytes);
        TaskDigests { template, shared }
    }

    /// Returns the digest of a task, which is never 0.
    pub fn digest(&self, task: &TaskBody) -> u64 {
        let template_argv = self.template.command.argv().filter(|_| task.argv.is_empty());
        let files = input_digests(task.files(), &[&self.template.outputs, &task.outputs]);
        let mut bytes = Vec::new();
        tagged::append(
            &(template_argv.unwrap_or(&task.argv), files, &task.outputs, &task.dependencies),
            &mut bytes,
        );
        let mut digest = [0; 8];
        self.shared.clone().update(&bytes).finalize_xof().fill(&mut digest);
        u64::from_le_bytes(digest).max(1)
    }
}

/// Returns the names and digests of inputs.
///
/// If a declared output directory already exists locally, the task gets it as an extra input: an
/// empty archive. These inputs are skipped, because a task's digest would otherwise change as soon
/// as another task creates the directory.
fn input_digests<'a>(
    inputs: impl Iterator<Item = &'a InputFile>,
    outputs: &[&[OutputFile]],
) -> Vec<(&'a str, &'a [u8])> {
    let is_output_dir = |input: &InputFile| {
        input.kind == InputKind::Archive
            && input.file.bytes <= EMPTY_ARCHIVE_BYTES
            && outputs.iter().copied().flatten().any(|output| output.name == input.name)
    };
    let relevant_inputs = inputs.filter(|input| !is_output_dir(input));
    relevant_inputs.map(|input| (input.name.as_str(), &input.file.digest.0[..])).collect()
}

/// Returns the variables that digests and keys compare: the declared variables and, only for
/// in-place tasks, the exported variables before them.
pub fn compared_variables(template: &Template) -> impl Iterator<Item = (&str, &str)> {
    let declared = template.environment.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let exported = template.in_place.iter().flat_map(|_| template.exported.entries());
    exported
        .filter(|(name, _)| template.environment.iter().all(|variable| variable.0 != *name))
        .filter_map(|(name, value)| Some((name, value?)))
        .chain(declared)
}

/// Returns whether an environment variable differs between login sessions, as `SSH_TTY` does.
/// Digests ignore these variables. An `--in-place` task compares the whole environment, so its
/// digest would otherwise change with every login.
pub fn is_session_variable(name: &str) -> bool {
    const NAMES: &str = "_ SHLVL OLDPWD DISPLAY STY KRB5CCNAME GPG_TTY GPG_AGENT_INFO INVOCATION_ID JOURNAL_STREAM SYSTEMD_EXEC_PID \
        MANAGERPID SESSION_MANAGER XAUTHORITY WAYLAND_DISPLAY COLORTERM COLUMNS LINES LS_COLORS MOTD_SHOWN SECURITYSESSIONID";
    const PREFIXES: &str = "SSH_ TERM TMUX XDG_SESSION_ XDG_VTNR XDG_SEAT WINDOW DBUS_SESSION_ GNOME_ KONSOLE_ KITTY_ ALACRITTY_ \
        ITERM_ WT_ VTE_ VSCODE_ JPY_ SLURM_ SUDO_ WSL_ DESKTOP_STARTUP_";
    NAMES.split(' ').any(|session_name| name == session_name)
        || PREFIXES.split(' ').any(|prefix| name.starts_with(prefix))
}

/// Size of a tar archive that holds one empty directory: a header block and two end blocks.
const EMPTY_ARCHIVE_BYTES: u64 = 3 * 512;
