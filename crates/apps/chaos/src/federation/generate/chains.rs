//! Generates chains of tasks for chaos tests. Each task of a chain, called a *step*, depends on the
//! previous one.
//!
//! Chains test leasing ahead (F8 in `docs/reference/guarantees.md`).

use std::sync::Arc;

use muster_proto::allocation::AllocationMode;
use muster_proto::rng::Rng;
use muster_proto::task::{Algorithm, Dependency, DependencyKind, Template};
use muster_proto::{Span, TaskId};

use super::TopologyBuilder;
use super::submits::{
    EarlierSubmit, SubmitContext, draw_body, draw_output_dependency, draw_template, work_max,
};
use crate::checkers::Feature;
use crate::federation::focus::template_favours;
use muster_sim::user::UserAction;

impl TopologyBuilder {
    /// Generates several parallel chains. Step `n` of all chains forms one submit. Some tasks also
    /// depend on another chain.
    pub(super) fn draw_chains(
        &mut self,
        rng: &mut Rng,
        context: &mut SubmitContext,
    ) -> Vec<UserAction> {
        let typical_run_us = *rng.pick(&[20_000, 500_000, 4_000_000, 20_000_000, 60_000_000]);
        let chain_count = rng.between(1, 4);
        let step_count = *rng.pick(&[2, 3, 5, 8]);
        let step_count = if typical_run_us < 1_000_000 { 5 * step_count } else { step_count };
        let failure_permille = *rng.pick(&[0, 0, 0, 50]);
        let mut template = self.draw_steered_template(rng, context, typical_run_us);
        let mut submits = Vec::new();
        for step in 0..step_count {
            if rng.permille(200) {
                template = self.draw_steered_template(rng, context, typical_run_us);
            }
            let mut tasks = Vec::new();
            for chain in 0..chain_count {
                self.tasks_generated += 1;
                let run_time_us =
                    rng.between(typical_run_us / 10, typical_run_us - typical_run_us / 10);
                let mut task = self.draw_steered_program(rng, &template, run_time_us);
                task.failure_permille = failure_permille;
                if rng.permille(self.focus.prefer(&[Feature::LeaseAhead], 300, 900)) {
                    task.make_reliable();
                }
                self.total_work += work_max(&template, &task);
                self.longest_run = self.longest_run.max(Span(run_time_us));
                let previous_step = context.earlier.last().filter(|_| step > 0);
                let dependencies = previous_step
                    .map(|previous| draw_step_dependencies(rng, &template, previous, chain));
                tasks.push(draw_body(rng, &template, &task, dependencies.unwrap_or_default()));
            }
            context.add_submit(&template, chain_count);
            submits.push(UserAction::Submit(Arc::new(template.clone()), tasks));
            // The checkers count running and starting tasks by the template's category name. Two
            // submits with the same template would be counted together, so draw a new template if
            // this one limits concurrency or start rate.
            if template.running_max.is_some() || template.start_interval.is_some() {
                template = self.draw_steered_template(rng, context, typical_run_us);
            }
        }
        submits
    }

    /// Draws a template. The draw is steered.
    fn draw_steered_template(
        &self,
        rng: &mut Rng,
        context: &SubmitContext,
        typical_run_us: u64,
    ) -> Template {
        self.focus.redraw(template_favours, || {
            draw_step_template(rng, context, self.tasks_generated, typical_run_us)
        })
    }
}

/// Draws the template of a step. Most templates avoid the settings that prevent leasing ahead.
fn draw_step_template(
    rng: &mut Rng,
    context: &SubmitContext,
    submit_number: u64,
    typical_run_us: u64,
) -> Template {
    let mut template = draw_template(rng, context, submit_number, typical_run_us);
    if rng.permille(900) {
        while template.in_place.is_some() {
            template = draw_template(rng, context, submit_number, typical_run_us);
        }
        (template.running_max, template.start_interval) = (None, None);
        (template.streams, template.side_effects) = (Vec::new(), false);
        template.allocation = AllocationMode::Fixed;
        if template.policy.algorithm == Algorithm::PreferredHosts {
            template.policy.algorithm = Algorithm::FirstCome;
        }
    }
    template
}

/// Generates the dependencies of a task in `chain`. The task always depends on the same chain's
/// task in `previous_step`, and sometimes on other tasks of that step.
fn draw_step_dependencies(
    rng: &mut Rng,
    template: &Template,
    previous_step: &EarlierSubmit,
    chain: u64,
) -> Vec<Dependency> {
    let predecessor = previous_step.first + chain;
    let extra_predecessor =
        rng.permille(150).then(|| rng.between(previous_step.first, previous_step.last));
    let to_dependency = |(dependency_index, task)| {
        let output_dependency =
            draw_output_dependency(rng, template, previous_step, dependency_index);
        // If the task reads no output of its extra predecessor, it waits for a range of tasks
        // instead: from that predecessor to the last task of the previous step.
        let last = if output_dependency.is_none() && dependency_index > 0 {
            previous_step.last
        } else {
            task
        };
        Dependency {
            first: TaskId(task),
            last: TaskId(last),
            kind: output_dependency.unwrap_or(DependencyKind::Succeeded),
        }
    };
    (0..).zip([predecessor].into_iter().chain(extra_predecessor)).map(to_dependency).collect()
}
