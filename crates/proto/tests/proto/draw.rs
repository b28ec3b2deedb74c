//! Generates random values of every wire type from a seed, favouring extreme lengths and numbers.

mod frames;

use std::sync::Arc;

use muster_proto::allocation::AllocationMode;
use muster_proto::counted::Counted;
use muster_proto::limits::{FILE_BYTES_MAX, TAIL_BYTES_MAX};
use muster_proto::outcome::output_list::{EntryKind, OutputEntry, split};
use muster_proto::outcome::{
    ArchiveFault, AttemptEnd, AttemptReport, CapturedStream, Failure, Interruption, Loss,
    MixedInput, Outcome, OutcomeKind, OutputModes, Resource, ResourceUsage, RunResult,
};
use muster_proto::submit::{OutputDir, Signature, SubmitKey};
use muster_proto::task::{
    Algorithm, Argv, Checkpoint, Command, FileAttributes, FileRef, InPlace, InputFile, InputKind,
    MadeInput, OutputFile, OutputLocation, OutputNeed, Policy, ReturnWhen, TaskBody, TaskProgress,
    Template,
};
use muster_proto::task::{Dependency, DependencyKind};
use muster_proto::{AttemptNo, Digest, Epoch, RelPath, Resources, Span, TaskId};

/// A deterministic generator, which holds its random state. Most methods are named after the type
/// that they generate. The number passed to `list_of` or `text` is a maximum length.
pub struct Draw(u64);

