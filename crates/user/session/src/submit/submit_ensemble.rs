//! Submits an ensemble.
//!
//! The template is prepared first. The tasks follow in batches called *parts*, so that the first
//! tasks run while the files of later tasks are still being read. If the master is short of disk
//! space, a part is split further into *groups*, and each group waits until the previous group's
//! tasks have ended.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::Either;
use muster_host::clock::Clock;
use muster_host::runtime::{join_blocking, spawn_blocking};
use muster_plan::ensemble::{Ensemble, InputFiles, Prepared, ReadableTasks};
use muster_proto::diagnostic::CommandError;
use muster_proto::limits::{BATCH_MAX, UNNEEDED_GRACE};
use muster_proto::task::Template;
use muster_proto::task_set::{TaskRange, tasks_of};
use muster_proto::{Digest, Span, TaskId};
use tokio::sync::{Mutex, mpsc, watch};

use super::input_groups::InputGroups;
use super::plan_recorder::PlanRecorder;
use super::row_submitter::{RowSubmitter, UnsubmittedRows};
use super::send_inputs::send_inputs;
use super::small_master::InputBudget;
use crate::{Client, ClientError};

/// A submitted part of an ensemble.
#[derive(Debug, Default)]
pub struct SubmittedPart {
    /// The position of the part's first row among the rows to submit, counted from 0.
    pub first_row: u64,
    /// The task ids of the rows, in order.
    pub ranges: Vec<TaskRange>,
    /// Rows whose files cannot be read, and why. They are not submitted.
    pub unreadable: Vec<(u64, String)>,
}

impl SubmittedPart {
    /// Returns the part's tasks, each with its number in the ensemble.
    pub fn numbered(&self, ensemble: &Ensemble) -> Vec<(TaskId, u64)> {
        let tasks = self.ranges.iter().copied().flat_map(tasks_of);
        tasks.zip((self.first_row..).map(|at| ensemble.number_of(at))).collect()
    }
}

/// Options for submitting an ensemble.
#[derive(Clone, Debug, Default)]
pub(crate) struct SubmitOptions {
    /// Whether the tasks begin a new submit. Otherwise they are added to an existing one, if any.
    pub begins_submit: bool,
    /// Records each task before it is submitted.
    pub recorder: Option<Arc<Mutex<PlanRecorder>>>,
    /// Whether the caller collects results while submitting. If so, uploads wait for free space at
    /// the master.
    pub collects_results: bool,
}

/// Submits the unsubmitted tasks of `ensemble`, and reports each part on `submitted`.
///
/// The caller paces the submit by raising `window_end`: a part waits until `window_end` exceeds the
/// index of its first row. The initial value of `window_end` also limits the size of a part.
///
/// When `stop` becomes true, a submit request in progress is completed, but uploads are abandoned.
///
/// # Errors
/// Fails if a file that all tasks need cannot be read, or the master cannot be reached or refuses.
pub(crate) async fn submit_ensemble(
    client: &Client,
    ensemble: &Arc<Ensemble>,
    options: SubmitOptions,
    mut stop: watch::Receiver<bool>,
    submitted: mpsc::Sender<SubmittedPart>,
    mut window_end: watch::Receiver<u64>,
) -> Result<(), CommandError> {
    let part_rows_max = (*window_end.borrow()).clamp(1, BATCH_MAX as u64);
    let mut sender = FileSender::new(client);
    let template = sender.send_template(ensemble, options.recorder.clone());
    let Some(send_result) = run_unless_stopped(&mut stop, template).await else {
        return Ok(());
    };
    let (template, input_files) = send_result?;
    sender.budget = options.collects_results.then(|| InputBudget {
        paths: template.files.iter().cloned().collect(),
        ..InputBudget::default()
    });
    let recorder = options.recorder.clone();
    let start_preparing = |files, rows| prepare(ensemble, recorder.clone(), files, rows);
    let mut submitter = RowSubmitter::new(client, ensemble, &template.value, options);
    let mut rows = 0..ensemble.unsubmitted_count().min(FIRST_PART_ROWS.min(part_rows_max));
    let clock = Clock::start();
    let mut template_sent_at = clock.now();
    let mut preparation = start_preparing(input_files, rows.clone());
    while !rows.is_empty() {
        let window_opened = async { window_end.wait_for(|end| rows.start < *end).await.is_ok() };
        if run_unless_stopped(&mut stop, window_opened).await != Some(true) {
            return Ok(());
        }
        let Some((prepared, files)) = run_unless_stopped(&mut stop, preparation).await else {
            return Ok(());
        };
        let prepared = prepared?;
        let rows_max = ((rows.end - rows.start) * 2).min(part_rows_max);
        let next_rows =
            rows.end..ensemble.unsubmitted_count().min(rows.end.saturating_add(rows_max));
        // The next part is prepared while this one is sent.
        preparation = start_preparing(files, next_rows.clone());
        let Some(send_result) = run_unless_stopped(&mut stop, sender.send(&prepared)).await else {
            return Ok(());
        };
        // A file changed during its upload. Copy the file, and prepare this part again.
        if let Some(changed_path) = send_result? {
            let (next_part, files) = preparation.await;
            if let Ok(next_part) = next_part {
                sender.add(&next_part);
            }
            let files = copy_changed(files, changed_path).await?;
            preparation = start_preparing(files, rows.clone());
            continue;
        }
        if clock.now().since(template_sent_at) > TEMPLATE_CHECK_INTERVAL {
            template_sent_at = clock.now();
            client.put_files(&template.files).await?;
        }
        let mut rest = prepared.value;
        while !rest.tasks.is_empty() || !rest.unreadable.is_empty() {
            let group = sender.next_group(&template.value, &mut rest);
            let Some(group) = run_unless_stopped(&mut stop, group).await else {
                return Ok(());
            };
            submit_group(&mut submitter, &mut sender, group?, &stop, &submitted).await?;
        }
        rows = next_rows;
    }
    Ok(())
}

