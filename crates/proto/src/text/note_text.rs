//! Formats the notes and warnings that `muster status` and other commands print.

use std::fmt::{self, Display, Formatter};

use super::escape::escape_control;
use super::explanation_text::describe_loss;
use super::failure_text::{advice_for_job, binary_bytes, describe_cause, describe_used_job};
use super::quantity::counted;
use crate::Span;
use crate::counted::Counted;
use crate::reason::{
    HostFailure, IdlePool, Note, NoteKind, OmittedItems, QuarantineCause, Restart,
};
use crate::usage::Budget;
use crate::wire::JobEndCause;
use crate::wire::PendingJobs;

impl Display for Note {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if let Some(foreman) = &self.origin {
            write!(f, "{foreman}: ")?;
        }
        self.kind.fmt(f)
    }
}

impl Display for NoteKind {
    #[expect(clippy::too_many_lines, reason = "one arm for each kind of note")]
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            NoteKind::Restarted(restart) => restart.fmt(f),
            NoteKind::ReleaseMismatch(mismatch) => mismatch.fmt(f),
            NoteKind::ChildSilent { child, tasks: 0, .. } => write!(f, "{child} is silent"),
            NoteKind::ChildSilent { child, tasks, wait } => write!(
                f,
                "{child} is silent: other workers get its {} in {wait}",
                counted(tasks, "task")
            ),
            NoteKind::Quarantined { child, wait, cause } => {
                write!(f, "{child} gets its next task in {wait}: {cause}")
            }
            NoteKind::Omitted { count, items } => write!(f, "{}", describe_omitted(*count, *items)),
            NoteKind::NoAnswer { foreman } => write!(f, "no answer from {foreman}"),
            NoteKind::LinkLost { foreman } => {
                write!(f, "no answer from {foreman}: its link is lost")
            }
            NoteKind::LinkSilent { peer, time } => write!(
                f,
                "{}/{}: no answer for {} s",
                peer.site,
                peer.name,
                time.as_secs_f64().max(1.0).round()
            ),
            NoteKind::LinkByTcp { peer } => write!(
                f,
                "{}/{}: linked by TCP, as UDP is blocked",
                peer.site, peer.name
            ),
            NoteKind::LinkLossy {
                peer,
                lost_per_mille,
            } => write!(
                f,
                "{}/{}: {:.1} % of the packets are lost",
                peer.site,
                peer.name,
                f64::from(*lost_per_mille) / 10.0
            ),
            NoteKind::Recomputing { tasks } => write!(
                f,
                "a site has lost the outputs of {}, which will run again",
                counted(tasks, "task")
            ),
            NoteKind::MixedInput(mixed) => mixed.fmt(f),
            NoteKind::Drained { name } => write!(f, "{name} is drained: no task starts there"),
            NoteKind::ProjectResources { used, total } => {
                f.write_str(&describe_project_resources(used, total))
            }
            NoteKind::ProjectHasTooFew { needed, total } => write!(
                f,
                "tasks need {needed}, and the project has only {total}; {RAISE_RESOURCE}"
            ),
            NoteKind::PoolsIdle { site, pools } => {
                let describe = |IdlePool { name, reason }: &IdlePool| {
                    format!("pool {name} at {site} starts no worker: {reason}")
                };
                f.write_str(&Vec::from_iter(pools.iter().map(describe)).join("; "))
            }
            NoteKind::SubmitterExcluded { foreman } => write!(
                f,
                "the rules of the site of {foreman} exclude the submitter of waiting tasks, so its pools start no workers for them"
            ),
            NoteKind::MasterDiskFull => f.write_str(
                "the disk is full or failing: results wait until the master has space; run `muster disk` on its host",
            ),
            NoteKind::ForemanDiskFull => f.write_str(
                "the disk is full or failing: files wait until the foreman has space; run `muster disk` on its host",
            ),
            NoteKind::DiskShort {
                dir,
                free_bytes,
                total_bytes,
            } => write!(
                f,
                "short of disk space: {} of {} are free in {dir}; run `muster disk` on that host",
                binary_bytes(*free_bytes),
                binary_bytes(*total_bytes)
            ),
            NoteKind::QuotaExceeded { dir } => write!(
                f,
                "short of disk space: the quota of {dir} was exceeded; run `muster disk` on that host"
            ),
            NoteKind::StoreUnreadable { path, error, others } => {
                write!(f, "cannot read {path}: {error}")?;
                if *others > 0 {
                    write!(f, " (nor {others} more)")?;
                }
                f.write_str("; the tasks and results that need it wait")
            }
            NoteKind::StoreAbsent { dir } => write!(
                f,
                "the directory {dir} with the project's files does not exist; tasks and results wait for it"
            ),
            NoteKind::SiteLate { site, wait } => write!(
                f,
                "{site} has not reported since the master was away, and may have finished its \
                 tasks; they wait for it for another {} min, unless `muster site forget {site}` gives it up",
                wait.0.div_ceil(Span::secs(60).0)
            ),
            NoteKind::JournalFailed { error } => {
                write!(f, "the journal cannot be written: {error}")
            }
            NoteKind::SiteStopped { reason, contact } => {
                write!(f, "stopped by the site: {reason}{}", contact_suffix(contact.as_deref()))
            }
            NoteKind::SiteClosed { contact } => {
                write!(f, "closed at this hour by the site{}", contact_suffix(contact.as_deref()))
            }
            NoteKind::Share {
                project,
                used_percent,
                due_percent,
            } => write!(
                f,
                "{} uses {used_percent} % of what is used here, and is due {due_percent} %",
                project.as_deref().unwrap_or("a project of another site")
            ),
            NoteKind::StandbyRefused { host, key } => write!(
                f,
                "{host} may not be the standby; to allow it: muster master allow-standby {key}"
            ),
            NoteKind::CertificateExpires { left, failure } => {
                write!(f, "warning: a certificate {}", describe_expiry(*left))?;
                (failure.iter()).try_for_each(|cause_text| write!(f, ", and is not renewed: {cause_text}"))
            }
            NoteKind::RenewalWaits { left, failure } => write!(
                f,
                "certificates last {}; their renewal waits: {failure}",
                counted(left.0 / DAY.0, "more day")
            ),
            NoteKind::CertificateRefused { peer, reason } => {
                write!(f, "{peer} was refused a certificate: {reason}")
            }
            NoteKind::HostFails(failure) => failure.fmt(f),
            NoteKind::SiteLost { site } => write_lost_site(f, site),
            NoteKind::ExcludedBySites { sites, .. } => write!(
                f,
                "the rules of these sites exclude this project: {}; a site's operator can change \
                 them (`muster site rules` there)",
                sites.join(", ")
            ),
            NoteKind::StandbyUnreachable { host, addresses } => write!(
                f,
                "the standby on {host} is unreachable at {}, so it will not take over; open that \
                 port, or give the standby --advertise",
                addresses.join(", ")
            ),
            NoteKind::TunnelDown { site, reason, needs_login: true } => write!(
                f,
                "the ssh tunnel to {site} needs you to log in again ({reason}); on the host that \
                 added the site, run `muster site add {site}`"
            ),
            NoteKind::TunnelDown { site, reason, .. } => {
                write!(f, "the ssh tunnel to {site} is down: {reason}")
            }
            NoteKind::NotReached { sites, addresses, translated } => {
                write_not_reached(f, sites, addresses, translated.as_deref())
            }
            NoteKind::DiskStalled { worker, disk } => write_stalled_disk(f, worker.as_ref(), disk),
            NoteKind::AttemptsOverlapped { tasks } => write_overlap(f, tasks),
            NoteKind::JobsPending(pending) => write_pending_jobs(f, pending),
            NoteKind::QuorumLost => f.write_str("the catalog has no quorum: too few replicas answer"),
            NoteKind::StandbySilent(standby) => write!(f, "the standby on {}", standby.describe()),
            NoteKind::BudgetLow { budget, used, contact } => {
                write_budget(f, budget, *used, "core-hours")?;
                f.write_str(&contact_suffix(contact.as_deref()))
            }
            NoteKind::PaidBudgetLow { budget, used, contact } => {
                write_budget(f, budget, *used, "paid core-hours")?;
                f.write_str(&contact_suffix(contact.as_deref()))
            }
            NoteKind::RulesInvalid => f.write_str("the site's rules file is invalid, so its previous rules and budgets apply"),
            NoteKind::SubtasksStarved { tasks, first } => write!(
                f,
                "deadlock: all slots are held by tasks that wait for their own subtasks ({} such as {first})",
                counted(tasks, "task")
            ),
            NoteKind::TooManyFailures { tolerated, task } => write!(
                f,
                "{task} and the rest of its run were cancelled after more than {} (--max-fails)",
                counted(tolerated, "failure")
            ),
            NoteKind::SlotCopies { workers, bytes } => write!(
                f,
                "the slots of {} keep {} of copies of inputs; with --overlay always they share one",
                counted(workers, "worker"),
                binary_bytes(*bytes)
            ),
            NoteKind::OutlastsJob {
                task,
                job,
                is_in_place,
            } => write!(
                f,
                "{task} has used up {} and starts again; {}; {}",
                describe_used_job(job),
                if *is_in_place && job.cause != JobEndCause::TimeLimit {
                    "it may need a larger job"
                } else if *is_in_place {
                    "it never ends unless it keeps checkpoints of its own"
                } else {
                    "it fails if that happens again"
                },
                advice_for_job(job)
            ),
        }
    }
}

