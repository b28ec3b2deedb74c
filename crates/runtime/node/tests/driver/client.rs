//! Tests the `Client` that user commands use, including across master restarts.
//!
//! The master runs the scripted state machine from `toy`, so each test checks the master's incoming
//! frames and supplies its replies.

use std::fs;
use std::time::Duration;

use muster_proto::limits::BATCH_MAX;
use muster_proto::outcome::{Failure, Outcome, OutcomeKind};
use muster_proto::task::{Argv, Command, FileRef, Policy, TaskBody, Template};
use muster_proto::wire::{
    Cancelled, Delivered, ExplainReply, ExplainSubject, Frame, Outcomes, StatusReply, Submit,
    SubmitRefusal, Submitted,
};
use muster_proto::{LinkId, RelPath, Resources, Role, TaskId};
use muster_session::{Client, ClientError, ClientOptions, DownloadTarget, OutcomeStream, ShareDir};
use muster_transport::endpoint::DialError;

use super::toy::{Node, NodeOptions, World, digest_of, free_address, pattern, store_bytes};

#[tokio::test]
async fn large_submit_is_split_into_ordered_frames() {
    let world = World::new();
    let mut master = world.master();
    let client = connect(&world, &master).await;
    let (link, ..) = master.expect_link_up().await;
    let shared_template = template();
    let tasks: Vec<TaskBody> = (0..BATCH_MAX + 1).map(task).collect();
    let serve = async {
        let mut received = Vec::new();
        for sequence in 1..=2 {
            let submit = expect_submit(&mut master, link).await;
            assert_eq!(submit.sequence, sequence);
            let first = TaskId(1 + received.len() as u64);
            let count = submit.tasks.len() as u32;
            received.extend(submit.tasks);
            reply_to_submit(&master, link, sequence, Ok((first, count))).await;
        }
        received
    };
    let (ranges, received) = tokio::join!(client.submit(&shared_template, tasks.clone()), serve);
    assert_eq!(
        ranges.expect("the submit is accepted"),
        [(TaskId(1), TaskId(BATCH_MAX as u64 + 1))]
    );
    assert_eq!(received, tasks);

    let serve = async {
        let submit = expect_submit(&mut master, link).await;
        reply_to_submit(&master, link, submit.sequence, Err(SubmitRefusal::NoSpace)).await;
    };
    let (result, ()) = tokio::join!(client.submit(&shared_template, vec![task(1)]), serve);
    assert!(matches!(result, Err(ClientError::SubmitRefused(SubmitRefusal::NoSpace))));

    let mut oversized_template = template();
    oversized_template.environment =
        vec![("X".into(), "x".repeat(muster_proto::limits::TASK_BYTES_MAX))];
    let result = client.submit(&oversized_template, vec![task(1)]).await;
    assert!(matches!(result, Err(ClientError::TooLarge { .. })));
}

#[tokio::test]
async fn interrupted_submit_is_resent_with_the_same_sequence() {
    let world = World::new();
    let mut master = world.master();
    let client = connect(&world, &master).await;
    let (link, ..) = master.expect_link_up().await;
    let shared_template = template();
    let crash = async {
        let original = expect_submit(&mut master, link).await;
        let mut master = restart(&world, master).await;
        let (link, ..) = master.expect_link_up().await;
        let resent = expect_submit(&mut master, link).await;
        assert_eq!(original, resent);
        reply_to_submit(&master, link, resent.sequence, Ok((TaskId(5), 1))).await;
        master
    };
    let (ranges, _master) = tokio::join!(client.submit(&shared_template, vec![task(1)]), crash);
    assert_eq!(ranges.expect("the submit is accepted"), [(TaskId(5), TaskId(5))]);
}

#[tokio::test]
async fn outcome_is_delivered_once_across_master_restarts() {
    let world = World::new();
    let mut master = world.master();
    let client = connect(&world, &master).await;
    let (link, ..) = master.expect_link_up().await;
    let all = vec![(TaskId(1), TaskId(3))];
    let mut outcome_stream = client.watch(all.clone()).await.expect("a watch");
    expect_watch(&mut master, link, &all).await;
    // Tasks 1 and 2 have ended, and one task is unfinished.
    send_outcomes(&master, link, &[1, 2], 1).await;
    assert_eq!(next_outcomes(&mut outcome_stream).await, ([1, 2].to_vec(), 1));
    client.mark_delivered(&[TaskId(1)]).await.expect("the acknowledgement is sent");
    assert_eq!(expect_delivered(&mut master, link).await, [TaskId(1)]);

    // The master lost the acknowledgement of task 1, and sends all outcomes again. The client
    // passes on only task 3, because it has already passed on tasks 1 and 2.
    let mut master = restart(&world, master).await;
    let (link, ..) = master.expect_link_up().await;
    expect_watch(&mut master, link, &all).await;
    send_outcomes(&master, link, &[1, 2, 3], 0).await;
    assert_eq!(next_outcomes(&mut outcome_stream).await, ([3].to_vec(), 0));
    assert_eq!(
        expect_delivered(&mut master, link).await,
        [TaskId(1)],
        "the client acknowledges task 1 again"
    );

    let new_stream = client.watch(vec![]).await.expect("a watch");
    expect_watch(&mut master, link, &[]).await;
    assert!(
        matches!(outcome_stream.next().await, Ok(None)),
        "a new watch ends the previous outcome stream"
    );
    drop(new_stream);
}

