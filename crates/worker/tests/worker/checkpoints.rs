//! Tests that a checkpointing attempt saves its state when its worker shuts down (guarantee W1), or
//! when it is vacated (guarantee M13).

use muster_proto::Span;
use muster_proto::machine::Input;
use muster_proto::outcome::{AttemptEnd, Failure, Interruption, Loss, RunResult};
use muster_proto::task::{Checkpoint, EXIT_CODE_RESTART, Template};
use muster_proto::wire::Vacate;

use crate::harness::{Harness, MASTER, first, summarize_reports, template};

#[test]
fn w1_draining_worker_stops_checkpointing_executions_and_kills_the_others() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &checkpointing_template(), &[first(1)]);
    harness.assign(link, &template(1, &[]), &[first(2)]);
    let executions = harness.take_started();

    // Shut the worker down. An execution that is stopped, instead of killed, gets time to save its
    // state.
    harness.input(Input::Drain);
    harness.tick();

    assert_eq!((harness.stopped, harness.killed), (vec![executions[0].0], vec![executions[1].0]));
    assert_eq!(harness.worker.longest_grace_time(), Span::secs(120));
}

#[test]
fn m13_vacated_execution_is_lost_unless_it_saved_a_checkpoint() {
    for checkpoint in [Some(Checkpoint::default()), None] {
        let (mut harness, link) = Harness::linked();
        harness.assign(link, &checkpointing_template(), &[first(1)]);
        let (execution, _) = harness.take_started()[0];
        harness.receive(link, Vacate { master: MASTER, attempts: vec![first(1)] });
        let has_saved = checkpoint.is_some();
        let mut run_result =
            RunResult::without_run(String::new(), Err(Failure::Exit(EXIT_CODE_RESTART)));
        run_result.interruption = Some(Box::new(Interruption { checkpoint }));

        harness.end_execution(execution, AttemptEnd::Ran(run_result.into()));

        // The expected reports, as (finished attempts, lost attempts). An execution that saved a
        // checkpoint is reported as `Cancelled`, because the stop may have caused its exit status.
        let expected = if has_saved {
            (vec![(first(1), Err(Failure::Cancelled))], vec![])
        } else {
            (vec![], vec![(first(1), Loss::Evicted)])
        };
        assert_eq!(summarize_reports(&harness.take_frames(link)), expected);
    }
}

fn checkpointing_template() -> Template {
    Template { checkpoint: true, grace: Some(Span::secs(120)), ..template(1, &[]) }
}
