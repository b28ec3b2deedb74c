//! The frame formats of wire versions 1 to 8. Payloads are encoded as tuples of their fields.
//!
//! Version 8 uses schema 7 for `Offer` and schema 4 for `Assign`. Version 1 uses schema 1 for every
//! kind.
//!
//! All schemas can be decoded, but frames are encoded only for version 8 (`LAST_VERSION`) or
//! version 1.

use super::outcome::{self, AttemptReport, Outcome, RESULT_SCHEMA};
use super::task::{TaskBody, Template};
use super::{LAST_VERSION, capabilities_of};
use crate::tagged::{DecodeError, append, read, take};
use crate::wire::{
    Assign, Assigned, Cancel, CancelTasks, CancelWaiting, Demand, Explain, ExplainSubject, Frame,
    FrameKind, Header, Offer, Outcomes, OutputSource, ReadOutput, Reports, Started, StatusReply,
    Stop, StopTasks, Submit, SubmitRefusal, Submitted, WaitingTasks,
};
use crate::{AttemptNo, MasterId, Resources, Span, TaskId, TemplateId};

/// Returns whether `schema` is a valid legacy schema for this kind of frame.
pub(crate) fn has_schema(kind: FrameKind, schema: u16) -> bool {
    (1..=last_schema(kind)).contains(&schema)
}

fn last_schema(kind: FrameKind) -> u16 {
    let last = LAST_SCHEMAS.iter().find(|(listed_kind, _)| *listed_kind == kind);
    last.map_or(1, |(_, schema)| *schema)
}

/// The schema that version 8 uses for each kind of frame. Unlisted kinds use schema 1.
const LAST_SCHEMAS: [(FrameKind, u16); 8] = [
    (FrameKind::Offer, 7),
    (FrameKind::Assign, 4),
    (FrameKind::Reports, RESULT_SCHEMA as u16),
    (FrameKind::Demand, 6),
    (FrameKind::Submit, 4),
    (FrameKind::Outcomes, RESULT_SCHEMA as u16),
    (FrameKind::StatusReply, 8),
    (FrameKind::Explain, 2),
];

/// Returns the schema of a frame that needs no conversion. The schema is 1, except for an `Explain`
/// about several tasks, which schema 2 added.
pub(crate) fn plain_schema(frame: &Frame) -> u16 {
    let is_list = matches!(frame, Frame::Explain(Explain { subject: ExplainSubject::Tasks(..) }));
    if is_list { 2 } else { 1 }
}

/// Appends `frame`'s payload in the format of wire `version`. Returns the kind and schema for the
/// header.
pub(crate) fn encode(frame: &Frame, version: u16, bytes: &mut Vec<u8>) -> (FrameKind, u16) {
    let is_v1 = version < LAST_VERSION;
    // First replace a frame that version 8 lacks.
    let replacement = substitute_for_v8(frame).or_else(|| super::v9::replace_unknown_frame(frame));
    // Then, for version 1, replace a frame that only version 8 has. `Revise` is the only frame that
    // takes both steps: it has just become a `Recall`, which version 1 lacks too.
    let replacement = substitute_for_v1(replacement.as_ref().unwrap_or(frame))
        .filter(|_| is_v1 && (replacement.is_none() || matches!(frame, Frame::Revise(_))))
        .or(replacement);
    let frame = replacement.as_ref().unwrap_or(frame);
    if let Frame::Offer(offer) = frame {
        append(&(&offer.host, &offer.shapes), bytes);
        if !is_v1 {
            append(&offer.processor_level, bytes);
        }
    } else if let Frame::Assign(assign) = frame {
        encode_assign(assign, is_v1, bytes);
    } else if let Frame::Inventory(inventory) = frame {
        let held = inventory.held.iter().map(|held| (held.attempt, held.resources));
        append(&(Vec::from_iter(held), inventory.last, inventory.settled), bytes);
    } else if let Frame::Submit(submit) = frame {
        let mut tasks: Vec<TaskBody> =
            submit.tasks.iter().map(|body| to_legacy_body(body, is_v1)).collect();
        let needs = submit.tasks.iter().map(crate::task::TaskBody::needs);
        let needs = needs.collect::<crate::Capabilities>() | submit.template.needs();
        if !is_v1 && needs.contains(crate::Capabilities::SNAPSHOTS) {
            tasks.iter_mut().for_each(TaskBody::accept_saved_outputs);
        }
        let template = to_legacy_template(&submit.template, is_v1);
        append(&(submit.session, submit.sequence, template, tasks), bytes);
    } else if let Frame::Reports(frame) = frame {
        encode_reports(frame, is_v1, bytes);
    } else if let Frame::Outcomes(frame) = frame {
        encode_outcomes(frame, is_v1, bytes);
    } else if let Frame::Demand(demand) = frame {
        encode_demand(demand, is_v1, bytes);
    } else if let Frame::Pools(frame) = frame {
        append(&frame.pools, bytes);
    } else if let Frame::StatusReply(status) = frame {
        encode_status(status, is_v1, bytes);
    } else {
        frame.encode_payload(bytes);
        return (frame.kind(), plain_schema(frame));
    }
    (frame.kind(), if is_v1 { 1 } else { last_schema(frame.kind()) })
}