#[tokio::test]
async fn concurrent_requests_get_their_replies() {
    let world = World::new();
    let mut master = world.master();
    let client = connect(&world, &master).await;
    let (link, ..) = master.expect_link_up().await;
    let serve = async {
        for _ in 0..3 {
            let reply: Frame = match master.expect_frame(link).await {
                Frame::CancelTasks(cancel) => {
                    Cancelled { count: cancel.ranges.len() as u64 }.into()
                }
                Frame::Status(_) => StatusReply { epoch: 7, ..StatusReply::default() }.into(),
                Frame::Explain(explain) => ExplainReply {
                    lines: vec![muster_proto::reason::Sentence::Text(format!(
                        "{:?}",
                        explain.subject
                    ))],
                }
                .into(),
                other => panic!("expected a request, got {other:?}"),
            };
            master.sends(link, reply).await;
        }
    };
    let ranges = vec![(TaskId(1), TaskId(1)), (TaskId(5), TaskId(9))];
    let (cancelled, status, history, ()) = tokio::join!(
        client.cancel(ranges),
        client.status(),
        client.explain(ExplainSubject::Task(TaskId(4))),
        serve
    );
    // The scripted master replies with the number of ranges, not the number of tasks.
    assert_eq!(cancelled.expect("an answer"), 2);
    assert_eq!(status.expect("an answer").epoch, 7);
    assert_eq!(history.expect("an answer"), ["Task(TaskId(4))"]);
    client.mark_delivered(&[TaskId(1)]).await.expect("the acknowledgement is sent");
    client.close().await;
    assert_eq!(
        expect_delivered(&mut master, link).await,
        [TaskId(1)],
        "the client sends queued frames before closing"
    );
    master.expect_link_down(link).await;
}

#[tokio::test]
async fn files_are_uploaded_and_downloaded() {
    let world = World::new();
    let master = world.master();
    let outputs: Vec<Vec<u8>> =
        (0..300).map(|n| pattern(n, n * 1_000)).chain([pattern(9, 5 << 20)]).collect();
    let targets: Vec<DownloadTarget> =
        (0..).zip(&outputs).map(|(n, bytes)| target(&master, n, bytes)).collect();
    let client = connect(&world, &master).await;
    let dir = world.dir.path().join("user");
    fs::create_dir_all(&dir).expect("a directory");
    let mut files = Vec::new();
    for (seed, length) in [(1, 0), (2, 10), (3, 1 << 20), (4, 3 << 20), (5, 700_000)] {
        let path = dir.join(format!("in-{seed}"));
        fs::write(&path, pattern(seed, length)).expect("written");
        files.push((digest_of(&pattern(seed, length)), path));
    }
    client.put_files(&files).await.expect("sent");
    for (digest, _) in &files {
        assert!(master.store.verify(*digest).expect("the file is stored"));
    }

    let changed = dir.join("changed");
    fs::write(&changed, "what it is now").expect("written");
    let wrong = [(digest_of(b"what it was then"), changed.clone())];
    let result = client.put_files(&wrong).await;
    assert!(matches!(result, Err(ClientError::InputChanged { path }) if path == changed));
    assert_eq!(master.store.contains(wrong[0].0), None);

    // Restart the master first, so that the download has to reconnect.
    let _master = restart(&world, master).await;
    client.get_files(&dir, &targets).await.expect("the download succeeds");
    for (target, bytes) in targets.iter().zip(&outputs) {
        assert!(
            fs::read(dir.join(target.name.as_str())).expect("a file") == *bytes,
            "{}",
            target.name
        );
    }

    let absent = DownloadTarget {
        name: RelPath::new("absent").expect("a name"),
        file: FileRef { digest: digest_of(b"absent"), bytes: 6 },
        executable: false,
    };
    let result = client.get_files(&dir, &[absent]).await;
    assert!(matches!(result, Err(ClientError::ContentMissing { .. })));
    assert!(!dir.join("absent").exists());
}

