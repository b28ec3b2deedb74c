//! Checks decoded frames against their limits.
//!
//! A frame's length already bounds what decoding allocates. These checks also bound the work that a
//! state machine does for one frame. Sizes are checked with a value's `weight`.

use crate::limits::{
    BATCH_MAX, BODY_BYTES_MAX, BUSIEST_MAX, ENVIRONMENT_MAX, EXCLUDED_BYTES_MAX, EXCLUDED_MAX,
    FILE_BYTES_MAX, FILES_PER_TASK_MAX, HOST_BYTES_MAX, KILLED_PROCESSES_MAX, NAME_BYTES_MAX,
    OUTPUT_CHUNK_BYTES_MAX, PATH_BYTES_MAX, PREDECESSORS_AHEAD_MAX, PREDECESSORS_MAX,
    PREFERRED_MAX, PROCESS_LIMITS_MAX, RANGES_MAX, SHAPES_MAX, SHARING_PEOPLE_MAX,
    SUBMIT_NOTE_BYTES_MAX, TAIL_BYTES_MAX, TASK_BYTES_MAX, TEXT_BYTES_MAX, WORKERS_PER_SHAPE_MAX,
};
use crate::outcome::{
    AttemptEnd, AttemptReport, CapturedStream, Failure, Outcome, OutcomeKind, RunResult,
};
use crate::peer::{Peer, is_name};
use crate::protection::PROTECTIONS_MAX;
use crate::reason::Sentence;
use crate::submit::{OutputDir, Rows};
use crate::task::{BATCH_JOB_BYTES_MAX, InPlace, InputFile, OutputFile, TaskBody, Template};
use crate::wire::frames::{Assign, ExplainSubject, Frame, Hello, Offer, Submit, TaskGroup};
use crate::wire::status::StatusReply;
use crate::wire::{activity, pools};

/// A value from a peer that must be checked against limits.
pub(super) trait Bounded {
    /// Returns whether every field is within its limit.
    fn within(&self) -> bool;
}