impl Draw {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next output of the `SplitMix64` generator (Steele, Lea and Flood).
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.next() % bound as u64).expect("the value is below the bound")
    }

    /// Returns a number of random magnitude, often 0 or `u64::MAX`.
    pub fn number(&mut self) -> u64 {
        match self.below(8) {
            0 => 0,
            1 => u64::MAX,
            _ => self.next() >> self.below(64),
        }
    }

    fn any_u32(&mut self) -> u32 {
        (self.number() >> 32) as u32
    }

    fn flag(&mut self) -> bool {
        self.below(2) == 0
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    fn optional<T>(&mut self, draw: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.flag().then(|| draw(self))
    }

    /// Draws a list that is usually short, and occasionally has up to `max_len` elements.
    fn list_of<T>(&mut self, max_len: usize, draw: impl Fn(&mut Self) -> T) -> Vec<T> {
        let max_len = if self.below(16) == 0 { max_len } else { max_len.min(4) };
        (0..self.below(max_len + 1)).map(|_| draw(self)).collect()
    }

    fn text(&mut self, max_len: usize) -> String {
        let characters = ['a', 'Z', '7', ' ', '.', '-', '_', 'ö', '日', '\'', '"', '$', '\\'];
        let length = if self.below(16) == 0 { max_len } else { max_len.min(12) };
        let mut text = String::new();
        for _ in 0..self.below(length + 1) {
            let next = self.pick(&characters);
            if text.len() + next.len_utf8() > max_len {
                break;
            }
            text.push(next);
        }
        text
    }

    fn name(&mut self) -> String {
        let rest = (0..self.below(63)).map(|_| self.pick(b"aZ09._-") as char).collect::<String>();
        format!("n{rest}")
    }

    fn path(&mut self) -> RelPath {
        let parts: Vec<String> =
            (0..=self.below(3)).map(|_| format!("p{}", self.text(40).replace('/', "_"))).collect();
        RelPath::new(&parts.join("/")).expect("a valid path")
    }

    fn random_argv(&mut self) -> Argv {
        let args = self.list_of(200, |draw| draw.text(300));
        Argv::new(&args).expect("the arguments are valid")
    }

    fn digest(&mut self) -> Digest {
        let n = self.next();
        // Repeat the eight bytes of `n` to fill the digest.
        Digest(std::array::from_fn(|i| (n >> (i % 8 * 8)) as u8))
    }

    fn file(&mut self) -> FileRef {
        FileRef { digest: self.digest(), bytes: self.number().min(FILE_BYTES_MAX) }
    }

    fn input(&mut self) -> InputFile {
        let attributes =
            FileAttributes { mode: self.any_u32() as u16, modified_ns: self.next().cast_signed() };
        let kind = self.pick(&[
            InputKind::Data,
            InputKind::Program,
            InputKind::Archive,
            InputKind::File(attributes),
        ]);
        InputFile { name: self.path(), file: self.file(), kind }
    }

    fn output(&mut self) -> OutputFile {
        let need = self.pick(&[OutputNeed::Required, OutputNeed::Optional, OutputNeed::Present]);
        let when = self.pick(&[ReturnWhen::Always, ReturnWhen::Success, ReturnWhen::Failure]);
        OutputFile {
            name: self.path(),
            need,
            when,
            location: self.pick(&[OutputLocation::Master, OutputLocation::Site]),
        }
    }

    /// Returns an encoded list of outputs, with entries of all kinds in any order.
    pub fn output_entries(&mut self) -> Vec<OutputEntry> {
        self.list_of(100, |draw| OutputEntry {
            name: draw.path(),
            file: draw.file(),
            executable: draw.flag(),
            kind: draw.entry_kind(),
        })
    }

    fn entry_kind(&mut self) -> EntryKind {
        let attributes =
            FileAttributes { mode: self.any_u32() as u16, modified_ns: self.next().cast_signed() };
        self.pick(&[
            EntryKind::Master,
            EntryKind::Site,
            EntryKind::Attributed(attributes),
            EntryKind::Packed,
            EntryKind::Unnamed,
            EntryKind::Special,
            EntryKind::LowerLimit,
            EntryKind::Unchanged(attributes),
            EntryKind::UnchangedPack,
            EntryKind::AttributedAtSite(attributes),
        ])
    }

    fn resources(&mut self) -> Resources {
        Resources {
            cores_milli: self.any_u32(),
            gpus: self.any_u32(),
            memory_bytes: self.number(),
            disk_bytes: self.number(),
        }
    }

    fn policy(&mut self) -> Policy {
        Policy {
            priority: self.any_u32().cast_signed(),
            retries: self.any_u32() as u16,
            wall_max: self.optional(|draw| Span(draw.number())),
            fast_abort_percent: self.optional(Self::any_u32),
            algorithm: self.pick(&Algorithm::ALL).0,
            preferred: self.list_of(64, |draw| draw.text(255)),
        }
    }

    pub fn template(&mut self) -> Template {
        let draw_argv =
            |draw: &mut Self| Argv::new(&[draw.name(), draw.text(300)]).expect("valid arguments");
        let command = match self.below(3) {
            0 => Command::Noop,
            1 => Command::Exec(draw_argv(self)),
            _ => Command::Call(draw_argv(self)),
        };
        let mut resources = self.resources();
        let gpu_share_milli = self.pick(&[0, 0, 250]);
        if gpu_share_milli > 0 {
            resources.gpus = 1;
        }
        Template {
            nodes: 0,
            failure_limit: None,
            submitted_options: None,
            first_template: None,
            command,
            environment: self.list_of(100, |draw| (draw.name(), draw.text(300))),
            exported: [(&*self.name(), Some(&*self.text(300)))].into_iter().collect(),
            inputs: self.list_of(100, Self::input),
            outputs: self.list_of(100, Self::output),
            resources,
            policy: self.policy(),
            category: self.text(64),
            grace: self.optional(|draw| Span(draw.number())),
            streams: self.list_of(3, Self::name),
            in_place: self.optional(Self::in_place),
            running_max: self.optional(Self::any_u32),
            start_interval: self.optional(|draw| Span(draw.number())),
            checkpoint: self.flag(),
            software: self.optional(Self::input).map(Box::new),
            features: self.list_of(9, Self::name),
            allocation: self.pick(&AllocationMode::ALL).0,
            speculation: self.flag(),
            keep_failed: self.optional(|draw| Span(draw.number())),
            side_effects: self.number().is_multiple_of(2),
            umask: self.optional(|_| 0o027),
            prefers_bash: self.number().is_multiple_of(2),
            excluded: self.list_of(3, Self::name),
            time_need: self
                .optional(|draw| muster_proto::fit::TimeNeed::Required(Span(draw.number()))),
            submitter: self.optional(Self::name),
            batch_job: self.optional(|draw| draw.text(300)),
            output_dir: self.optional(Self::output_dir),
            submit: self.optional(|_| SubmitKey([9; 16])),
            excluded_paths: Vec::from_iter(self.optional(|_| "*.tmp".to_owned())),
            checkpoint_interval: self.optional(|draw| Span(draw.number())),
            counted: self.counted(),
            gpu_share_milli,
            direct_dir: self.optional(Self::name),
            has_image: self.flag(),
            master_operator: self.optional(Self::name).map(Into::into),
            private_variables: self.optional(Self::digest).map(Box::new),
        }
    }

    fn counted(&mut self) -> Counted {
        Counted::from_iter(self.list_of(4, |draw| (draw.name(), draw.any_u32())))
    }

    fn output_dir(&mut self) -> Arc<OutputDir> {
        Arc::new(OutputDir {
            base: self.text(300),
            path: self.text(300),
            signature: Signature([7; 16]),
        })
    }

    fn dependency(&mut self) -> Dependency {
        let kinds = [
            DependencyKind::Succeeded,
            DependencyKind::Failed,
            DependencyKind::Output(self.path()),
            DependencyKind::of_output(self.path(), self.path()),
        ];
        Dependency { first: self.task(), last: self.task(), kind: self.pick(&kinds) }
    }

    fn in_place(&mut self) -> InPlace {
        InPlace {
            directory: format!("/{}", self.path()),
            inode: self.number(),
            marker: format!("/{}", self.path()),
            umask: self.any_u32() as u16,
            limits: self.list_of(32, |draw| (draw.any_u32() as u8, draw.number(), draw.number())),
        }
    }

    pub fn body(&mut self) -> TaskBody {
        TaskBody {
            argv: self.random_argv(),
            inputs: self.list_of(100, Self::input).into(),
            outputs: self.list_of(100, Self::output).into(),
            dependencies: self.list_of(100, Self::dependency).into(),
            software: self.optional(Self::input).map(Box::new),
            output_dir: self.optional(Self::output_dir),
            progress: self.optional(Self::progress).map(Box::new),
            destinations: Default::default(),
            direct_inputs: (self.list_of(3, |draw| muster_proto::task::DirectInput {
                name: draw.path(),
                number: draw.number(),
                source: draw.name(),
                bytes: draw.number(),
                attributes: muster_proto::task::FileAttributes::default(),
                changed_ns: -1,
            }))
            .into(),
        }
    }

    fn progress(&mut self) -> TaskProgress {
        TaskProgress {
            is_counted: false,
            reports_start: self.flag(),
            is_awaited: self.number().is_multiple_of(2),
            moves: self.pick(&[0, 1, 2]),
            lease_ahead: self.optional(|draw| muster_proto::task::LeaseAhead {
                attempt_no: draw.attempt_no(),
                // Task numbers have at most 31 bits.
                awaited: vec![TaskId(draw.number() >> 33)],
                basis: muster_proto::task::Basis(draw.number()),
            }),
            met: self.list_of(20, Self::dependency),
            made_inputs: self.list_of(4, |draw| MadeInput {
                merge: None,
                producer: draw.task(),
                output: draw.path(),
                name: draw.path(),
                files: draw.list_of(20, Self::input),
                pack: draw.optional(Self::input),
            }),
            checkpoint: self.optional(Self::checkpoint),
            failures: self.any_u32() as u16,
            last_failure: self.optional(Self::attempt_no),
            recomputes: self.optional(Self::task),
        }
    }

    fn checkpoint(&mut self) -> Checkpoint {
        Checkpoint {
            has_lost_output: self.flag(),
            files: self.list_of(20, Self::input),
            withheld: 0,
            layout: self.optional(Self::input),
            stdout: self.optional(Self::input),
            stderr: self.optional(Self::input),
            run_time: Span(self.number()),
            charged_time: Span(self.number()),
            empty_stops: self.any_u32() as u8,
            is_final: false,
        }
    }

    fn failure(&mut self) -> Failure {
        let code = self.any_u32().cast_signed();
        let name = self.path();
        let archive = self.path();
        self.pick(&[
            Failure::Exit(code),
            Failure::Signal(code),
            Failure::TimeLimit,
            Failure::NotFound,
            Failure::NotExecutable,
            Failure::CannotStart(code),
            Failure::InputMissing(name.clone()),
            Failure::OutputUnchanged(name.clone()),
            Failure::NoInterpreter(name.as_str().to_owned()),
            Failure::Cancelled,
            Failure::NoCheckpoint(name.clone()),
            Failure::OutputGone(TaskId(u64::MAX), name.clone()),
            Failure::OutputMissing(name),
            Failure::TooMuchOutput,
            Failure::LostTooOften,
            Failure::Exhausted { resource: Resource::Disk, measured: u64::MAX, limit: 1 },
            Failure::BadArchive { name: archive, fault: ArchiveFault::LeadsOut },
        ])
    }

    fn stream(&mut self) -> CapturedStream {
        CapturedStream {
            bytes: self.number().min(FILE_BYTES_MAX),
            tail: self.list_of(TAIL_BYTES_MAX, |draw| draw.next() as u8),
            file: self.optional(Self::digest),
        }
    }

    pub fn run_result(&mut self) -> Arc<RunResult> {
        let result = if self.flag() { Ok(()) } else { Err(self.failure()) };
        let list = split(self.output_entries());
        Arc::new(RunResult {
            ran_in_bash: self.number().is_multiple_of(2),
            moves: self.pick(&[0, 1, 2]),
            kind_works_here: self.flag(),
            failed_in_user_namespace: self.flag(),
            output_modes: [OutputModes::Unmasked, OutputModes::Exact, OutputModes::ChangedInputs]
                [self.any_u32() as usize % 3],
            has_lost_output: self.flag(),
            stored_at: Default::default(),
            killed_processes: self.optional(|_| "sleep".to_owned()).into_iter().collect(),
            basis: muster_proto::task::Basis(self.number()),
            result,
            worker: self.name(),
            measured: ResourceUsage {
                wall: Span(self.number()),
                cpu: Span(self.number()),
                rss_bytes_max: self.number(),
                read_bytes: self.number(),
                written_bytes: self.number(),
                disk_bytes: self.number(),
                processor_level: (self.any_u32() % 5) as u8,
                ended_ms: self.number(),
                cores_milli: 0,
            },
            stdout: self.stream(),
            stderr: self.stream(),
            outputs: list.outputs,
            dropped_files: list.dropped_files,
            lower_limits: list.lower_limits,
            interruption: self.optional(|draw| {
                Box::new(Interruption { checkpoint: draw.optional(Self::checkpoint) })
            }),
            site: None,
        })
    }

    fn attempt_no(&mut self) -> AttemptNo {
        AttemptNo { epoch: Epoch(self.any_u32()), n: self.any_u32() }
    }

    fn task(&mut self) -> TaskId {
        TaskId(self.number())
    }

    pub fn report(&mut self) -> AttemptReport {
        let end = if self.flag() {
            AttemptEnd::Ran(self.run_result())
        } else {
            AttemptEnd::Lost(self.pick(&Loss::ALL).0)
        };
        AttemptReport { task: self.task(), attempt_no: self.attempt_no(), end }
    }

    pub fn outcome(&mut self) -> Outcome {
        let kind = match self.below(3) {
            0 => OutcomeKind::Ran { attempt_no: self.attempt_no(), ran: self.run_result() },
            1 => OutcomeKind::GivenUp(self.failure()),
            _ => OutcomeKind::Cancelled,
        };
        let site = if self.flag() { String::new() } else { self.name() };
        Outcome {
            task: self.task(),
            kind,
            attempts: self.any_u32(),
            site: site.into(),
            output_dir: self.optional(Self::output_dir),
            mixed_input: self.optional(|draw| {
                Box::new(MixedInput { producer: draw.task(), earlier_reader: draw.task() })
            }),
        }
    }
}
