//! `muster key revoke`: revokes hosts and people, and optionally cancels their tasks.

use std::net::SocketAddr;

use clap::Args;
use muster_deploy::key_spread::{KeyDistribution, location_at};
use muster_proto::TaskId;
use muster_proto::certificates::person_of;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::limits::RANGES_MAX;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::task_set::{TaskRange, TaskSet};
use muster_proto::text::quantity::counted;
use muster_report::escape::escape_control;
use muster_session::connect::find_master::CONNECT_TIMEOUT;
use muster_session::{Client, to_ranges};
use muster_transport::identity::{IdentityError, JoinedMember};

use super::KEY_DIGITS;
use crate::args::{KeysArgs, MasterAddressArgs};
use crate::output::{confirm, print};
use crate::runtime::runtime;
use crate::task_list::TaskFilter;

/// Revoke hosts or people: close their connections and refuse new connections
///
/// Muster revokes the key rather than the name, so you can invite the same host or person again.
/// Revoking a site also revokes the host `SITE-standby`. The command reports which daemons have
/// confirmed the revocation.
#[derive(Args, Debug)]
pub struct RevokeArgs {
    /// Members to revoke: a name, a site, SITE/ROLE/NAME or a key prefix, as shown by
    /// `muster key list`
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    /// Reason to show to the revoked hosts and people
    #[arg(long, value_name = "TEXT", default_value = "no reason was given")]
    reason: String,
    /// Also cancel these people's tasks in all reachable projects [default: ask on a terminal]
    #[arg(long)]
    cancel_tasks: bool,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// Whether a name on the command line matches `member`.
fn matches_member(name: &str, member: &JoinedMember) -> bool {
    let peer = &member.peer;
    let is_key_prefix = name.len() >= KEY_DIGITS / 2 && member.key.to_string().starts_with(name);
    let is_site_standby = peer.role == muster_proto::Role::Master
        && peer.name == muster_deploy::defaults::standby_name(name);
    is_key_prefix
        || is_site_standby
        || [&peer.to_string(), &peer.site, &peer.name].contains(&&name.to_owned())
}

pub fn revoke(args: &RevokeArgs) -> Result<ExitCode, CommandError> {
    let authority = KeysArgs { keys: args.master.keys.clone() }.authority()?;
    let members = authority.members()?;
    let mut targets = Vec::new();
    for name in &args.names {
        let matching: Vec<JoinedMember> =
            members.iter().filter(|member| matches_member(name, member)).cloned().collect();
        if matching.is_empty() {
            let text = format!(
                "{} has not joined by an invitation, so it has no key of its own to revoke. If \
                 that host has a copy of your keys, `muster key rotate` revokes all copies",
                escape_control(name)
            );
            return Err(IdentityError::NothingToRevoke(text).into());
        }
        targets.extend(matching);
    }
    authority.revoke(&targets, &args.reason)?;
    let exit_code = print(
        &targets.iter().map(|member| format!("revoked {}\n", member.peer)).collect::<String>(),
    )?;
    let people: Vec<&str> = targets.iter().filter_map(|member| person_of(&member.peer)).collect();
    runtime()?.block_on(async {
        // Send the revocation to the daemons. This also finds the masters that may have tasks.
        let distribution = KeyDistribution::run(&authority, &args.master.location()).await?;
        let mut exit_code = exit_code;
        for host in distribution.unreached_master_hosts.iter().filter(|_| !people.is_empty()) {
            eprintln!(
                "muster: cannot list the revoked person's tasks on the host {host}: give \
                 --catalog or --master"
            );
            exit_code = if args.cancel_tasks { ExitCode::Failed } else { exit_code };
        }
        for (project, address) in distribution.masters().filter(|_| !people.is_empty()) {
            if let Err(error) = offer_to_cancel(project, address, &people, args).await {
                eprintln!(
                    "muster: cannot list the revoked person's tasks in project {project}: {error}"
                );
                exit_code = if args.cancel_tasks { ExitCode::Failed } else { exit_code };
            }
        }
        Ok(exit_code)
    })
}

/// Cancels the unfinished tasks of `people` in one project, if the user confirms or has passed
/// `--cancel-tasks`.
async fn offer_to_cancel(
    project: &str,
    address: SocketAddr,
    people: &[&str],
    args: &RevokeArgs,
) -> Result<(), CommandError> {
    let location = location_at(address, &args.master.location());
    let client = location.connect(CONNECT_TIMEOUT).await?;
    let tasks = open_tasks_of(&client, people).await?;
    // Disconnect, because nothing keeps the connection alive while the prompt blocks.
    client.close().await;
    let count: u64 = tasks.iter().map(|(first, last)| last.0 - first.0 + 1).sum();
    if count == 0 {
        return Ok(());
    }
    let text = format!(
        "The revoked person has {tasks} in project {project}",
        tasks = counted(count, "unfinished task")
    );
    if !args.cancel_tasks && confirm(&format!("{text}. Cancel them?")) != Some(true) {
        eprintln!(
            "{text}. Such tasks keep running; the same command with --cancel-tasks cancels them."
        );
        return Ok(());
    }
    let client = location.connect(CONNECT_TIMEOUT).await?;
    let mut cancelled = 0;
    for ranges in tasks.chunks(RANGES_MAX) {
        cancelled += client.cancel(ranges.to_vec()).await?;
    }
    client.close().await;
    print(&format!("cancelled {tasks} in project {project}\n", tasks = counted(cancelled, "task")))
        .map(drop)
}

/// Returns the unfinished tasks that `people` have submitted.
async fn open_tasks_of(client: &Client, people: &[&str]) -> Result<Vec<TaskRange>, CommandError> {
    let last = client.numbering().await?.last_used;
    let all: TaskSet = (last.0 > 0).then_some((TaskId(1), last)).into_iter().collect();
    let states = client.task_states(&all).await?;
    // Skip the tasks of the user who runs this command (`is_own`).
    let open = states
        .iter()
        .filter(|entry| entry.state == muster_proto::wire::KnownState::Open && !entry.is_own);
    let mut tasks = Vec::new();
    let collect_task = |record: &TaskRecord| {
        tasks.extend(
            record.submitter.as_deref().filter(|name| people.contains(name)).map(|_| record.task),
        );
        Ok(())
    };
    TaskFilter::of(open.map(|entry| entry.range).collect()).for_each(client, collect_task).await?;
    Ok(to_ranges(tasks))
}