impl Bounded for Frame {
    #[expect(clippy::too_many_lines, reason = "one arm for each kind of frame")]
    fn within(&self) -> bool {
        match self {
            Frame::Hello(hello) => hello.within(),
            Frame::Offer(offer) => offer.within(),
            Frame::Assign(assign) => assign.within(),
            Frame::Reports(frame) => {
                fits_batch(&frame.reports) && frame.reports.iter().all(Bounded::within)
            }
            Frame::Ack(frame) => fits_batch(&frame.attempts),
            Frame::Cancel(frame) => fits_batch(&frame.attempts),
            Frame::Stop(frame) => fits_batch(&frame.attempts),
            Frame::Vacate(frame) => fits_batch(&frame.attempts),
            Frame::Speculate(frame) => fits_batch(&frame.attempts),
            Frame::Backlog(frame) => frame.is_within_limits(),
            Frame::Addresses(frame) => frame.within(),
            Frame::JobEnded(frame) => fits_batch(&frame.attempts),
            Frame::Recall(frame) => fits_batch(&frame.attempts),
            Frame::Revise(frame) => fits_batch(&frame.attempts),
            Frame::UpdateTasks(frame) => {
                frame.ranges.len() <= RANGES_MAX
                    && frame.changes.update(&Template::default()).within()
            }
            Frame::Updated(frame) => frame.unreached.iter().all(|site| crate::peer::is_name(site)),
            Frame::UsageRows(frame) => frame
                .rows
                .iter()
                .flat_map(|row| row.account.names())
                .all(|name| is_line(name, crate::limits::NAME_BYTES_MAX)),
            Frame::Inventory(frame) => {
                fits_batch(&frame.held)
                    && fits_batch(&frame.retained)
                    && fits_batch(&frame.reserved)
                    && fits_batch(&frame.lost)
            }
            Frame::Reserve(frame) => frame.within(),
            Frame::Started(frame) => fits_batch(&frame.attempts),
            Frame::RetireTemplates(frame) => fits_batch(&frame.templates),
            Frame::RetainFiles(frame) => fits_batch(&frame.files),
            Frame::Submit(submit) => submit.within(),
            Frame::Watch(watch) => watch.ranges.len() <= RANGES_MAX,
            Frame::Outcomes(frame) => {
                fits_batch(&frame.outcomes) && frame.outcomes.iter().all(Bounded::within)
            }
            Frame::Delivered(frame) => fits_batch(&frame.tasks),
            Frame::CancelWaiting(frame) => frame.ranges.len() <= RANGES_MAX,
            Frame::RetryTasks(frame) => fits_batch(&frame.tasks),
            Frame::ForgetSite(frame) => crate::peer::is_name(&frame.site),
            Frame::RetryChanged(frame) => fits_batch(&frame.tasks) && fits_batch(&frame.changed),
            Frame::KeyedTasks(frame) => fits_batch(&frame.tasks),
            Frame::ReleaseKeys(frame) => fits_batch(&frame.tasks),
            Frame::Retried(frame) => fits_batch(&frame.tasks),
            Frame::ProjectInfo(frame) => frame.has_valid_names(),
            Frame::Activity(frame) => frame.is_within_limits(),
            Frame::InspectReply(frame) => frame.answer.within(),
            Frame::Inspect(frame) => frame.question.within(),
            Frame::Drains(frame) => frame.is_within_limits(),
            Frame::WriteData(frame) => frame.is_within_limits(),
            Frame::DataPaths(frame) => frame.files.len() <= BATCH_MAX,
            Frame::FindData(frame) => {
                is_name(&frame.site) && frame.person.as_deref().is_none_or(is_name)
            }
            Frame::Pools(frame) => frame.is_within_limits(),
            Frame::QueueInfo(frame) => frame.numbering.is_valid(),
            Frame::TaskStates(frame) => fits_batch(&frame.ranges),
            Frame::SubmitInfo(frame) => frame.record.iter().all(|record| fits_batch(&record.runs)),
            Frame::Demand(frame) => frame.is_within_limits(),
            Frame::CancelTasks(frame) => frame.ranges.len() <= RANGES_MAX,
            Frame::StopTasks(frame) => frame.ranges.len() <= RANGES_MAX,
            Frame::StatusReply(status) => status.within(),
            Frame::ExplainReply(frame) => {
                fits_batch(&frame.lines) && frame.lines.iter().all(Bounded::within)
            }
            Frame::Explain(explain) => explain.subject.within(),
            Frame::ReadOutputReply(reply) => match &reply.seen {
                Ok(chunk) => chunk.bytes.len() <= OUTPUT_CHUNK_BYTES_MAX,
                Err(_) => true,
            },
            // These frames are validated by their receivers instead. For example, the catalog
            // answers an invalid request with an error.
            Frame::CatalogRequest(_)
            | Frame::RaftMessage(_)
            | Frame::CatalogResponse(_)
            | Frame::Trust(_)
            | Frame::Submitted(_)
            | Frame::Cancelled(_)
            | Frame::Status(_)
            | Frame::ReadOutput(_)
            | Frame::TimeLeft(_)
            | Frame::FoundData(_)
            | Frame::DataWritten(_)
            | Frame::MasterProcess(_)
            | Frame::CopyStarted(_)
            | Frame::RaiseEpoch(_)
            | Frame::DescribeQueue(_)
            | Frame::QueryStates(_)
            | Frame::Follow(_)
            | Frame::QuerySubmit(_)
            | Frame::KeysReleased(_)
            | Frame::WithdrawReserves(_)
            | Frame::CallingTask(_)
            | Frame::PoolCapacity(_)
            | Frame::CatalogCancel(_)
            | Frame::ReplicaHello(_) => true,
        }
    }
}

fn fits_batch<T>(sequence: &[T]) -> bool {
    sequence.len() <= BATCH_MAX
}

