//! A simulated administrator for chaos tests. It sends SIGTERM, changes site rules, compacts
//! journals, and backs up and restores masters.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_foreman::{ServedProjects, SiteRules, SiteState};
use muster_master::DurableState;
use muster_proto::limits::TAKE_OVER_EPOCHS;
use muster_proto::reason::NoteKind;
use muster_proto::rng::Rng;
use muster_proto::served_people::{OWNER, ServedPeople};
use muster_proto::usage::Budget;
use muster_proto::{Epoch, Role, Span, Time};

use super::ChaosWorld;
use super::focus::{Focus, OPERATOR_FEATURES};
use muster_sim::actor::{ActorId, LocalInput, OperatorAction};
use muster_sim::disk::Backup;
use muster_sim::role_machine::replay_records;
use muster_sim::role_machine::{RoleConfig, RoleMachine};

/// Performs random actions during a test's fault injection phase.
#[derive(Debug)]
pub struct Operator {
    rng: Rng,
    mean_interval: Span,
    next_action_at: Time,
    /// Processes that have received SIGTERM. The value is the process's incarnation and the time at
    /// which it gets SIGKILL.
    terminating: BTreeMap<ActorId, (u32, Time)>,
    next_poll_at: Time,
    /// The foremen whose site rules are restricted, and when each restriction is lifted.
    restricted_until: BTreeMap<ActorId, Time>,
    backups: BTreeMap<ActorId, Backup>,
    /// Whether the generated site rules include budgets.
    pub sets_budgets: bool,
}

/// How often to check on terminating processes and restricted sites.
const POLL_INTERVAL: Span = Span::millis(250);
/// How long a process may take to exit after SIGTERM, not counting the time that tasks get to save
/// a checkpoint.
const TERMINATION_TIMEOUT: Span = Span::secs(10);
/// The maximum number of restores per master.
const RESTORES_MAX: u64 = 2;

impl Operator {
    /// Creates the operator of a world. If the test's `focus` includes operator actions, the
    /// operator acts about every 3 s. Otherwise its rate is random, and one in five never acts.
    pub fn new(mut rng: Rng, focus: Focus) -> Operator {
        // An interval of `1 << 30` seconds means never.
        let interval_s = *rng.pick(&[3, 6, 10, 20, 1 << 30]);
        let mean_interval = Span::secs(focus.prefer(OPERATOR_FEATURES, 3, interval_s));
        Operator {
            next_action_at: Time(rng.below(2 * mean_interval.0)),
            rng,
            mean_interval,
            terminating: BTreeMap::new(),
            next_poll_at: Time(0),
            restricted_until: BTreeMap::new(),
            backups: BTreeMap::new(),
            sets_budgets: false,
        }
    }

    /// Returns when `act` must be called next.
    pub fn next_at(&self) -> Time {
        if self.terminating.is_empty() && self.restricted_until.is_empty() {
            self.next_action_at
        } else {
            self.next_action_at.min(self.next_poll_at)
        }
    }

    /// Performs the actions that are due.
    pub fn act(&mut self, world: &mut ChaosWorld) {
        let now = world.now();
        self.next_poll_at = now + POLL_INTERVAL;
        self.finish_terminations(world, now);
        self.lift_restrictions(world, now);
        if now < self.next_action_at {
            return;
        }
        self.next_action_at = now + Span(self.rng.between(1, 2 * self.mean_interval.0));
        let role = *self.rng.pick(&[
            Role::Master,
            Role::Master,
            Role::Foreman,
            Role::Foreman,
            Role::Worker,
            Role::Worker,
        ]);
        let is_candidate = |actor: &ActorId| {
            world.is_running(*actor)
                && world.identity(*actor).role == role
                && !self.terminating.contains_key(actor)
        };
        let candidates: Vec<ActorId> = world.actors().filter(is_candidate).collect();
        if candidates.is_empty() {
            return;
        }
        let actor = *self.rng.pick(&candidates);
        // The ranges are chances in tenths: `0..3` is 30%.
        match (role, self.rng.below(10)) {
            (Role::Master, 0..3) | (Role::Foreman, 0) => compact(world, actor),
            // Never back up an empty journal: a master restored from it would be a different
            // master.
            (Role::Master, 3..5) if !world.journal(actor).durable_records().is_empty() => {
                world.report_operator_action(actor, &OperatorAction::BackUp);
                self.backups.insert(actor, world.back_up(actor));
            }
            (Role::Master, 5..7) => self.restore(world, actor),
            (Role::Foreman, 1..8) => self.restrict(world, actor),
            (_, _) => self.terminate(world, actor),
        }
    }

    /// Kills all terminating processes and lifts all site restrictions.
    pub fn finish(&mut self, world: &mut ChaosWorld) {
        self.finish_terminations(world, Time(u64::MAX));
        self.lift_restrictions(world, Time(u64::MAX));
    }

    fn terminate(&mut self, world: &mut ChaosWorld, actor: ActorId) {
        let checkpoint_time = if let Some(RoleMachine::Worker(worker)) = world.state_machine(actor)
        {
            worker.longest_grace_time()
        } else {
            Span::ZERO
        };
        self.terminating.insert(
            actor,
            (world.incarnation(actor), world.now() + TERMINATION_TIMEOUT + checkpoint_time),
        );
        world.report_operator_action(actor, &OperatorAction::Terminate);
        world.drain_process(actor);
    }

