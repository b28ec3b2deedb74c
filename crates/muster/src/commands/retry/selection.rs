//! Finds the steps and rows that the selector of `muster retry` means.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::Role;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::logs::task_record::TaskState;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::KnownState;
use muster_session::run::{Reach, Resume, StepRetry};
use muster_session::studies::complete_index;
use muster_study::dirs;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::records::run_index::RunIndex;
use muster_study::study::Row;

use super::{Retry, RetryArgs, print_task_note};
use crate::args::{
    BadSelector, MasterAddressArgs, TaskSelector, current_directory, existing_tasks, has_steps,
    is_local_study,
};
use crate::task_list::TaskFilter;

/// The selected work.
#[derive(Debug, Default)]
pub(super) struct Selection {
    pub directories: BTreeMap<String, Rows>,
    /// The tasks without a record.
    pub external: TaskSet,
}

/// The selected rows of one directory.
#[derive(Debug)]
pub(super) enum Rows {
    /// `.`
    Study,
    /// `@NAME`, for a step of this directory.
    Steps(Vec<String>),
    /// `--run`
    Run(u64),
    /// Tasks by number. They are retried even if their rows are forgotten or dismissed.
    Numbers(TaskSet),
    /// Tasks by their submit or their category.
    Group(TaskSet),
    /// Tasks by their state.
    State(TaskSet),
}

/// Returns the master whose tasks are retried, or `None` if the selection has only local runs.
pub(super) fn master_for(args: &RetryArgs) -> Result<Option<MasterAddressArgs>, CommandError> {
    let state = dirs::state()?;
    if let Some(name) = args.run {
        // Use the recorded project, because the default project may have changed since.
        let master = name.open(&state)?.start.master;
        return Ok((!master.is_empty()).then(|| args.master.named(&master)));
    }
    Ok((!args.is_of_directory() || !is_local_study()?).then(|| args.master.clone()))
}