/// Returns whether `text` has at most `bytes_max` bytes and no control characters, so that it is
/// safe to log or print.
pub(super) fn is_line(text: &str, bytes_max: usize) -> bool {
    text.len() <= bytes_max && !text.contains(char::is_control)
}

/// Checks only a message's formatted text. That is enough for a typed message too: the text
/// contains all of its strings, and decoding has already limited its size.
impl<T: std::fmt::Display> Bounded for Sentence<T> {
    fn within(&self) -> bool {
        match self {
            Sentence::Typed(kind) => is_line(&kind.to_string(), TEXT_BYTES_MAX),
            Sentence::Text(text) => is_line(text, TEXT_BYTES_MAX),
        }
    }
}

impl Bounded for StatusReply {
    fn within(&self) -> bool {
        let texts = self.losses.iter().map(|(name, _)| name);
        let links = self.links.iter().map(|link| &link.peer);
        let sites = self.sites.iter().map(|site| &site.peer);
        let are_peers_valid = links.chain(sites).all(Bounded::within);
        let site_caches = self.sites.iter().map(|site| &site.cache);
        let mut caches = site_caches.chain([&*self.cache]);
        // The number of links is not checked, because a foreman may have more than `BATCH_MAX`. The
        // frame's length bounds it.
        are_peers_valid
            && self.people.len() <= crate::limits::PEOPLE_LISTED_MAX
            && self.people.iter().all(|person| is_name(&person.name))
            && self.notes.iter().all(Bounded::within)
            && pools::summaries_are_valid(&self.pools)
            && self.reserves.iter().all(|reserve| is_name(&reserve.site))
            && self.activity.iter().all(|summary| activity::sites_are_within_limits(&summary.sites))
            && self.owner.as_deref().is_none_or(is_name)
            && self.standby.as_ref().is_none_or(|standby| is_name(&standby.host))
            && caches.all(|cache| cache.busiest.len() <= BUSIEST_MAX)
            && texts.into_iter().all(|text| is_line(text, TEXT_BYTES_MAX))
    }
}

impl Bounded for ExplainSubject {
    fn within(&self) -> bool {
        !matches!(self, ExplainSubject::Tasks(first, last) if first > last)
    }
}

impl Bounded for Hello {
    fn within(&self) -> bool {
        self.oldest <= self.newest && is_line(&self.release, NAME_BYTES_MAX)
    }
}

impl Bounded for Offer {
    fn within(&self) -> bool {
        let counts = self.shapes.iter().map(|(_, count)| count);
        is_line(&self.host, HOST_BYTES_MAX)
            && self.shapes.len() <= SHAPES_MAX
            && fits_batch(&self.sites)
            && self.reserve.as_deref().is_none_or(Bounded::within)
            && self.sites.iter().all(|site| is_name(site))
            && self.protection.len() <= PROTECTIONS_MAX
            && self.protection.iter().all(|(protection, _)| protection.is_within_limits())
            // `within_offer` truncates a list to its size limit. A valid list loses no entries.
            && crate::features::within_offer(&self.featured).count() == self.featured.len()
            && crate::counted::are_within(&self.counted)
            && self.shapes.is_sorted_by(|(a, _), (b, _)| a < b)
            && counts
                .into_iter()
                .all(|count| (1..=WORKERS_PER_SHAPE_MAX).contains(count))
    }
}

impl Bounded for Assign {
    fn within(&self) -> bool {
        fits_batch(&self.tasks)
            && fits_batch(&self.templates)
            && fits_batch(&self.scarce)
            && self.usage_elsewhere.len() <= SHARING_PEOPLE_MAX
            && self.usage_elsewhere.iter().all(|(name, _)| name.len() <= NAME_BYTES_MAX)
            && self.tasks.iter().all(|task| task.body.within())
            && self.templates.iter().all(|(_, template)| template.within())
    }
}

