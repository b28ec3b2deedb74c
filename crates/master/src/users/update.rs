//! Handles requests to change the options of unfinished tasks, to hold them (keep them from
//! starting), or to release them. A large request is applied in batches, one per tick.
//!
//! A task's options are stored in a template. To change the options of only some tasks, the master
//! makes a changed copy of the template and *moves* those tasks to it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use muster_bookkeeping::send_after;
use muster_proto::limits::{BATCH_MAX, RANGES_MAX, SITES_LISTED_MAX};
use muster_proto::submit::SubmitKey;
use muster_proto::task::{DependencyKind, TaskChanges, Template};
use muster_proto::task_set::TaskSet;
use muster_proto::wire::{UpdateTasks, Updated};
use muster_proto::{LinkId, TaskId, TemplateId};

use crate::attempts::Attempts;
use crate::journal::MasterJournal;
use crate::{DurableState, Effect, LaterTasks, MasterEvent, MovedTasks, TaskSeries};

/// The requests that are not complete, oldest first, each with the link that awaits the reply.
#[derive(Debug, Default)]
pub(crate) struct Updates(VecDeque<(LinkId, Update)>);

#[derive(Debug, Default)]
struct Update {
    request: UpdateTasks,
    /// If set, the changed tasks join this submit, and share its `--jobs` limit.
    submit: Option<SubmitKey>,
    remaining: TaskSet,
    /// The template that has replaced each old template.
    replacements: BTreeMap<TemplateId, TemplateId>,
    /// The series of the tasks that have been selected so far.
    series: BTreeSet<TaskSeries>,
    /// The highest task number that `remaining` has covered.
    last_covered: TaskId,
    reply: Updated,
}

impl Updates {
    pub fn push(&mut self, link: LinkId, request: UpdateTasks) {
        let remaining: TaskSet = request.ranges.iter().copied().collect();
        let (_, last_covered) = remaining.ranges().next_back().unwrap_or_default();
        self.0.push_back((link, Update { request, remaining, last_covered, ..Update::default() }));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Applies the oldest request to its next batch of tasks, and replies after the last batch.
    pub fn advance(
        &mut self,
        journal: &mut MasterJournal,
        attempts: &mut Attempts,
        out: &mut Vec<Effect>,
    ) {
        let Some((link, mut update)) = self.0.pop_front() else {
            return;
        };
        let tasks = update.take_tasks(journal.state());
        update.apply(journal, attempts, &tasks, out);
        if update.remaining.is_empty() && update.request.includes_later_tasks {
            update.add_newer_tasks(journal.state());
        }
        if update.remaining.is_empty() {
            update.record_for_later_tasks(journal, out);
            if update.request.lists_followers {
                update.reply.followers = find_followers(journal.state(), &update.request.ranges);
            }
            out.push(send_after(journal.last(), link, update.reply));
        } else {
            self.0.push_front((link, update));
        }
    }
}

/// Applies the options in `template` to unfinished tasks whose idempotency keys were submitted
/// again.
pub(crate) fn update_resubmitted(
    journal: &mut MasterJournal,
    attempts: &mut Attempts,
    tasks: &[TaskId],
    template: &Template,
    out: &mut Vec<Effect>,
) {
    let request = UpdateTasks {
        changes: TaskChanges::of(template),
        is_resubmit: true,
        ..UpdateTasks::default()
    };
    Update { request, submit: template.submit, ..Update::default() }
        .apply(journal, attempts, tasks, out);
}

/// Returns the *followers* of the `selected` tasks: the tasks that depend on them, directly or
/// indirectly, but start even if they fail or are cancelled.
///
/// For example, A is selected, B needs A to succeed, and C only needs B to end (an `Ended`
/// dependency). Cancelling A ends B and so starts C, which makes C a follower.
///
/// `selected` and the result are lists of inclusive `(first, last)` ranges.
fn find_followers(state: &DurableState, selected: &[(TaskId, TaskId)]) -> Vec<(TaskId, TaskId)> {
    let mut affected = TaskSet::from_iter(selected.iter().copied());
    let mut followers = TaskSet::default();
    for (task, open_task) in state.open.range(TaskId(1)..) {
        for dependency in &open_task.body.dependencies {
            let range = (dependency.first, dependency.last);
            // `absent_in` returns the parts of `range` that are not in `affected`. Unless that is
            // the whole range, this task depends on an affected task.
            if affected.absent_in(range).into_iter().next() != Some(range) {
                affected.insert(task);
                if dependency.kind == DependencyKind::Ended {
                    followers.insert(task);
                }
            }
        }
    }
    followers.ranges().take(RANGES_MAX).collect()
}

impl Update {
    fn take_tasks(&mut self, state: &DurableState) -> Vec<TaskId> {
        let mut tasks = Vec::new();
        while let Some((first, last)) = self.remaining.pop_first() {
            for (task, _) in state.open.range(first..=last) {
                if tasks.len() == BATCH_MAX {
                    self.remaining.insert_range((task, last));
                    return tasks;
                }
                tasks.push(task);
            }
        }
        tasks
    }

