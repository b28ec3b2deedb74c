//! `muster workers`: lists the workers of a project at all sites.

use clap::Args;
use muster_proto::Resources;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::wire::{WorkerInfo, pool_of_worker};
use muster_report::escape::{escape_control, escape_lines};
use muster_report::live::tables;
use muster_session::connect::status_json;
use serde_json::{Value as Json, json};

use crate::args::MasterAddressArgs;
use crate::output::print;

/// List the workers at all sites of a project, with their resources and tasks
#[derive(Args, Debug)]
pub struct WorkersArgs {
    #[command(flatten)]
    master: MasterAddressArgs,
    /// List only the workers of this site
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
    /// List only the workers of this pool
    #[arg(long, value_name = "NAME")]
    pool: Option<String>,
    /// Print JSON, with all tasks of each worker
    #[arg(long)]
    json: bool,
    /// Print comma-separated values
    #[arg(long, conflicts_with = "json")]
    csv: bool,
}

/// Prints the workers. The exit code says whether the list is complete.
pub fn workers(args: &WorkersArgs) -> Result<ExitCode, CommandError> {
    let (page, status) = args
        .master
        .with_runs()
        .with_client(async |client| Ok(tokio::try_join!(client.workers(), client.status())?))?;
    // Warn about unresponsive workers, because they stay listed with their last report until their
    // link times out.
    let unresponsive_notes = status.notes.iter().filter(|note| note.is_silent_link());
    let selected = page.workers.iter().filter(|worker| {
        let pool = pool_of_worker(&worker.key.name);
        args.site.as_ref().is_none_or(|site| *site == worker.key.site)
            && (args.pool.is_none() || args.pool.as_deref() == pool)
    });
    let text = if args.json {
        let workers: Vec<Json> = selected.map(worker_json).collect();
        format!(
            "{}\n",
            json!({
                "schema": "muster.workers/1",
                "workers": workers,
                "notes": status_json::note_texts(&page.notes),
                "typed_notes": status_json::typed_notes(&page.notes),
            })
        )
    } else if args.csv {
        tables::workers_csv(selected)
    } else {
        escape_lines(&tables::workers(selected).plain_without_caption())
    };
    let exit_code = print(&text)?;
    for note in unresponsive_notes {
        eprintln!(" the list may be outdated: {}", escape_control(&note.to_string()));
    }
    for note in &page.notes {
        eprintln!(" the list is incomplete: {}", escape_control(&note.to_string()));
    }
    Ok(if page.notes.is_empty() { exit_code } else { ExitCode::Unreachable })
}

fn worker_json(worker: &WorkerInfo) -> Json {
    let non_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let tasks = worker.tasks.iter().map(|task| {
        json!({
            "task": task.task.0,
            "phase": task.run_time.map_or("staging", |_| "running"),
            "seconds": task.run_time.map(|time| time.as_secs_f64()),
        })
    });
    json!({
        "worker": worker.key.name,
        "site": worker.key.site,
        "foreman": non_empty(&worker.key.foreman),
        "host": worker.host,
        "pool": pool_of_worker(&worker.key.name),
        "batch_job": non_empty(&worker.batch_job),
        "resources": resources_json(&worker.shape),
        "used": resources_json(&worker.used),
        "seconds_left": worker.time_left.map(|left| left.0 / 1_000_000),
        "running": worker.running().count(),
        "tasks": tasks.collect::<Vec<_>>(),
        "tasks_of_other_projects": worker.other_tasks,
        "is_leaving": worker.is_draining,
        "release": non_empty(&worker.release),
    })
}

fn resources_json(resources: &Resources) -> Json {
    json!({
        "cores": f64::from(resources.cores_milli) / 1e3,
        "gpus": resources.gpus,
        "memory_bytes": resources.memory_bytes,
        "disk_bytes": resources.disk_bytes,
    })
}
