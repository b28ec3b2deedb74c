//! Batches the outgoing messages of one turn (an event loop iteration) into a few frames per link.

use std::collections::BTreeMap;

use muster_proto::Span;
use muster_proto::batch::{cut, cut_small};
use muster_proto::machine::{Gate, Output};
use muster_proto::outcome::AttemptReport;
use muster_proto::wire::Revise;
use muster_proto::wire::{
    Ack, Cancel, Frame, Reports, RetainFiles, Retention, RetireTemplates, Speculate, Started, Stop,
    Vacate,
};
use muster_proto::{AttemptId, AttemptNo, Digest, LinkId, Lsn, MasterId, TaskId, TemplateId};

/// Returns an output that sends `frame` immediately.
pub fn send_now<E, C>(link: LinkId, frame: impl Into<Frame>) -> Output<E, C> {
    Output::Send { link, frame: frame.into(), gate: Gate::Now }
}

/// Returns an output that sends `frame` once the journal record `lsn` is durable.
pub fn send_after<E, C>(lsn: Lsn, link: LinkId, frame: impl Into<Frame>) -> Output<E, C> {
    Output::Send { link, frame: frame.into(), gate: Gate::Durable(lsn) }
}

/// Messages that are sent at the end of the turn, by link and master.
#[derive(Debug, Default)]
pub struct Outbox {
    reports: BTreeMap<(LinkId, MasterId), Vec<AttemptReport>>,
    acks: BTreeMap<(LinkId, MasterId), Vec<(TaskId, AttemptNo)>>,
    started: BTreeMap<(LinkId, MasterId), Vec<(TaskId, AttemptNo)>>,
    cancels: BTreeMap<(LinkId, MasterId), Vec<(TaskId, AttemptNo)>>,
    stops: BTreeMap<(LinkId, MasterId), Vec<(TaskId, AttemptNo)>>,
    vacated: BTreeMap<(LinkId, MasterId), Vec<(TaskId, AttemptNo)>>,
    /// Attempts whose task options have changed since the assignment, grouped by their new time
    /// limit.
    revised: BTreeMap<(LinkId, MasterId), BTreeMap<Option<Span>, RevisedAttempts>>,
    speculated: BTreeMap<(LinkId, MasterId), Vec<(TaskId, AttemptNo)>>,
    retired_templates: BTreeMap<(LinkId, MasterId), Vec<TemplateId>>,
    retentions: BTreeMap<(LinkId, MasterId), Vec<(Digest, Retention)>>,
}

/// The journal records that must be durable before messages are sent.
#[derive(Clone, Copy, Debug)]
pub struct Gates {
    /// The record that reports and acknowledgements wait for, so that nothing is acknowledged
    /// before it is durable.
    pub recorded: Lsn,
    /// The record that task assignments wait for. Later messages about those tasks, such as
    /// cancellations, wait for it too, so that they cannot overtake the assignment.
    pub assigned: Lsn,
}

type RevisedAttempts = Vec<(TaskId, AttemptNo)>;

impl Outbox {
    /// Tells a child that a task's options have changed. The child returns the attempt if it has
    /// not started. A running attempt gets its time limit extended instead.
    pub fn revise(&mut self, link: LinkId, attempt: AttemptId, time_limit: Option<Span>) {
        let by_limit = self.revised.entry((link, attempt.key.master)).or_default();
        by_limit.entry(time_limit).or_default().push((attempt.key.task, attempt.attempt_no));
    }

    /// Reports the end of an attempt to a parent.
    pub fn report(&mut self, link: LinkId, master: MasterId, report: AttemptReport) {
        self.reports.entry((link, master)).or_default().push(report);
    }

    /// Acknowledges a report whose result was recorded or discarded.
    pub fn acknowledge(&mut self, link: LinkId, attempt: AttemptId) {
        self.acks
            .entry((link, attempt.key.master))
            .or_default()
            .push((attempt.key.task, attempt.attempt_no));
    }

    /// Tells a parent that an attempt has started.
    pub fn report_started(&mut self, link: LinkId, attempt: AttemptId) {
        self.started
            .entry((link, attempt.key.master))
            .or_default()
            .push((attempt.key.task, attempt.attempt_no));
    }

    /// Cancels an attempt at a child.
    pub fn cancel(&mut self, link: LinkId, attempt: AttemptId) {
        self.cancels
            .entry((link, attempt.key.master))
            .or_default()
            .push((attempt.key.task, attempt.attempt_no));
    }

    /// Tells a child to stop an attempt, and to report it with the files that it saved.
    pub fn stop(&mut self, link: LinkId, attempt: AttemptId) {
        self.stops
            .entry((link, attempt.key.master))
            .or_default()
            .push((attempt.key.task, attempt.attempt_no));
    }

    /// Tells a child to return an attempt, with a checkpoint if it can make one.
    pub fn vacate(&mut self, link: LinkId, attempt: AttemptId) {
        let attempts = self.vacated.entry((link, attempt.key.master)).or_default();
        attempts.push((attempt.key.task, attempt.attempt_no));
    }

    /// Asks a parent for permission to start a speculative copy of an attempt, or grants a child
    /// that permission.
    pub fn speculate(&mut self, link: LinkId, attempt: AttemptId) {
        let attempts = self.speculated.entry((link, attempt.key.master)).or_default();
        attempts.push((attempt.key.task, attempt.attempt_no));
    }