    /// Kills the terminating processes that have drained or timed out, and schedules their restart.
    fn finish_terminations(&mut self, world: &mut ChaosWorld, now: Time) {
        self.terminating.retain(|actor, (incarnation, kill_at)| {
            let Some(machine) =
                world.state_machine(*actor).filter(|_| world.incarnation(*actor) == *incarnation)
            else {
                return false;
            };
            let should_kill =
                *kill_at <= now || machine.is_drained() && !world.has_unsynced_records(*actor);
            if should_kill {
                world.kill_process(*actor, Some(Span::millis(self.rng.between(10, 20_000))));
            }
            !should_kill
        });
    }

    /// Restarts a master in another directory. The master starts from its last backup if it has
    /// one, and otherwise from a complete copy of its current state.
    fn restore(&mut self, world: &mut ChaosWorld, master: ActorId) {
        let last_epoch =
            replay_records::<DurableState>(world.journal(master).durable_records()).epoch;
        let RoleConfig::Master { settings, seed, .. } = world.role_config_mut(master) else {
            return;
        };
        // `location` identifies the master's directory, and grows by one with each restore.
        if settings.location >= RESTORES_MAX {
            return;
        }
        let backup = self.backups.get(&master).cloned();
        // Peers obey the master with the highest epoch. A master restored from a backup has an
        // outdated epoch, so it must take over: jump above the epochs of its predecessors. A real
        // master learns that bound from the catalog. Here, `known_epoch` supplies it.
        let mut known_epoch = Epoch(2 * TAKE_OVER_EPOCHS * settings.location as u32);
        if let Some(earlier) = settings.take_over {
            known_epoch = known_epoch.max(earlier).max(last_epoch);
        }
        let takes_over = backup.is_some() || settings.take_over.is_some() || self.rng.permille(500);
        (settings.take_over, *seed) = (takes_over.then_some(known_epoch), self.rng.next());
        settings.location += 1;
        world.kill_process(master, Some(Span::millis(self.rng.between(10, 20_000))));
        let Some(backup) = backup else {
            return world.report_operator_action(master, &OperatorAction::Move);
        };
        world.restore(master, backup);
        world.report_operator_action(master, &OperatorAction::Restore);
        for user in world.actors() {
            if world.identity(user).role.is_person() && world.parents(user) == [master] {
                world.send_local_input(user, LocalInput::MasterRestored);
            }
        }
    }

    /// Gives a foreman random site rules for up to 40 s, for example closing the site or banning a
    /// user.
    fn restrict(&mut self, world: &mut ChaosWorld, foreman: ActorId) {
        let rng = &mut self.rng;
        let owner = || vec![OWNER.to_owned()];
        let people = [
            ServedPeople { served: owner(), banned: Vec::new() },
            ServedPeople { served: Vec::new(), banned: owner() },
        ];
        let rules = SiteRules {
            budgets: Vec::from_iter(self.sets_budgets.then(|| draw_budget(rng))),
            contact: None,
            is_outdated: false,
            writers: Default::default(),
            reserve: Span::ZERO,
            state: *rng.pick(&[
                SiteState::Open,
                SiteState::Closed,
                SiteState::Stopped,
                SiteState::Stopped,
            ]),
            cores_milli_max: rng.permille(300).then(|| 1_000 * rng.between(1, 6)),
            links_max: rng.permille(200).then(|| rng.between(1, 3) as u32),
            people: if rng.permille(300) {
                rng.pick(&people).clone()
            } else {
                ServedPeople::default()
            },
            projects: rng.permille(300).then(|| {
                let banned = format!("master{}", rng.below(2));
                ServedProjects {
                    text: format!("not {banned}"),
                    allows: Arc::new(move |name| name != banned),
                }
            }),
            drains: Vec::new(),
            weights: [("master0".to_owned(), *rng.pick(&[250, 1_000, 4_000]))].into(),
            note: rng.permille(500).then_some(NoteKind::SiteClosed { contact: None }),
        };
        self.restricted_until.insert(foreman, world.now() + Span::millis(rng.between(100, 40_000)));
        set_rules(world, foreman, rules);
    }

    fn lift_restrictions(&mut self, world: &mut ChaosWorld, now: Time) {
        self.restricted_until.retain(|foreman, until| {
            // Wait until a paused foreman resumes, because it would miss the new rules.
            let is_paused = world.state_machine(*foreman).is_some() && !world.is_running(*foreman);
            let is_due = *until <= now && !is_paused;
            if is_due {
                set_rules(world, *foreman, SiteRules::default());
            }
            !is_due
        });
    }
}

fn draw_budget(rng: &mut Rng) -> Budget {
    Budget {
        is_paid: false,
        project: rng.permille(300).then(|| "master0".to_owned()),
        person: rng.permille(500).then(|| OWNER.to_owned()),
        since_ms: 0,
        core_time: Span::secs(rng.below(100)),
    }
}

/// Sets a foreman's rules, which persist across restarts. Keeps the existing `reserve` setting.
fn set_rules(world: &mut ChaosWorld, foreman: ActorId, mut new: SiteRules) {
    if let RoleConfig::Foreman { rules, .. } = world.role_config_mut(foreman) {
        new.reserve = rules.reserve;
        rules.clone_from(&new);
    }
    world.report_operator_action(foreman, &OperatorAction::SetRules(Box::new(new.clone())));
    world.send_local_input(foreman, LocalInput::Rules(Box::new(new)));
}

/// Compacts the durable part of a journal, while its process appends to it.
fn compact(world: &mut ChaosWorld, actor: ActorId) {
    let durable = world.journal(actor).durable_records();
    if let Some(records) = world.state_machine(actor).and_then(|machine| machine.compact(durable))
        && world.compact_journal(actor, records)
    {
        world.report_operator_action(actor, &OperatorAction::Compact);
    }
}
