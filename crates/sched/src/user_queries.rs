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
#[derive(Debug, Default)]
pub struct UserQueries {
    status: FanOut<StatusRow>,
    files: FanOut<Sentence<Explanation>>,
    /// Queries about workers. The first row of each query holds the user's request number.
    workers: FanOut<(u64, KnownWorkers)>,
    output_reads: ForwardedRequests,
}

/// The information about workers that a process has without asking its child foremen.
#[derive(Debug)]
pub struct KnownWorkers {
    /// The workers that are connected directly to this process.
    pub page: WorkerPage,
    /// The foremen to ask, each with the tasks that are unreachable if it does not reply.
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
    /// The status of the sites below; the caller adds its own.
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
        let asked = self
            .status
            .open(timeout_start(now, children), link, Vec::new(), foremen);
        out.extend(asked.into_iter().map(|link| send_now(link, Status {})));
    }

    /// Asks the foremen below about a file, for the user at `link`; `own` is what is known here.
    pub fn ask_about_file<E, C>(
        &mut self,
        now: Time,
        link: LinkId,
        digest: Digest,
        own: Explanation,
        children: &ChildRegistry,
        out: &mut Vec<Output<E, C>>,
    ) {
        let foremen = children.foreman_links();
        let asked = self.files.open(
            timeout_start(now, children),
            link,
            vec![own.into()],
            foremen,
        );
        let subject = ExplainSubject::File(digest);
        out.extend(
            asked
                .into_iter()
                .map(|link| send_now(link, Explain { subject })),
        );
    }

    /// Passes a question about workers on to foremen, for the user at `link`.
    pub fn ask_workers<E, C>(
        &mut self,
        now: Time,
        link: LinkId,
        inspect: Inspect,
        known: KnownWorkers,
        children: &ChildRegistry,
        out: &mut Vec<Output<E, C>>,
    ) {
        let foremen = known.foremen.keys().copied().collect();
        let rows = vec![(inspect.ask, known)];
        let asked = self
            .workers
            .open(timeout_start(now, children), link, rows, foremen);
        out.extend(
            asked
                .into_iter()
                .map(|link| send_now(link, inspect.clone())),
        );
    }

    /// Adds a foreman's reply about its workers.
    pub fn add_workers(&mut self, link: LinkId, reply: InspectReply) {
        let page = if let Answer::Workers(page) = reply.answer {
            Some((
                reply.ask,
                KnownWorkers {
                    page: *page,
                    foremen: BTreeMap::new(),
                },
            ))
        } else {
            None
        };
        self.workers.add_reply(link, page);
    }

    /// Adds a foreman's reply about its status.
    pub fn add_status(&mut self, link: LinkId, reply: StatusReply, children: &ChildRegistry) {
        let child = children.child_at(link);
        if let Some(peer) = child.and_then(|child| children.peer_of(child)) {
            let own = reply.site(peer.clone());
            let (problems, others): (Vec<_>, Vec<_>) = reply
                .notes
                .into_iter()
                .partition(|note| note.problem().is_some());
            let notes = problems.into_iter().chain(others).take(NOTES_PER_SITE_MAX);
            let notes = notes.map(|note| StatusRow::Note(note.relayed_from(peer)));
            let below = reply.sites.into_iter().map(StatusRow::Site);
            let rows = [StatusRow::Site(own)].into_iter().chain(notes).chain(below);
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

    /// Forwards a request for the live output of a task to the child that has the task, or answers that there is none.
    pub fn read_output<E, C>(
        &mut self,
        link: LinkId,
        read: ReadOutput,
        child: Result<LinkId, OutputUnavailable>,
        out: &mut Vec<Output<E, C>>,
    ) {
        let requester = Requester {
            link,
            request: read.ask,
        };
        let forwarded = child.and_then(|child| match self.output_reads.add(requester, child) {
            Some(ask) => Ok((child, ask)),
            None => Err(OutputUnavailable::Waiting),
        });
        let (link, frame) = match forwarded {
            Ok((child, ask)) => (child, ReadOutput { ask, ..read }.into()),
            Err(unavailable) => output_reply(requester, Err(unavailable)),
        };
        out.push(send_now(link, frame));
    }

    /// Passes a child's reply with live output on to the requester, if the child was asked.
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

    /// Drops the questions of a lost link, and stops waiting for its replies.
    pub fn disconnect(&mut self, link: LinkId) {
        self.status.disconnect(link);
        self.files.disconnect(link);
        self.workers.disconnect(link);
        self.output_reads.disconnect(link);
    }

    /// Takes the answers that are due, each with the link of the user who asked: all foremen have replied, or the timeout
    /// has passed.
    pub fn take_answers(
        &mut self,
        now: Time,
        children: &ChildRegistry,
    ) -> Vec<(LinkId, UserAnswer)> {
        let mut answers = Vec::new();
        for replies in self.status.take_finished(now) {
            let link = replies.requester;
            let below = summarize_sites(replies, children);
            answers.push((link, UserAnswer::Status(below)));
        }
        for replies in self.files.take_finished(now) {
            let missing = notes_of_missing(&replies, children).into_iter();
            let missing = missing.map(|kind| Explanation::Note(Note { origin: None, kind }).into());
            let reply = ExplainReply::cut(replies.rows, missing.collect());
            answers.push((replies.requester, UserAnswer::Complete(reply.into())));
        }
        for replies in self.workers.take_finished(now) {
            let leases = replies.rows.iter().flat_map(|(_, known)| &known.foremen);
            let silent = leases.filter(|(link, _)| replies.missing.contains(link));
            let silent = silent.flat_map(|(_, tasks)| tasks);
            let missing = WorkerPage {
                notes: notes_of_missing(&replies, children)
                    .into_iter()
                    .chain(notes_of_lost(children))
                    .map(Sentence::from)
                    .collect(),
                tasks_at_sites: silent.map(|task| (*task, Phase::Unreachable)).collect(),
                ..WorkerPage::default()
            };
            let ask = replies.rows.first().map_or(0, |(ask, _)| *ask);
            let pages = replies.rows.into_iter().map(|(_, known)| known.page);
            let page = WorkerPage::merge([missing].into_iter().chain(pages).collect());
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

    /// Returns the time at which a question is to be answered.
    pub fn deadline(&self) -> Option<Deadline> {
        let deadlines = [
            self.status.deadline(),
            self.files.deadline(),
            self.workers.deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }
}

/// Returns the start time of a query's timeout. A foreman with nested sites gets more time than it
/// gives those sites, so that it can report which site is unresponsive.
fn timeout_start(now: Time, children: &ChildRegistry) -> Time {
    let mut sites: BTreeMap<LinkId, u64> = BTreeMap::new();
    for (_, link) in children.sites() {
        *sites.entry(link).or_default() += 1;
    }
    let nested = sites.into_values().max().map_or(0, |sites| sites - 1);
    now + Span(NESTED_SITE_WAIT.0 * nested.min(NESTED_SITES_MAX))
}

/// The extra wait for each site below a foreman, for up to `NESTED_SITES_MAX` sites.
const NESTED_SITE_WAIT: Span = Span(250_000);
const NESTED_SITES_MAX: u64 = 4;

fn summarize_sites(replies: Replies<StatusRow>, children: &ChildRegistry) -> SiteReplies {
    let missing = notes_of_missing(&replies, children);
    let mut below = SiteReplies::default();
    for row in replies.rows {
        match row {
            StatusRow::Site(site) => below.sites.push(site),
            StatusRow::Note(note) => below.notes.push(note),
            StatusRow::CertificatesLeft(left) => {
                below.certificates_left = Some(
                    below
                        .certificates_left
                        .map_or(left, |known| known.min(left)),
                );
            }
        }
    }
    let more = below.notes.len().saturating_sub(NOTES_MAX);
    below.notes.truncate(NOTES_MAX);
    let omitted = NoteKind::omitted(more, OmittedItems::SiteNotes);
    below
        .notes
        .extend(omitted.into_iter().chain(missing).map(Sentence::from));
    below
}

fn output_reply(
    requester: Requester,
    seen: Result<OutputChunk, OutputUnavailable>,
) -> (LinkId, Frame) {
    let ask = requester.request;
    (requester.link, ReadOutputReply { ask, seen }.into())
}

/// Names the foremen whose links are lost while their tasks may still run.
fn notes_of_lost(children: &ChildRegistry) -> impl Iterator<Item = NoteKind> {
    let lost = children
        .disconnected()
        .filter_map(|(child, _)| children.peer_of(child));
    let foremen = lost
        .filter(|peer| peer.role == Role::Foreman)
        .take(NAMED_MAX);
    foremen.map(|peer| NoteKind::LinkLost {
        foreman: peer.clone(),
    })
}

/// Names the foremen that have not replied.
fn notes_of_missing<T>(replies: &Replies<T>, children: &ChildRegistry) -> Vec<NoteKind> {
    let count = replies.missing.len() + replies.skipped;
    let mut notes: Vec<NoteKind> = (replies.missing.iter())
        .filter_map(|link| children.peer_of(children.child_at(*link)?))
        .take(NAMED_MAX)
        .map(|peer| NoteKind::NoAnswer {
            foreman: peer.clone(),
        })
        .collect();
    notes.extend(NoteKind::omitted(
        count - notes.len(),
        OmittedItems::SilentForemen,
    ));
    notes
}
