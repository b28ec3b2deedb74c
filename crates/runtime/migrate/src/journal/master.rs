//! Converts the records of a master's journal.

use std::collections::BTreeMap;

use muster_master::{
    Counters, DurableState, MadeOutputs, MasterEvent, OpenTask, Session, SiteOutput, StatePart,
    Submitted,
};
use muster_proto::machine::{InvalidRecord, Record as _, RecordedState as _};
use muster_proto::record::{TAGGED, read};
use muster_proto::tagged::take;
use muster_proto::task::{self as model, InputFile, MadeInput};
use muster_proto::wire::KnownState;
use muster_proto::{Digest, Peer, Span, TaskId, TemplateId};
use serde::Deserialize;

use super::StoredRecord;
use super::outcome::{Outcome, RESULT_SCHEMA, read_measurements};
use super::task::{TaskBody, Template};

impl StoredRecord for MasterEvent {
    type Context = Replay;

    fn convert(
        replay: &mut Replay,
        bytes: &[u8],
        events: &mut Vec<Self>,
    ) -> Result<(), InvalidRecord> {
        match bytes {
            // In release 0.2, kind 13 gave a task the outputs of predecessors if it still had
            // dependencies, and otherwise added files to its checkpoint.
            [13, 1..=TASK_SCHEMA | TAGGED, payload @ ..] => {
                let (task, files): (_, Vec<InputFile>) = read(payload)?;
                let event = match replay.body_of(task, events) {
                    Some(body) if body.dependencies.is_empty() => {
                        let mut checkpoint = body.checkpoint().cloned().unwrap_or_default();
                        checkpoint.merge(&files);
                        MasterEvent::Checkpointed(task, Box::new(checkpoint))
                    }
                    body => MasterEvent::Received(task, made_inputs(body, files)),
                };
                events.push(event);
            }
            // Kind 14 was `Ready` with each task's last inputs. Only release 0.2 listed any.
            [14, 1..=TASK_SCHEMA | TAGGED, payload @ ..] => {
                let mut ready = Vec::new();
                for (task, files) in read::<Vec<(_, Vec<InputFile>)>>(payload)? {
                    if !files.is_empty() {
                        let inputs = made_inputs(replay.body_of(task, events), files);
                        events.push(MasterEvent::Received(task, inputs));
                    }
                    ready.push(task);
                }
                events.push(MasterEvent::Ready(ready));
            }
            _ => events.push(decode(bytes)?),
        }
        Ok(())
    }

    fn compact(events: Vec<Self>) -> Vec<Self> {
        DurableState::of(&events).to_records()
    }
}

/// The state after the converted records. It is only brought up to date when a conversion needs it.
#[derive(Debug, Default)]
pub struct Replay {
    state: DurableState,
    applied_count: usize,
}

impl Replay {
    fn body_of(&mut self, task: TaskId, events: &[MasterEvent]) -> Option<&model::TaskBody> {
        events[self.applied_count..].iter().for_each(|event| self.state.apply(event));
        self.applied_count = events.len();
        self.state.open.get(&task).map(|open| &open.body)
    }
}

/// Pairs each file with the predecessor from which `body` expects a file of that name.
fn made_inputs(body: Option<&model::TaskBody>, files: Vec<InputFile>) -> Vec<MadeInput> {
    let dependencies = body.iter().flat_map(|body| body.dependencies.iter());
    let producers: BTreeMap<_, _> = dependencies
        .filter_map(|dependency| Some((dependency.input_name()?, dependency.first)))
        .collect();
    let made_input = |file: InputFile| MadeInput {
        producer: producers.get(&file.name).copied().unwrap_or(TaskId(0)),
        output: file.name.clone(),
        name: file.name.clone(),
        files: vec![file],
        pack: None,
        merge: None,
    };
    files.into_iter().map(made_input).collect()
}

/// The earlier form of [`StatePart`], one piece of a snapshot. The variants are documented there.
#[derive(Deserialize)]
enum OldStatePart {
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

/// The last untagged schema for records that contain tasks.
const TASK_SCHEMA: u8 = 4;
/// The encoding of the variant `OldStatePart::Unsuccessful`.
const UNSUCCESSFUL_VARIANT: u8 = 11;

/// Decodes a record whose meaning does not depend on earlier records.
fn decode(bytes: &[u8]) -> Result<MasterEvent, InvalidRecord> {
    let &[kind, schema, ref payload @ ..] = bytes else {
        return Err(InvalidRecord::Malformed);
    };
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
            let (mut part, rest): (OldStatePart, _) = take(payload)?;
            let outcomes = if let OldStatePart::Undelivered(outcomes) = &mut part {
                &mut outcomes[..]
            } else {
                &mut []
            };
            let results = outcomes.iter_mut().filter_map(Outcome::result_mut);
            read_measurements(schema.into(), rest, results)?;
            MasterEvent::Restored(part.into())
        }
        // The current `StatePart` leaves the number of this variant unused.
        (11, TAGGED) if payload.first() == Some(&UNSUCCESSFUL_VARIANT) => {
            MasterEvent::Restored(read::<OldStatePart>(payload)?.into())
        }
        _ => MasterEvent::decode(bytes)?,
    })
}

fn convert<A: Into<B>, B>(list: Vec<A>) -> Vec<B> {
    list.into_iter().map(Into::into).collect()
}

impl From<OldStatePart> for StatePart {
    fn from(part: OldStatePart) -> StatePart {
        let open_tasks = |tasks: OpenTasks| {
            let open = |(task, template, body): (_, _, TaskBody)| {
                (task, OpenTask { template, body: body.into() })
            };
            tasks.into_iter().map(open).collect()
        };
        match part {
            OldStatePart::Counters(counters) => StatePart::Counters(counters),
            OldStatePart::Templates(templates) => {
                let templates = templates.into_iter();
                StatePart::Templates(templates.map(|(id, old)| (id, old.into())).collect())
            }
            OldStatePart::Open(tasks) => StatePart::Open(open_tasks(tasks)),
            OldStatePart::Undelivered(outcomes) => StatePart::Undelivered(convert(outcomes)),
            OldStatePart::Failed(tasks) => StatePart::Failed(open_tasks(tasks)),
            OldStatePart::Retried(tasks) => StatePart::Retried(tasks),
            OldStatePart::Sessions(sessions) => StatePart::Sessions(sessions),
            OldStatePart::SiteOutputs(outputs) => StatePart::SiteOutputs(outputs),
            OldStatePart::SurplusCopies(copies) => StatePart::SurplusCopies(copies),
            OldStatePart::Makers(template, makers) => {
                let makers = makers.into_iter().map(|(task, body, wall, outputs)| {
                    (task, MadeOutputs { body: body.into(), wall, outputs })
                });
                StatePart::Makers((*template).into(), makers.collect())
            }
            OldStatePart::Recomputing(tasks) => StatePart::Recomputing(tasks),
            OldStatePart::Unsuccessful(tasks) => StatePart::Ends(
                tasks.into_iter().map(|task| ((task, task), KnownState::Failed)).collect(),
            ),
        }
    }
}