/// Submits tasks whose files are already uploaded, until `stop` is true, and reports the parts on
/// `submitted`.
async fn submit_group(
    submitter: &mut RowSubmitter<'_>,
    sender: &mut FileSender<'_>,
    group: ReadableTasks,
    stop: &watch::Receiver<bool>,
    submitted: &mpsc::Sender<SubmittedPart>,
) -> Result<(), ClientError> {
    let mut tasks = UnsubmittedRows::from(group.tasks);
    while !tasks.is_empty() && !*stop.borrow() {
        for part in submitter.submit_next(&mut tasks).await? {
            if let Some(budget) = &mut sender.budget {
                budget.submitted.extend(part.ranges.iter().copied());
            }
            // Ignore send errors, because a receiver that is gone has also set `stop`.
            let _sent = submitted.send(part).await;
        }
    }
    if !group.unreadable.is_empty() {
        let unreadable = group.unreadable.into_iter();
        let part = SubmittedPart {
            unreadable: unreadable.map(|(row, error)| (row, error.to_string())).collect(),
            ..SubmittedPart::default()
        };
        let _sent = submitted.send(part).await;
    }
    Ok(())
}

/// Sends files and their source URLs to the master.
struct FileSender<'a> {
    client: &'a Client,
    /// Files that the master may lack.
    unsent: Vec<(Digest, PathBuf)>,
    /// How many more times an upload is retried because a file changed.
    retries_left: u32,
    /// State for uploading in groups when the master's disk is full. If `None`, a full disk fails
    /// the submit.
    budget: Option<InputBudget>,
}

