//! Generates chains of tasks that sites can run without waiting for their master (F8).

use std::sync::Arc;

use muster_proto::allocation::AllocationMode;
use muster_proto::rng::Rng;
use muster_proto::task::{Algorithm, Dependency, DependencyKind, Template};
use muster_proto::{Span, TaskId};

use super::TopologyBuilder;
use super::submits::{
    EarlierSubmit, SubmitContext, draw_body, draw_dependency_kind, draw_template, work_max,
};
use crate::chaos::focus::template_favours;
use crate::checkers::Feature;
use crate::user::UserAction;

impl TopologyBuilder {
    /// Draws the submits of some chains, one for each step. Some steps join two chains.
    pub(super) fn draw_chains(
        &mut self,
        rng: &mut Rng,
        context: &mut SubmitContext,
    ) -> Vec<UserAction> {
        let slow = *rng.pick(&[20_000, 500_000, 4_000_000, 20_000_000, 60_000_000]);
        let (chains, steps) = (rng.between(1, 4), *rng.pick(&[2, 3, 5, 8]));
        let steps = if slow < 1_000_000 { 5 * steps } else { steps };
        let failure_permille = *rng.pick(&[0, 0, 0, 50]);
        let mut template = self.draw_steered_step(rng, context, slow);
        let mut submits = Vec::new();
        for step in 0..steps {
            if rng.permille(200) {
                template = self.draw_steered_step(rng, context, slow);
            }
            let mut tasks = Vec::new();
            for chain in 0..chains {
                self.tasks_made += 1;
                let run_time_us = rng.between(slow / 10, slow - slow / 10);
                let mut task = self.draw_steered_program(rng, &template, run_time_us);
                task.failure_permille = failure_permille;
                if rng.permille(self.focus.prefer(&[Feature::LeaseAhead], 300, 900)) {
                    task.make_reliable();
                }
                self.total_work += work_max(&template, &task);
                self.longest_run = self.longest_run.max(Span(run_time_us));
                let before = context.earlier.last().filter(|_| step > 0);
                let dependencies =
                    before.map(|previous| draw_links(rng, &template, previous, chain));
                tasks.push(draw_body(
                    rng,
                    &template,
                    &task,
                    dependencies.unwrap_or_default(),
                ));
            }
            context.add_submit(&template, chains);
            submits.push(UserAction::Submit(Arc::new(template.clone()), tasks));
            // The checkers count the limits of each submit by its category.
            if template.running_max.is_some() || template.start_interval.is_some() {
                template = self.draw_steered_step(rng, context, slow);
            }
        }
        submits
    }

    fn draw_steered_step(&self, rng: &mut Rng, context: &SubmitContext, slow: u64) -> Template {
        self.focus.redraw(template_favours, || {
            draw_step(rng, context, self.tasks_made, slow)
        })
    }
}

/// Draws the template of a step. Most templates avoid the settings that prevent leasing ahead.
fn draw_step(rng: &mut Rng, context: &SubmitContext, number: u64, slow: u64) -> Template {
    let mut template = draw_template(rng, context, number, slow);
    if rng.permille(900) {
        while template.in_place.is_some() {
            template = draw_template(rng, context, number, slow);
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

/// Draws the dependencies of a chain's step on the previous step, `before`.
fn draw_links(
    rng: &mut Rng,
    template: &Template,
    before: &EarlierSubmit,
    chain: u64,
) -> Vec<Dependency> {
    let own = before.first + chain;
    let other = rng
        .permille(150)
        .then(|| rng.between(before.first, before.last));
    let link = |(n, task)| {
        let kind = draw_dependency_kind(rng, template, before, n);
        let last = if kind.is_none() && n > 0 {
            before.last
        } else {
            task
        };
        Dependency {
            first: TaskId(task),
            last: TaskId(last),
            kind: kind.unwrap_or(DependencyKind::Succeeded),
        }
    };
    (0..)
        .zip([own].into_iter().chain(other))
        .map(link)
        .collect()
}
