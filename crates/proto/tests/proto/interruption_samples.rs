//! Sample frames for the golden-file tests. They cover checkpoints and inputs from predecessors.

use std::sync::Arc;

use muster_proto::features::FeaturedWorker;
use muster_proto::outcome::{
    AttemptEnd, AttemptReport, Failure, Interruption, MixedInput, Outcome, OutcomeKind,
};
use muster_proto::task::{
    Checkpoint, Dependency, DependencyKind, MadeInput, ReturnWhen, TaskBody, TaskProgress, Template,
};
use muster_proto::wire::{
    Assign, Assigned, Frame, HeldAttempt, Inventory, Offer, Outcomes, Reports, Submit,
};
use muster_proto::{AttemptId, AttemptNo, Epoch, MasterId, Resources, Span, TaskId, TemplateId};

use crate::samples::{body, path, run_result};

const MASTER: MasterId = MasterId(9);
const ATTEMPT_NO: AttemptNo = AttemptNo { epoch: Epoch(2), n: 300 };

/// Returns frames that together use every field for checkpoints and predecessors' outputs.
pub fn samples() -> Vec<Frame> {
    let shape = Resources::cores(16);
    let featured = vec![FeaturedWorker {
        features: ["matlab".to_owned()].into(),
        shape,
        counted: muster_proto::counted::Counted::NONE,
    }];
    let offer = Offer {
        host: "node07".to_owned(),
        shapes: vec![(shape, 1)],
        processor_level: 0,
        featured,
        sites: Vec::new(),
        protection: Vec::new(),
        counted: Vec::new(),
        is_disk_full: false,
        is_stalled: false,
        search_paths: 0,
        reserve: None,
        holds_results: false,
    };
    let held_attempt = HeldAttempt {
        basis: muster_proto::task::Basis(0x1234_5678_9abc),
        attempt: AttemptId::new(MASTER, TaskId(300), ATTEMPT_NO),
        resources: shape,
        run_time: Span::secs(3_600),
    };
    let inventory =
        Inventory { held: vec![held_attempt], last: true, settled: true, ..Default::default() };
    vec![
        offer.into(),
        inventory.into(),
        dependent_submit().into(),
        assignment().into(),
        reports().into(),
        outcomes().into(),
    ]
}

fn template() -> Arc<Template> {
    let mut outputs = body().outputs.to_vec();
    outputs.iter_mut().for_each(|output| output.when = ReturnWhen::Checkpoint);
    Arc::new(Template {
        outputs,
        checkpoint: true,
        checkpoint_interval: Some(Span::secs(3_600)),
        ..Template::default()
    })
}

fn dependency(kind: DependencyKind) -> Dependency {
    Dependency { first: TaskId(7), last: TaskId(7), kind }
}

fn checkpoint() -> Checkpoint {
    let file = body().inputs.first().cloned();
    Checkpoint {
        has_lost_output: false,
        files: body().inputs.to_vec(),
        withheld: 0,
        layout: file.clone(),
        stdout: file.clone(),
        stderr: file,
        run_time: Span::secs(300),
        charged_time: Span::secs(60),
        empty_stops: 2,
        is_final: false,
    }
}

fn dependent_submit() -> Submit {
    let renamed_output = dependency(DependencyKind::of_output(path("r"), path("r1")));
    Submit {
        template: template(),
        tasks: vec![TaskBody { dependencies: [renamed_output].into(), ..body() }],
        ..Submit::default()
    }
}

fn assignment() -> Assign {
    let predecessor_output = MadeInput {
        merge: None,
        producer: TaskId(7),
        output: path("r"),
        name: path("r1"),
        files: body().inputs.to_vec(),
        pack: body().inputs.first().cloned(),
    };
    let progress = TaskProgress {
        is_counted: false,
        reports_start: false,
        is_awaited: true,
        moves: 0,
        lease_ahead: Some(muster_proto::task::LeaseAhead {
            attempt_no: muster_proto::AttemptNo { epoch: muster_proto::Epoch(2), n: 1 },
            awaited: vec![TaskId(4)],
            basis: muster_proto::task::Basis(0x1234_5678_9abc),
        }),
        met: vec![dependency(DependencyKind::Ended)],
        made_inputs: vec![predecessor_output],
        checkpoint: Some(checkpoint()),
        failures: 3,
        last_failure: Some(ATTEMPT_NO),
        recomputes: Some(TaskId(5)),
    };
    let task = Assigned {
        task: TaskId(300),
        attempt_no: ATTEMPT_NO,
        template: TemplateId(1),
        body: TaskBody { progress: Some(Box::new(progress)), ..body() },
    };
    Assign {
        scarce: Vec::new(),
        usage_elsewhere: Vec::new(),
        master: MASTER,
        epoch: Epoch(2),
        templates: vec![(TemplateId(1), template())],
        tasks: vec![task],
    }
}

fn reports() -> Reports {
    let reports = [Some(checkpoint()), None].map(|checkpoint| {
        let mut result = run_result(Err(Failure::Cancelled));
        Arc::make_mut(&mut result).interruption = Some(Box::new(Interruption { checkpoint }));
        AttemptReport { task: TaskId(300), attempt_no: ATTEMPT_NO, end: AttemptEnd::Ran(result) }
    });
    Reports { master: MASTER, reports: reports.into() }
}

fn outcomes() -> Outcomes {
    let failures =
        [Failure::NoCheckpoint(path("state")), Failure::OutputGone(TaskId(7), path("r"))];
    let outcomes = failures.map(|failure| Outcome {
        task: TaskId(300),
        kind: OutcomeKind::GivenUp(failure),
        attempts: 6,
        site: "campus".into(),
        output_dir: None,
        mixed_input: Some(Box::new(MixedInput { producer: TaskId(7), earlier_reader: TaskId(8) })),
    });
    Outcomes { outcomes: outcomes.into(), open: 0 }
}
