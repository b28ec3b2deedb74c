//! Traffic between kinds of actors.

use crate::run::report::LinkReport;

/// The level of a kind of actors in the hierarchy.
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

/// Kinds by number, and the traffic of each pair.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    kinds: Vec<(String, ActorLevel)>,
    /// Traffic by the numbers of the upper and the lower kind; kinds are added from the top down.
    pairs: Vec<LinkReport>,
}

/// The maximum number of actor kinds in a scenario. Further kinds share the last number.
const KINDS_MAX: usize = 64;

impl Traffic {
    pub fn add_kind(&mut self, name: &str, level: ActorLevel) -> u16 {
        if self.kinds.len() < KINDS_MAX {
            self.kinds.push((name.to_owned(), level));
        }
        self.pairs
            .resize_with(KINDS_MAX * KINDS_MAX, LinkReport::default);
        (self.kinds.len() - 1) as u16
    }

    pub fn name_of(&self, kind: u16) -> &str {
        &self.kinds[usize::from(kind)].0
    }

    pub fn level_of(&self, kind: u16) -> ActorLevel {
        self.kinds[usize::from(kind)].1
    }

    /// Returns whether the first of two kinds is above the second.
    pub fn is_above(&self, upper: u16, lower: u16) -> bool {
        upper <= lower
    }

    pub fn count_message(&mut self, from: u16, to: u16, bytes: usize) {
        let down = from <= to;
        let pair = self.link_report(from, to);
        let (messages, sum) = if down {
            (&mut pair.messages_down, &mut pair.bytes_down)
        } else {
            (&mut pair.messages_up, &mut pair.bytes_up)
        };
        *messages += 1;
        *sum += bytes as u64;
    }

    pub fn count_file(&mut self, from: u16, to: u16, bytes: u64) {
        let down = from <= to;
        let pair = self.link_report(from, to);
        if down {
            pair.files_down += bytes;
        } else {
            pair.files_up += bytes;
        }
    }

    fn link_report(&mut self, a: u16, b: u16) -> &mut LinkReport {
        &mut self.pairs[usize::from(a.min(b)) * KINDS_MAX + usize::from(a.max(b))]
    }

    /// Returns the traffic of each pair of kinds without users, and the messages and bytes of masters.
    pub fn reports(&self) -> (Vec<LinkReport>, (u64, u64)) {
        let (mut links, mut top) = (Vec::new(), (0, 0));
        for (upper, (upper_name, level)) in self.kinds.iter().enumerate() {
            for (lower, (lower_name, below)) in self.kinds.iter().enumerate().skip(upper) {
                let pair = &self.pairs[upper * KINDS_MAX + lower];
                let messages = pair.messages_down + pair.messages_up;
                let bytes = pair.bytes_down + pair.bytes_up + pair.files_down + pair.files_up;
                let is_silent = messages == 0 && bytes == 0;
                if is_silent || *below == ActorLevel::User || *level == ActorLevel::User {
                    continue;
                }
                if *level == ActorLevel::Master {
                    top = (top.0 + messages, top.1 + bytes);
                }
                links.push(LinkReport {
                    upper: upper_name.clone(),
                    lower: lower_name.clone(),
                    ..pair.clone()
                });
            }
        }
        (links, top)
    }
}
