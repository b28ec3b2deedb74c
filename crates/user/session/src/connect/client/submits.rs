//! Submits and updates tasks, and queries earlier submits.
//!
//! A submit may take several `Submit` frames. Each frame has a template and a body for each task.

use std::fs::{File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use muster_host::runtime::{join_blocking, spawn_blocking};
use muster_plan::in_place::umask;
use muster_plan::task_options::identity_of;
use muster_proto::Digest;
use muster_proto::limits::{BATCH_MAX, BODY_BYTES_MAX};
use muster_proto::os_text::local_path;
use muster_proto::submit::{Rows, SubmitKey};
use muster_proto::task::{TaskBody, Template};
use muster_proto::wire::{
    CallingTask, QuerySubmit, ReleaseKeys, Submit, SubmitRecord, TaskGroup, UpdateTasks, Updated,
};
use muster_proto::{MasterId, TaskId, TaskKey};
use muster_store::Durability;
use muster_store::publish::write_file;
use muster_study::digest::hash_prefix;

use super::session::ReplySender;
use super::{Client, ClientError, TaskRange};
use muster_plan::task_limits::check_weighed;

/// Tasks that share a template, with the metadata that the master stores about their submit.
#[derive(Debug, Default)]
pub struct NewTasks {
    pub bodies: Vec<TaskBody>,
    /// For each task, its row in the submit's parameter table and a digest by which the client
    /// recognises it later. May be empty; see [`Rows`].
    pub rows: Vec<(u64, u64)>,
    /// If set, the submit starts afresh, and the master stores these opaque bytes with it. See
    /// [`Submit::begins`].
    pub begins: Option<Vec<u8>>,
    /// Whether the tasks are on hold from the start.
    pub is_held: bool,
}

/// The id of a `Submit` frame, by which the master detects duplicates.
#[derive(Debug)]
pub(super) struct SubmitSequence {
    pub session: u64,
    pub sequence: u64,
}

impl Client {
    /// Submits tasks that share `template`. When this returns, the tasks are on the master's disk
    /// (guarantee M1).
    ///
    /// Large batches are split into several frames. Returns the task ids in order, in as few ranges
    /// as possible.
    ///
    /// # Errors
    /// Fails if the master refuses the tasks or cannot be reached. Tasks in earlier frames remain
    /// submitted.
    pub async fn submit(
        &self,
        template: &Template,
        bodies: Vec<TaskBody>,
    ) -> Result<Vec<TaskRange>, ClientError> {
        self.submit_rows(template, NewTasks { bodies, ..NewTasks::default() }).await
    }

    /// Like [`Client::submit`], but also sends the metadata in `NewTasks`.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::submit`].
    pub async fn submit_rows(
        &self,
        template: &Template,
        tasks: NewTasks,
    ) -> Result<Vec<TaskRange>, ClientError> {
        for body in &tasks.bodies {
            self.check_destinations(&body.destinations).await?;
        }
        let mut ranges = Vec::new();
        for frame in split_into_frames(&prepare_to_send(template, umask).await?, tasks)? {
            ranges.extend(self.submit_frame(frame).await?);
        }
        Ok(super::to_ranges(ranges.into_iter().flat_map(muster_proto::task_set::tasks_of)))
    }

    /// Submits task groups that fit in one frame, and returns their task ids in order.
    pub(crate) async fn submit_groups(
        &self,
        mut groups: Vec<TaskGroup>,
    ) -> Result<Vec<TaskRange>, ClientError> {
        let umask = umask();
        for group in &mut groups {
            group.template = prepare_to_send(&group.template, || umask).await?;
        }
        let mut ranges = Vec::new();
        while !groups.is_empty() {
            let frame = Submit { groups: groups.clone(), ..Submit::default() };
            let accepted = self.submit_frame(frame).await?;
            // A master that crashed may have recorded only the first groups, so keep the rest for
            // another submit.
            let mut accepted_count: u64 =
                accepted.iter().map(|(first, last)| last.0 - first.0 + 1).sum();
            groups.retain(|group| {
                let is_unsubmitted = accepted_count == 0;
                accepted_count = accepted_count.saturating_sub(group.tasks.len() as u64);
                is_unsubmitted
            });
            ranges.extend(accepted);
        }
        Ok(ranges)
    }

    /// Releases the idempotency keys of finished tasks, so that the keys can be used for new tasks.
    /// With `includes_delivered`, also releases the keys of this user's other delivered tasks.
    pub(crate) async fn release_keys(&self, frame: ReleaseKeys) -> Result<(), ClientError> {
        for tasks in frame.tasks.chunks(BATCH_MAX) {
            let batch =
                ReleaseKeys { tasks: tasks.to_vec(), includes_delivered: frame.includes_delivered };
            self.request(batch.into(), ReplySender::Released).await?;
        }
        Ok(())
    }

    /// Changes, holds or releases unfinished tasks.
    pub async fn update(&self, mut request: UpdateTasks) -> Result<Updated, ClientError> {
        let mut total = Updated::default();
        for ranges in std::mem::take(&mut request.ranges).chunks(muster_proto::limits::RANGES_MAX) {
            self.identity.record_used_tasks(ranges);
            let batch = UpdateTasks { ranges: ranges.to_vec(), ..request.clone() };
            let updated = self.request(batch.into(), ReplySender::Updated).await?;
            total.selected += updated.selected;
            total.changed += updated.changed;
            total.unreached.extend(updated.unreached);
            total.followers.extend(updated.followers);
        }
        Ok(total)
    }

    /// Returns a copy of `template` with this client's submit key.
    ///
    /// Concurrency and rate limits apply per submit key. If the template has such a limit, the key
    /// also depends on the template's options. All tasks with the same options then share one
    /// limit, even if other tasks are submitted in between.
    pub(crate) fn with_submit_key(&self, template: &Template) -> Template {
        let mut bytes = self.session_key.to_le_bytes().to_vec();
        if template.running_max.is_some() || template.start_interval.is_some() {
            muster_proto::tagged::append(&identity_of(template), &mut bytes);
        }
        super::calls::in_submit(template, SubmitKey(hash_prefix(&bytes)))
    }

    /// Returns the user's submit with this key, including all of its tasks that the master knows.
    pub async fn submit_by_key(&self, key: SubmitKey) -> Result<Option<SubmitRecord>, ClientError> {
        self.read_submit(Some(key), (TaskId(1), TaskId(u64::MAX))).await
    }

    /// Returns the user's first submit that has tasks in `range`. The record lists only the tasks
    /// in `range`.
    pub async fn submit_in(&self, range: TaskRange) -> Result<Option<SubmitRecord>, ClientError> {
        self.read_submit(None, range).await
    }

    async fn read_submit(
        &self,
        key: Option<SubmitKey>,
        range: TaskRange,
    ) -> Result<Option<SubmitRecord>, ClientError> {
        let query = async |key, range| {
            self.request(QuerySubmit { key, range }.into(), ReplySender::Submit).await
        };
        let Some(mut record) = query(key, range).await? else {
            return Ok(None);
        };
        // Each of `runs` is a range of consecutive tasks. A full page means that more may follow.
        let mut has_more = record.runs.len() == BATCH_MAX;
        while let Some(last) = record.runs.last().filter(|_| has_more) {
            // The next page starts after the last task read so far.
            let next = TaskId(last.range().1.0.saturating_add(1));
            let page = query(Some(record.key), (next, range.1)).await?;
            let mut runs = page.map(|page| page.runs).unwrap_or_default();
            has_more = runs.len() == BATCH_MAX;
            runs.retain(|run| run.first >= next);
            has_more &= !runs.is_empty();
            record.runs.extend(runs);
        }
        Ok(Some(record))
    }

    async fn submit_frame(&self, frame: Submit) -> Result<Vec<TaskRange>, ClientError> {
        // The lock keeps the frames of a session in order, as the master requires.
        let mut submits = self.submits.lock().await;
        submits.sequence += 1;
        let session = submits.session;
        let sequence = submits.sequence;
        let frame = Submit { session, sequence, ..frame };
        let inputs = frame.files();
        let uploaded_digests = self.files.unsubmitted_among(inputs.map(|input| input.file.digest));
        let reply = self.request(frame.into(), |reply| ReplySender::Submitted(sequence, reply));
        let accepted = reply.await?.map_err(ClientError::SubmitRefused)?;
        self.files.mark_submitted(&uploaded_digests);
        Ok(accepted)
    }
}

/// Gives tasks in sandboxes `umask`, unless they are copies of tasks that have a umask. Moves the
/// variables of in-place tasks to their private file.
async fn prepare_to_send(
    template: &Template,
    umask: impl Fn() -> u16,
) -> Result<Arc<Template>, ClientError> {
    let mut sent = template.clone();
    let has_variables = !template.environment.is_empty() || !template.exported.is_absent();
    match &template.in_place {
        None => sent.umask = template.umask.or_else(|| Some(umask())),
        Some(in_place) if has_variables && template.private_variables.is_none() => {
            let contents = sent.take_variables();
            let digest = Digest(*blake3::hash(&contents).as_bytes());
            sent.private_variables = Some(Box::new(digest));
            let path = local_path(in_place.variables_path(digest));
            join_blocking(spawn_blocking(move || save_variables(&path, &contents))).await?;
        }
        Some(_) => {}
    }
    Ok(Arc::new(sent))
}

fn save_variables(path: &Path, contents: &[u8]) -> Result<(), ClientError> {
    if path.exists() {
        return Ok(());
    }
    let write = |file: &mut File| {
        file.set_permissions(Permissions::from_mode(0o600))?;
        file.write_all(contents)
    };
    write_file(path, Durability::Synced, write)
        .map_err(|source| ClientError::File { path: path.to_owned(), source: Arc::new(source) })
}

/// Splits tasks into frames. Each has at most [`BATCH_MAX`] tasks, and at most [`BODY_BYTES_MAX`]
/// bytes including the template.
fn split_into_frames(
    template: &Arc<Template>,
    tasks: NewTasks,
) -> Result<Vec<Submit>, ClientError> {
    let is_held = tasks.is_held;
    let new_frame = || Submit { template: Arc::clone(template), is_held, ..Submit::default() };
    let template_bytes = template.weight();
    let mut bytes = template_bytes + tasks.begins.as_ref().map_or(0, Vec::len);
    let first = tasks.begins.map(|note| Submit { begins: Some(note), ..new_frame() });
    let mut frames = Vec::from_iter(first);
    let mut rows = tasks.rows.into_iter();
    for task in tasks.bodies {
        let task_bytes = task.weight();
        check_weighed(template, &task, template_bytes + task_bytes)?;
        bytes += task_bytes + ROWS_BYTES;
        if frames
            .last()
            .is_none_or(|frame| frame.tasks.len() == BATCH_MAX || bytes > BODY_BYTES_MAX)
        {
            frames.push(new_frame());
            bytes = template_bytes + task_bytes + ROWS_BYTES;
        }
        let last = frames.len() - 1;
        frames[last].tasks.push(task);
        if let Some((row, digest)) = rows.next() {
            add_row(&mut frames[last].rows, row, digest);
        }
    }
    Ok(frames)
}

/// Appends a row. Consecutive rows without a digest (digest 0) share one entry.
fn add_row(rows: &mut Vec<Rows>, row: u64, digest: u64) {
    match rows.last_mut() {
        Some(last)
            if (last.digest, digest) == (0, 0) && last.row + u64::from(last.count) == row =>
        {
            last.count += 1;
        }
        Some(_) | None => rows.push(Rows { row, count: 1, digest }),
    }
}

/// Upper bound on the bytes that a task's entry in `rows` adds to a frame.
const ROWS_BYTES: usize = 32;

/// Returns the Muster task that this process belongs to, if any, from the environment.
pub(super) fn calling_task() -> Option<CallingTask> {
    let master = MasterId(u64::from_str_radix(&std::env::var("MUSTER_MASTER").ok()?, 16).ok()?);
    let task = TaskId(std::env::var("MUSTER_TASK_ID").ok()?.parse().ok()?);
    Some(CallingTask { key: TaskKey { master, task } })
}