fn write_pending_jobs(f: &mut Formatter<'_>, pending: &PendingJobs) -> fmt::Result {
    let PendingJobs { pool, jobs, age, reason } = pending;
    let reason = if reason.is_empty() { "no reason given" } else { reason };
    write!(
        f,
        "pool {pool} has {}, the oldest for {age}: {reason}",
        counted(jobs, "pending batch job")
    )
}

fn write_budget(f: &mut Formatter<'_>, budget: &Budget, used: Span, unit: &str) -> fmt::Result {
    let holder = match (&budget.person, &budget.project) {
        (Some(person), Some(project)) => format!("{person} in project {project}"),
        (Some(person), None) => person.clone(),
        (None, Some(project)) => format!("project {project}"),
        (None, None) => "the site".to_owned(),
    };
    let state = if used < budget.core_time {
        "nearly spent"
    } else {
        "spent, so no more of these tasks start there"
    };
    // Convert to hours, rounded to four decimals (0.0001 h is 0.36 s).
    let [used, limit] =
        [used, budget.core_time].map(|time| (time.as_secs_f64() / 0.36).round() / 1e4);
    write!(f, "the budget of {holder} is {state} ({used} of {limit} {unit})")
}

fn write_lost_site(f: &mut Formatter<'_>, site: &str) -> fmt::Result {
    let site = escape_control(site);
    write!(f, "site {site} is lost; if it is gone for good, run `muster site forget {site}`")
}