/// Decodes a payload of an earlier schema, from a peer of `version`.
pub(crate) fn decode(version: u16, header: Header, payload: &[u8]) -> Result<Frame, DecodeError> {
    let Header { kind, schema, .. } = header;
    if kind == FrameKind::Offer {
        decode_offer(version, schema, payload)
    } else if kind == FrameKind::Assign {
        decode_assign(payload)
    } else if kind == FrameKind::Inventory {
        let (held, last, settled): (Vec<_>, _, _) = read(payload)?;
        let held = held.into_iter().map(|(attempt, resources)| crate::wire::HeldAttempt {
            attempt,
            resources,
            run_time: crate::Span::ZERO,
            basis: crate::task::Basis::default(),
        });
        Ok(crate::wire::Inventory { held: held.collect(), last, settled, ..Default::default() }
            .into())
    } else if kind == FrameKind::Submit {
        let (session, sequence, template, tasks): (_, _, Template, Vec<TaskBody>) = read(payload)?;
        let template = template.into();
        let tasks = convert(tasks);
        Ok(Submit {
            session,
            sequence,
            template,
            tasks,
            begins: None,
            rows: Vec::new(),
            amends: Vec::new(),
            is_held: false,
            groups: Vec::new(),
        }
        .into())
    } else if kind == FrameKind::Reports {
        let ((master, mut reports), rest): ((_, Vec<AttemptReport>), _) = take(payload)?;
        let results = reports.iter_mut().filter_map(AttemptReport::result_mut);
        outcome::read_measurements(schema, rest, results)?;
        Ok(Reports { master, reports: convert(reports) }.into())
    } else if kind == FrameKind::Outcomes {
        let ((mut outcomes, open), rest): ((Vec<Outcome>, _), _) = take(payload)?;
        let results = outcomes.iter_mut().filter_map(Outcome::result_mut);
        outcome::read_measurements(schema, rest, results)?;
        Ok(Outcomes { outcomes: convert(outcomes), open }.into())
    } else if kind == FrameKind::Demand {
        decode_demand(schema, payload)
    } else if kind == FrameKind::Pools {
        let pools = read(payload)?;
        Ok(crate::wire::Pools { pools, ..Default::default() }.into())
    } else if kind == FrameKind::StatusReply {
        decode_status(schema, payload)
    } else {
        // All other kinds have the current format. `read::<()>` checks that no bytes are left over.
        let (frame, rest) = Frame::decode_payload(kind, payload)?;
        read::<()>(rest).map(|()| frame)
    }
}

/// Converts each element of a list.
pub fn convert<A: Into<B>, B>(list: Vec<A>) -> Vec<B> {
    list.into_iter().map(Into::into).collect()
}

/// Reads a trailing value that schema `since` added. For older schemas, returns the default and
/// requires `rest` to be empty.
fn read_since<'de, T: Default + serde::Deserialize<'de>>(
    since: u16,
    schema: u16,
    rest: &'de [u8],
) -> Result<T, DecodeError> {
    if schema >= since { read(rest) } else { read::<()>(rest).map(|()| T::default()) }
}

