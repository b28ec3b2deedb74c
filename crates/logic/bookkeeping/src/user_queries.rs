//! Forwards users' queries to the foremen below a master or foreman: status, workers, files, and
//! live output of tasks.
//!
//! A query is forwarded from the master down the tree of foremen. Foremen that do not reply in time
//! are listed as missing, because a prompt partial answer is more useful than a late complete one.

use std::collections::BTreeMap;

use muster_proto::limits::{NOTES_MAX, NOTES_PER_SITE_MAX};
use muster_proto::machine::{Deadline, Output};
use muster_proto::phase::Phase;
use muster_proto::reason::{Explanation, Note, NoteKind, OmittedItems, Sentence};
use muster_proto::wire::{
    Answer, Explain, ExplainReply, ExplainSubject, Frame, Inspect, InspectReply, OutputChunk,
    OutputUnavailable, ReadOutput, ReadOutputReply, SiteStatus, Status, StatusReply, WorkerPage,
};
use muster_proto::{Digest, LinkId, Role, Span, TaskId, Time};

use crate::ChildRegistry;
use crate::fan_out::{FanOut, Replies};
use crate::forwarded_requests::{ForwardedRequests, Requester};
use crate::outbox::send_now;

/// The maximum number of unresponsive foremen that notes list by name. Further foremen are only
/// counted.
const NAMED_MAX: usize = 4;

/// The user queries that are waiting for replies from children.
///
/// A `FanOut<T>` tracks queries that were sent to several foremen, and collects the replies as a
/// list of rows of type `T`.
#[derive(Debug, Default)]
pub struct UserQueries {
    status: FanOut<StatusRow>,
    files: FanOut<Sentence<Explanation>>,
    /// Each row is a request id (the frames' `ask` field) and some workers. The first row has the
    /// user's request id and this process's own workers. Each foreman's reply adds a row.
    workers: FanOut<(u64, KnownWorkers)>,
    output_reads: ForwardedRequests,
}

/// The information about workers that a process has without asking its child foremen.
#[derive(Debug)]
pub struct KnownWorkers {
    /// The workers that are connected directly to this process.
    pub page: WorkerPage,
    /// The foremen to ask, each with the tasks to report as unreachable if it does not reply.
    pub foremen: BTreeMap<LinkId, Vec<TaskId>>,
}

/// A part of a foreman's reply about its site and the sites below.
#[derive(Debug)]
enum StatusRow {
    Site(SiteStatus),
    Note(Sentence<Note>),
    CertificatesLeft(Span),
}

/// The status of the sites below, from the foremen that have replied.
#[derive(Debug, Default)]
pub struct SiteReplies {
    /// The status of each site that has replied.
    pub sites: Vec<SiteStatus>,
    /// The foremen's notes, and notes about the foremen that have not replied.
    pub notes: Vec<Sentence<Note>>,
    /// The time until the earliest certificate expiry at these sites.
    pub certificates_left: Option<Span>,
}

/// An answer to a user.
#[derive(Debug)]
pub enum UserAnswer {
    /// The status of the sites below. The caller combines it with its own status.
    Status(SiteReplies),
    /// The frame to send.
    Complete(Frame),
}

impl UserQueries {
    /// Asks the foremen below for their status, for the user at `link`.
    pub fn ask_status<E, C>(
        &mut self,
        now: Time,
        link: LinkId,
        children: &ChildRegistry,
        out: &mut Vec<Output<E, C>>,
    ) {
        let foremen = children.foreman_links();
        let recipients = self.status.open(timeout_start(now, children), link, Vec::new(), foremen);
        out.extend(recipients.into_iter().map(|foreman| send_now(foreman, Status {})));
    }

    /// Asks the foremen below about a file, for the user at `link`. `local_answer` is this
    /// process's part of the answer.
    pub fn ask_about_file<E, C>(
        &mut self,
        now: Time,
        link: LinkId,
        digest: Digest,
        local_answer: Explanation,
        children: &ChildRegistry,
        out: &mut Vec<Output<E, C>>,
    ) {
        let foremen = children.foreman_links();
        let recipients =
            self.files.open(timeout_start(now, children), link, vec![local_answer.into()], foremen);
        let subject = ExplainSubject::File(digest);
        out.extend(recipients.into_iter().map(|foreman| send_now(foreman, Explain { subject })));
    }

    /// Forwards a worker query to the foremen below, for the user at `link`.
    pub fn ask_workers<E, C>(
        &mut self,
        now: Time,
        link: LinkId,
        inspect: Inspect,
        workers: KnownWorkers,
        children: &ChildRegistry,
        out: &mut Vec<Output<E, C>>,
    ) {
        let foremen = workers.foremen.keys().copied().collect();
        let rows = vec![(inspect.ask, workers)];
        let recipients = self.workers.open(timeout_start(now, children), link, rows, foremen);
        out.extend(recipients.into_iter().map(|foreman| send_now(foreman, inspect.clone())));
    }

