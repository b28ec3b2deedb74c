//! Receives outcomes: brings their outputs, prints them, and tells the master.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_frontend::describe::sandbox_path::local_path;
use muster_frontend::local::scratch::{Cleanup, Scratch, command_scratch};
use muster_frontend::receive::destinations::Destinations;
use muster_frontend::receive::download::{KeptResults, TaskStreams, download};
use muster_frontend::receive::notes::{RunNotes, TaskFacts};
use muster_frontend::receive::result_places::{Provenance, ResultPlaces, TaskOrigin};
use muster_frontend::records::deliveries::ResultSource;
use muster_frontend::records::last_submit::LastWait;
use muster_frontend::records::recorded_tasks::RecordedTasks;
use muster_frontend::records::signer::{Signer, locate};
use muster_frontend::records::submitted_tasks::SubmitDescription;
use muster_frontend::{Client, OutcomeWatch};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::outcome::{Outcome, OutcomeKind, ReturnedFile};
use muster_proto::submit::OutputDir;
use muster_proto::task_set::TaskSet;
use muster_proto::{MasterId, TaskId, Time, os_text};
use muster_report::escape::escape_control;
use muster_transport::clock::Clock;
use tokio::time::{MissedTickBehavior, interval};

use super::late_entries::{LateEntries, ReceivedTask};
use super::selection::note_left_results;
use super::{People, WaitSelection, other_tasks, worse};
use crate::args::{ReceiveArgs, describe_tasks};
use crate::output::outcome_json;
use crate::output::{
    Tally, UnmatchedPatterns, describe_notes, describe_unplaced, print_warnings, shell_quote,
    stdout_error,
};
use crate::task_list::TaskFilter;

/// Receives outcomes from one master.
pub struct Receiver<'a> {
    args: &'a ReceiveArgs,
    client: &'a Client,
    /// The place where long streams are kept until they are printed.
    scratch: Scratch,
    /// The place where the outputs may go.
    places: Arc<ResultPlaces>,
    records: RecordedTasks,
    entries: LateEntries,
    signer: Option<Signer>,
    has_named_foreign_dir: bool,
    /// The directories in which the awaited tasks were submitted.
    origins: BTreeSet<String>,
    has_named_origin: bool,
    people: People,
    /// The master, if the wait is for `all`.
    all_of: Option<MasterId>,
    /// The output patterns of each submit, by its first task.
    patterns: BTreeMap<TaskId, UnmatchedPatterns>,
    notes: RunNotes,
    tally: Tally,
    clock: Clock,
    started: Time,
    received: TaskSet,
    /// The tasks whose results it has selected at its start.
    watched: TaskSet,
    /// The unsuccessful tasks whose retries this wait takes too, and those retries.
    superseded: TaskSet,
    retries: TaskSet,
    /// The exit code for the received outcomes.
    exit: ExitCode,
}

