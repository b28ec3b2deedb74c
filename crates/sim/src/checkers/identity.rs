//! Checks that each run has the command, inputs and environment that were submitted for its task,
//! and that no master gives a template number a second meaning (M11).

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::task::{TaskBody, Template};
use muster_proto::wire::{Assign, Frame};
use muster_proto::{MasterId, TemplateId};

use crate::actor::{Observation, RunSpec};
use crate::chaos_task::ChaosTask;
use crate::checkers::Findings;

/// What users have submitted, and what template numbers have stood for.
#[derive(Debug, Default)]
pub struct IdentityChecker {
    /// By the number in the task's arguments. `ledger` checks that it is that of the task.
    submitted: BTreeMap<u64, (Arc<Template>, TaskBody)>,
    templates: BTreeMap<(MasterId, TemplateId), Arc<Template>>,
}

impl IdentityChecker {
    pub(super) fn observe(&mut self, observation: &Observation<'_>, findings: &mut Findings<'_>) {
        match observation {
            Observation::FrameSent {
                frame: Frame::Submit(submit),
                ..
            } => {
                for body in &submit.tasks {
                    let uid = ChaosTask::from_argv(&body.argv).task_uid;
                    self.submitted
                        .insert(uid, (Arc::clone(&submit.template), body.clone()));
                }
            }
            Observation::FrameSent {
                frame: Frame::Assign(assign),
                ..
            } => self.check_numbers(assign, findings),
            Observation::RunStarted { run, .. } => {
                if let Some(part) = self.find_difference(run) {
                    let what = format!("{} does not run with the submitted {part}", run.attempt);
                    findings.add("submitted", what, vec![run.attempt.key]);
                }
            }
            _ => {}
        }
    }

    /// Returns the part in which a run differs from its submit. Its resources may differ.
    fn find_difference(&self, run: &RunSpec) -> Option<&'static str> {
        let Some((template, body)) = self
            .submitted
            .get(&ChaosTask::from_argv(&run.argv).task_uid)
        else {
            return Some("command");
        };
        let files = template.inputs.iter().chain(&body.inputs);
        let has_files = files.map(|input| &input.file.digest).eq(&run.inputs);
        let found = &run.template;
        let parts = [
            (
                "command",
                run.argv == body.argv && found.command == template.command,
            ),
            ("inputs", has_files && found.inputs == template.inputs),
            ("environment", found.environment == template.environment),
            (
                "settings",
                (found.speculation, found.allocation, found.submit)
                    == (template.speculation, template.allocation, template.submit),
            ),
            ("outputs", found.outputs == template.outputs),
            ("policy", found.policy == template.policy),
        ];
        parts
            .into_iter()
            .find(|(_, is_same)| !is_same)
            .map(|(part, _)| part)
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
