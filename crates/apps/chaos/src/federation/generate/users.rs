//! Generates the simulated users of a chaos test and their scripts of timed actions.
//!
//! `focus.prefer(features, a, b)` returns `a` if one of `features` is in focus, and `b` otherwise.
//! `Time` and `Span` values are in microseconds.

use muster_proto::certificates::PEOPLE;
use muster_proto::rng::Rng;
use muster_proto::wire::{DrainChange, DrainWindow, Drains, FindData};
use muster_proto::{MasterId, Role, Span, Time};

use super::TopologyBuilder;
use super::submits::SubmitContext;
use crate::checkers::Feature;
use crate::federation::Profile;
use muster_sim::actor::ActorId;
use muster_sim::role_machine::RoleConfig;
use muster_sim::scripted_task::path;
use muster_sim::user::{Script, UserAction};

impl TopologyBuilder {
    /// Adds the project's owner (`Role::User`) for each master. Some masters also get a second
    /// person, whom the owner has invited to submit tasks (`Role::Submitter`).
    pub(super) fn add_users(&mut self, rng: &mut Rng, profile: &Profile) {
        for master in self.masters.clone() {
            self.add_user(rng, profile, master, Role::User);
            if rng.permille(self.focus.prefer(&[Feature::Invited], 1_000, 500)) {
                self.add_user(rng, profile, master, Role::Submitter);
            }
        }
    }

    fn add_user(&mut self, rng: &mut Rng, profile: &Profile, master: ActorId, role: Role) {
        let mut actions = self.draw_submits(rng, profile, master);
        let focus = self.focus;
        // How often an action occurs: twice if the test focuses on one of `features`, and otherwise
        // zero to two times.
        let draw_count = |rng: &mut Rng, features| focus.prefer(features, 2, *rng.pick(&[0, 1, 2]));
        for _ in 0..draw_count(rng, &[Feature::Cancel]) {
            // Cancel one task in every `divisor`, at some time in the first 180 s.
            let divisor = rng.between(3, 9);
            let remainder = rng.below(divisor);
            actions.push((Time(rng.below(180_000_000)), UserAction::Cancel { divisor, remainder }));
        }
        for _ in 0..draw_count(rng, &[Feature::Retry]) {
            let at = Time(rng.between(30_000_000, 200_000_000));
            actions.push((at, UserAction::Retry));
            // Sometimes cancel a quarter of the tasks within 10 s of the retry.
            let cancel = UserAction::Cancel { divisor: 4, remainder: rng.below(4) };
            actions.extend(rng.permille(200).then(|| (at + Span(rng.below(10_000_000)), cancel)));
        }
        if role == Role::User {
            for _ in 0..draw_count(rng, &[Feature::Drain]) {
                let at = Time(rng.below(90_000_000));
                actions.push((at, UserAction::Drain(self.draw_drain(rng, at))));
            }
        }
        actions.sort_by_key(|(at, _)| *at);
        let script = Script {
            session: rng.next(),
            actions,
            status_interval: Span::secs(rng.between(5, 60)),
            defers_deliveries: false,
            fetches_site_outputs: rng.permille(200),
        };
        let latency_us = rng.between(500, 50_000);
        let user = self.add_actor(role, RoleConfig::User(script), vec![master], latency_us);
        if role == Role::Submitter {
            self.actors[user.0].peer.site = PEOPLE.to_owned();
            self.actors_by_role.submitters.insert(user, self.actors[user.0].peer.name.clone());
        }
    }

    /// Draws a user's submits. Later submits depend on earlier tasks, whose outcomes may already
    /// have been delivered.
    fn draw_submits(
        &mut self,
        rng: &mut Rng,
        profile: &Profile,
        master: ActorId,
    ) -> Vec<(Time, UserAction)> {
        let children = || self.actors.iter().filter(|actor| actor.parents.contains(&master));
        // The master's first worker can run every task.
        let first_worker = children().find(|child| child.peer.role == Role::Worker);
        let foremen = children().filter(|child| child.peer.role == Role::Foreman);
        let sites: Vec<String> = foremen.map(|foreman| foreman.peer.site.clone()).collect();
        let workers_newest_first = self.actors_by_role.workers.iter().rev();
        let last_worker = workers_newest_first.map(|(actor, _)| &self.actors[actor.0].peer).next();
        // Choose a site or host that submits may ask to avoid: the last worker's site, or else its
        // name. It must not match the first worker, or some tasks might have nowhere to run.
        let excludable = last_worker.zip(first_worker).and_then(|(last_worker, first_worker)| {
            let site = (last_worker.site != first_worker.peer.site).then_some(&last_worker.site);
            let host = (last_worker.name != first_worker.peer.name).then_some(&last_worker.name);
            site.or(host).cloned()
        });
        let mut context = SubmitContext {
            excludable,
            worker_resources: first_worker
                .map(|first_worker| first_worker.shape)
                .unwrap_or_default(),
            tasks_max: profile.tasks_max,
            spans_nodes: profile.spans_nodes,
            site_data: None,
            sites: sites.clone(),
            earlier: Vec::new(),
        };
        let mut actions = Vec::new();
        let mut at = Time(0);
        for request_id in 0..rng.between(1, profile.submits_max) {
            at = at + Span(rng.below(50_000_000));
            // Some submits read a file that is already at a site. The user looks it up first.
            let data_permille = self.focus.prefer(&[Feature::SiteData], 1_000, 300);
            context.site_data = (!sites.is_empty() && rng.permille(data_permille))
                .then(|| path(&format!("db/{}", rng.below(3))));
            if let Some(path) = context.site_data.clone() {
                actions.push((
                    at,
                    UserAction::FindData(FindData {
                        ask: request_id,
                        master: None,
                        site: rng.pick(&sites).clone(),
                        path,
                        person: None,
                    }),
                ));
            }
            actions.push((at, self.draw_submit(rng, &mut context)));
            if rng.permille(self.focus.prefer(&[Feature::LeaseAhead], 1_000, CHAINS_PERMILLE)) {
                let steps = self.draw_chains(rng, &mut context);
                actions.extend(steps.into_iter().map(|step| (at, step)));
            }
        }
        actions
    }

    /// Draws a drain window, or a request to remove all windows.
    fn draw_drain(&self, rng: &mut Rng, at: Time) -> Drains {
        let master = MasterId(0);
        if rng.permille(200) {
            return Drains { master, change: DrainChange::Remove, windows: Vec::new() };
        }
        let (worker, _) = rng.pick(&self.actors_by_role.workers);
        let peer = &self.actors[worker.0].peer;
        let name = if rng.permille(500) { &peer.name } else { &peer.site }.clone();
        let begins_ms = at.0 / 1_000 + rng.below(20_000);
        let ends_ms = begins_ms + rng.below(60_000);
        Drains {
            master,
            change: DrainChange::Add,
            windows: vec![DrainWindow { name, begins_ms, ends_ms }],
        }
    }
}

/// The chance per thousand that a submit is followed by chains of tasks.
const CHAINS_PERMILLE: u64 = 250;