fn write_stalled_disk(
    f: &mut fmt::Formatter<'_>,
    worker: Option<&crate::Peer>,
    disk: &crate::space::StalledDisk,
) -> fmt::Result {
    let worker_suffix =
        worker.map(|worker| format!(" at worker {}", worker.name)).unwrap_or_default();
    write!(
        f,
        "the disk of {}{worker_suffix} is stalled: it has not answered for {} s. Running tasks continue, \
         and work that needs this disk waits for it",
        disk.dir,
        disk.time.0 / 1_000_000
    )
}

fn write_overlap(f: &mut fmt::Formatter<'_>, tasks: &[crate::TaskId]) -> fmt::Result {
    let numbers = Vec::from_iter(tasks.iter().map(|task| task.0.to_string())).join(", ");
    let noun = if tasks.len() == 1 { "task" } else { "tasks" };
    write!(
        f,
        "the files of {noun} {numbers} may be corrupt: after a stalled or suspended node had been \
         given up, its in-place attempt continued. Check the files, or submit the {noun} again"
    )
}

fn write_not_reached(
    f: &mut Formatter<'_>,
    sites: &[String],
    addresses: &[String],
    nat_address: Option<&str>,
) -> fmt::Result {
    let [sites, addresses] = [sites, addresses].map(|list| list.join(", "));
    let [sites, addresses] = [&sites, &addresses].map(|text| escape_control(text));
    write!(f, "site {sites} is in the catalog and does not reach this master at {addresses}; ")?;
    match nat_address.map(escape_control) {
        Some(ip) => write!(
            f,
            "the master is behind NAT ({ip}): forward its port there, or give --advertise, or run it on a public host"
        ),
        None => f.write_str("`muster net check` at that site names the step that fails"),
    }
}

