//! Reads the journal record formats of earlier releases. These formats are no longer written.

use muster_proto::legacy::outcome::{Outcome, RESULT_SCHEMA, read_measurements};
use muster_proto::legacy::task::{TaskBody, Template};
use muster_proto::machine::InvalidRecord;
use muster_proto::record::read;
use muster_proto::tagged::take;
use muster_proto::{Digest, Peer, Span, TaskId, TemplateId};
use serde::Deserialize;

use crate::{
    Counters, MadeOutputs, MasterEvent, OpenTask, Session, SiteOutput, StatePart, Submitted,
};

/// The earlier form of [`StatePart`], one piece of a snapshot. The variants are documented there.
#[derive(Deserialize)]
enum LegacyStatePart {
    Counters(Counters),
    Templates(Vec<(TemplateId, Template)>),
    Open(OpenTasks),
    Undelivered(Vec<Outcome>),
    Failed(OpenTasks),
    Retried(Vec<(TaskId, TaskId)>),
    Sessions(Vec<(u64, Session)>),
    SiteOutputs(Vec<(Digest, SiteOutput)>),
    SurplusCopies(Vec<(Peer, Digest)>),
    /// The tasks that made outputs. Each tuple holds a task's number,
    /// body, run time and output digests.
    Makers(Box<Template>, Vec<(TaskId, TaskBody, Span, Vec<Digest>)>),
    Recomputing(Vec<(TaskId, Vec<Digest>)>),
    Unsuccessful(Vec<TaskId>),
}

type OpenTasks = Vec<(TaskId, TemplateId, TaskBody)>;

/// The last legacy schema version for records that contain tasks.
const TASK_SCHEMA: u8 = 4;

/// Decodes a record in a legacy format. `kind` is the event's number in `durable::event`, and
/// `schema` is the version of its encoding. An unknown kind or schema must come from a later
/// release.
pub(crate) fn decode(kind: u8, schema: u8, payload: &[u8]) -> Result<MasterEvent, InvalidRecord> {
    Ok(match (kind, schema) {
        (2, 1..=TASK_SCHEMA) => {
            let (session, sequence, template, contents, first, tasks): (
                _,
                _,
                _,
                Option<Template>,
                _,
                Vec<TaskBody>,
            ) = read(payload)?;
            let contents = contents.map(Into::into);
            let tasks = convert(tasks);
            MasterEvent::Submitted(Submitted {
                session,
                sequence,
                template,
                contents,
                first,
                tasks,
                part: None,
                keys: Vec::new(),
            })
        }
        // In kinds 3 (outcomes) and 11 (snapshot parts), further measurements of the results may
        // follow the main payload.
        (3, 1..=RESULT_SCHEMA) => {
            let (mut outcomes, rest): (Vec<Outcome>, _) = take(payload)?;
            let results = outcomes.iter_mut().filter_map(Outcome::result_mut);
            read_measurements(schema.into(), rest, results)?;
            MasterEvent::Accounted(convert(outcomes))
        }
        (11, 1..=RESULT_SCHEMA) => {
            let (mut part, rest): (LegacyStatePart, _) = take(payload)?;
            let outcomes = if let LegacyStatePart::Undelivered(outcomes) = &mut part {
                &mut outcomes[..]
            } else {
                &mut []
            };
            let results = outcomes.iter_mut().filter_map(Outcome::result_mut);
            read_measurements(schema.into(), rest, results)?;
            MasterEvent::Restored(part.into())
        }
        // Kinds 13 and 14 need no conversion. They list only files that tasks have produced, and
        // the encoding of such files has not changed.
        (13, 1..=TASK_SCHEMA) => {
            let (task, saved) = read(payload)?;
            MasterEvent::Continued(task, saved)
        }
        (14, 1..=TASK_SCHEMA) => MasterEvent::Ready(read(payload)?),
        _ => return Err(InvalidRecord::Newer { kind, schema }),
    })
}

fn convert<A: Into<B>, B>(list: Vec<A>) -> Vec<B> {
    list.into_iter().map(Into::into).collect()
}

impl From<LegacyStatePart> for StatePart {
    fn from(part: LegacyStatePart) -> StatePart {
        let open_tasks = |tasks: OpenTasks| {
            let open = |(task, template, body): (_, _, TaskBody)| {
                (task, OpenTask { template, body: body.into() })
            };
            tasks.into_iter().map(open).collect()
        };
        match part {
            LegacyStatePart::Counters(counters) => StatePart::Counters(counters),
            LegacyStatePart::Templates(templates) => {
                let templates = templates.into_iter();
                StatePart::Templates(templates.map(|(id, old)| (id, old.into())).collect())
            }
            LegacyStatePart::Open(tasks) => StatePart::Open(open_tasks(tasks)),
            LegacyStatePart::Undelivered(outcomes) => StatePart::Undelivered(convert(outcomes)),
            LegacyStatePart::Failed(tasks) => StatePart::Failed(open_tasks(tasks)),
            LegacyStatePart::Retried(tasks) => StatePart::Retried(tasks),
            LegacyStatePart::Sessions(sessions) => StatePart::Sessions(sessions),
            LegacyStatePart::SiteOutputs(outputs) => StatePart::SiteOutputs(outputs),
            LegacyStatePart::SurplusCopies(copies) => StatePart::SurplusCopies(copies),
            LegacyStatePart::Makers(template, makers) => {
                let makers = makers.into_iter().map(|(task, body, wall, outputs)| {
                    (task, MadeOutputs { body: body.into(), wall, outputs })
                });
                StatePart::Makers((*template).into(), makers.collect())
            }
            LegacyStatePart::Recomputing(tasks) => StatePart::Recomputing(tasks),
            LegacyStatePart::Unsuccessful(tasks) => StatePart::Unsuccessful(tasks),
        }
    }
}
