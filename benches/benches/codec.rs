//! Measures the encoded size of a task's messages, and the time to encode and decode them.
//!
//! Each frame holds the maximum number of tasks. The tasks' template (the settings that they share)
//! is assumed to have been sent earlier.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use muster_benches::{ns_each, shortest};
use muster_proto::outcome::{AttemptEnd, AttemptReport, ResourceUsage, RunResult};
use muster_proto::task::{Argv, FileRef, InputFile, InputKind, TaskBody};
use muster_proto::wire::{Assign, Assigned, Frame, HEADER_BYTES, Header, Reports};
use muster_proto::{AttemptNo, Digest, Epoch, MasterId, RelPath, Span, TaskId, TemplateId};

const TASKS: usize = 4_096;
const ATTEMPT_NO: AttemptNo = AttemptNo { epoch: Epoch(3), n: 1 };

fn main() -> Result<()> {
    println!("{:<34} {:>10} {:>12} {:>12}", "frame", "bytes/task", "encode ns", "decode ns");
    measure(
        "tasks that are their template's",
        // The smallest possible task: it adds nothing to the template.
        &assign_frame(&TaskBody::default()),
    )?;
    measure("tasks with words and an input", &assign_frame(&body_with_input()?))?;
    measure("reports of success", &reports_frame())
}

fn measure(name: &str, frame: &Frame) -> Result<()> {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes);
    let encode_into = |mut buffer: Vec<u8>| {
        frame.encode(&mut buffer);
        Ok(buffer)
    };
    let encode_time = shortest(|| Ok(Vec::new()), encode_into)?;
    let decode_time = shortest(|| Ok(()), |()| decode_frame(&bytes))?;
    println!(
        "{name:<34} {:>10.1} {:>12.0} {:>12.0}",
        bytes.len() as f64 / TASKS as f64,
        ns_each(encode_time, TASKS),
        ns_each(decode_time, TASKS),
    );
    Ok(())
}

fn decode_frame(bytes: &[u8]) -> Result<Frame> {
    let (header, payload) =
        bytes.split_first_chunk::<HEADER_BYTES>().context("a frame has a header")?;
    Ok(Frame::decode(Header::read(*header)?, payload)?)
}

fn task_ids() -> impl Iterator<Item = TaskId> {
    // Start at a million, so that each id takes three bytes, as it does in a large project.
    (1_000_000..).map(TaskId).take(TASKS)
}

fn assign_frame(body: &TaskBody) -> Frame {
    let assign_task = |task| Assigned {
        task,
        attempt_no: ATTEMPT_NO,
        template: TemplateId(1),
        body: body.clone(),
    };
    Frame::from(Assign {
        scarce: Vec::new(),
        usage_elsewhere: Vec::new(),
        master: MasterId(u64::MAX),
        epoch: ATTEMPT_NO.epoch,
        templates: Vec::new(),
        tasks: task_ids().map(assign_task).collect(),
    })
}

fn body_with_input() -> Result<TaskBody> {
    let input = InputFile {
        name: RelPath::new("photos/p0001.jpg")?,
        file: FileRef { digest: Digest([7; 32]), bytes: 2 << 20 },
        kind: InputKind::Data,
    };
    Ok(TaskBody {
        argv: Argv::new(&["convert", "photos/p0001.jpg", "p0001.png"])?,
        inputs: [input].into(),
        ..TaskBody::default()
    })
}

fn reports_frame() -> Frame {
    let result = RunResult {
        interruption: None,
        measured: ResourceUsage {
            wall: Span::secs(5),
            cpu: Span::millis(4_900),
            rss_bytes_max: 64 << 20,
            ..ResourceUsage::default()
        },
        ..RunResult::without_run("w1".to_owned(), Ok(()))
    };
    let report = |task| AttemptReport {
        task,
        attempt_no: ATTEMPT_NO,
        end: AttemptEnd::Ran(Arc::new(result.clone())),
    };
    Frame::from(Reports { master: MasterId(u64::MAX), reports: task_ids().map(report).collect() })
}