    /// Adds a foreman's reply about its workers.
    pub fn add_workers(&mut self, link: LinkId, reply: InspectReply) {
        let row = if let Answer::Workers(page) = reply.answer {
            Some((reply.ask, KnownWorkers { page: *page, foremen: BTreeMap::new() }))
        } else {
            None
        };
        self.workers.add_reply(link, row);
    }

    /// Adds a foreman's reply about its status.
    pub fn add_status(&mut self, link: LinkId, reply: StatusReply, children: &ChildRegistry) {
        let child = children.child_at(link);
        if let Some(peer) = child.and_then(|child| children.peer_of(child)) {
            let foreman_site = reply.site(peer.clone());
            // A shared foreman also reports a silent link to another project's master, which is no
            // problem of this project.
            let notes = reply.notes.into_iter().filter(|note| !note.is_silent_master());
            let (problems, others): (Vec<_>, Vec<_>) =
                notes.partition(|note| note.problem().is_some());
            let notes = problems.into_iter().chain(others).take(NOTES_PER_SITE_MAX);
            let notes = notes.map(|note| StatusRow::Note(note.relayed_from(peer)));
            let nested_sites = reply.sites.into_iter().map(StatusRow::Site);
            let rows = [StatusRow::Site(foreman_site)].into_iter().chain(notes).chain(nested_sites);
            let rows = rows.chain(reply.certificates_left.map(StatusRow::CertificatesLeft));
            self.status.add_reply(link, rows);
        }
    }

    /// Adds a foreman's reply about a file.
    pub fn add_file(&mut self, link: LinkId, reply: ExplainReply, children: &ChildRegistry) {
        let child = children.child_at(link);
        if let Some(peer) = child.and_then(|child| children.peer_of(child)) {
            let lines = reply.lines.into_iter();
            let lines = lines.map(|line| line.relayed_from(peer));
            self.files.add_reply(link, lines);
        }
    }

    /// Forwards a request for a task's live output to `child`, or replies with the error if `child`
    /// is `Err`.
    pub fn read_output<E, C>(
        &mut self,
        link: LinkId,
        read: ReadOutput,
        child: Result<LinkId, OutputUnavailable>,
        out: &mut Vec<Output<E, C>>,
    ) {
        let requester = Requester { link, request: read.ask };
        let forwarded = child.and_then(|child| match self.output_reads.add(requester, child) {
            Some(ask) => Ok((child, ask)),
            None => Err(OutputUnavailable::Waiting),
        });
        let (recipient, frame) = match forwarded {
            Ok((child, ask)) => (child, ReadOutput { ask, ..read }.into()),
            Err(unavailable) => output_reply(requester, Err(unavailable)),
        };
        out.push(send_now(recipient, frame));
    }

    /// Forwards a child's live output to the requester. Ignores replies that match no request.
    pub fn forward_output<E, C>(
        &mut self,
        link: LinkId,
        reply: ReadOutputReply,
        out: &mut Vec<Output<E, C>>,
    ) {
        if let Some(requester) = self.output_reads.complete(link, reply.ask) {
            let (link, frame) = output_reply(requester, reply.seen);
            out.push(send_now(link, frame));
        }
    }

    /// Drops the queries that came from a lost link, and stops waiting for replies from it.
    pub fn disconnect(&mut self, link: LinkId) {
        self.status.disconnect(link);
        self.files.disconnect(link);
        self.workers.disconnect(link);
        self.output_reads.disconnect(link);
    }