#[tokio::test]
async fn connecting_to_a_non_master_fails_immediately() {
    let world = World::new();
    let options = NodeOptions { listens_at: Some(free_address()), ..NodeOptions::default() };
    let foreman = world.node(Role::Foreman, "f", options);
    let result = Client::connect(client_options(&world, &foreman)).await;
    let Err(ClientError::Unreachable { source, .. }) = result else {
        panic!("{result:?}");
    };
    assert!(matches!(*source, DialError::Denied { .. }), "{source}");
}

/// Stores `bytes` at the master, and returns a download target for them.
fn target(master: &Node, n: usize, bytes: &[u8]) -> DownloadTarget {
    let digest = store_bytes(&master.store, bytes);
    DownloadTarget {
        name: RelPath::new(&format!("results/{}/{n}", n % 7)).expect("a name"),
        file: FileRef { digest, bytes: bytes.len() as u64 },
        executable: n.is_multiple_of(2),
    }
}

fn client_options(world: &World, node: &Node) -> ClientOptions {
    ClientOptions {
        durability: muster_store::Durability::Synced,
        relocation: muster_session::Relocation::None,
        role: Role::Master,
        project: None,
        address: node.address.expect("the node has an address"),
        credentials: world.credentials(Role::User, "u"),
        reconnect_timeout: Duration::from_secs(60),
        share_dir: ShareDir::PerUser,
    }
}

async fn connect(world: &World, master: &Node) -> Client {
    let connected = Client::connect(client_options(world, master)).await;
    connected.expect("a client")
}

/// Stops `master`, and restarts it at the same address with the same store.
async fn restart(world: &World, master: Node) -> Node {
    let address = master.address;
    master.stop().await;
    let options = NodeOptions { listens_at: address, ..NodeOptions::default() };
    world.node(Role::Master, "m", options)
}

async fn expect_submit(master: &mut Node, link: LinkId) -> Submit {
    match master.expect_frame(link).await {
        Frame::Submit(submit) => submit,
        other => panic!("expected Submit, got {other:?}"),
    }
}

async fn expect_watch(master: &mut Node, link: LinkId, ranges: &[(TaskId, TaskId)]) {
    match master.expect_frame(link).await {
        Frame::Watch(watch) => assert_eq!(watch.ranges, ranges),
        other => panic!("expected Watch, got {other:?}"),
    }
}

async fn expect_delivered(master: &mut Node, link: LinkId) -> Vec<TaskId> {
    match master.expect_frame(link).await {
        Frame::Delivered(Delivered { tasks }) => tasks,
        other => panic!("expected Delivered, got {other:?}"),
    }
}

async fn reply_to_submit(
    master: &Node,
    link: LinkId,
    sequence: u64,
    result: Result<(TaskId, u32), SubmitRefusal>,
) {
    let submitted = Submitted { sequence, result };
    master.sends(link, submitted.into()).await;
}

async fn send_outcomes(master: &Node, link: LinkId, tasks: &[u64], open: u64) {
    let outcome = |task: &u64| Outcome {
        task: TaskId(*task),
        kind: OutcomeKind::GivenUp(Failure::LostTooOften),
        attempts: 1,
        site: std::sync::Arc::default(),
        output_dir: None,
        mixed_input: None,
    };
    let outcomes = tasks.iter().map(outcome).collect();
    master.sends(link, Outcomes { outcomes, open }.into()).await;
}

/// Returns the task ids in the next batch of outcomes, and the number of unfinished tasks.
async fn next_outcomes(outcome_stream: &mut OutcomeStream) -> (Vec<u64>, u64) {
    let outcomes = outcome_stream
        .next()
        .await
        .expect("the master is reachable")
        .expect("the outcome stream is still open");
    let tasks = outcomes.outcomes.iter().map(|outcome| outcome.task.0);
    (tasks.collect(), outcomes.open)
}

/// Returns the settings that all tasks of a submission share.
fn template() -> Template {
    Template {
        command: Command::Noop,
        environment: Vec::new(),
        inputs: Vec::new(),
        outputs: Vec::new(),
        resources: Resources::default(),
        policy: Policy::default(),
        category: "toys".into(),
        ..Template::default()
    }
}

fn task(number: usize) -> TaskBody {
    TaskBody {
        argv: Argv::new(&["task", &number.to_string()]).expect("valid arguments"),
        ..TaskBody::default()
    }
}