impl<'a> Receiver<'a> {
    pub fn new(
        args: &'a ReceiveArgs,
        client: &'a Client,
        selection: &WaitSelection,
        places: ResultPlaces,
    ) -> Result<Receiver<'a>, CommandError> {
        let clock = Clock::start();
        let mut records = RecordedTasks::open(selection.master)?;
        let mut tally = Tally::new(0);
        tally.reports.name_sites();
        Ok(Receiver {
            args,
            client,
            scratch: command_scratch(Cleanup::Remove)?,
            places: Arc::new(places),
            origins: records.origins(client, &selection.watched)?,
            has_named_origin: false,
            entries: LateEntries::new(records.state()),
            records,
            signer: None,
            has_named_foreign_dir: false,
            people: selection.people,
            all_of: selection.all_of.is_some().then_some(selection.master),
            patterns: BTreeMap::new(),
            notes: RunNotes::default(),
            tally,
            started: clock.now(),
            clock,
            received: TaskSet::default(),
            watched: selection.watched.clone(),
            superseded: TaskSet::default(),
            retries: TaskSet::default(),
            exit: ExitCode::Success,
        })
    }

    /// Returns the tasks whose outcomes were received.
    pub fn received(&self) -> &TaskSet {
        &self.received
    }

    /// Receives the outcomes of a selection that the master still has or will have.
    pub async fn receive_all(
        &mut self,
        selection: &WaitSelection,
    ) -> Result<ExitCode, CommandError> {
        let mut watch = OutcomeWatch::of(self.client, selection.watched.ranges());
        let (mut known, mut left) = (selection.last_known, TaskSet::default());
        let mut look_for_new = interval(NEW_TASKS_INTERVAL);
        look_for_new.set_missed_tick_behavior(MissedTickBehavior::Delay);
        look_for_new.reset();
        loop {
            if watch.is_complete() {
                watch.add(
                    selection
                        .later_tasks(self.client, &mut known)
                        .await?
                        .ranges(),
                );
                if watch.is_complete() {
                    break;
                }
            }
            let mut outcomes = tokio::select! {
                arrivals = watch.next() => arrivals?.outcomes,
                _ = look_for_new.tick() => {
                    watch.add(selection.later_tasks(self.client, &mut known).await?.ranges());
                    continue;
                }
            };
            let others = self.find_tasks_of_others(&outcomes).await?;
            if !others.is_empty() {
                outcomes.retain(|outcome| !others.contains(outcome.task));
                left.extend(others.ranges());
                watch.leave_undelivered();
            }
            self.receive(&outcomes).await?;
        }
        note_left_results(self.client, &left);
        Ok(self.exit)
    }

    /// Waits for tasks whose results do not come here, reports them, and returns their exit code.
    pub async fn await_others(&self, tasks: &TaskSet) -> Result<ExitCode, CommandError> {
        let mut exit = other_tasks::await_ends(self.client, tasks, self.args).await?;
        for (tasks, dir) in self.records.submitted.unplaced(self.client, tasks) {
            let (tasks, dir) = (
                describe_tasks(&Vec::from_iter(tasks.ranges())),
                escape_control(dir),
            );
            eprintln!(" {tasks}: outputs could not be placed, and were kept in {dir}");
            exit = ExitCode::Failed;
        }
        Ok(exit)
    }

    /// Prints the notes about the results, and remembers that the user has them.
    pub fn finish(self) {
        let (tally, is_for_people) = (&self.tally, !self.args.json);
        if is_for_people {
            // The standard error of a single task has not scrolled away.
            let is_single = tally.done() == 1 && self.superseded.is_empty();
            if is_single {
                eprint!("{}", tally.reports.headlines());
            } else {
                eprint!("{}", tally.reports.describe());
            }
        }
        if !self.superseded.is_empty() {
            let [failed, retries] = [&self.superseded, &self.retries]
                .map(|tasks| describe_tasks(&Vec::from_iter(tasks.ranges())));
            eprintln!(" {failed}: retried as {retries}; only the retry counts for the exit code");
        }
        print_warnings(self.notes.warnings());
        self.notes
            .summary()
            .iter()
            .for_each(|note| eprintln!(" {note}"));
        eprint!("{}", describe_notes(&self.places.notes()));
        self.patterns.values().for_each(UnmatchedPatterns::warn);
        if is_for_people && tally.done() > 0 && (tally.failed > 0 || io::stderr().is_terminal()) {
            eprintln!("{}", tally.summary(self.clock.now().since(self.started)));
        }
        self.records
            .submitted
            .note_received(self.client, &self.received);
    }

    async fn find_tasks_of_others(&self, outcomes: &[Outcome]) -> Result<TaskSet, CommandError> {
        if self.people == People::Everyone {
            return Ok(TaskSet::default());
        }
        let tasks: Vec<TaskId> = outcomes.iter().map(|outcome| outcome.task).collect();
        Ok(self.client.find_unfiltered_tasks_of_others(&tasks).await?)
    }

    /// Brings the outputs of `outcomes`, prints them, and tells the master that they are delivered.
    async fn receive(&mut self, outcomes: &[Outcome]) -> Result<(), CommandError> {
        let tasks: Vec<TaskId> = outcomes.iter().map(|outcome| outcome.task).collect();
        self.records
            .submitted
            .await_records(self.client, &tasks)
            .await?;
        let dirs = self.output_dirs(outcomes)?;
        let default = self.args.output_dir();
        let output_dir = |task| dirs.get(&task).map_or(default, PathBuf::as_path).to_owned();
        let places = &Arc::clone(&self.places);
        places.set_origins(self.origins_of(outcomes, &dirs).await?);
        let written = download(self.client, self.scratch.path(), places, outcomes, |task| {
            Destinations::Below(output_dir(task))
        })
        .await?;
        let listed = self.records_of(outcomes).await?;
        for (outcome, written) in outcomes.iter().zip(&written) {
            let task = ReceivedTask {
                outcome,
                written,
                output_dir: &output_dir(outcome.task),
                command: listed.get(&outcome.task).map(|it| &it.command[..]),
            };
            match self.records.find(self.client, outcome.task)? {
                Some(found) => self.entries.add(found, task, places),
                None => drop(places.take_files(outcome.task)),
            }
        }
        self.entries.write();
        let kept = self.keep_unplaced().await?;
        let delivered = kept.deliverable(outcomes);
        if let Some(warning) = self.client.take_restore_warning() {
            print_warnings([warning]);
            self.note_exit(ExitCode::Failed);
        }
        for (outcome, written) in outcomes.iter().zip(written) {
            self.report(
                outcome,
                &output_dir(outcome.task),
                written,
                listed.get(&outcome.task),
            )
            .map_err(stdout_error)?;
        }
        crate::output::store_printed(self.client.durability())?;
        for task in &delivered {
            self.received.insert(*task);
        }
        self.client.mark_delivered(&delivered).await?;
        Ok(kept.check_stored(self.client)?)
    }

    /// Counts and prints an outcome. If this wait takes the repeat of an unsuccessful task, only
    /// the repeat counts.
    fn report(
        &mut self,
        outcome: &Outcome,
        output_dir: &Path,
        written: TaskStreams,
        record: Option<&TaskRecord>,
    ) -> io::Result<()> {
        let command = record.map(|it| &it.command[..]);
        let line = command.map(shell_quote);
        let words = || command.unwrap_or_default().to_vec();
        if let Some(repeat) = record
            .and_then(|it| it.retried_as)
            .filter(|it| !outcome.is_done() && self.watched.contains(*it))
        {
            self.superseded.insert(outcome.task);
            self.retries.insert(repeat);
            self.tally.reports.add(outcome, words);
            return self.print(outcome, written, line.as_deref());
        }
        if outcome.is_cancelled() {
            self.note_exit(ExitCode::Cancelled);
            self.tally.reports.add(outcome, words);
        } else if !outcome.is_done() {
            self.note_exit(ExitCode::Failed);
            self.announce_first_failure(outcome.task);
        }
        let lacks_program = self.add_notes(outcome, output_dir, &written, command);
        self.tally.count(outcome, (!lacks_program).then_some(words));
        if lacks_program && !self.args.json {
            // A warning says it once for all tasks.
            return written.stdout.write_to(&mut io::stdout().lock());
        }
        self.print(outcome, written, line.as_deref())
    }

    /// Tells a user at a terminal at once that a task has failed, since the reports come at the end.
    fn announce_first_failure(&self, task: TaskId) {
        let awaits_others = self.watched.ranges().any(|range| range != (task, task));
        if self.tally.failed == 0 && awaits_others && !self.args.json && io::stderr().is_terminal()
        {
            eprintln!(" {task} has failed; all failures are reported when the wait ends");
        }
    }

    /// Keeps the results that could not be placed elsewhere, and says so.
    async fn keep_unplaced(&mut self) -> Result<KeptResults, CommandError> {
        let (mut kept, mut tasks) = (KeptResults::default(), BTreeSet::new());
        self.places.note(|notes| {
            tasks.extend(
                notes
                    .unplaced
                    .iter()
                    .filter(|it| !it.is_lost)
                    .map(|it| it.task),
            )
        });
        kept.keep(self.client, &self.places).await?;
        eprint!("{}", describe_unplaced(&kept));
        for result in &kept.undelivered {
            tasks.remove(&result.task);
        }
        if !tasks.is_empty() {
            let unplaced = tasks.iter().filter_map(|task| self.client.identify(*task));
            self.records
                .submitted
                .note_unplaced(unplaced.collect(), &kept.dir);
        }
        if !tasks.is_empty() || !kept.lost.is_empty() {
            self.note_exit(ExitCode::Failed);
        }
        Ok(kept)
    }

    /// Adds an outcome to the notes. Returns whether a missing program is its whole failure.
    fn add_notes(
        &mut self,
        outcome: &Outcome,
        output_dir: &Path,
        written: &TaskStreams,
        command: Option<&[String]>,
    ) -> bool {
        let description = self
            .records
            .submitted
            .description(self.client, outcome.task);
        if let Some((submit, described)) = description {
            let unmatched = self.patterns.entry(submit);
            let unmatched =
                unmatched.or_insert_with(|| UnmatchedPatterns::new(&described.patterns));
            unmatched.add(outcome, written);
        }
        let OutcomeKind::Ran { ran, .. } = &outcome.kind else {
            return false;
        };
        let task = RecordedTask {
            submit: description.map(|(_, described)| described),
            command: command.unwrap_or_default(),
        };
        self.notes.add_logs(ran, || output_dir.to_owned(), &task);
        let Some(missing) = self.notes.add(ran, &written.stderr, &task) else {
            return false;
        };
        self.notes.name_task(&missing, outcome.task);
        missing.is_whole_failure
    }

    /// Returns the output directories that were given to `submit`, unless this command has one.
    fn output_dirs(
        &mut self,
        outcomes: &[Outcome],
    ) -> Result<BTreeMap<TaskId, PathBuf>, CommandError> {
        let mut dirs = BTreeMap::new();
        for outcome in outcomes.iter().filter(|_| self.args.output_dir.is_none()) {
            let dir = match &outcome.output_dir {
                Some(given) => self.locate(given),
                // A master of an earlier release has kept none.
                None => self
                    .records
                    .submitted
                    .output_dir(self.client, outcome.task)?,
            };
            let dir = dir.or_else(|| self.origin_as_place(outcome));
            dirs.extend(dir.map(|dir| (outcome.task, dir)));
        }
        Ok(dirs)
    }

    /// Returns the directory of a task's submit, if the wait has submits of several directories.
    /// Says once where outputs go, if that is not both the current directory and that of the submit.
    fn origin_as_place(&mut self, outcome: &Outcome) -> Option<PathBuf> {
        let origin = &self.records.origin_of(self.client, outcome.task).ok()??;
        if !self.origins.contains(origin) {
            self.origins.insert(origin.clone());
        }
        let (path, has_several) = (local_path(origin), self.origins.len() > 1);
        let has_outputs = matches!(&outcome.kind, OutcomeKind::Ran { ran, .. } if ran.outputs.iter().any(ReturnedFile::is_for_user));
        if has_outputs
            && !self.has_named_origin
            && std::env::current_dir().is_ok_and(|it| it != path)
        {
            self.has_named_origin = true;
            let origin = escape_control(&os_text::display(origin));
            if has_several {
                eprintln!(" outputs go to the directories of their submits, such as {origin}")
            } else {
                eprintln!(
                    " outputs go to the current directory; the tasks were submitted in {origin}"
                )
            }
        }
        has_several.then_some(path)
    }

    /// Returns where a given directory is here, or says once that it is on another computer.
    fn locate(&mut self, given: &OutputDir) -> Option<PathBuf> {
        if self.signer.is_none() {
            self.signer = Signer::read();
        }
        let found = locate(given, self.signer.as_ref());
        if found.is_none() && !std::mem::replace(&mut self.has_named_foreign_dir, true) {
            let path = escape_control(&os_text::display(&given.path));
            eprintln!(
                " --output-dir {path} was given on another computer; outputs go to the current directory"
            );
        }
        found
    }

    /// Notes an outcome that is no success. A wait for `all` leaves that for the next one before
    /// the outcome is delivered, because it may be killed or time out.
    fn note_exit(&mut self, exit: ExitCode) {
        let exit = worse(self.exit, exit);
        if std::mem::replace(&mut self.exit, exit) != exit
            && let Some(master) = self.all_of
        {
            LastWait {
                exit,
                is_complete: false,
            }
            .write(master);
        }
    }

    /// Returns the records of the tasks whose commands are printed. An earlier release tells none.
    async fn records_of(
        &self,
        outcomes: &[Outcome],
    ) -> Result<BTreeMap<TaskId, TaskRecord>, CommandError> {
        let mut records = BTreeMap::new();
        let named = outcomes.iter();
        let named = named.filter(|outcome| self.args.json || !outcome.is_done());
        let tasks = BTreeSet::from_iter(named.map(|it| it.task));
        let add = |record: &TaskRecord| {
            if tasks.contains(&record.task) {
                records.insert(record.task, record.clone());
            }
        };
        self.for_each_record(tasks.iter().copied().collect(), add)
            .await?;
        Ok(records)
    }

    /// Returns when and in which runs tasks were submitted. The master knows the times for those of
    /// other computers and of programs, by its own clock.
    async fn origins_of(
        &mut self,
        outcomes: &[Outcome],
        dirs: &BTreeMap<TaskId, PathBuf>,
    ) -> Result<HashMap<TaskId, TaskOrigin>, CommandError> {
        let (mut origins, mut unrecorded) = (HashMap::new(), Vec::new());
        let here = std::env::current_dir().unwrap_or_default();
        for outcome in outcomes {
            let task = outcome.task;
            let submitted = self.records.submitted.submit_time(self.client, task);
            let found = self.records.find(self.client, task)?;
            let submitted = submitted.or(found.map(|it| it.run.start.file_time));
            let recorded = found.map(|it| {
                let source = ResultSource {
                    run: it.run.number,
                    number: it.number,
                    task,
                    has_succeeded: outcome.is_done(),
                    directory: it.run.start.directory_digest(),
                };
                (source, it.run.start.started_ms)
            });
            let is_from_elsewhere = self.args.output_dir.is_none()
                && !dirs.contains_key(&task)
                && found.is_some_and(|it| local_path(&it.run.start.directory) != here);
            let provenance = match self.records.submitted.description(self.client, task) {
                _ if is_from_elsewhere => Provenance::OtherDirectory,
                _ if recorded.is_some() => Provenance::Here,
                Some((_, submit)) if submit.is_foreign_retry => Provenance::ForeignRetry,
                Some(_) => Provenance::Here,
                None => Provenance::Foreign {
                    has_succeeded: outcome.is_done(),
                },
            };
            unrecorded.extend(submitted.is_none().then_some(task));
            origins.insert(
                task,
                TaskOrigin {
                    submitted,
                    recorded,
                    provenance,
                },
            );
        }
        let add = |record: &TaskRecord| {
            if let Some(ms) = record.submitted_ms {
                // The end of that millisecond.
                let time = (
                    (ms / 1_000) as i64,
                    (ms % 1_000) as i64 * 1_000_000 + 999_999,
                );
                origins
                    .entry(record.task)
                    .and_modify(|it| it.submitted = it.submitted.or(Some(time)));
            }
        };
        self.for_each_record(unrecorded, add).await?;
        Ok(origins)
    }

    /// Visits the records from the first to the last of `tasks`, unless the master cannot list them.
    async fn for_each_record(
        &self,
        tasks: Vec<TaskId>,
        mut visit: impl FnMut(&TaskRecord),
    ) -> Result<(), CommandError> {
        let Some((first, last)) = tasks.iter().min().zip(tasks.iter().max()) else {
            return Ok(());
        };
        let visit = |record: &TaskRecord| {
            visit(record);
            Ok(())
        };
        let listed = TaskFilter::of(vec![(*first, *last)]);
        match listed.for_each(self.client, visit).await {
            Err(error) if error.exit_code() != ExitCode::VersionMismatch => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn print(
        &self,
        outcome: &Outcome,
        written: TaskStreams,
        command: Option<&str>,
    ) -> io::Result<()> {
        let mut out = io::stdout().lock();
        if self.args.json {
            return writeln!(out, "{}", outcome_json(outcome, &written, command)?);
        }
        written.stdout.write_to(&mut out)?;
        out.flush()?;
        let mut err = io::stderr().lock();
        written.stderr.write_to(&mut err)?;
        if let Some(mixed) = &outcome.mixed_input {
            writeln!(err, " warning for {}: {mixed}", outcome.task)?;
        }
        Ok(())
    }
}

/// A task as this computer and the master have recorded it.
struct RecordedTask<'a> {
    /// Its submit, if that was made here.
    submit: Option<&'a SubmitDescription>,
    /// Its command, if it has failed.
    command: &'a [String],
}

impl TaskFacts for RecordedTask<'_> {
    fn prefers_bash(&self) -> bool {
        self.submit.is_some_and(|submit| submit.prefers_bash)
    }

    fn program(&self) -> String {
        self.command.first().cloned().unwrap_or_default()
    }

    fn directory(&self) -> Option<&str> {
        Some(&self.submit?.files.as_ref()?.0)
    }

    fn outside_inputs(&self) -> Vec<String> {
        let files = self.submit.and_then(|submit| submit.files.as_ref());
        files
            .iter()
            .flat_map(|(_, files)| files.outside())
            .collect()
    }

    fn retain_unsent(&self, paths: &mut Vec<String>) {
        let files = self.submit.and_then(|submit| submit.files.as_ref());
        paths.retain(|path| files.is_some_and(|(_, files)| !files.overlaps(path)));
    }
}

/// The time between two looks of `wait all` for tasks that were submitted meanwhile.
const NEW_TASKS_INTERVAL: Duration = Duration::from_secs(1);
