//! `muster submit`: submits an ensemble to a running master.

use std::io::{self, Write};

use muster_host::output::print_warnings;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::task::{Argv, TaskBody};
use muster_proto::task_set::TaskRange;
use muster_proto::wire::QueueSize;
use muster_session::Client;
use muster_session::FileError;
use muster_session::run::{LoggedEnds, RunPlan};
use muster_study::records::run_record::RunStart;
use muster_study::records::submitted_tasks::sync_runs;
use serde_json::json;

use crate::args::{
    RECONNECT_TIMEOUT, RecordedCommand as _, format_ranges, refuse_late_option, refuse_unread_input,
};
use crate::error::InvalidOptions;
use crate::output::{hint_at_expanded_input, report_kept, report_nothing_to_run, warn_of_excluded};
use crate::receive::{People, WaitSelection, Waiter};
use crate::runtime::runtime;

pub use crate::args::SubmitArgs;

/// Plans and submits the tasks. With `--wait`, also waits for them.
pub fn submit(args: &SubmitArgs) -> Result<ExitCode, CommandError> {
    if args.receive.timeout.is_some() && !args.wait {
        return Err(InvalidOptions(
            "--timeout limits only the wait of --wait; use --time-limit to limit each task".into(),
        )
        .into());
    }
    let (_marker, mut spec) = args.to_spec()?;
    let planning = &args.planning;
    // A dry run also works if no master is selected.
    let master_name =
        args.master.name().or_else(|error| planning.dry_run.then(String::new).ok_or(error))?;
    refuse_late_option::<SubmitArgs>(&spec.command)?;
    let named_steps = planning.prepare(&mut spec)?;
    let mut plan = args.to_plan(&spec, RunStart { master: master_name, ..RunStart::now() })?;
    refuse_unread_input()?;
    print_warnings(plan.ensemble.take_warnings());
    args.after.add_to(&mut plan, named_steps, &args.master)?;
    print_warnings(plan.ensemble.surplus_predecessors_warning());
    let were_tasks_requested = plan.ensemble.task_count() > 0;
    let logged = spec.is_resumed.then(LoggedEnds::default);
    let (plan, kept_tasks) = planning.complete(plan, &args.master, logged, args.quiet)?;
    if planning.dry_run {
        report_kept(&kept_tasks, ExitCode::Success);
        return planning.print_tasks(plan, &spec, &args.master);
    }
    if were_tasks_requested && plan.ensemble.task_count() == 0 {
        report_nothing_to_run(&kept_tasks);
    }
    let hint = hint_at_expanded_input(&spec, &plan.ensemble);
    let runtime = runtime()?;
    let exit = runtime.block_on(async {
        let client = args.master.connect(RECONNECT_TIMEOUT).await?;
        let exit = send(args, &client, plan).await?;
        client.close().await;
        Ok::<_, CommandError>(exit)
    });
    runtime.shutdown_background();
    let exit = exit?;
    let has_failed = args.wait && exit == ExitCode::Failed;
    print_warnings(hint.filter(|_| has_failed));
    Ok(report_kept(&kept_tasks, exit))
}

/// Submits the planned tasks, prints their numbers, and waits if `--wait` was given.
async fn send(
    args: &SubmitArgs,
    client: &Client,
    mut plan: RunPlan,
) -> Result<ExitCode, CommandError> {
    args.limit_failures(&mut plan);
    client.check_room(estimate_size(args, &plan)).await?;
    warn_of_excluded(client, plan.ensemble.excluded()).await;
    let mut waiter =
        Waiter::begin(client, &args.receive, args.wait.then_some(People::Caller)).await?;
    waiter.expect_submit(args, &plan).await?;
    let on_done = plan.on_done.take();
    waiter.run.submit(plan, &mut waiter.printer).await?;
    // Return an error from this step only after printing the tasks that the master did accept.
    let submitted = waiter.run.complete_submit(&mut waiter.printer).await;
    let ranges = waiter.run.open_tasks();
    if !ranges.is_empty() && !args.quiet {
        print_submitted(args, &ranges)?;
    }
    if let Some(on_done) = on_done.filter(|on_done| !ranges.is_empty() || on_done.is_repeat()) {
        let task = on_done.submit(client, waiter.run.number(), &ranges).await?;
        eprintln!(" task {} runs the --on-done command when the other tasks have ended", task.0);
    }
    let synced = sync_runs(client.master_id(), waiter.run.number().as_slice());
    submitted.and(synced)?;
    if !args.wait {
        return Ok(waiter.printer.exit_code());
    }
    waiter.receive(async { Ok(WaitSelection::submitted(ranges)) }).await
}

/// Estimates how much room the tasks need in the master's queue. The middle task's command line is
/// taken as typical of all tasks.
fn estimate_size(args: &SubmitArgs, plan: &RunPlan) -> QueueSize {
    let ensemble = &plan.ensemble;
    let count = plan.new_task_count();
    let argv = Argv::new(&ensemble.command_of(count / 2)).unwrap_or_default();
    let task = TaskBody { argv, ..TaskBody::default() };
    let count = count.saturating_add(args.on_done.is_some().into());
    let bytes = count.saturating_mul(task.weight() as u64);
    // Consecutive tasks share one template while they request the same resources. For example,
    // tasks that request 1, 1, 4 and 1 cores need three templates.
    let requests = (0..).map_while(|row| ensemble.request_of(row));
    let mut previous_request = None;
    let templates =
        requests.filter(|request| previous_request.replace(*request) != Some(*request)).count();
    let template_bytes = templates as u64 * ensemble.row_request_bytes();
    QueueSize::of(count, bytes.saturating_add(template_bytes))
}

/// Prints the numbers of submitted tasks.
fn print_submitted(args: &SubmitArgs, ranges: &[TaskRange]) -> Result<(), CommandError> {
    let tasks = format_ranges(ranges);
    let line = if args.receive.json {
        json!({"schema": "muster.submit/1", "tasks": tasks}).to_string()
    } else {
        tasks
    };
    writeln!(io::stdout(), "{line}").map_err(FileError::of_stdout)?;
    Ok(())
}
