//! Checks that masters and foremen obey their operators. They must not assign a task:
//!
//! - to a host or site during its drain window;
//! - against a site's rules, for example while the site is closed;
//! - after they have received SIGTERM.

use std::collections::BTreeMap;

use muster_foreman::{SiteRules, SiteState};
use muster_master::MasterEvent;
use muster_proto::task::Template;
use muster_proto::wire::{Assign, DrainWindow, Frame};
use muster_proto::{TaskKey, Time};

use crate::checkers::{ActorsByRole, Facts, Findings};
use muster_sim::actor::{ActorId, Observation, OperatorAction};

/// The operators' orders, each with the time at which it took effect.
#[derive(Debug, Default)]
pub struct RuleChecker {
    rules: BTreeMap<ActorId, (SiteRules, Time)>,
    drains: BTreeMap<ActorId, (Vec<DrainWindow>, Time)>,
    sigterm_at: BTreeMap<ActorId, Time>,
    /// The drain windows in each master's journal, which survive a restart.
    durable_drains: BTreeMap<ActorId, Vec<DrainWindow>>,
}

impl RuleChecker {
    /// Returns the rules of a site, or `None` if they are the defaults. The comparison ignores
    /// `reserve`, which is no restriction.
    pub fn rules_of(&self, foreman: ActorId) -> Option<&SiteRules> {
        self.rules
            .get(&foreman)
            .map(|(rules, _)| rules)
            .filter(|rules| **rules != SiteRules { reserve: rules.reserve, ..SiteRules::default() })
    }

    /// Returns whether a drain window forbids `master` to assign tasks to `child` at time `at`.
    pub fn is_drained(
        &self,
        actors: &ActorsByRole,
        master: ActorId,
        child: ActorId,
        at: Time,
    ) -> bool {
        let Some((windows, _)) = self.drains.get(&master).filter(|(_, since)| *since < at) else {
            return false;
        };
        let peer = &actors.peers[child.0];
        let master_clock_ms = actors.clocks[master.0].reading_at(at).0 / 1_000;
        windows.iter().any(|window| {
            [&peer.name, &peer.site].contains(&&window.name)
                && (window.begins_ms..window.ends_ms).contains(&master_clock_ms)
        })
    }

    pub(super) fn record(&mut self, master: ActorId, event: &MasterEvent) {
        if let MasterEvent::Drained(windows) = event {
            self.durable_drains.insert(master, windows.clone());
        }
    }

    pub(super) fn observe(
        &mut self,
        facts: Facts<'_>,
        observation: &Observation<'_>,
        findings: &mut Findings<'_>,
    ) {
        let now = findings.now;
        match *observation {
            Observation::Operated { actor, action } => match action {
                OperatorAction::SetRules(rules) => {
                    self.rules.insert(actor, ((**rules).clone(), now));
                }
                OperatorAction::Terminate => {
                    self.sigterm_at.insert(actor, now);
                }
                OperatorAction::Restore => {
                    self.durable_drains.remove(&actor);
                }
                _ => {}
            },
            Observation::ProcessKilled { actor } => {
                self.sigterm_at.remove(&actor);
            }
            Observation::ProcessStarted { actor, .. }
                if facts.actors.master_id_of(actor).is_some() =>
            {
                self.drains.insert(
                    actor,
                    (self.durable_drains.get(&actor).cloned().unwrap_or_default(), now),
                );
            }
            Observation::FrameReceived { to, frame: Frame::Drains(change), .. } => {
                if let Some((windows, since)) = self.drains.get_mut(&to) {
                    change.apply_to(windows);
                    *since = now;
                }
            }
            Observation::FrameSent {
                from, to, frame: Frame::Assign(assign), queued_at, ..
            } => {
                if let Some(reason) = self.find_violation(facts, from, to, assign, queued_at) {
                    let tasks = assign
                        .tasks
                        .iter()
                        .map(|assigned| TaskKey { master: assign.master, task: assigned.task });
                    findings.add(
                        "rules",
                        format!("{} gives {} a task, although {reason}", from.0, to.0),
                        tasks.collect(),
                    );
                }
            }
            _ => {}
        }
    }

    /// Returns why `parent` was not allowed to send `assign` to `child`, if it was not. The text
    /// completes the sentence "`parent` gives `child` a task, although ...".
    fn find_violation(
        &self,
        facts: Facts<'_>,
        parent: ActorId,
        child: ActorId,
        assign: &Assign,
        at: Time,
    ) -> Option<&'static str> {
        let rules =
            self.rules.get(&parent).filter(|(_, since)| *since < at).map(|(rules, _)| rules);
        let mut tasks = assign.tasks.iter().filter_map(|assigned| {
            facts.book.get(TaskKey { master: assign.master, task: assigned.task })
        });
        let is_submitter_refused = tasks.any(|task| {
            rules.is_some_and(|rules| {
                !rules.people.allow(&Template {
                    submitter: task.description.submitter.clone(),
                    ..Template::default()
                })
            })
        });
        let mut masters = facts.actors.masters.iter();
        let master = masters.find(|(_, master_id)| *master_id == assign.master);
        let project = master.map(|(actor, _)| &facts.actors.peers[actor.0].name);
        let served = rules.and_then(|rules| rules.projects.as_ref());
        let is_project_refused =
            served.zip(project).is_some_and(|(served, name)| !(served.allows)(name));
        let violations = [
            (is_project_refused, "its site does not serve the project"),
            (self.sigterm_at.get(&parent).is_some_and(|since| *since < at), "it is leaving"),
            (rules.is_some_and(|rules| rules.state != SiteState::Open), "its site is not open"),
            (is_submitter_refused, "its site does not serve the submitter"),
            (self.is_drained(facts.actors, parent, child, at), "that is drained"),
        ];
        violations.into_iter().find_map(|(is_broken, reason)| is_broken.then_some(reason))
    }
}
