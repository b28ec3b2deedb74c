//! Decides which status notes are problems that need a person's attention, and suggests remedies.
//! All status displays use this classification.
//!
//! A site that is cut off causes several notes. Displays show only the one that is closest to the
//! cause, because only its remedy helps.

use std::collections::BTreeMap;
use std::fmt;

use super::{Note, NoteKind, Sentence};
use crate::Role;
use crate::wire::{StandbyState, StatusReply};

/// A status note that needs a person's attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Problem<'a> {
    pub kind: ProblemKind,
    /// What has happened, and where.
    pub note: &'a Sentence<Note>,
}

/// The type of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProblemKind {
    /// The name in JSON and metrics. Its first word is the subject, such as `disk` or `site`.
    pub name: &'static str,
    /// Whether something is broken, which makes `muster net check` fail.
    pub is_fault: bool,
    /// What to do about the problem. `None` if the note's own text already says so.
    remedy: Option<&'static str>,
}

impl Problem<'_> {
    /// Returns whether the problem is that a site is cut off.
    pub fn is_about_link(&self) -> bool {
        self.note.link_state().is_some()
    }
}

impl fmt::Display for Problem<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.note.fmt(f)?;
        self.kind.remedy.map_or(Ok(()), |remedy| write!(f, "; {remedy}"))
    }
}

impl StatusReply {
    /// Returns the problems of a project and its sites. A healthy project has none.
    pub fn problems(&self) -> impl Iterator<Item = Problem<'_>> {
        without_symptoms(&self.notes).into_iter().filter_map(Sentence::problem)
    }

    /// Returns whether tasks can currently finish. If not, status displays show no estimated
    /// completion time.
    pub fn can_progress(&self) -> bool {
        // A note without an origin comes from the master itself.
        let halts_master = |note: &Note| {
            note.origin.is_none()
                && matches!(
                    note.kind,
                    NoteKind::DiskStalled { worker: None, .. }
                        | NoteKind::MasterDiskFull
                        | NoteKind::JournalFailed { .. }
                        | NoteKind::SubtasksStarved { .. }
                )
        };
        let is_halted =
            self.standby.as_ref().is_some_and(|standby| standby.state == StandbyState::Blocking)
                || self.notes.iter().filter_map(Sentence::typed).any(halts_master);
        let phases = self.phases();
        // Progress needs a running task, or a task leased to a site or worker that is reachable.
        !is_halted && (phases.running > 0 || self.tasks.leased > phases.unreachable)
    }
}

/// Returns `notes`, except those about a site's link that another note explains better.
pub fn without_symptoms<'a>(
    notes: impl IntoIterator<Item = &'a Sentence<Note>>,
) -> Vec<&'a Sentence<Note>> {
    let mut notes = Vec::from_iter(notes);
    let mut causes = BTreeMap::new();
    for (site, trouble) in notes.iter().copied().filter_map(Sentence::link_state) {
        let cause = causes.entry(site).or_insert(trouble);
        *cause = trouble.max(*cause);
    }
    notes.retain(|note| note.link_state().is_none_or(|(site, trouble)| causes[site] == trouble));
    notes
}

/// What a note says about the link to a site. A later variant explains the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LinkTrouble {
    UnansweredRequest,
    Silent,
    Lost,
    /// The site's foreman is running, but cannot connect.
    NotReached,
    TunnelDown,
    OtherRelease,
}

impl Sentence<Note> {
    /// Returns this note as a problem, or `None` if it is only informational.
    pub fn problem(&self) -> Option<Problem<'_>> {
        Some(Problem { kind: self.typed()?.kind.problem()?, note: self })
    }

    /// Returns the note's text, followed by the remedy if the note is a problem.
    pub fn with_remedy(&self) -> String {
        self.problem().map_or_else(|| self.to_string(), |problem| problem.to_string())
    }

    /// Returns the site whose link this note is about, and what is wrong with that link.
    fn link_state(&self) -> Option<(&str, LinkTrouble)> {
        let kind = &self.typed()?.kind;
        kind.site().zip(kind.link_trouble())
    }
}

impl NoteKind {
    #[expect(clippy::wildcard_enum_match_arm, reason = "few notes are about links")]
    fn link_trouble(&self) -> Option<LinkTrouble> {
        Some(match self {
            NoteKind::NoAnswer { .. } | NoteKind::LinkLost { .. } => LinkTrouble::UnansweredRequest,
            NoteKind::LinkSilent { .. } | NoteKind::ChildSilent { .. } => LinkTrouble::Silent,
            NoteKind::SiteLost { .. } => LinkTrouble::Lost,
            NoteKind::NotReached { .. } => LinkTrouble::NotReached,
            NoteKind::TunnelDown { .. } => LinkTrouble::TunnelDown,
            NoteKind::ReleaseMismatch(_) => LinkTrouble::OtherRelease,
            _ => return None,
        })
    }