impl Bounded for Submit {
    fn within(&self) -> bool {
        let rows: u64 = self.rows.iter().map(|range| u64::from(range.count)).sum();
        let is_valid_row_range = |range: &Rows| range.count > 0 && range.row < u64::MAX / 2;
        let has_keys = self.has_keys();
        let is_valid_group = |group: &TaskGroup| {
            !group.tasks.is_empty()
                && group.keys.len() == if has_keys { group.tasks.len() } else { 0 }
        };
        let mut tasks = self.templates().flat_map(|(_, tasks)| tasks);
        // `rows` is optional, but must cover every task if present.
        //
        // A frame lists its tasks either in `tasks` or in `groups`, and cannot combine `groups`
        // with `begins` (a note that the client sends when it begins a submit).
        //
        // Only the master may set a task's `progress`.
        (self.rows.is_empty() || rows == self.tasks.len() as u64)
            && self.rows.iter().all(is_valid_row_range)
            && self.begins.iter().all(|note| note.len() <= SUBMIT_NOTE_BYTES_MAX)
            && (self.groups.is_empty() || self.tasks.is_empty() && self.begins.is_none())
            && self.groups.iter().all(is_valid_group)
            && tasks.clone().count() <= BATCH_MAX
            && self.templates().all(|(template, _)| template.within())
            && self.fits_a_record()
            && tasks.all(|task| task.progress.is_none() && task.within())
    }
}

impl Submit {
    /// Whether each template fits in one journal record together with its tasks.
    fn fits_a_record(&self) -> bool {
        self.templates().all(|(template, tasks)| {
            let bodies_bytes: usize = tasks.iter().map(TaskBody::weight).sum();
            template.weight() + bodies_bytes <= TASK_BYTES_MAX
        })
    }
}

impl Bounded for Template {
    fn within(&self) -> bool {
        let is_text = |text: &String| text.len() <= TEXT_BYTES_MAX && !text.contains('\0');
        self.command.argv().is_none_or(|argv| !argv.is_empty())
            && self.in_place.as_ref().is_none_or(Bounded::within)
            && self.umask.is_none_or(|umask| umask <= 0o777)
            // Standard input, output and error.
            && self.streams.len() <= 3
            && self.streams.iter().all(|path| path.len() <= PATH_BYTES_MAX)
            && self.features.iter().all(is_text)
            && are_excluded_names(&self.excluded)
            && self.nodes <= crate::nodes::NODES_MAX
            && self.request().counted.is_within()
            && is_gpu_share(self.gpu_share_milli, &self.resources)
            && self.submitter.as_deref().is_none_or(is_name)
            && self
                .batch_job
                .iter()
                .all(|job| job.len() <= BATCH_JOB_BYTES_MAX && is_text(job))
            && self.output_dir.as_deref().is_none_or(Bounded::within)
            && self.direct_dir.iter().all(is_text)
            && self.master_operator.as_deref().is_none_or(is_name)
            && self.excluded_paths.iter().all(is_text)
            && self.weight() <= TASK_BYTES_MAX
            && self.environment.len() <= ENVIRONMENT_MAX
            && self
                .environment
                .iter()
                .all(|(name, value)| {
                    is_text(name) && is_text(value) && is_valid_variable_name(name)
                })
            && files_within(self.files(), &self.outputs)
            && self.policy.preferred.len() <= PREFERRED_MAX
            && self
                .policy
                .preferred
                .iter()
                .all(|name| is_line(name, HOST_BYTES_MAX))
            && is_line(&self.category, NAME_BYTES_MAX)
    }
}

/// Whether the names of excluded hosts and sites are within their limits.
pub(super) fn are_excluded_names(names: &[String]) -> bool {
    names.len() <= EXCLUDED_MAX
        && names.iter().map(String::len).sum::<usize>() <= EXCLUDED_BYTES_MAX
        && names.iter().all(|name| is_line(name, HOST_BYTES_MAX))
}

