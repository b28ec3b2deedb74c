//! Sample activity reports and monitoring queries, for the golden-file tests.

use muster_proto::logs::load_history::LoadSample;
use muster_proto::phase::{Phase, PhaseCounts};
use muster_proto::reason::Sentence;
use muster_proto::wire::{
    ActiveTask, Activity, ActivitySummary, Answer, EventLines, Frame, FrameKind, Inspect,
    InspectReply, Load, LogPosition, Overview, Question, SiteActivity, StatusReply, SubmitProgress,
    WaitingQueue, WorkerActivity, WorkerInfo, WorkerKey, WorkerPage, WorkerTask,
};
use muster_proto::{MasterId, Resources, Span, TaskId, TaskKey};

const RANGE: (TaskId, TaskId) = (TaskId(1), TaskId(300));
const POSITION: LogPosition = LogPosition { offset: 300, line_bytes: 7, line_hash: 1 << 40 };
const PHASES: PhaseCounts = PhaseCounts {
    waiting: 1,
    queued: 2,
    staging: 3,
    running: 4,
    unreachable: 5,
    done: 6,
    failed: 7,
    cancelled: 8,
    forgotten: 9,
};

/// Returns the samples for `kind`.
pub fn of(kind: FrameKind) -> Vec<Frame> {
    let worker = WorkerActivity {
        unoffered_cores: 0,
        costs: Vec::new(),
        stalled_disks: Vec::new(),
        copies_bytes: 0,
        release: String::new(),
        used: Resources::cores(4),
        tasks: vec![ActiveTask {
            key: TaskKey { master: MasterId(2), task: TaskId(300) },
            run_time: Some(Span::secs(2)),
            cores_milli: 4_000,
        }],
        batch_job: "4711".to_owned(),
    };
    let questions = [
        Question::Overview,
        Question::Workers { master: Some(MasterId(2)), after: Some(key()) },
        Question::Tasks(RANGE, Phase::Failed),
        Question::TasksQueuedWith(RANGE, TaskId(5)),
        Question::Failures,
        Question::History(1 << 40),
        Question::Events(POSITION),
    ];
    let activities = [Activity::Worker(worker), Activity::Sites(vec![site()])];
    (activities.into_iter().map(Frame::from))
        .chain(questions.map(|question| Inspect { ask: 3, question }.into()))
        .chain(answers().map(|answer| InspectReply { ask: 3, answer }.into()))
        .filter(|frame| frame.kind() == kind)
        .collect()
}

fn answers() -> [Answer; 7] {
    let overview = Overview {
        at_ms: 1 << 40,
        status: StatusReply {
            activity: Some(Box::new(ActivitySummary { phases: PHASES, sites: vec![site()] })),
            ..StatusReply::default()
        },
        submits: vec![SubmitProgress {
            person: "ada".to_owned(),
            at_ms: 1 << 39,
            ranges: vec![RANGE],
            open: 1,
            done: 2,
            failed: 3,
            retried: 4,
            cancelled: 5,
        }],
        queues: vec![WaitingQueue {
            tasks: 2,
            last: TaskId(9),
            reason: Sentence::cut_text("t8 waits"),
            is_blocked: true,
        }],
    };
    let page = WorkerPage {
        workers: vec![WorkerInfo {
            key: key(),
            host: "node7".to_owned(),
            batch_job: "4711".to_owned(),
            shape: Resources::cores(8),
            used: Resources::cores(4),
            time_left: Some(Span::secs(60)),
            tasks: vec![WorkerTask { task: TaskId(300), run_time: None }],
            other_tasks: 2,
            is_draining: true,
            ..WorkerInfo::default()
        }],
        is_cut: true,
        tasks_at_sites: vec![(TaskId(4), Phase::Staging)],
        notes: vec![Sentence::cut_text("no answer")],
    };
    let sample = LoadSample {
        at_ms: 1 << 40,
        span_ms: 1_000,
        phases: PHASES,
        run_ms: [("campus".to_owned(), 4_000)].into(),
    };
    [
        Answer::Unavailable,
        Answer::Overview(Box::new(overview)),
        Answer::Workers(Box::new(page)),
        Answer::Tasks(vec!["{}".to_owned()]),
        Answer::Failures(vec![(3, "{}".to_owned())]),
        Answer::History(vec![sample]),
        Answer::Events(EventLines {
            text: "{}\n".to_owned(),
            end: POSITION,
            is_restart: true,
            is_last: false,
        }),
    ]
}

fn key() -> WorkerKey {
    let [site, name, foreman] = ["campus", "w1", "head"].map(str::to_owned);
    WorkerKey { site, name, foreman }
}

fn site() -> SiteActivity {
    SiteActivity {
        site: "lab".to_owned(),
        parent_site: "campus".to_owned(),
        workers: 2,
        cores_milli: 16_000,
        used_cores_milli: 5_000,
        gpus_milli: 0,
        used_gpus_milli: 0,
        loads: vec![(
            MasterId(2),
            Load { running: 1, cores_milli: 4_000, staging: 2, unreachable: 3 },
        )],
        paused_pools: vec!["gpu".to_owned()],
        is_silent: true,
    }
}