impl Display for HostFailure {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let [program, message] = [&self.program, &self.message].map(|text| escape_control(text));
        match &self.host {
            Some(host) => write!(f, "{program} fails on {host} at site {}", self.site)?,
            None => write!(f, "{program} fails at site {}", self.site)?,
        }
        write!(f, ": it {}", describe_cause(&self.failure))?;
        if !message.is_empty() {
            write!(f, " ({message})")?;
        }
        let name = self.host.as_ref().unwrap_or(&self.site);
        write!(
            f,
            "; its tasks are left to other hosts; repair that, or submit with --exclude {name}"
        )
    }
}

impl Display for Restart {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let seconds = self.wait.0.div_ceil(1_000_000);
        write!(f, "restarted: waiting at most {seconds} s for ")?;
        let Some(first) = &self.first else {
            return f.write_str("the last reports of earlier tasks");
        };
        write!(f, "{}/{}", first.site, first.name)?;
        if self.others > 0 {
            write!(f, " and {} more", self.others)?;
        }
        f.write_str(", which may still run earlier tasks")
    }
}

impl Display for QuarantineCause {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            QuarantineCause::Loss(loss) => f.write_str(describe_loss(*loss)),
            QuarantineCause::Failures(count) => {
                write!(f, "its last {count} tasks failed, while such tasks succeed on other hosts")
            }
        }
    }
}

/// Formats the usage of a project's counted resources, such as licences.
pub(super) fn describe_project_resources(used: &Counted, total: &Counted) -> String {
    let amounts =
        (total.iter()).map(|(name, total)| format!("{name} {} of {total}", used.get(name)));
    format!("resources in use: {}", Vec::from_iter(amounts).join(", "))
}

fn describe_omitted(count: u64, items: OmittedItems) -> String {
    let (singular, plural) = match items {
        OmittedItems::SilentChildren => {
            ("worker or foreman is silent", "workers or foremen are silent")
        }
        OmittedItems::QuarantinedChildren => (
            "worker or foreman gets few tasks after failures",
            "workers or foremen get few tasks after failures",
        ),
        OmittedItems::SilentForemen => ("foreman has not answered", "foremen have not answered"),
        OmittedItems::SiteNotes => ("note of a site is not shown", "notes of sites are not shown"),
        OmittedItems::LinkNotes => {
            ("note about a link is not shown", "notes about links are not shown")
        }
        OmittedItems::Sites => ("site is not listed", "sites are not listed"),
        OmittedItems::Links => ("link is not listed", "links are not listed"),
    };
    format!("{count} more {}", if count == 1 { singular } else { plural })
}

fn describe_expiry(time_left: Span) -> String {
    if time_left == Span::ZERO {
        "has expired".to_owned()
    } else if time_left < DAY {
        format!("expires in {} h", time_left.0 / HOUR.0)
    } else {
        format!("expires in {}", counted(time_left.0 / DAY.0, "day"))
    }
}

/// Returns "; ask CONTACT", or an empty string if the site has no contact.
fn contact_suffix(contact: Option<&str>) -> String {
    contact.map_or_else(String::new, |contact| format!("; ask {contact}"))
}

/// The advice for tasks that need more of a counted resource than the project has.
pub(super) const RAISE_RESOURCE: &str = "ask for less, or raise --resource of `muster master`";

const HOUR: Span = Span::secs(3_600);
const DAY: Span = Span::secs(86_400);