    /// Tells a child that it can forget a template, because no task refers to it any more.
    pub fn retire_template(&mut self, link: LinkId, master: MasterId, template: TemplateId) {
        self.retired_templates.entry((link, master)).or_default().push(template);
    }

    /// Tells a child to keep or release a result file. The message is sent before this turn's
    /// acknowledgements.
    pub fn set_retention(
        &mut self,
        link: LinkId,
        master: MasterId,
        digest: Digest,
        retention: Retention,
    ) {
        let files = self.retentions.entry((link, master)).or_default();
        files.push((digest, retention));
    }

    /// Drops the messages to a lost link.
    pub fn disconnect(&mut self, link: LinkId) {
        self.reports.retain(|(to, _), _| *to != link);
        self.acks.retain(|(to, _), _| *to != link);
        self.started.retain(|(to, _), _| *to != link);
        self.cancels.retain(|(to, _), _| *to != link);
        self.stops.retain(|(to, _), _| *to != link);
        self.vacated.retain(|(to, _), _| *to != link);
        self.revised.retain(|(to, _), _| *to != link);
        self.speculated.retain(|(to, _), _| *to != link);
        self.retired_templates.retain(|(to, _), _| *to != link);
        self.retentions.retain(|(to, _), _| *to != link);
    }

    /// Returns the number of queued reports.
    pub fn report_count(&self) -> usize {
        self.reports.values().map(Vec::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.reports.is_empty()
            && self.acks.is_empty()
            && self.started.is_empty()
            && self.cancels.is_empty()
            && self.stops.is_empty()
            && self.vacated.is_empty()
            && self.speculated.is_empty()
            && self.retired_templates.is_empty()
            && self.retentions.is_empty()
            && self.revised.is_empty()
    }

    /// Sends the cancellations early, so that they precede this turn's assignments.
    pub fn flush_cancels<E, C>(&mut self, gates: Gates, out: &mut Vec<Output<E, C>>) {
        for ((link, master), attempts) in std::mem::take(&mut self.cancels) {
            // `cut` splits a list into frame-sized batches. Its closure gives an item's size, so
            // `|_| 0` limits only the number of items.
            for attempts in cut(attempts, |_| 0) {
                out.push(send_after(gates.assigned, link, Cancel { master, attempts }));
            }
        }
    }

    /// Sends the acknowledgements once the record `recorded` is durable.
    pub fn flush_acknowledgements<E, C>(&mut self, recorded: Lsn, out: &mut Vec<Output<E, C>>) {
        for ((link, master), attempts) in std::mem::take(&mut self.acks) {
            for attempts in cut(attempts, |_| 0) {
                out.push(send_after(recorded, link, Ack { master, attempts }));
            }
        }
    }

    /// Sends all queued messages, split into frames.
    pub fn flush<E, C>(&mut self, gates: Gates, out: &mut Vec<Output<E, C>>) {
        let Gates { recorded, assigned } = gates;
        let mut send = |link, frame, lsn| out.push(send_after(lsn, link, frame));
        for ((link, master), reports) in std::mem::take(&mut self.reports) {
            for reports in cut_small(reports, AttemptReport::weight) {
                send(link, Frame::from(Reports { master, reports }), recorded);
            }
        }
        for ((link, master), files) in std::mem::take(&mut self.retentions) {
            for files in cut(files, |_| 0) {
                send(link, Frame::from(RetainFiles { master, files }), recorded);
            }
        }
        self.flush_acknowledgements(recorded, out);
        let mut send = |link, frame, lsn| out.push(send_after(lsn, link, frame));
        for ((link, master), attempts) in std::mem::take(&mut self.started) {
            for attempts in cut(attempts, |_| 0) {
                // `Lsn(0)` waits for no journal record.
                send(link, Frame::from(Started { master, attempts }), Lsn(0));
            }
        }
        self.flush_cancels(gates, out);
        let mut send = |link, frame, lsn| out.push(send_after(lsn, link, frame));
        for ((link, master), attempts) in std::mem::take(&mut self.stops) {
            for attempts in cut(attempts, |_| 0) {
                send(link, Frame::from(Stop { master, attempts }), assigned);
            }
        }
        for ((link, master), attempts) in std::mem::take(&mut self.vacated) {
            for attempts in cut(attempts, |_| 0) {
                send(link, Frame::from(Vacate { master, attempts }), assigned);
            }
        }
        for ((link, master), attempts) in std::mem::take(&mut self.speculated) {
            for attempts in cut(attempts, |_| 0) {
                send(link, Frame::from(Speculate { master, attempts }), assigned);
            }
        }
        for ((link, master), by_limit) in std::mem::take(&mut self.revised) {
            for (time_limit, attempts) in by_limit {
                for attempts in cut(attempts, |_| 0) {
                    send(link, Frame::from(Revise { master, attempts, time_limit }), assigned);
                }
            }
        }
        for ((link, master), templates) in std::mem::take(&mut self.retired_templates) {
            for templates in cut(templates, |_| 0) {
                let frame = Frame::from(RetireTemplates { master, templates });
                send(link, frame, assigned);
            }
        }
    }
}
