//! Plans recorded steps again from their commands, and resumes them.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::fmt::Write as _;

use muster_host::output::print_warnings;
use muster_plan::syntax::Syntax;
use muster_proto::TaskId;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::os_text::{local_path, printable};
use muster_proto::task_set::TaskSet;
use muster_proto::wire::{KnownState, OptionChanges, QueueSize};
use muster_session::run::retry::{complete_selection, lock_directory, submit_plan};
use muster_session::run::{PlannedStep, Reach, Resume, ResumeNotes, StepRetry, SubmittedRows};
use muster_session::{Client, FileError};
use muster_study::decision::{Action, Policy};
use muster_study::records::recorded_run::EntryReader;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::records::run_record::describe_command;
use muster_study::study::Row;

use super::selection::Rows;
use super::{Retry, print_task_note};
use crate::output::{PrintStyle, RunPrinter, StreamFormat, print};
use crate::receive::{People, WaitSelection, Waiter, worse};
use crate::replanner::{Command, Replanner};

impl Retry<'_> {
    /// Retries the selected steps of one directory.
    pub(super) fn retry_steps(&mut self, directory: &str, rows: &Rows) -> Result<(), CommandError> {
        let path = local_path(directory);
        if let Err(error) = env::set_current_dir(&path) {
            let (Rows::Numbers(tasks) | Rows::Group(tasks) | Rows::State(tasks)) = rows else {
                return Err(FileError::new(&path, error).into());
            };
            let note = format!("cannot be planned again in {}: {error}", printable(directory));
            print_task_note(tasks, &note);
            self.has_reported = true;
            self.left_to_master.extend(tasks.ranges());
            return Ok(());
        }
        let lock = lock_directory(directory, || {
            eprintln!(" waiting for another retry in {}", printable(directory))
        })?;
        let mut resume = self.read_study(directory, self.args.keep_outdated)?;
        let selected = self.select_steps(&resume, rows)?;
        let mut remaining = complete_selection(&resume, selected)?;
        let mut is_first_plan = true;
        // A local step changes files at once, so the steps after it are planned again.
        while !remaining.is_empty() {
            let commands = self.plan_steps(&mut resume, &mut remaining, rows)?;
            let (mut steps, submitted) = resume.decide()?;
            if std::mem::take(&mut is_first_plan) {
                self.report_plans(&steps, directory, rows)?;
            }
            if self.args.dry_run {
                return Ok(());
            }
            // A later plan must not accept what this retry is about to make outdated.
            steps.iter_mut().try_for_each(|step| step.notes.record_acceptances())?;
            let count = self.run_steps(steps, &commands, submitted, &lock)?;
            remaining.drain(..count);
            if remaining.is_empty() || self.exit == ExitCode::Interrupted {
                break;
            }
            resume = self.read_study(directory, false)?;
        }
        Ok(())
    }

    fn read_study(&self, directory: &str, keeps_outdated: bool) -> Result<Resume, CommandError> {
        let policy = Policy { keeps_outdated, keeps_deleted: true, keeps_failures: false };
        let mut resume = Resume::read(directory, policy)?;
        if let Some((client, _)) = self.master {
            self.runtime.block_on(resume.join(client))?;
        }
        Ok(resume)
    }

    /// Adds the steps to `resume`, and removes those that cannot be planned from `steps`.
    fn plan_steps(
        &mut self,
        resume: &mut Resume,
        steps: &mut Vec<StepRetry>,
        rows: &Rows,
    ) -> Result<Vec<Command>, CommandError> {
        let mut commands = Vec::new();
        let mut refused = BTreeSet::new();
        let mut planner = Replanner::new(self.runtime, self.master, self.parse_run, &resume.study);
        planner.is_offline = self.is_offline;
        for retry in std::mem::take(steps) {
            let run = &resume.study.runs[resume.study.steps[retry.step].run];
            let subject = resume.study.describe_step(retry.step);
            if !refused.is_empty() && !resume.awaited_steps(&run.start).is_disjoint(&refused) {
                eprintln!(" {subject}: not retried, because a step that it waits for is not");
                refused.insert(retry.step);
                continue;
            }
            let is_awaited = matches!(rows, Rows::Run(number) if resume.study.step_of_run(*number) == retry.step);
            match planner.plan_step(resume, &retry, is_awaited) {
                Ok(Some(command)) => {
                    commands.push(command);
                    steps.push(retry);
                }
                Ok(None) => self.leave_to_master(resume, &retry, &subject)?,
                Err(error) if error.exit_code() == ExitCode::Unreachable || is_awaited => {
                    return Err(error);
                }
                Err(error) => {
                    eprintln!(" {subject}: not retried: {}", printable(&error.to_string()));
                    (self.has_reported, self.exit) = (true, ExitCode::Failed);
                    refused.insert(retry.step);
                }
            }
        }
        Ok(commands)
    }

    /// Selects a step's unsuccessful tasks for a retry from the master's copies, unless an input has
    /// changed since.
    fn leave_to_master(
        &mut self,
        resume: &Resume,
        retry: &StepRetry,
        subject: &str,
    ) -> Result<(), CommandError> {
        let study = &resume.study;
        let is_selected =
            |row: &&Row| retry.reach == Reach::Whole || retry.selected.contains(&row.identity);
        let rows = study.steps[retry.step]
            .rows
            .iter()
            .map(|index| &study.rows[*index])
            .filter(is_selected);
        let mut reader = EntryReader::default();
        let mut tasks = TaskSet::default();
        let mut obstacle = None;
        for row in rows.filter(|row| {
            row.current().is_unsuccessful() && (row.is_wanted() || retry.reach == Reach::Selected)
        }) {
            match (row.task_to_retry(), study.find_changed_input(row, &mut reader)?) {
                (Some(task), None) => drop(tasks.insert(task)),
                (Some(_), Some(path)) => {
                    obstacle = Some(format!("{} has changed, and ", printable(&path)))
                }
                (None, _) => obstacle = Some(String::new()),
            }
        }
        if let Some(obstacle) = obstacle {
            let start = &study.runs[study.steps[retry.step].run].start;
            let advice = if start.is_map() {
                "call map() again with resume=True"
            } else {
                "repeat its command with --resume-failed"
            };
            eprintln!(
                " {subject}: not retried, because {obstacle}its record is not enough to repeat it; {advice}"
            );
            (self.has_reported, self.exit) = (true, ExitCode::Failed);
        } else {
            self.has_reported |= !tasks.is_empty();
            self.left_to_master.extend(tasks.ranges());
        }
        Ok(())
    }

    /// Prints the line that counts the rows. A dry run also lists them.
    fn report_plans(
        &mut self,
        steps: &[PlannedStep],
        directory: &str,
        rows: &Rows,
    ) -> Result<(), CommandError> {
        if steps.is_empty() {
            return Ok(());
        }
        self.has_reported = true;
        eprintln!(
            " {}",
            ResumeNotes::summarize(steps.iter().map(|step| (&step.notes, step.row_count as usize)))
        );
        let mut text = String::new();
        for step in steps.iter().filter(|step| !step.notes.reasons.is_empty()) {
            if self.args.dry_run {
                for (number, action) in (1..).zip(&step.actions) {
                    if let (Action::Run(reason), Some(position)) =
                        (action, step.plan.ensemble.position_of(number))
                    {
                        let line = format!("{}: {reason}", step.plan.label(position));
                        writeln!(text, "{}", printable(&line)).ok();
                    }
                }
            } else if !matches!(rows, Rows::Study | Rows::Steps(_)) {
                // The step may come from any directory, so say what runs.
                let command = String::from_iter(
                    describe_command(&step.plan.start.words).chars().take(COMMAND_CHARS_MAX),
                );
                let run = step.plan.start.first_run.unwrap_or_default();
                eprintln!(" {}", printable(&format!("run {run}, in {directory}: {command}")));
            }
        }
        print(&text)?;
        for step in steps.iter().filter(|_| self.args.dry_run) {
            self.report_notes(&step.notes);
        }
        Ok(())
    }

    fn report_notes(&mut self, notes: &ResumeNotes) {
        print_warnings(notes.warnings(Syntax::CommandLine));
        notes.refusals().iter().for_each(|line| eprintln!(" {line}"));
        if !notes.refused.is_empty() || notes.has_blocked_output {
            self.exit = ExitCode::Failed;
        }
    }

    /// Submits the steps in order, and returns how many it has handled. Stops after a step that it has
    /// waited for.
    fn run_steps(
        &mut self,
        steps: Vec<PlannedStep>,
        commands: &[Command],
        mut submitted: SubmittedRows,
        lock: &std::fs::File,
    ) -> Result<usize, CommandError> {
        let mut records = None;
        let mut links = Vec::new();
        let mut count = 0;
        let mut result = Ok(());
        if let Some((client, _)) = self.master {
            let total = steps.iter().map(|step| step.plan.new_task_count()).sum();
            self.runtime.block_on(client.check_room(QueueSize::of(total, 0)))?;
        }
        for (mut step, command) in steps.into_iter().zip(commands) {
            count += 1;
            print_warnings(step.notes.commit(false)?);
            self.report_notes(&step.notes);
            if !submitted.resolve(step.plan.ensemble_mut()) {
                self.exit = ExitCode::Failed;
                continue;
            }
            if step.plan.ensemble.task_count() == 0 && step.plan.on_done.is_none() {
                step.plan.record_without_tasks()?;
                continue;
            }
            // An earlier step may have moved its outputs aside.
            step.plan.ensemble_mut().forget_moved_files();
            step.plan.ensemble_mut().find_saved_files()?;
            if let Some((client, _)) = self.master.filter(|_| !step.plan.start.master.is_empty()) {
                find_passed_files(client, &mut step, &mut records)?;
            } else {
                step.plan.ensemble_mut().replace_dependencies(Vec::new());
            }
            if step.plan.is_awaited {
                // A run at a master may wait for hours. Its record keeps other commands from its rows.
                if !step.plan.start.master.is_empty() {
                    lock.unlock().ok();
                }
                result = command.recorded.execute(step.plan).map(|exit| {
                    self.exit =
                        if exit == ExitCode::Interrupted { exit } else { worse(self.exit, exit) }
                });
                break;
            }
            command.recorded.limit_failures(&mut step.plan);
            result =
                self.runtime.block_on(self.submit_step(step, command, &mut submitted, &mut links));
            if result.is_err() {
                break;
            }
        }
        if let Some((client, _)) = self.master {
            // Tasks without a record that wait for an earlier try now wait for the new one.
            self.runtime.block_on(client.retry_changed(
                &links,
                &TaskSet::default(),
                OptionChanges::default(),
            ))?;
        }
        result.map(|()| count)
    }

    async fn submit_step(
        &mut self,
        mut step: PlannedStep,
        command: &Command,
        submitted: &mut SubmittedRows,
        links: &mut Vec<(TaskId, Option<TaskId>)>,
    ) -> Result<(), CommandError> {
        let (client, _) = self.master.expect("a step that is not awaited has a master");
        let slot = step.slot();
        let row_count = step.identities.len() as u64;
        let earlier: BTreeMap<u64, (TaskId, KnownState)> = step.plan.take_earlier_tasks();
        let mut printer =
            RunPrinter::new(PrintStyle::Wait, StreamFormat::Hidden, client.durability());
        let mut tasks = Vec::new();
        let result = submit_plan(client, step.plan, &mut printer, &mut tasks).await;
        self.exit = worse(self.exit, printer.exit_code());
        for &(number, task) in &tasks {
            self.new_tasks.insert(task);
            if number <= row_count {
                submitted.add(slot, number, task);
            }
            if let Some(&(old, state)) = earlier.get(&number) {
                self.retried.insert(old, task);
                if state != KnownState::Done {
                    links.push((old, Some(task)));
                }
            }
        }
        result?;
        if let Some(receive) =
            command.recorded.receive_args().filter(|_| self.args.run.is_some() && slot == 0)
        {
            let ranges = TaskSet::of(
                tasks.iter().filter(|(number, _)| *number <= row_count).map(|(_, task)| *task),
            );
            let waiter = Waiter::begin(client, receive, Some(People::Caller)).await?;
            let exit = waiter
                .receive(async { Ok(WaitSelection::submitted(ranges.ranges().collect())) })
                .await?;
            self.exit = worse(self.exit, exit);
        }
        Ok(())
    }
}

/// Looks up the outputs of a step's predecessors, some of which this retry has just submitted.
fn find_passed_files(
    client: &Client,
    step: &mut PlannedStep,
    records: &mut Option<RecordedTasks>,
) -> Result<(), CommandError> {
    if step.plan.ensemble.dependencies().is_empty() {
        return Ok(());
    }
    let records = match records {
        Some(records) => records,
        None => records.insert(RecordedTasks::open(client.master_id())?),
    };
    records.submitted.read_new_lines()?;
    step.plan.ensemble_mut().find_passed_files(&client.known_numbering(), records)
}

/// Maximum length of a printed command line. A glob can expand to thousands of arguments.
const COMMAND_CHARS_MAX: usize = 300;