/// Whether `milli`, a share in thousandths of a GPU, is valid. A share other than 0 must be less
/// than a whole GPU, and `resources` must then request exactly one GPU.
pub(super) fn is_gpu_share(milli: u32, resources: &crate::Resources) -> bool {
    milli == 0 || milli < crate::fit::WHOLE_GPU && resources.gpus == 1
}

impl Bounded for InPlace {
    fn within(&self) -> bool {
        let is_path = |text: &String| {
            text.starts_with('/') && text.len() <= PATH_BYTES_MAX && !text.contains('\0')
        };
        is_path(&self.directory) && is_path(&self.marker) && self.limits.len() <= PROCESS_LIMITS_MAX
    }
}

impl Bounded for OutputDir {
    fn within(&self) -> bool {
        let mut texts = [&self.base, &self.path].into_iter();
        texts.all(|text| text.len() <= TEXT_BYTES_MAX && !text.contains('\0'))
    }
}

fn is_valid_variable_name(name: &str) -> bool {
    !name.is_empty() && !name.contains('=') && !name.contains(char::is_control)
}

fn files_within<'a>(
    mut inputs: impl Iterator<Item = &'a InputFile> + Clone,
    outputs: &[OutputFile],
) -> bool {
    inputs.clone().count() <= FILES_PER_TASK_MAX
        && outputs.len() <= FILES_PER_TASK_MAX
        && inputs.all(|input| input.file.bytes <= FILE_BYTES_MAX)
}

impl Bounded for TaskBody {
    fn within(&self) -> bool {
        self.weight() <= TASK_BYTES_MAX
            && self.dependencies.len() <= PREDECESSORS_MAX
            && self.direct_inputs.len() <= FILES_PER_TASK_MAX
            && crate::task::SiteDestination::are_valid(&self.destinations)
            && { self.lease_ahead() }
                .is_none_or(|lease| lease.awaited.len() <= PREDECESSORS_AHEAD_MAX)
            && self.output_dir.as_deref().is_none_or(Bounded::within)
            && files_within(self.submitted_files(), &self.outputs)
            && self.progress.as_ref().is_none_or(|progress| {
                progress.files().all(|input| input.file.bytes <= FILE_BYTES_MAX)
            })
    }
}

impl Bounded for AttemptReport {
    fn within(&self) -> bool {
        match &self.end {
            AttemptEnd::Ran(ran) => ran.within(),
            AttemptEnd::Lost(_) | AttemptEnd::TooLarge(_) => true,
        }
    }
}

impl Bounded for RunResult {
    fn within(&self) -> bool {
        is_name(&self.worker)
            && self.site.as_deref().is_none_or(is_name)
            && self.weight() <= BODY_BYTES_MAX
            && self.stdout.within()
            && self.stderr.within()
            && self.listed_count() <= FILES_PER_TASK_MAX
            && self.killed_processes.len() <= KILLED_PROCESSES_MAX
            && (self.killed_processes.iter()).all(|name| is_line(name, NAME_BYTES_MAX))
            && self.files().all(|file| file.bytes <= FILE_BYTES_MAX)
            && self.result.as_ref().err().is_none_or(Bounded::within)
    }
}

impl Bounded for Failure {
    fn within(&self) -> bool {
        if let Failure::NoInterpreter(line) = self {
            return is_line(line, TEXT_BYTES_MAX);
        }
        true
    }
}

impl Bounded for CapturedStream {
    fn within(&self) -> bool {
        self.tail.len() <= TAIL_BYTES_MAX
    }
}

impl Bounded for Outcome {
    fn within(&self) -> bool {
        let is_kind_valid = match &self.kind {
            OutcomeKind::Ran { ran, .. } => ran.within(),
            OutcomeKind::GivenUp(failure) => failure.within(),
            OutcomeKind::Cancelled => true,
        };
        is_kind_valid
            && self.output_dir.as_deref().is_none_or(Bounded::within)
            && (self.site.is_empty() || is_name(&self.site))
    }
}

impl Bounded for Peer {
    fn within(&self) -> bool {
        is_name(&self.site) && is_name(&self.name)
    }
}