    pub(super) fn problem(&self) -> Option<ProblemKind> {
        Some(match self {
            NoteKind::JobsPending(_) => warning("jobs_pending")
                .remedy("if that is a limit, ask the cluster's support, or change the pool's account or size"),
            NoteKind::TunnelDown { needs_login: true, .. } => fault("tunnel_needs_login"),
            NoteKind::TunnelDown { .. } => fault("tunnel_down")
                .remedy("check that you can log in there with ssh; `muster up` tries again at once"),
            NoteKind::QuorumLost => fault("quorum_lost")
                .remedy("start the replicas that `muster catalog status` shows as down"),
            NoteKind::StandbySilent(_) => fault("standby_silent")
                .remedy("start the standby, or check the master from there"),
            NoteKind::StandbyUnreachable { .. } => fault("standby_unreachable"),
            NoteKind::StandbyRefused { .. } => warning("standby_refused"),
            NoteKind::DiskStalled { .. } => fault("disk_stalled")
                .remedy("if it lasts, tell that host's administrator"),
            NoteKind::MasterDiskFull | NoteKind::ForemanDiskFull => fault("disk_full"),
            NoteKind::DiskShort { .. } | NoteKind::QuotaExceeded { .. } => warning("disk_short"),
            NoteKind::StoreUnreadable { .. } => fault("store_unreadable")
                .remedy("repair the disk or the permissions; if the file is beyond repair, delete it to accept the loss"),
            NoteKind::StoreAbsent { .. } => fault("store_absent")
                .remedy("mount its disk; if it was purged, create it with `mkdir -p` to accept the loss of its files"),
            NoteKind::JournalFailed { .. } => fault("journal_failed")
                .remedy("run `muster disk` on that host"),
            NoteKind::BudgetLow { budget, used, .. } | NoteKind::PaidBudgetLow { budget, used, .. } if *used < budget.core_time => warning("budget_low")
                .remedy(RAISE_BUDGET),
            NoteKind::BudgetLow { .. } | NoteKind::PaidBudgetLow { .. } => fault("budget_spent").remedy(RAISE_BUDGET),
            NoteKind::SubtasksStarved { .. } => fault("subtasks_starved")
                .remedy("add workers, or cancel the outer tasks and run fewer at once with -j"),
            NoteKind::TooManyFailures { .. } => warning("failure_limit")
                .remedy("fix the cause, and repeat the command with --resume-failed"),
            NoteKind::PoolsIdle { .. } => warning("pool_idle")
                .remedy("see `muster pool list` at that site"),
            NoteKind::RulesInvalid => warning("rules_invalid")
                .remedy("`muster site rules` there shows the error"),
            NoteKind::SiteLost { .. } => fault("site_lost").remedy("otherwise start its foreman"),
            NoteKind::SiteLate { .. } => warning("site_late"),
            NoteKind::SiteStopped { .. } => warning("site_stopped")
                .remedy("`muster site start` there ends the stop"),
            NoteKind::ExcludedBySites { .. } => warning("site_excludes"),
            NoteKind::SubmitterExcluded { .. } => warning("site_excludes")
                .remedy("ask the site's operator"),
            NoteKind::NotReached { .. } => fault("link_missing"),
            NoteKind::LinkSilent { .. } => fault("link_silent").remedy(CHECK_LINK),
            NoteKind::ChildSilent { child, .. } if child.role == Role::Foreman => fault("link_silent")
                .remedy("if it lasts, start that foreman, or run `muster net check` there"),
            NoteKind::LinkLossy { .. } => warning("link_lossy").remedy(CHECK_LINK),
            NoteKind::CertificateExpires { .. } | NoteKind::RenewalWaits { .. } => warning("certificate_expires")
                .remedy("check that a daemon runs on the host with the federation's key"),
            NoteKind::CertificateRefused { .. } => warning("certificate_refused")
                .remedy("see `muster key list`"),
            NoteKind::ReleaseMismatch(mismatch) if mismatch.peer.role.is_person() => warning("release_mismatch"),
            NoteKind::ReleaseMismatch(_) => fault("release_mismatch"),
            NoteKind::HostFails(_) => warning("host_fails"),
            NoteKind::ProjectHasTooFew { .. } => warning("resource_short"),
            NoteKind::OutlastsJob { .. } => warning("task_outlasts_job"),
            NoteKind::AttemptsOverlapped { .. } => warning("attempts_overlapped"),
            NoteKind::Restarted(_)
            | NoteKind::MixedInput(_)
            | NoteKind::ChildSilent { .. }
            | NoteKind::Quarantined { .. }
            | NoteKind::Omitted { .. }
            | NoteKind::NoAnswer { .. }
            | NoteKind::LinkLost { .. }
            | NoteKind::LinkByTcp { .. }
            | NoteKind::Recomputing { .. }
            | NoteKind::Drained { .. }
            | NoteKind::ProjectResources { .. }
            | NoteKind::SiteClosed { .. }
            | NoteKind::Share { .. }
            | NoteKind::SlotCopies { .. } => return None,
        })
    }
}

impl ProblemKind {
    fn remedy(self, remedy: &'static str) -> ProblemKind {
        ProblemKind { remedy: Some(remedy), ..self }
    }
}

fn warning(name: &'static str) -> ProblemKind {
    ProblemKind { name, is_fault: false, remedy: None }
}

fn fault(name: &'static str) -> ProblemKind {
    ProblemKind { is_fault: true, ..warning(name) }
}

const RAISE_BUDGET: &str = "the site's operator can raise it (`muster site rules` there)";
const CHECK_LINK: &str = "run `muster net check` on that host";