impl Retry<'_> {
    pub(super) fn select(&mut self) -> Result<Selection, CommandError> {
        let only = |directory, rows| Selection {
            directories: [(directory, rows)].into(),
            ..Selection::default()
        };
        let text = self.args.tasks.join(",");
        let selection = if let Some(name) = self.args.run {
            let record = name.open(&dirs::state()?)?;
            only(record.start.directory, Rows::Run(record.number))
        } else if matches!(TaskSelector::parse(&text), Ok(TaskSelector::Study)) {
            only(current_directory(), Rows::Study)
        } else if let Some(names) = named_steps(&text)? {
            only(current_directory(), Rows::Steps(names))
        } else if self.master.is_none() {
            return Err(BadSelector::NoCategory { name: text.replace('@', "") }.into());
        } else {
            let filter = TaskFilter::parse(&text, &self.args.master)?;
            return self.runtime.block_on(self.select_tasks(&filter));
        };
        if let Some((client, _)) = self.master {
            let state = dirs::state()?;
            let index = self.runtime.block_on(complete_index(client))?;
            let directories = selection.directories.keys();
            let runs = directories.flat_map(|directory| RunIndex::open(&state).runs_of(directory));
            let rows = index.tasks_of_runs(&client.known_numbering(), &runs.collect());
            let scope = rows.iter().map(|(_, rows)| rows.range()).collect();
            self.runtime.block_on(self.save_kept_results(&index, &scope))?;
        }
        Ok(selection)
    }

    async fn select_tasks(&mut self, filter: &TaskFilter) -> Result<Selection, CommandError> {
        let (client, name) = self.master.expect("the caller has checked that there is a master");
        let numbering = client.numbering().await?;
        let selectors = &filter.selectors;
        let is_by_number = !selectors.has_properties()
            && matches!(TaskSelector::parse(&selectors.tasks), Ok(TaskSelector::Ranges(_)));
        let wanted_state = match filter.state() {
            Some(TaskState::Failed) => Some(KnownState::Failed),
            Some(TaskState::Cancelled) => Some(KnownState::Cancelled),
            Some(TaskState::Waiting | TaskState::Running | TaskState::Done) | None => None,
        };
        let mut scope = existing_tasks(&selectors.tasks, name, &numbering)?;
        // The states are much cheaper to fetch than the tasks' records.
        if selectors.has_properties() && wanted_state.is_none() {
            scope = scope.intersection(&filter.ranges(client).await?.into_iter().collect());
        }
        if let Some(name) = filter.category().filter(|_| scope.is_empty() && !filter.is_by_state())
        {
            return Err(BadSelector::NoCategory { name: name.to_owned() }.into());
        }
        let index = complete_index(client).await?;
        let scope = scope.difference(&self.save_kept_results(&index, &scope).await?);
        let mut states = client.task_states(&scope).await?;
        states.retain(|entry| wanted_state.is_none_or(|state| entry.state == state));
        // `Role::User` has full rights. It may retry other people's tasks, but only by number.
        let includes_others = is_by_number && client.user().role == Role::User;
        let [mut tasks, mut unfinished, mut of_others] = [(); 3].map(|()| TaskSet::default());
        for entry in states {
            match entry.state {
                _ if !entry.is_own && !includes_others => of_others.insert_range(entry.range),
                KnownState::Open => unfinished.insert_range(entry.range),
                KnownState::Done
                | KnownState::Failed
                | KnownState::Cancelled
                | KnownState::Forgotten => tasks.insert_range(entry.range),
            };
        }
        print_task_note(&of_others, "submitted by another person, so not retried");
        print_task_note(&unfinished, "not retried, because still waiting or running");
        if is_by_number && !of_others.is_empty() {
            self.exit = ExitCode::Failed;
        }
        let mut records = RecordedTasks::with_index(index)?;
        let mut selection = Selection {
            external: records.submitted.external(&numbering, &tasks),
            ..Selection::default()
        };
        let runs = records.submitted.runs_of(&numbering, &tasks);
        let mut by_directory = BTreeMap::<String, TaskSet>::new();
        for (part, rows) in records.submitted.tasks_of_runs(&numbering, &runs) {
            let directory = records.start_of(part.run)?.map(|start| start.directory.clone());
            let found = directory.map_or(&mut selection.external, |directory| {
                by_directory.entry(directory).or_default()
            });
            found.extend(tasks.present_in(rows.range()));
        }
        let kind = match (is_by_number, filter.is_by_state()) {
            (true, _) => Rows::Numbers,
            (false, true) if filter.state() != Some(TaskState::Done) => Rows::State,
            (false, _) => Rows::Group,
        };
        selection
            .directories
            .extend(by_directory.into_iter().map(|(directory, tasks)| (directory, kind(tasks))));
        // Only the master knows the retries of external tasks.
        let retries = client.find_retries(&selection.external).await?;
        let mut latest = client.task_states(&TaskSet::of(retries.values().copied())).await?;
        latest.retain(|entry| matches!(entry.state, KnownState::Failed | KnownState::Cancelled));
        let failed_again = TaskSet::from_iter(latest.iter().map(|entry| entry.range));
        let mut is_retried = TaskSet::of(muster_migrate::named_files::retried_tasks(
            &dirs::state()?,
            name,
            &numbering,
        ));
        is_retried
            .extend(records.submitted.retried(&numbering).into_iter().map(|task| (task, task)));
        if filter.is_by_state() {
            selection.external = selection.external.difference(&is_retried);
        }
        for (task, retry) in retries {
            if filter.is_by_state() || failed_again.contains(retry) {
                selection.external.remove(task);
            }
            if !filter.is_by_state() && failed_again.contains(retry) {
                selection.external.insert(retry);
            }
        }
        Ok(selection)
    }

    /// Returns what `rows` asks of each step, by the step's index.
    pub(super) fn select_steps(
        &mut self,
        resume: &Resume,
        rows: &Rows,
    ) -> Result<BTreeMap<usize, StepRetry>, CommandError> {
        let study = &resume.study;
        let changes = self.args.changes();
        let mut steps = BTreeMap::new();
        let mut add = |step: usize, reach: Reach, row: Option<&Row>| {
            let retry = steps.entry(step).or_insert_with(|| StepRetry {
                step,
                reach,
                changes,
                remakes_deleted: matches!(rows, Rows::Steps(_)),
                ..StepRetry::default()
            });
            retry.selected.extend(row.map(|row| row.identity));
        };
        match rows {
            Rows::Study if !study.is_in_project() => {
                let name = self.args.master.name()?;
                return Err(BadSelector::NoLast { name, word: ".", origin: "directory" }.into());
            }
            Rows::Study => {
                // A step stays while its table is empty, but not once all its rows are given up.
                let is_named = |index: &usize| {
                    let step = &study.steps[*index];
                    study.runs[step.run].start.step.is_some()
                        && (step.rows.is_empty() || study.rows_of_step(*index).next().is_some())
                };
                let open = study
                    .wanted_rows()
                    .filter(|row| row.is_stale || row.current().is_unsuccessful());
                let named = (0..study.steps.len()).filter(is_named);
                named
                    .chain(open.map(|row| row.step))
                    .for_each(|step| add(step, Reach::Whole, None));
                let unlisted = study.runs_with_unlisted().filter(|(run, _)| !run.is_running);
                unlisted
                    .for_each(|(run, _)| add(study.step_of_run(run.number), Reach::Whole, None));
            }
            Rows::Steps(names) => {
                names
                    .iter()
                    .filter_map(|name| study.step_named(name))
                    .for_each(|step| add(step, Reach::Whole, None));
            }
            Rows::Run(number) => {
                let step = study.step_of_run(*number);
                let reach =
                    if study.unlisted_of(*number) > 0 { Reach::Whole } else { Reach::Selected };
                let runs = BTreeSet::from([*number]);
                let open =
                    study.rows_of_runs(&runs).filter(|row| row.last().state != KnownState::Done);
                open.filter(|row| !row.is_dismissed()).for_each(|row| add(step, reach, Some(row)));
                if reach == Reach::Whole {
                    add(step, reach, None);
                }
            }
            Rows::Numbers(tasks) | Rows::Group(tasks) | Rows::State(tasks) => {
                let mut notes = BTreeMap::<&str, TaskSet>::new();
                for (task, row) in
                    tasks.tasks().filter_map(|task| Some((task, resume.row_of(task)?)))
                {
                    let current = row.current();
                    let is_by_state = matches!(rows, Rows::State(_));
                    let has_failed =
                        row.tries.iter().any(|one| one.task == Some(task) && one.is_unsuccessful());
                    let note = if is_by_state && row.task_to_retry() != Some(task) {
                        continue;
                    } else if current.state == KnownState::Open {
                        "not retried, because a later task for the same work is unfinished"
                    } else if has_failed
                        && current.state == KnownState::Done
                        && current.task != Some(task)
                    {
                        "already retried, with success"
                    } else if !row.is_wanted() && !matches!(rows, Rows::Numbers(_)) {
                        FORGOTTEN
                    } else {
                        add(
                            row.step,
                            if is_by_state { Reach::Outdated } else { Reach::Selected },
                            Some(row),
                        );
                        continue;
                    };
                    notes.entry(note).or_default().insert(task);
                }
                // Such tasks accumulate, so naming them every time would hide the other notes.
                notes.retain(|note, _| *note != FORGOTTEN || steps.is_empty());
                notes.iter().for_each(|(note, tasks)| print_task_note(tasks, note));
            }
        }
        Ok(steps)
    }
}

/// Returns the names in a selector such as `@align,@call`, if this directory has all these steps.
fn named_steps(text: &str) -> Result<Option<Vec<String>>, CommandError> {
    let names = text.split(',').map(|part| part.strip_prefix('@').map(str::to_owned));
    let Some(names) = names.collect::<Option<Vec<_>>>() else {
        return Ok(None);
    };
    Ok(has_steps(&names)?.then_some(names))
}

const FORGOTTEN: &str =
    "skipped as dismissed or replaced; select a task by its number to retry it anyway";
