//! Checks that each attempt has the command, environment and settings that were submitted for its
//! task. Also checks that a master never reuses a template ID for a different template (guarantee
//! M11).

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::features::PROCESSOR;
use muster_proto::task::Template;
use muster_proto::wire::{Assign, Frame};
use muster_proto::{MasterId, TemplateId};

use crate::checkers::task_book::TaskDescription;
use crate::checkers::{Facts, Findings};
use muster_sim::actor::{Observation, SimulatedRun};
use muster_sim::scripted_task::{SEATS, ScriptedTask};

/// Remembers the template for each template ID.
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
            Observation::FrameSent { frame: Frame::Assign(assign), .. } => {
                self.check_template_ids(assign, findings)
            }
            Observation::RunStarted { actor, run } => {
                let attempt = run.attempt;
                // Look up what the user submitted by `task_uid`, a unique number that the test puts
                // in each task's arguments. The `ledger` checker verifies that the number belongs
                // to this task.
                let submitted = facts.book.description(ScriptedTask::from_argv(&run.argv).task_uid);
                if !submitted.is_some_and(|task| matches_submission(task, run)) {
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

    fn check_template_ids(&mut self, assign: &Assign, findings: &mut Findings<'_>) {
        for (template_id, template) in &assign.templates {
            let previous =
                self.templates.insert((assign.master, *template_id), Arc::clone(template));
            if previous.is_some_and(|previous| previous != *template) {
                let description =
                    format!("{template_id} of {} stands for a second template", assign.master);
                findings.add("template_numbers", description, Vec::new());
            }
        }
    }
}

/// Returns whether a run matches the submitted task. Ignores the fields that the master chooses:
/// resources and the required CPU type (a `PROCESSOR` feature).
fn matches_submission(submission: &TaskDescription, run: &SimulatedRun) -> bool {
    let mut expected = Template {
        resources: run.template.resources,
        submitter: submission.submitter.clone(),
        ..Template::clone(&submission.template)
    };
    // Remove the request for the project-wide resource `SEATS`. Only the master counts that
    // resource, so workers never see it.
    expected.counted.set(SEATS.0, 0);
    expected.features.extend(
        run.template.features.iter().filter(|feature| feature.starts_with(PROCESSOR)).cloned(),
    );
    if let Some(submitted) = &run.template.submitted_options
        && submitted.priority == Some(expected.policy.priority)
    {
        // The user has updated the task, and `submitted_options` holds its original settings.
        // Accept a changed priority, the only setting that simulated users update.
        // `crates/apps/chaos/tests/slow/control.rs` checks that updates take effect.
        expected.policy.priority = run.template.policy.priority;
        expected.submitted_options = Some(submitted.clone());
        expected.first_template = run.template.first_template;
    }
    run.argv == submission.body.argv && *run.template == expected
}
