//! Counts the messages and bytes between kinds of simulated processes. The processes that one
//! `[[master]]`, `[[site]]` or `[[pool]]` table of the scenario describes form one kind. The users
//! form another kind.

use crate::run::report::LinkReport;

/// The position of a kind in the hierarchy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::run) enum ActorLevel {
    Master,
    Foreman,
    /// Workers of the scenario's pool with this index.
    Worker {
        pool: usize,
    },
    User,
}

impl ActorLevel {
    fn role(self) -> &'static str {
        match self {
            ActorLevel::Master => "master",
            ActorLevel::Foreman => "foreman",
            ActorLevel::Worker { .. } => "workers",
            ActorLevel::User => "user",
        }
    }
}

/// The registered kinds, and the traffic between each pair of them.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    kinds: Vec<(String, ActorLevel)>,
    /// A flattened matrix, indexed by `(upper kind, lower kind)`. Parents are registered before
    /// their children, so the upper kind has the smaller index.
    pairs: Vec<LinkReport>,
}

/// The maximum number of kinds in a scenario. Additional kinds share the last index.
const KINDS_MAX: usize = 64;

/// The total traffic of all masters.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MasterTraffic {
    pub messages: u64,
    pub bytes: u64,
}

impl Traffic {
    /// Registers a kind unless it is already known, and returns its index.
    pub fn add_kind(&mut self, name: &str, level: ActorLevel) -> u16 {
        let kind = (name.to_owned(), level);
        if let Some(index) = self.kinds.iter().position(|known| *known == kind) {
            return index as u16;
        }
        if self.kinds.len() < KINDS_MAX {
            self.kinds.push(kind);
        }
        self.pairs.resize_with(KINDS_MAX * KINDS_MAX, LinkReport::default);
        (self.kinds.len() - 1) as u16
    }

    pub fn name_of(&self, kind: u16) -> &str {
        let (name, _) = &self.kinds[usize::from(kind)];
        name
    }

    pub fn level_of(&self, kind: u16) -> ActorLevel {
        let (_, level) = self.kinds[usize::from(kind)];
        level
    }

    /// Returns whether the kind `upper` is above the kind `lower`, or is the same kind.
    pub fn is_above(&self, upper: u16, lower: u16) -> bool {
        upper <= lower
    }

    pub fn count_message(&mut self, from: u16, to: u16, bytes: usize) {
        let is_downward = from <= to;
        let pair = self.link_report(from, to);
        let (messages, byte_count) = if is_downward {
            (&mut pair.messages_down, &mut pair.bytes_down)
        } else {
            (&mut pair.messages_up, &mut pair.bytes_up)
        };
        *messages += 1;
        *byte_count += bytes as u64;
    }

    pub fn count_file(&mut self, from: u16, to: u16, bytes: u64) {
        let is_downward = from <= to;
        let pair = self.link_report(from, to);
        if is_downward {
            pair.files_down += bytes;
        } else {
            pair.files_up += bytes;
        }
    }

    fn link_report(&mut self, a: u16, b: u16) -> &mut LinkReport {
        &mut self.pairs[usize::from(a.min(b)) * KINDS_MAX + usize::from(a.max(b))]
    }

    /// Returns the traffic between each pair of kinds, and the masters' total.
    /// Traffic with users is excluded.
    pub fn reports(&self) -> (Vec<LinkReport>, MasterTraffic) {
        let mut links = Vec::new();
        let mut master_totals = MasterTraffic::default();
        for (upper, (upper_name, level)) in self.kinds.iter().enumerate() {
            for (lower, (lower_name, lower_level)) in self.kinds.iter().enumerate().skip(upper) {
                let pair = &self.pairs[upper * KINDS_MAX + lower];
                let messages = pair.messages_down + pair.messages_up;
                let bytes = pair.bytes_down + pair.bytes_up + pair.files_down + pair.files_up;
                let is_silent = messages == 0 && bytes == 0;
                if is_silent || *lower_level == ActorLevel::User || *level == ActorLevel::User {
                    continue;
                }
                if *level == ActorLevel::Master {
                    master_totals.messages += messages;
                    master_totals.bytes += bytes;
                }
                links.push(LinkReport {
                    upper: upper_name.clone(),
                    lower: lower_name.clone(),
                    roles: [level.role(), lower_level.role()],
                    ..pair.clone()
                });
            }
        }
        (links, master_totals)
    }
}
