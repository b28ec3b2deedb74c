//! `muster update`: changes, holds or releases unfinished tasks.

use std::collections::BTreeSet;

use clap::{ArgGroup, Args};
use muster_host::output::print_warnings;
use muster_plan::task_options::{OptionValue, parse_update};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::reason::NoteKind;
use muster_proto::task::TaskChanges;
use muster_proto::wire::{KnownState, UpdateTasks, Updated};
use muster_session::Client;
use muster_session::studies::{UpdateReach, record_update};

use crate::args::{MasterAddressArgs, TaskSelector, check_not_reissued, confirm_others};
use crate::error::InvalidOptions;
use crate::output::{print, warn_of_excluded};
use crate::task_list::TaskFilter;

/// Change the options of unfinished tasks, or hold and release them
///
/// Tasks keep their numbers, dependencies and checkpoints. A running attempt continues, and a longer
/// time limit applies to it. The value `none` removes a limit or empties a list.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
pub struct UpdateArgs {
    /// Tasks to change, selected as for `muster cancel`: `.`, numbers such as `1-10`, `all`, `here`,
    /// `last`, `waiting`, `running`, `held`, or a category such as `@fold`
    #[arg(required = true, value_name = "TASKS")]
    selector: Vec<String>,
    /// CPU cores per task
    #[arg(long, value_name = "N", group = "change")]
    cores: Option<String>,
    /// Memory per task
    #[arg(long, value_name = "SIZE", group = "change")]
    memory: Option<String>,
    /// Disk space per task
    #[arg(long, value_name = "SIZE", group = "change")]
    disk: Option<String>,
    /// GPUs per task
    #[arg(long, value_name = "N", group = "change")]
    gpus: Option<String>,
    /// Counted resources per task; may be repeated, and replaces the earlier list
    #[arg(long, value_name = "NAME=N", group = "change")]
    resource: Vec<String>,
    /// Fail a task that runs longer than this
    #[arg(long, value_name = "TIME", group = "change")]
    time_limit: Option<String>,
    /// Tasks with a higher priority run first
    #[arg(allow_negative_numbers = true, long, value_name = "N", group = "change")]
    priority: Option<String>,
    /// Number of times to retry a failed task
    #[arg(long, value_name = "N", group = "change")]
    retries: Option<String>,
    /// Hosts or sites to avoid; may be repeated, and replaces the earlier list
    #[arg(long, value_name = "HOST|SITE", group = "change")]
    exclude: Vec<String>,
    /// Maximum number of tasks of each submission running at once
    #[arg(short, long, value_name = "N", group = "change")]
    jobs: Option<String>,
    /// Start no new attempts until the tasks are released
    #[arg(long, group = "change")]
    hold: bool,
    /// Let held tasks run again
    #[arg(long, group = "change", conflicts_with = "hold")]
    release: bool,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// Updates the selected tasks, and prints how many were selected.
pub fn update(args: &UpdateArgs) -> Result<ExitCode, CommandError> {
    let master = args.master.with_runs();
    let mut request = args.request()?;
    let selector = args.selector.join(",");
    let name = master.name()?;
    let tasks = TaskFilter::parse(&selector, &master)?;
    let count = master.with_client(async |client| {
        check_not_reissued(&tasks.selectors.tasks, &name, &client.numbering().await?)?;
        request.ranges = tasks.unfinished_ranges(client).await?;
        request.includes_later_tasks = tasks.includes_later_tasks();
        if matches!(TaskSelector::parse(&selector), Ok(TaskSelector::All)) {
            request.ranges =
                confirm_others(client, request.ranges, "Change those tasks too?").await?;
        }
        warn_of_excluded(client, request.changes.excluded.as_deref().unwrap_or_default()).await;
        let updated = update_and_record(client, request).await?;
        let mut unreached_sites = BTreeSet::from_iter(updated.unreached);
        // Also check the status for sites that missed the update. The master takes seconds to
        // notice a dead link, and cannot see links between foremen.
        if updated.changed > 0
            && let Ok(status) = client.status().await
        {
            for note in status.notes.iter().filter_map(|note| note.typed()) {
                if let NoteKind::NoAnswer { foreman } | NoteKind::LinkLost { foreman } = &note.kind
                {
                    unreached_sites.insert(foreman.site.clone());
                }
            }
        }
        print_warnings(unreached_sites.iter().map(|site| Updated::describe_unreached(site)));
        Ok(updated.selected)
    })?;
    if count == 0 {
        eprintln!(
            "muster: nothing was changed: this selection has no unfinished task that you may change"
        );
    }
    print(&format!("{count}\n"))
}

/// Updates tasks at the master, and records their new options for resumes and retries.
async fn update_and_record(client: &Client, request: UpdateTasks) -> Result<Updated, CommandError> {
    let reach = if request.includes_later_tasks { UpdateReach::Runs } else { UpdateReach::Tasks };
    let changes = request.changes.clone();
    let mut states = Vec::new();
    if changes != TaskChanges::default() {
        states = client.task_states(&request.ranges.iter().copied().collect()).await?;
        states.retain(|entry| entry.state == KnownState::Open && entry.is_own);
    }
    let updated = client.update(request).await?;
    if !states.is_empty() {
        record_update(client, &states.iter().map(|entry| entry.range).collect(), &changes, reach)
            .await?;
    }
    Ok(updated)
}

impl UpdateArgs {
    fn request(&self) -> Result<UpdateTasks, InvalidOptions> {
        let options = [
            ("cores", self.cores.as_slice()),
            ("memory", self.memory.as_slice()),
            ("disk", self.disk.as_slice()),
            ("gpus", self.gpus.as_slice()),
            ("resource", self.resource.as_slice()),
            ("time-limit", self.time_limit.as_slice()),
            ("priority", self.priority.as_slice()),
            ("retries", self.retries.as_slice()),
            ("exclude", self.exclude.as_slice()),
            ("jobs", self.jobs.as_slice()),
        ];
        let settings = options.into_iter().flat_map(|(name, values)| {
            values.iter().map(move |value| (name.to_owned(), OptionValue::Text(value.clone())))
        });
        let request = parse_update(&Vec::from_iter(settings)).map_err(InvalidOptions)?;
        Ok(UpdateTasks { hold: (self.hold || self.release).then_some(self.hold), ..request })
    }
}
