//! The project whose tasks share one large input. Each task prints another record of it.

use std::fs;

use muster_proto::diagnostic::CommandError;
use muster_proto::task::{Command, FileRef, InputFile, InputKind, TaskBody, Template};
use muster_proto::wire::StatusReply;
use muster_proto::{Digest, Resources};
use muster_session::{FileError, OutcomeWatch};

use super::script::until;
use super::timed_task::padded;
use super::{Demo, SITES};
use crate::tasks::{sandbox_path, to_argv};

pub async fn run(demo: &Demo<'_>) -> Result<(), CommandError> {
    let client = &demo.scan_client;
    let mut input = vec![0; INPUT_BYTES];
    blake3::Hasher::new().update(&demo.options.seed.to_le_bytes()).finalize_xof().fill(&mut input);
    let path = demo.options.work_dir.join(INPUT_NAME);
    fs::write(&path, &input).map_err(|error| FileError::new(&path, error))?;
    let digest = Digest(*blake3::hash(&input).as_bytes());
    client.put_files(&[(digest, path)]).await?;
    until(|| demo.is_scan_due.get()).await;

    let submitted = demo.clock.now();
    demo.evidence.borrow_mut().scan.submitted = TASKS as u64;
    let ranges = client.submit(&template(digest), (0..TASKS).map(body).collect()).await?;
    let first_task = ranges.first().map_or(0, |(first, _)| first.0);
    let mut watch = OutcomeWatch::of(client, ranges);
    while let Some(outcomes) = watch.next_outcomes().await? {
        for outcome in &outcomes {
            let start = record_number((outcome.task.0 - first_task) as usize) * RECORD_BYTES;
            let scan = &mut demo.evidence.borrow_mut().scan;
            match demo.clock.read_outcome(outcome, submitted) {
                Ok((task, result)) if result.stdout.tail[..] == input[start..][..RECORD_BYTES] => {
                    scan.tasks.push(task);
                }
                Ok(_) => scan.failures.push(format!("{} read a wrong record", outcome.task)),
                Err(reason) => scan.failures.push(format!("{} failed: {reason}", outcome.task)),
            }
        }
        let tasks: Vec<_> = outcomes.iter().map(|outcome| outcome.task).collect();
        client.mark_delivered(&tasks).await?;
    }
    // Ask at the very end, so that a transfer at any time counts.
    until(|| demo.is_script_over.get()).await;
    record_status(demo, &client.status().await?, digest);
    Ok(())
}

fn record_status(demo: &Demo<'_>, status: &StatusReply, input: Digest) {
    let mut evidence = demo.evidence.borrow_mut();
    evidence.scan.counts = *status.tasks;
    evidence.input = SITES.map(|name| {
        let site = status.sites.iter().find(|site| site.peer.site == name)?;
        site.cache.busiest.iter().find(|file| file.digest == input).cloned()
    });
}

fn template(input: Digest) -> Template {
    let file = FileRef { digest: input, bytes: INPUT_BYTES as u64 };
    Template {
        command: Command::Exec(body(0).argv),
        inputs: vec![InputFile { name: sandbox_path(INPUT_NAME), file, kind: InputKind::Data }],
        resources: Resources::cores(1),
        category: "record".to_owned(),
        ..Template::default()
    }
}

fn body(task: usize) -> TaskBody {
    let command =
        format!("dd if={INPUT_NAME} bs={RECORD_BYTES} skip={} count=1", record_number(task));
    let command = padded(command.split(' ').map(str::to_owned).collect());
    TaskBody { argv: to_argv(&command), ..TaskBody::default() }
}

/// Returns the record that a task reads. The tasks are spread over the whole input.
fn record_number(task: usize) -> usize {
    task * (INPUT_BYTES / RECORD_BYTES / TASKS)
}

/// The number of tasks. They last until shortly before the script ends.
pub const TASKS: usize = 300;

pub const INPUT_BYTES: usize = 10_000_000;
const INPUT_NAME: &str = "database.bin";
const RECORD_BYTES: usize = 16;
