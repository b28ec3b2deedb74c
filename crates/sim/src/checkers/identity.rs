//! Checks that each attempt has the command, environment and settings that were submitted for its
//! task, and that no master reuses a template number for a different template (M11).

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::features::PROCESSOR;
use muster_proto::task::Template;
use muster_proto::wire::{Assign, Frame};
use muster_proto::{MasterId, TemplateId};

use crate::actor::{Observation, SimulatedRun};
use crate::chaos_task::{ChaosTask, SEATS};
use crate::checkers::task_book::SentTask;
use crate::checkers::{Facts, Findings};

/// The template that each template number has referred to.
#[derive(Debug, Default)]
pub struct IdentityChecker {
    templates: BTreeMap<(MasterId, TemplateId), Arc<Template>>,
}

impl IdentityChecker {
    pub(super) fn observe(
        &mut self,
        facts: Facts<'_>,
        observation: &Observation<'_>,
        findings: &mut Findings<'_>,
    ) {
        match observation {
            Observation::FrameSent {
                frame: Frame::Assign(assign),
                ..
            } => self.check_numbers(assign, findings),
            Observation::RunStarted { actor, run } => {
                let attempt = run.attempt;
                // `ledger` checks that this `task_uid` belongs to the task.
                let mut sent = facts
                    .book
                    .descriptions(ChaosTask::from_argv(&run.argv).task_uid);
                if !sent.any(|task| is_as_sent(task, run)) {
                    findings.add(
                        "submitted",
                        format!("{attempt} does not run as it was submitted"),
                        vec![attempt.key],
                    );
                }
                if let Some(feature) = run
                    .template
                    .features
                    .iter()
                    .find(|feature| !facts.actors.features[actor].contains(*feature))
                {
                    findings.add(
                        "submitted",
                        format!("{attempt} runs at a worker without {feature}"),
                        vec![attempt.key],
                    );
                }
            }
            _ => {}
        }
    }

    fn check_numbers(&mut self, assign: &Assign, findings: &mut Findings<'_>) {
        for (number, template) in &assign.templates {
            let before = self
                .templates
                .insert((assign.master, *number), Arc::clone(template));
            if before.is_some_and(|before| before != *template) {
                let what = format!("{number} of {} stands for a second template", assign.master);
                findings.add("template_numbers", what, Vec::new());
            }
        }
    }
}

/// Compares everything except what the master chooses: the resources, the CPU level and the
/// capabilities.
fn is_as_sent(sent: &SentTask, run: &SimulatedRun) -> bool {
    let mut wanted = Template {
        resources: run.template.resources,
        body_needs: run.template.body_needs,
        submitter: sent.submitter.clone(),
        ..Template::clone(&sent.template)
    };
    // Only the master counts the resources of the project.
    wanted.counted.set(SEATS.0, 0);
    wanted.features.extend(
        run.template
            .features
            .iter()
            .filter(|feature| feature.starts_with(PROCESSOR))
            .cloned(),
    );
    if let Some(submitted) = &run.template.submitted_options
        && submitted.priority == Some(wanted.policy.priority)
    {
        // Users update only the priority; `chaos/tests/control.rs` checks the new values.
        wanted.policy.priority = run.template.policy.priority;
        wanted.submitted_options = Some(submitted.clone());
        wanted.first_template = run.template.first_template;
    }
    run.argv == sent.body.argv && *run.template == wanted
}
