//! Submits the tasks of an ensemble in order.
//!
//! There are two forms of `Submit` frame. A frame with one template lists its rows. A frame with
//! several templates does not, so the master counts on from the last submitted row: after row 9,
//! such a frame must carry rows 10, 11 and so on.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use muster_plan::ensemble::{Ensemble, RowRequest};
use muster_proto::TaskId;
use muster_proto::limits::BODY_BYTES_MAX;
use muster_proto::task::{TaskBody, Template};
use muster_proto::task_set::TaskRange;
use muster_proto::wire::TaskGroup;

use super::submit_ensemble::{SubmitOptions, SubmittedPart};
use crate::{Client, ClientError, NewTasks};

/// Unsubmitted tasks, each with its position in the ensemble. Holds at most one frame's worth.
pub(super) type UnsubmittedRows = VecDeque<(u64, TaskBody)>;

/// How a task's settings differ from those of the ensemble.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct RowSettings {
    request: Option<RowRequest>,
    /// An index into [`Ensemble::inherited_updates`].
    update: Option<usize>,
}

/// Submits rows of one ensemble.
pub(super) struct RowSubmitter<'a> {
    client: &'a Client,
    ensemble: &'a Ensemble,
    template: &'a Template,
    options: SubmitOptions,
    /// The row number that the master will assign next, if known.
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
            next_row: options.begins_submit.then_some(0),
            client,
            ensemble,
            template,
            options,
        }
    }

    /// Submits one or more tasks from the front of `tasks`. Returns one part per range of
    /// consecutive rows.
    pub async fn submit_next(
        &mut self,
        tasks: &mut UnsubmittedRows,
    ) -> Result<Vec<SubmittedPart>, ClientError> {
        let count = self.count_for_multi_template_frame(tasks);
        let (positions, ranges) = if count > 0 {
            self.submit_groups(tasks.drain(..count).collect()).await?
        } else {
            let first_request = tasks.front().map(|(position, _)| self.request_of(*position));
            let first_request = first_request.unwrap_or_default();
            let same_request =
                tasks.iter().take_while(|task| self.request_of(task.0) == first_request);
            let (positions, bodies): (Vec<u64>, _) = tasks.drain(..same_request.count()).unzip();
            let ranges = self.submit_with_one_template(first_request, &positions, bodies).await?;
            (positions, ranges)
        };
        // `number_of` counts rows from 1 and the master counts from 0, so the highest number is the
        // master's next row.
        let end = positions.iter().map(|position| self.ensemble.number_of(*position)).max();
        self.next_row = self.next_row.map(|next| next.max(end.unwrap_or(0)));
        Ok(join_parts(&positions, &ranges))
    }

    fn request_of(&self, position: u64) -> RowSettings {
        let mut updates = self.ensemble.inherited_updates().iter();
        RowSettings {
            request: self.ensemble.request_of(position),
            update: updates
                .position(|update| update.covers(Some(self.ensemble.number_of(position)))),
        }
    }

    /// Returns how many leading tasks can be sent in one frame with several templates.
    fn count_for_multi_template_frame(&self, tasks: &UnsubmittedRows) -> usize {
        if self.options.begins_submit || !self.ensemble.has_row_requests() {
            return 0;
        }
        let template_bytes = self.template.weight();
        let mut bytes = 0;
        let mut previous_request = None;
        let fitting = tasks.iter().zip(0..).take_while(|((position, body), offset)| {
            let request = self.request_of(*position);
            bytes += body.weight();
            if previous_request.replace(request) != Some(request) {
                bytes += template_bytes;
            }
            // Rows matter only if the master records them under a submit. Add 1 because
            // `number_of` counts from 1.
            let is_next_row = self.template.submit.is_none()
                || self.next_row.map(|next| next + offset + 1)
                    == Some(self.ensemble.number_of(*position));
            is_next_row && bytes <= BODY_BYTES_MAX
        });
        fitting.count()
    }

    async fn submit_groups(
        &self,
        tasks: Vec<(u64, TaskBody)>,
    ) -> Result<(Vec<u64>, Vec<TaskRange>), ClientError> {
        let mut positions = Vec::new();
        let mut groups = Vec::<TaskGroup>::new();
        let mut previous_request = None;
        for (position, body) in tasks {
            let request = self.request_of(position);
            positions.push(position);
            match groups.last_mut().filter(|_| Some(request) == previous_request) {
                Some(group) => group.tasks.push(body),
                None => groups.push(TaskGroup {
                    template: Arc::new(self.template_with(request).into_owned()),
                    tasks: vec![body],
                    keys: Vec::new(),
                }),
            }
            previous_request = Some(request);
        }
        Ok((positions, self.client.submit_groups(groups).await?))
    }

    /// Submits rows that have the same resource request.
    async fn submit_with_one_template(
        &mut self,
        request: RowSettings,
        positions: &[u64],
        bodies: Vec<TaskBody>,
    ) -> Result<Vec<TaskRange>, ClientError> {
        let template = self.template_with(request);
        let options = &mut self.options;
        let row_numbers = positions.iter().filter(|_| template.submit.is_some());
        // Each pair is a row, counted from 0, and a task digest. A digest of 0 means none.
        let row_numbers = row_numbers.map(|position| (self.ensemble.number_of(*position) - 1, 0));
        let tasks = NewTasks {
            rows: row_numbers.collect(),
            bodies,
            begins: std::mem::take(&mut options.begins_submit).then(Vec::new),
            is_held: false,
        };
        self.client.submit_rows(&template, tasks).await
    }

    fn template_with(&self, settings: RowSettings) -> Cow<'a, Template> {
        let mut template = Cow::Borrowed(self.template);
        if let Some(request) = settings.request {
            template = Cow::Owned(request.apply(&template));
        }
        if let Some(index) = settings.update {
            let changes = self.ensemble.inherited_updates()[index].changes.decode();
            template = Cow::Owned(changes.update(&template));
        }
        template
    }
}

/// Groups tasks with consecutive positions and consecutive ids into one `SubmittedPart` each.
fn join_parts(positions: &[u64], ranges: &[TaskRange]) -> Vec<SubmittedPart> {
    let ids = ranges.iter().flat_map(|(first, last)| first.0..=last.0);
    let mut parts: Vec<SubmittedPart> = Vec::new();
    let mut next = None;
    for (&position, id) in positions.iter().zip(ids) {
        match parts.last_mut().and_then(|part| part.ranges.last_mut()) {
            Some((_, last)) if next == Some((position, id)) => *last = TaskId(id),
            Some(_) | None => parts.push(SubmittedPart {
                first_row: position,
                ranges: vec![(TaskId(id), TaskId(id))],
                unreadable: Vec::new(),
            }),
        }
        next = Some((position + 1, id + 1));
    }
    parts
}