/// Returns the replacement for a frame that version 8 lacks.
fn substitute_for_v8(frame: &Frame) -> Option<Frame> {
    if let Frame::CopyStarted(copy) = frame {
        return Some(noop_for_child(copy.master));
    }
    if let Frame::ProjectInfo(project) = frame {
        return Some(noop_for_child(project.master));
    }
    if let Frame::Follow(follow) = frame {
        // Version 8 has no `Follow`, so send a `Watch` for the same task. `Watch` collects the
        // task's outcome, which a version 8 master permits for any task.
        let ranges = vec![(follow.task, follow.task)];
        return Some(crate::wire::Watch { ranges }.into());
    }
    if let Frame::Vacate(frame) = frame {
        return Some(Cancel { master: frame.master, attempts: frame.attempts.clone() }.into());
    }
    if let Frame::Speculate(frame) = frame {
        // A version 8 parent permits no speculative copies, so send a no-op.
        return Some(Started { master: frame.master, attempts: Vec::new() }.into());
    }
    let Frame::Submitted(Submitted { sequence, result: Err(refusal) }) = frame else {
        return None;
    };
    let v8_refusal = match refusal {
        SubmitRefusal::NoSpace | SubmitRefusal::Leaving | SubmitRefusal::MissingFile => *refusal,
        SubmitRefusal::OutputOfOthers(_) => SubmitRefusal::MissingFile,
        SubmitRefusal::TooManyTasks(_)
        | SubmitRefusal::TooManyBytes(_)
        | SubmitRefusal::NoNumbers => SubmitRefusal::NoSpace,
    };
    Some(Submitted { sequence: *sequence, result: Err(v8_refusal) }.into())
}

/// Returns the replacement for a frame that exists in version 8 but not in version 1.
#[allow(clippy::wildcard_enum_match_arm, reason = "the kinds of version 8 are frozen")]
fn substitute_for_v1(frame: &Frame) -> Option<Frame> {
    Some(match frame {
        Frame::Stop(Stop { master, attempts }) => {
            Cancel { master: *master, attempts: attempts.clone() }.into()
        }
        Frame::CancelWaiting(CancelWaiting { ranges }) | Frame::StopTasks(StopTasks { ranges }) => {
            CancelTasks { ranges: ranges.clone() }.into()
        }
        Frame::Drains(frame) => noop_for_child(frame.master),
        Frame::MasterProcess(frame) => noop_for_child(frame.master),
        Frame::Recall(frame) => noop_for_child(frame.master),
        // An empty `Started` is a no-op for a parent.
        Frame::TimeLeft(_) | Frame::PoolCapacity(_) | Frame::Pools(_) => {
            Started { master: MasterId(0), attempts: Vec::new() }.into()
        }
        // Version 1 has no `FindData`. Ask for the output of a nonexistent task instead, so that
        // the foreman replies "not found".
        Frame::FindData(find) => Frame::from(ReadOutput {
            ask: find.ask,
            master: find.master,
            task: TaskId(0),
            source: OutputSource::Stdout,
            from: 0,
        }),
        Frame::Explain(Explain { subject: ExplainSubject::Tasks(first, _) }) => {
            Explain { subject: ExplainSubject::Task(*first) }.into()
        }
        _ => return None,
    })
}

/// Returns a frame that a child treats as a no-op.
pub(super) fn noop_for_child(master: MasterId) -> Frame {
    Cancel { master, attempts: Vec::new() }.into()
}

fn to_legacy_template(template: &crate::task::Template, is_v1: bool) -> Template {
    let mut old = Template::from(template);
    if is_v1 {
        old.downgrade_to_v1();
    }
    old
}

fn to_legacy_body(body: &crate::task::TaskBody, is_v1: bool) -> TaskBody {
    let mut old = TaskBody::from(body);
    if is_v1 {
        old.downgrade_to_v1();
    }
    old
}

type AssignedTasks = Vec<(TaskId, AttemptNo, TemplateId, TaskBody)>;

fn encode_assign(assign: &Assign, is_v1: bool, bytes: &mut Vec<u8>) {
    let templates = assign.templates.iter();
    let templates: Vec<_> =
        templates.map(|(id, template)| (*id, to_legacy_template(template, is_v1))).collect();
    let task = |assigned: &Assigned| {
        (
            assigned.task,
            assigned.attempt_no,
            assigned.template,
            to_legacy_body(&assigned.body, is_v1),
        )
    };
    let tasks: AssignedTasks = assign.tasks.iter().map(task).collect();
    append(&(assign.master, assign.epoch, templates, tasks), bytes);
}

fn decode_offer(version: u16, schema: u16, payload: &[u8]) -> Result<Frame, DecodeError> {
    let ((host, shapes), rest) = take(payload)?;
    // Schema 7 added the CPU level.
    let processor_level = read_since(7, schema, rest)?;
    let capabilities = capabilities_of(version);
    Ok(Offer {
        host,
        shapes,
        processor_level,
        capabilities,
        featured: Vec::new(),
        counted: Vec::new(),
        sites: Vec::new(),
        protection: Vec::new(),
        is_disk_full: false,
        is_stalled: false,
        search_paths: 0,
        reserve: None,
        reserves_successors: false,
        holds_results: false,
    }
    .into())
}

