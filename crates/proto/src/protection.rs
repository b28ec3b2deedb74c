//! Decides whether a worker runs a task freely, runs it confined, or refuses it (guarantee P8).
//!
//! Tasks run under the worker's Unix account. A *guest* is a person whom that account does not
//! trust. A guest's task is *confined*: it reaches only its sandbox and the installed software.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::peer::is_name;
use crate::served_people::OWNER;
use crate::task::Template;

/// The maximum number of people whom a worker trusts.
pub const TRUSTED_MAX: usize = 64;
/// The maximum number of different protections in an offer or a status.
pub const PROTECTIONS_MAX: usize = 16;

/// Whom a worker trusts, and how it confines the tasks of other people.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Protection {
    /// The account's own names in the federation, and the names from `--trust`.
    pub trusted: Vec<String>,
    /// Whether the tasks of trusted people are confined too.
    pub confines_all: bool,
    pub means: Means,
}

/// What a worker has for confining a guest's task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Means {
    None,
    Landlock,
    /// The worker runs in a pod, which holds nothing of the account.
    Pod,
}

/// What a worker must know about tasks, besides their submitter, to decide on their confinement.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TrustFacts {
    /// See [`Template::master_operator`].
    pub master_operator: Option<String>,
    pub obstacle: Option<Obstacle>,
}

/// The reason why a task cannot be confined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Obstacle {
    Image,
    SeveralNodes,
    InPlace,
    OldKernel,
}

/// How a worker runs a task that it accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    Free,
    /// A trusted person's task on a worker with `--confine`.
    Confined,
    /// Confined, and without the account's variables.
    Guest,
}

/// A task that would have to be confined, but cannot be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unconfinable {
    /// The person who is not trusted, or `None` if the cause is `--confine`.
    pub guest: Option<String>,
    pub obstacle: Obstacle,
}

/// Pairs of a protection and the number of workers that have it, sorted by protection.
pub type ProtectionCounts = Vec<(Protection, u32)>;

impl Protection {
    /// Returns how the worker runs tasks of `submitter`.
    ///
    /// # Errors
    /// Fails if the worker must refuse them.
    pub fn treat(
        &self,
        submitter: Option<&str>,
        facts: &TrustFacts,
    ) -> Result<Treatment, Unconfinable> {
        let guest = self.guests(submitter, facts.master_operator.as_deref()).next();
        let treatment = match guest {
            Some(_) => Treatment::Guest,
            None if self.confines_all => Treatment::Confined,
            None => return Ok(Treatment::Free),
        };
        let obstacle = match (facts.obstacle, self.means, treatment) {
            (_, Means::None, Treatment::Guest) => Some(Obstacle::OldKernel),
            // `--allow-write` may have opened the directory to the account's own tasks.
            (Some(Obstacle::InPlace), _, Treatment::Confined)
            | (Some(Obstacle::Image), Means::Pod, Treatment::Guest) => None,
            (obstacle, ..) => obstacle,
        };
        let guest = guest.map(str::to_owned);
        obstacle.map_or(Ok(treatment), |obstacle| Err(Unconfinable { guest, obstacle }))
    }

    /// Returns those who decide what a task runs, and are not trusted. The operator of its master
    /// counts, because that person can change any task or its submitter.
    pub fn guests<'a>(
        &self,
        submitter: Option<&'a str>,
        master_operator: Option<&'a str>,
    ) -> impl Iterator<Item = &'a str> {
        let submitter = submitter.unwrap_or(OWNER);
        let operator = master_operator.filter(|operator| *operator != submitter);
        let people = [submitter].into_iter().chain(operator);
        people.filter(|person| self.trusted.iter().all(|trusted| trusted != person))
    }

    /// Like [`Protection::treat`], for the tasks of `template`.
    ///
    /// # Errors
    /// Fails if the worker must refuse them.
    pub fn treat_template(&self, template: &Template) -> Result<Treatment, Unconfinable> {
        self.treat(template.submitter.as_deref(), &template.trust_facts())
    }

    /// Returns the key under which the status counts this protection in JSON.
    pub fn json_key(&self) -> &'static str {
        match self.means {
            _ if self.confines_all => "confined",
            Means::None => "none",
            Means::Landlock => "landlock",
            Means::Pod => "pod",
        }
    }

    /// Sums the worker counts for each protection, and keeps at most [`PROTECTIONS_MAX`] of them.
    pub fn sum<'a>(counts: impl IntoIterator<Item = &'a (Protection, u32)>) -> ProtectionCounts {
        let mut sums: BTreeMap<&Protection, u32> = BTreeMap::new();
        for (protection, count) in counts {
            let sum = sums.entry(protection).or_default();
            *sum = sum.saturating_add(*count);
        }
        let sums = sums.into_iter().take(PROTECTIONS_MAX);
        sums.map(|(protection, count)| (protection.clone(), count)).collect()
    }

    pub(crate) fn is_within_limits(&self) -> bool {
        self.trusted.len() <= TRUSTED_MAX && self.trusted.iter().all(|name| is_name(name))
    }
}

