//! Plans a call of Python's `muster.map`, and records its new tasks. On a resume, finished tasks
//! are *kept*, and tasks that the master still has are *adopted* instead of being submitted again.
//!
//! This module submits nothing. The Python library's task queue does that, because the map's tasks
//! may depend on other tasks in that queue.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use muster_describe::ensemble::MapSpec;
use muster_describe::failed_outputs::warn_of_failed_outputs;
use muster_describe::task_options::TaskHosts;
use muster_history::dirs;
use muster_history::records::recorded_tasks::RecordedTasks;
use muster_history::records::run_record::{PlannedTask, RunStart, TaskEntry};
use muster_proto::diagnostic::CommandError;
use muster_proto::earlier_work::Resumed;
use muster_proto::task::InPlace;
use muster_transport::clock::wall_ms;
use muster_transport::runtime::{join_blocking, spawn_blocking};

use super::{LoggedEnds, MapRun, Resume, RunEvent, RunObserver, RunPlan, adoption};
use crate::Client;

/// A call of `muster.map`.
#[derive(Debug)]
pub struct MapCall {
    pub spec: Arc<MapSpec>,
    /// The user's directory, if the tasks run there instead of in sandboxes.
    pub in_place: Option<InPlace>,
    /// Which earlier outcomes are reused.
    pub resumed: Resumed,
    /// For each task, the number of the latest run that it depends on, or 0 if there is none.
    pub predecessor_runs: Vec<u64>,
    /// The [`RunStart::command`] digests of all runs that this call depends on.
    pub earlier_commands: BTreeSet<u64>,
}

/// The result of planning a `muster.map` call.
#[derive(Debug)]
pub struct MapPlan {
    /// Records the tasks that the library submits.
    pub run: Arc<MapRun>,
    /// The tasks that do not run again, by their numbers in the map.
    pub earlier: BTreeMap<u64, EarlierRow>,
    pub warnings: Vec<String>,
}

/// An earlier task that is reused for one row of the map's arguments.
#[derive(Debug)]
pub struct EarlierRow {
    /// The number of the run that submitted the task.
    pub run: u64,
    /// The directory of the outputs.
    pub output_dir: PathBuf,
    /// The record entries of a kept task, or `None` if the task is adopted.
    pub kept: Option<(PlannedTask, TaskEntry)>,
}

impl MapCall {
    /// Plans and records the call. `master` is empty if the master belongs to this process.
    pub(crate) async fn begin(
        self,
        client: &Client,
        master: String,
    ) -> Result<MapPlan, CommandError> {
        let (spec, resumed) = (Arc::clone(&self.spec), self.resumed);
        let (mut plan, mut warnings) =
            join_blocking(spawn_blocking(move || self.plan(master))).await?;
        if plan.ensemble.has_site_inputs(0) {
            let (ensemble, finder) = (Arc::clone(&plan.ensemble), client.data_finder());
            // Ignore errors here, because the queue reports a missing input when it submits the
            // task.
            join_blocking(spawn_blocking(move || drop(ensemble.find_site_inputs(finder)))).await;
        }
        if resumed != Resumed::Nothing {
            plan = resume(client, plan, resumed, &mut warnings).await?;
        }
        // An earlier local run may have left results on this host. Do not recover them, because the
        // library's queue can receive results only from its master.
        plan.adoption.recoverable.clear();
        plan.adoption.unwritten_outputs.clear();
        let adopted = adoption::adopt(client, &mut plan, &mut warnings).await?.tasks;
        let (mut records, mut earlier_rows) =
            (RecordedTasks::without_index(dirs::state()?), BTreeMap::new());
        for (number, (run, planned, end)) in std::mem::take(&mut plan.adoption.finished_entries) {
            earlier_rows.insert(
                number,
                EarlierRow {
                    run,
                    output_dir: plan.start.locate(&planned.place),
                    kept: Some((planned, end)),
                },
            );
        }
        for adopted_task in &adopted {
            if let Some(place) = adopted_task.place
                && let Some(planned) =
                    records.find_at(place, adopted_task.task)?.and_then(|recorded| recorded.planned)
            {
                earlier_rows.insert(
                    adopted_task.number,
                    EarlierRow {
                        run: place.0.run,
                        output_dir: plan.start.locate(&planned.place),
                        kept: None,
                    },
                );
            }
        }
        let run =
            join_blocking(spawn_blocking(move || MapRun::create(plan, &spec, &adopted, records)))
                .await?;
        run.begin_index(client)?;
        Ok(MapPlan { run: Arc::new(run), earlier: earlier_rows, warnings: warnings.0 })
    }

    fn plan(self, master: String) -> Result<(RunPlan, Warnings), CommandError> {
        // A resume cancels the unwanted tasks of earlier commands that had the same job log path.
        // To protect the tasks of other `muster.map` calls, give each call a unique path, although
        // a map never writes a job log.
        let job_log = dirs::state()?.join(format!("map-{}", wall_ms()));
        let mut start = RunStart {
            master,
            words: [&["map".to_owned()], &self.spec.command[..]].concat(),
            ..RunStart::now(Some(&job_log))
        };
        start.earlier_steps.commands = self.earlier_commands;
        let mut plan =
            RunPlan::new(&self.spec.to_ensemble(TaskHosts::Others, self.in_place), start)?;
        let has_predecessors = self.predecessor_runs.iter().any(|run| *run > 0);
        let warning =
            (!has_predecessors).then(|| warn_of_failed_outputs(&plan.start, &plan.ensemble));
        plan.predecessor_runs = self.predecessor_runs;
        Ok((plan, Warnings(Vec::from_iter(warning.flatten()))))
    }
}

async fn resume(
    client: &Client,
    mut plan: RunPlan,
    resumed: Resumed,
    warnings: &mut Warnings,
) -> Result<RunPlan, CommandError> {
    let read = move || Resume::read(&mut plan, resumed).map(|resume| (resume, plan));
    let (mut resume, mut plan) = join_blocking(spawn_blocking(read)).await?;
    if !plan.start.master.is_empty() {
        resume.query_master(client, &plan).await?;
    }
    for name in resume.other_masters(&plan) {
        warnings
            .0
            .push(format!("some of these tasks were submitted to {name}; they may run there too"));
    }
    let decide =
        move || resume.decide(&mut plan, &LoggedEnds::default()).map(|notes| (notes, plan));
    let (notes, plan) = join_blocking(spawn_blocking(decide)).await?;
    warnings.0.extend(notes.save_overwritten(false)?);
    warnings.0.extend(notes.warnings());
    warnings.0.extend(notes.warn_of_restarts());
    notes.record()?;
    Ok(plan)
}

struct Warnings(Vec<String>);

impl RunObserver for Warnings {
    fn observe(&mut self, event: RunEvent<'_>) -> Result<(), CommandError> {
        if let RunEvent::Note(text) | RunEvent::Warning(text) = event {
            self.0.push(text);
        }
        Ok(())
    }
}