    /// Removes the queries that have all their replies or have timed out. Returns each answer with
    /// the requester's link.
    pub fn take_answers(
        &mut self,
        now: Time,
        children: &ChildRegistry,
    ) -> Vec<(LinkId, UserAnswer)> {
        let mut answers = Vec::new();
        for replies in self.status.take_finished(now) {
            let link = replies.requester;
            let summary = summarize_sites(replies, children);
            answers.push((link, UserAnswer::Status(summary)));
        }
        for replies in self.files.take_finished(now) {
            let kinds = missing_reply_notes(&replies, children).into_iter();
            let notes = kinds.map(|kind| Explanation::Note(Note { origin: None, kind }).into());
            let reply = ExplainReply::cut(replies.rows, notes.collect());
            answers.push((replies.requester, UserAnswer::Complete(reply.into())));
        }
        for replies in self.workers.take_finished(now) {
            let tasks_by_foreman = replies.rows.iter().flat_map(|(_, workers)| &workers.foremen);
            let silent_foremen =
                tasks_by_foreman.filter(|(link, _)| replies.missing.contains(link));
            let unreachable_tasks = silent_foremen.flat_map(|(_, tasks)| tasks);
            let unreachable_page = WorkerPage {
                notes: missing_reply_notes(&replies, children)
                    .into_iter()
                    .chain(disconnected_foreman_notes(children))
                    .map(Sentence::from)
                    .collect(),
                tasks_at_sites: unreachable_tasks.map(|task| (*task, Phase::Unreachable)).collect(),
                ..WorkerPage::default()
            };
            let ask = replies.rows.first().map_or(0, |(ask, _)| *ask);
            let pages = replies.rows.into_iter().map(|(_, workers)| workers.page);
            let page = WorkerPage::merge([unreachable_page].into_iter().chain(pages).collect());
            let answer = Answer::Workers(Box::new(page));
            let reply = InspectReply { ask, answer };
            answers.push((replies.requester, UserAnswer::Complete(reply.into())));
        }
        for requester in self.output_reads.take_failed() {
            let (link, frame) = output_reply(requester, Err(OutputUnavailable::Waiting));
            answers.push((link, UserAnswer::Complete(frame)));
        }
        answers
    }

    /// Returns when the next answer is due.
    pub fn deadline(&self) -> Option<Deadline> {
        let deadlines = [self.status.deadline(), self.files.deadline(), self.workers.deadline()];
        deadlines.into_iter().flatten().min()
    }
}

/// Returns when a query's timeout starts.
///
/// If a child foreman has sites below it, the start is delayed. That foreman's own timeout then
/// expires first, so its reply can say which site is unresponsive.
fn timeout_start(now: Time, children: &ChildRegistry) -> Time {
    let mut sites: BTreeMap<LinkId, u64> = BTreeMap::new();
    for (_, link) in children.sites() {
        *sites.entry(link).or_default() += 1;
    }
    // Subtract the foreman's own site.
    let nested = sites.into_values().max().map_or(0, |sites| sites - 1);
    now + Span(NESTED_SITE_WAIT.0 * nested.min(NESTED_SITES_MAX))
}

/// The extra wait (250 ms) for each site below a foreman, for up to `NESTED_SITES_MAX` sites.
const NESTED_SITE_WAIT: Span = Span(250_000);
const NESTED_SITES_MAX: u64 = 4;

fn summarize_sites(replies: Replies<StatusRow>, children: &ChildRegistry) -> SiteReplies {
    let missing = missing_reply_notes(&replies, children);
    let mut summary = SiteReplies::default();
    for row in replies.rows {
        match row {
            StatusRow::Site(site) => summary.sites.push(site),
            StatusRow::Note(note) => summary.notes.push(note),
            StatusRow::CertificatesLeft(time_left) => {
                summary.certificates_left = Some(
                    summary.certificates_left.map_or(time_left, |earliest| earliest.min(time_left)),
                );
            }
        }
    }
    let excess = summary.notes.len().saturating_sub(NOTES_MAX);
    summary.notes.truncate(NOTES_MAX);
    let omitted = NoteKind::omitted(excess, OmittedItems::SiteNotes);
    summary.notes.extend(omitted.into_iter().chain(missing).map(Sentence::from));
    summary
}

fn output_reply(
    requester: Requester,
    seen: Result<OutputChunk, OutputUnavailable>,
) -> (LinkId, Frame) {
    let ask = requester.request;
    (requester.link, ReadOutputReply { ask, seen }.into())
}

/// Returns notes about disconnected foremen, whose tasks may still be running.
fn disconnected_foreman_notes(children: &ChildRegistry) -> impl Iterator<Item = NoteKind> {
    let lost = children.disconnected().filter_map(|(child, _)| children.peer_of(child));
    let foremen = lost.filter(|peer| peer.role == Role::Foreman).take(NAMED_MAX);
    foremen.map(|peer| NoteKind::LinkLost { foreman: peer.clone() })
}

/// Returns notes about the foremen that have not replied.
fn missing_reply_notes<T>(replies: &Replies<T>, children: &ChildRegistry) -> Vec<NoteKind> {
    let count = replies.missing.len() + replies.skipped;
    let mut notes: Vec<NoteKind> = (replies.missing.iter())
        .filter_map(|link| children.peer_of(children.child_at(*link)?))
        .take(NAMED_MAX)
        .map(|peer| NoteKind::NoAnswer { foreman: peer.clone() })
        .collect();
    notes.extend(NoteKind::omitted(count - notes.len(), OmittedItems::SilentForemen));
    notes
}