impl Template {
    pub fn trust_facts(&self) -> TrustFacts {
        let obstacles = [
            (self.layout().is_some(), Obstacle::SeveralNodes),
            (self.has_image, Obstacle::Image),
            (self.in_place.is_some(), Obstacle::InPlace),
        ];
        TrustFacts {
            master_operator: self.master_operator.as_deref().map(str::to_owned),
            obstacle: obstacles.into_iter().find(|(applies, _)| *applies).map(|(_, first)| first),
        }
    }
}

impl fmt::Display for Protection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.means == Means::None { "refused" } else { "confined" };
        match &self.trusted[..] {
            _ if self.confines_all => f.write_str("all tasks are confined"),
            [] => write!(f, "all tasks are {verb}"),
            trusted => write!(f, "tasks are {verb}, except those of {}", trusted.join(", ")),
        }
    }
}

impl fmt::Display for Unconfinable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match self.obstacle {
            Obstacle::Image => "a task in a container image cannot be confined",
            Obstacle::SeveralNodes => "a task that spans nodes cannot be confined",
            Obstacle::InPlace => "a task that runs in place cannot be confined",
            Obstacle::OldKernel => {
                "their kernel cannot confine a task (that needs Landlock of Linux 6.2)"
            }
        };
        match &self.guest {
            // Trust does not let a task run in another account's directory.
            Some(guest) if self.obstacle == Obstacle::InPlace => write!(
                f,
                "the workers do not trust {guest}, and {cause}; submit it without --in-place, or \
                 start them with `--trust {guest}` if they run under your own Unix account"
            ),
            Some(guest) => write!(
                f,
                "the workers do not trust {guest}, and {cause}; their owner can give the worker, \
                 pool or site `--trust {guest}`"
            ),
            None => write!(f, "the workers have --confine, and {cause}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tasks_of_trusted_people_through_trusted_masters_run_freely() {
        use Obstacle::{Image, InPlace, OldKernel, SeveralNodes};
        use Treatment::{Confined, Free, Guest};
        let carol = Some("carol");
        let bob = Some("bob");
        for (means, confines_all, submitter, operator, obstacle, expected) in [
            (Means::None, false, None, None, Some(Image), Ok(Free)),
            (Means::Landlock, false, bob, bob, Some(SeveralNodes), Ok(Free)),
            (Means::Landlock, false, carol, None, None, Ok(Guest)),
            (Means::Landlock, false, None, carol, None, Ok(Guest)),
            (Means::Landlock, false, carol, bob, None, Ok(Guest)),
            (Means::None, false, carol, None, None, Err(OldKernel)),
            (Means::Landlock, false, carol, None, Some(Image), Err(Image)),
            (Means::Landlock, false, carol, None, Some(SeveralNodes), Err(SeveralNodes)),
            (Means::Landlock, true, carol, None, Some(InPlace), Err(InPlace)),
            (Means::Pod, false, carol, None, Some(Image), Ok(Guest)),
            (Means::None, true, None, None, Some(InPlace), Ok(Confined)),
            (Means::Landlock, true, None, None, Some(Image), Err(Image)),
        ] {
            let trusted = vec![OWNER.to_owned(), "bob".to_owned()];
            let facts = TrustFacts { master_operator: operator.map(str::to_owned), obstacle };

            let treatment = Protection { trusted, confines_all, means }.treat(submitter, &facts);

            let treatment = treatment.map_err(|refusal| refusal.obstacle);
            assert_eq!(treatment, expected, "{submitter:?} with {facts:?} and {means:?}");
        }
    }
}