fn decode_assign(payload: &[u8]) -> Result<Frame, DecodeError> {
    let (master, epoch, templates, tasks): (_, _, Vec<(TemplateId, Template)>, AssignedTasks) =
        read(payload)?;
    let templates = templates.into_iter().map(|(id, old)| (id, old.into())).collect();
    let tasks = tasks.into_iter().map(|(task, attempt_no, template, body)| Assigned {
        task,
        attempt_no,
        template,
        body: body.into(),
    });
    Ok(Assign {
        scarce: Vec::new(),
        usage_elsewhere: Vec::new(),
        master,
        epoch,
        templates,
        tasks: tasks.collect(),
    }
    .into())
}

fn encode_reports(frame: &Reports, is_v1: bool, bytes: &mut Vec<u8>) {
    let mut reports: Vec<AttemptReport> = frame.reports.iter().map(Into::into).collect();
    if is_v1 {
        reports.iter_mut().for_each(AttemptReport::downgrade_to_v1);
    }
    append(&(frame.master, &reports), bytes);
    if !is_v1 {
        outcome::append_measurements(
            reports.iter_mut().filter_map(AttemptReport::result_mut),
            bytes,
        );
    }
}

fn encode_outcomes(frame: &Outcomes, is_v1: bool, bytes: &mut Vec<u8>) {
    let mut outcomes: Vec<Outcome> = frame.outcomes.iter().map(Into::into).collect();
    if is_v1 {
        outcomes.iter_mut().for_each(Outcome::downgrade_to_v1);
    }
    append(&(&outcomes, frame.open), bytes);
    if !is_v1 {
        outcome::append_measurements(outcomes.iter_mut().filter_map(Outcome::result_mut), bytes);
    }
}

fn encode_demand(demand: &Demand, is_v1: bool, bytes: &mut Vec<u8>) {
    // Omit tasks that need counted resources, because legacy workers have none.
    let tasks = demand.tasks.iter().filter(|waiting| waiting.counted.is_empty());
    let (tasks, features): (Vec<_>, Vec<_>) = tasks
        .map(|waiting| ((waiting.resources, waiting.span, waiting.count), &waiting.features))
        .unzip();
    append(&tasks, bytes);
    if !is_v1 {
        append(&(&demand.drained, features), bytes);
    }
}

fn decode_demand(schema: u16, payload: &[u8]) -> Result<Frame, DecodeError> {
    let (tasks, rest): (Vec<(Resources, Span, u64)>, _) = take(payload)?;
    // Schema 4 added `drained`, and schema 6 added the features of each group of tasks.
    let (drained, rest) = if schema >= 4 { take(rest)? } else { (Vec::new(), rest) };
    let features: Vec<String> = read_since(6, schema, rest)?;
    if schema >= 6 && features.len() != tasks.len() {
        return Err(DecodeError::Malformed);
    }
    let mut features = features.into_iter();
    let tasks = tasks.into_iter().map(|(resources, span, count)| WaitingTasks {
        resources,
        span,
        count,
        features: features.next().unwrap_or_default(),
        ..WaitingTasks::default()
    });
    Ok(Demand { tasks: tasks.collect(), drained, samples: Vec::new() }.into())
}

fn encode_status(status: &StatusReply, is_v1: bool, bytes: &mut Vec<u8>) {
    append(&(status.epoch, status.rss_bytes, &status.tasks, &status.losses), bytes);
    append(&(&status.links, &status.notes, &status.cache, &status.sites), bytes);
    if !is_v1 {
        append(&(status.failed, status.master, &status.pools), bytes);
    }
}

fn decode_status(schema: u16, payload: &[u8]) -> Result<Frame, DecodeError> {
    let ((epoch, rss_bytes, tasks, losses, links, notes, cache, sites), rest) = take(payload)?;
    // Schema 3 added `failed` and `master`, and schema 8 added `pools`.
    let ((failed, master), rest) =
        if schema >= 3 { take(rest)? } else { (Default::default(), rest) };
    let pools = read_since(8, schema, rest)?;
    Ok(StatusReply {
        epoch,
        rss_bytes,
        tasks,
        losses,
        links,
        notes,
        cache,
        sites,
        failed,
        master,
        pools,
        ..StatusReply::default()
    }
    .into())
}