    /// Selects the tasks that have joined a selected series since the user chose the numbers.
    fn add_newer_tasks(&mut self, state: &DurableState) {
        let is_selected = |template: &Template| {
            TaskSeries::of(template).is_some_and(|series| self.series.contains(&series))
        };
        let templates = state.templates.iter().filter(|(_, shared)| is_selected(&shared.template));
        let templates = BTreeSet::from_iter(templates.map(|(id, _)| *id));
        let newer = state.open.range(TaskId(self.last_covered.0.saturating_add(1))..);
        for (task, _) in newer.filter(|(_, open)| templates.contains(&open.template)) {
            self.remaining.insert(task);
        }
        self.last_covered = self.last_covered.max(state.numbering.last_used);
    }

    /// Records the update for the sessions that may submit more tasks of a selected series.
    fn record_for_later_tasks(&self, journal: &mut MasterJournal, out: &mut Vec<Effect>) {
        let state = journal.state();
        let request = &self.request;
        let updates = state.sessions.iter().filter_map(|(id, session)| {
            let previous = state.later_tasks.get(id);
            let template = state.templates.get(&session.template);
            let series = template
                .and_then(|shared| TaskSeries::of(&shared.template))
                .into_iter()
                .chain(previous.map(|later| later.series.clone()))
                .find(|series| self.series.contains(series))?;
            let unchanged = (previous.filter(|later| later.series == series).cloned())
                .unwrap_or(LaterTasks { series, changes: TaskChanges::default(), is_held: false });
            let mut later = unchanged.clone();
            if request.includes_later_tasks {
                later.changes = later.changes.followed_by(request.changes.clone());
                later.is_held = request.hold.unwrap_or(later.is_held);
            } else if request.hold == Some(false) {
                // A release by number ends the hold too, if it includes the newest task.
                let newest = session.first.0 + u64::from(session.count.saturating_sub(1));
                later.is_held &= state.held.contains(TaskId(newest));
            }
            (later != unchanged).then_some(MasterEvent::LaterTasksUpdated(*id, later))
        });
        for event in Vec::from_iter(updates) {
            journal.record(event, out);
        }
    }

    fn apply(
        &mut self,
        journal: &mut MasterJournal,
        attempts: &mut Attempts,
        tasks: &[TaskId],
        out: &mut Vec<Effect>,
    ) {
        let mut by_template: BTreeMap<TemplateId, Vec<TaskId>> = BTreeMap::new();
        let mut hold_changed = TaskSet::default();
        for &task in tasks {
            let Some(open_task) = journal.state().open.get(&task) else {
                continue;
            };
            by_template.entry(open_task.template).or_default().push(task);
            // The request holds a task that is not on hold, or releases one that is.
            if self.request.hold == Some(!journal.state().held.contains(task)) {
                hold_changed.insert(task);
            }
        }
        if !hold_changed.is_empty() {
            let event = if self.request.hold == Some(true) {
                MasterEvent::Held
            } else {
                MasterEvent::Released
            };
            journal.record_before_assignments(event(hold_changed.ranges().collect()), out);
        }
        for (old_id, tasks) in by_template {
            self.reply.selected += tasks.len() as u64;
            let old_template = Arc::clone(&journal.state().templates[&old_id].template);
            self.series.extend(TaskSeries::of(&old_template));
            let has_moved = self.move_tasks(journal, attempts, old_id, &tasks, out);
            for task in tasks.into_iter().filter(|task| has_moved || hold_changed.contains(*task)) {
                self.reply.changed += 1;
                if has_moved {
                    attempts.mark_outdated(journal.state(), task, &old_template);
                }
                // If the task is at a site that the update cannot reach, name that site in the
                // reply.
                if let Some(site) = attempts.apply_task_update(journal.state(), task)
                    && !self.reply.unreached.contains(&site)
                    && self.reply.unreached.len() < SITES_LISTED_MAX
                {
                    self.reply.unreached.push(site);
                }
            }
        }
    }

    /// Moves tasks to a template with the changed options. Returns `false` if nothing changes.
    fn move_tasks(
        &mut self,
        journal: &mut MasterJournal,
        attempts: &mut Attempts,
        old_id: TemplateId,
        tasks: &[TaskId],
        out: &mut Vec<Effect>,
    ) -> bool {
        let state = journal.state();
        let changes = &self.request.changes;
        let old_template = &*state.templates[&old_id].template;
        let mut changed = if self.request.is_resubmit {
            changes.resubmit(old_template)
        } else {
            changes.update(old_template)
        };
        if changed == *old_template {
            return false;
        }
        changed.submit = self.submit.or(changed.submit);
        // The moved tasks must still share limits with the unchanged tasks. Without a submit, the
        // original template is what groups them.
        if changed.submit.is_none() {
            changed.first_template.get_or_insert(old_id);
        }
        // Reuse the copy that an earlier batch made, if that template still exists.
        let existing_id =
            self.replacements.get(&old_id).copied().filter(|id| state.templates.contains_key(id));
        let new_id = existing_id.unwrap_or_else(|| attempts.queues.variants.number_template(state));
        self.replacements.insert(old_id, new_id);
        attempts.queues.classes.place_like(new_id, old_id);
        let ranges = TaskSet::from_iter(tasks.iter().map(|task| (*task, *task))).ranges().collect();
        let contents = existing_id.is_none().then(|| Arc::new(changed));
        journal.record_before_assignments(
            MasterEvent::Updated(MovedTasks { template: new_id, contents, ranges }),
            out,
        );
        true
    }
}
