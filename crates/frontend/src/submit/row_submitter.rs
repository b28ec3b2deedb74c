//! Submits the prepared rows of an ensemble, in their order.
//!
//! Consecutive rows with equal resources and time limits share a template. A frame may have several
//! templates, but then it has no row numbers: the master continues numbering from the submit's last
//! row. Rows that need explicit numbers are sent in one frame per template.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use muster_proto::TaskId;
use muster_proto::limits::BODY_BYTES_MAX;
use muster_proto::task::{TaskBody, Template};
use muster_proto::wire::TaskGroup;

use super::submit_ensemble::{SubmitOptions, SubmittedPart};
use crate::describe::ensemble::{Ensemble, RowRequest};
use crate::{Client, ClientError, NewTasks, TaskRange};

/// Tasks that are not submitted yet, each with its row, counted from 0. Holds at most as many tasks
/// as one frame.
pub(super) type UnsubmittedRows = VecDeque<(u64, TaskBody)>;

/// Submits rows of one ensemble.
pub(super) struct RowSubmitter<'a> {
    client: &'a Client,
    ensemble: &'a Ensemble,
    template: &'a Template,
    options: SubmitOptions,
    /// The row after the greatest one that the submit has at the master, if that is known.
    next_row: Option<u64>,
}

impl<'a> RowSubmitter<'a> {
    pub fn new(
        client: &'a Client,
        ensemble: &'a Ensemble,
        template: &'a Template,
        options: SubmitOptions,
    ) -> RowSubmitter<'a> {
        RowSubmitter {
            next_row: options.begins.as_ref().map(|_| 0),
            client,
            ensemble,
            template,
            options,
        }
    }

    /// Takes at least one row from the front of `tasks` and submits it. Consecutive rows are
    /// returned together.
    pub async fn submit_next(
        &mut self,
        tasks: &mut UnsubmittedRows,
    ) -> Result<Vec<SubmittedPart>, ClientError> {
        let count = self.count_grouped(tasks);
        let (rows, ranges) = if count > 0 {
            self.submit_groups(tasks.drain(..count).collect()).await?
        } else {
            let first = tasks.front().and_then(|(at, _)| self.request_of(*at));
            let equal = tasks
                .iter()
                .take_while(|task| self.request_of(task.0) == first);
            let (rows, bodies): (Vec<u64>, _) = tasks.drain(..equal.count()).unzip();
            let ranges = self.submit_equal(first, &rows, bodies).await?;
            (rows, ranges)
        };
        let end = rows.iter().map(|at| self.ensemble.number_of(*at)).max();
        self.next_row = self.next_row.map(|next| next.max(end.unwrap_or(0)));
        Ok(join_parts(&rows, &ranges))
    }

    fn request_of(&self, at: u64) -> Option<RowRequest> {
        // A failed task that gets new files keeps its options.
        let is_new = self.options.amends.is_empty();
        is_new.then(|| self.ensemble.request_of(at)).flatten()
    }

    /// Returns how many of the first tasks can go in one frame of several templates.
    fn count_grouped(&self, tasks: &UnsubmittedRows) -> usize {
        let options = &self.options;
        let has_own_fields = options.begins.is_some() || !options.amends.is_empty();
        if has_own_fields || !self.ensemble.has_row_requests() || !self.client.supports_task_keys()
        {
            return 0;
        }
        let template_bytes = self.template.weight();
        let (mut bytes, mut last) = (0, None);
        let fitting = tasks.iter().zip(0..).take_while(|((at, body), offset)| {
            let request = self.request_of(*at);
            bytes += body.weight();
            if std::mem::replace(&mut last, request) != request {
                bytes += template_bytes;
            }
            let follows = self.template.submit.is_none()
                || self.next_row.map(|next| next + offset + 1)
                    == Some(self.ensemble.number_of(*at));
            follows && bytes <= BODY_BYTES_MAX
        });
        fitting.count()
    }

    async fn submit_groups(
        &self,
        tasks: Vec<(u64, TaskBody)>,
    ) -> Result<(Vec<u64>, Vec<TaskRange>), ClientError> {
        let (mut rows, mut groups, mut last) = (Vec::new(), Vec::<TaskGroup>::new(), None);
        for (at, body) in tasks {
            let request = self.request_of(at);
            rows.push(at);
            match groups.last_mut().filter(|_| request == last) {
                Some(group) => group.tasks.push(body),
                None => groups.push(TaskGroup {
                    template: Arc::new(self.template_with(request).into_owned()),
                    tasks: vec![body],
                    keys: Vec::new(),
                }),
            }
            last = request;
        }
        Ok((rows, self.client.submit_groups(groups).await?))
    }

    /// Submits rows that have the same request.
    async fn submit_equal(
        &mut self,
        request: Option<RowRequest>,
        rows: &[u64],
        bodies: Vec<TaskBody>,
    ) -> Result<Vec<TaskRange>, ClientError> {
        let (template, options) = (self.template_with(request), &mut self.options);
        let known = rows.iter().filter(|_| template.submit.is_some());
        let known = known.map(|at| (self.ensemble.number_of(*at) - 1, 0));
        let tasks = NewTasks {
            amends: rows
                .iter()
                .filter_map(|at| options.amends.get(usize::try_from(*at).ok()?).copied())
                .collect(),
            rows: known.collect(),
            bodies,
            begins: options.begins.take(),
        };
        self.client.submit_rows(&template, tasks).await
    }

    fn template_with(&self, request: Option<RowRequest>) -> Cow<'a, Template> {
        request.map_or(Cow::Borrowed(self.template), |request| {
            Cow::Owned(request.apply(self.template))
        })
    }
}

/// Returns a part for each run of consecutive rows that have become consecutive tasks.
fn join_parts(rows: &[u64], ranges: &[TaskRange]) -> Vec<SubmittedPart> {
    let ids = ranges.iter().flat_map(|(first, last)| first.0..=last.0);
    let mut parts: Vec<SubmittedPart> = Vec::new();
    let mut next = None;
    for (&row, id) in rows.iter().zip(ids) {
        match parts.last_mut().and_then(|part| part.ranges.last_mut()) {
            Some((_, last)) if next == Some((row, id)) => *last = TaskId(id),
            Some(_) | None => parts.push(SubmittedPart {
                at: row,
                ranges: vec![(TaskId(id), TaskId(id))],
                unreadable: Vec::new(),
            }),
        }
        next = Some((row + 1, id + 1));
    }
    parts
}