impl FileSender<'_> {
    fn new(client: &Client) -> FileSender<'_> {
        FileSender {
            client,
            unsent: Vec::new(),
            retries_left: CHANGED_FILE_RETRIES_MAX,
            budget: None,
        }
    }

    /// Builds the template, and fingerprints and uploads the files that all tasks share.
    async fn send_template(
        &mut self,
        ensemble: &Arc<Ensemble>,
        mut recorder: Option<Arc<Mutex<PlanRecorder>>>,
    ) -> Result<(Prepared<Template>, InputFiles), CommandError> {
        let mut input_files =
            InputFiles::with_hash_cache().with_site_data(self.client.data_finder());
        loop {
            let thread_ensemble = Arc::clone(ensemble);
            let recorder = recorder.take();
            let preparation = spawn_blocking(move || {
                recorder.inspect(|recorder| recorder.blocking_lock().read_shared(&thread_ensemble));
                (thread_ensemble.template(&mut input_files), input_files)
            });
            let (template, files) = join_blocking(preparation).await;
            let template = template?;
            let Some(changed_path) = self.send(&template).await? else {
                return Ok((template, files));
            };
            input_files = copy_changed(files, changed_path).await?;
        }
    }

    /// Takes the tasks that can be submitted now from `part`. That is all of them, unless the
    /// master is short of disk space.
    async fn next_group(
        &mut self,
        template: &Template,
        part: &mut ReadableTasks,
    ) -> Result<ReadableTasks, ClientError> {
        match self
            .budget
            .as_mut()
            .filter(|budget| budget.groups.is_some() && !part.tasks.is_empty())
        {
            Some(budget) => budget.send_group(self.client, template, &mut part.tasks).await,
            None => Ok(std::mem::take(part)),
        }
    }

    /// Queues the files of a part for upload.
    fn add<T>(&mut self, prepared: &Prepared<T>) {
        if let Some(budget) = &mut self.budget {
            budget.paths.extend(prepared.files.iter().cloned());
            if budget.groups.is_some() {
                return;
            }
        }
        self.unsent.extend_from_slice(&prepared.files);
    }

    /// Uploads the files of a part. If a file has changed or disappeared since it was hashed,
    /// returns its path.
    async fn send<T>(&mut self, prepared: &Prepared<T>) -> Result<Option<PathBuf>, ClientError> {
        self.add(prepared);
        let failures = send_inputs(self.client, &self.unsent, &prepared.source_urls).await?;
        self.unsent.retain(|(digest, _)| failures.contains_key(digest));
        let Some(error) = failures.into_values().next() else {
            return Ok(None);
        };
        // The master's disk is full, so upload in groups from now on.
        if let ClientError::NoRoom { .. } = error {
            self.client.release_files().await;
            self.unsent.clear();
            self.budget.as_mut().ok_or(error)?.groups = Some(InputGroups::default());
            return Ok(None);
        }
        let changed_path =
            error.changed_path().filter(|_| self.retries_left > 0).cloned().ok_or(error)?;
        self.retries_left -= 1;
        self.unsent.retain(|(_, path)| *path != changed_path);
        Ok(Some(changed_path))
    }
}

/// Copies a file that changed during its upload, so that the stable copy is uploaded instead. If
/// copying fails, the error is reported when the file is next read.
async fn copy_changed(
    mut input_files: InputFiles,
    changed_path: PathBuf,
) -> Result<InputFiles, ClientError> {
    let copy = spawn_blocking(move || {
        let result = input_files.snapshot_changed_file(&changed_path);
        if let Err(error) = result {
            tracing::debug!(path = %changed_path.display(), %error, "a changed file cannot be copied");
        }
        input_files
    });
    Ok(join_blocking(copy).await)
}

/// Returns the result of `work`, or `None` as soon as `stop` is true.
async fn run_unless_stopped<T>(
    stop: &mut watch::Receiver<bool>,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        // A dropped sender also means that the result is not wanted.
        _ = stop.wait_for(|stop| *stop) => None,
        done = work => Some(done),
    }
}

type PreparedPart = (Result<Prepared<ReadableTasks>, CommandError>, InputFiles);

/// Reads the input files of `rows` and records their tasks, on a blocking thread.
fn prepare(
    ensemble: &Arc<Ensemble>,
    recorder: Option<Arc<Mutex<PlanRecorder>>>,
    mut input_files: InputFiles,
    rows: Range<u64>,
) -> impl Future<Output = PreparedPart> + use<> {
    let ensemble = Arc::clone(ensemble);
    let is_empty = rows.is_empty();
    let recorder = recorder.filter(|_| !is_empty);
    let read = move |input_files: &mut InputFiles| {
        let Some(mut recorder) = recorder.map(Mutex::blocking_lock_owned) else {
            return Ok(ensemble.readable_tasks(input_files, rows)?);
        };
        let fingerprints = recorder.read(&ensemble, rows.clone());
        input_files.just_hashed = std::mem::take(&mut recorder.digests);
        let tasks = ensemble.readable_tasks(input_files, rows)?;
        recorder.write(&ensemble, fingerprints)?;
        Ok(tasks)
    };
    let prepare = move || (read(&mut input_files), input_files);
    // Most small ensembles have no second part, which is not worth a thread.
    if is_empty {
        Either::Left(std::future::ready(prepare()))
    } else {
        Either::Right(join_blocking(spawn_blocking(prepare)))
    }
}

/// Size of the first part: enough to give every worker of a small federation its first task.
const FIRST_PART_ROWS: u64 = 64;

/// Capacity of the channel for submitted parts.
pub const SUBMITTED_PARTS_MAX: usize = 64;

/// Maximum number of times per ensemble that a file may change during its upload.
const CHANGED_FILE_RETRIES_MAX: u32 = 1_000;

/// Interval at which the shared files are uploaded again if missing. The master deletes them if the
/// connection breaks and all submitted tasks have ended.
const TEMPLATE_CHECK_INTERVAL: Span = Span(UNNEEDED_GRACE.0 / 2);
