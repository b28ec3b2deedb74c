//! A site's rules, which the cluster's operator writes in a file on the foreman's host. They limit
//! whose tasks run on the cluster, when, and on how many cores. A second file holds the operator's
//! order to stop all work, if there is one. Masters and the catalog cannot change either file.

mod budget;
pub mod drains;
mod watch;
mod weight;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use jiff::ZonedDateTime;
use muster_proto::Span;
use muster_proto::limits::RESERVE_LIFETIME;
use muster_proto::reason::NoteKind;
use muster_proto::served_people::ServedPeople;
use muster_store::publish::{Durability, write_bytes};
use serde::Deserialize;

use crate::catalog::NamePattern;
use crate::daemon::{ForemanRules, ProjectRules, SiteRules, SiteState};
use crate::host::local_now;

pub use watch::RulesWatch;
pub use weight::{BadWeight, Weight};

/// A site's rules as written in the rules file.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RulesFile {
    /// Whom users should contact about the site.
    contact: Option<String>,
    /// Maximum number of cores that all tasks use together.
    cores: Option<u32>,
    /// Maximum number of batch jobs across all pools.
    pub jobs: Option<u32>,
    /// Maximum number of connected workers and foremen.
    connections: Option<u32>,
    /// How many hours of work the site keeps in reserve, in case a master becomes unreachable.
    reserve_hours: f64,
    /// When tasks may start, such as `Mon-Fri 18:00-08:00`. An empty list means always.
    hours: Vec<Hours>,
    /// A regular expression that a project's whole name must match for the project to be served.
    pub projects: Option<String>,
    /// A regular expression for projects that are never served.
    banned_projects: Option<String>,
    /// The people whose tasks may run. An empty list means everyone.
    people: Vec<String>,
    /// The people whose tasks do not run.
    banned_people: Vec<String>,
    /// The people who may write to the site's data. An empty list means everyone whose tasks may
    /// run.
    writers: Vec<String>,
    /// The weights of projects that share the site. The default weight is 1.
    pub weights: BTreeMap<String, Weight>,
    /// The limits on core-hours.
    budget: Vec<budget::BudgetRule>,
}

/// A daily time window on a range of weekdays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
struct Hours {
    /// The first and the last weekday; Monday is 0. The range may wrap, as in `Sat-Mon`.
    days: (u32, u32),
    /// Start time in minutes since midnight. If `ends <= begins`, the window ends on the next day.
    begins: u32,
    ends: u32,
}

const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
const DAY_MINUTES: u32 = 24 * 60;

impl TryFrom<String> for Hours {
    type Error = String;

    fn try_from(text: String) -> Result<Hours, String> {
        Hours::parse(&text).ok_or_else(|| {
            format!(
                "invalid hours {text:?}: write them as `Mon-Fri 18:00-08:00`, `Sat 00:00-24:00` \
                 or `20:00-06:00`"
            )
        })
    }
}

impl Hours {
    fn parse(text: &str) -> Option<Hours> {
        let day = |name: &str| {
            let name = name.to_lowercase();
            let number = DAYS.iter().position(|day| *day == name)?;
            u32::try_from(number).ok()
        };
        let minute = |time: &str| {
            let (hours, minutes) = time.split_once(':')?;
            let hours: u32 = hours.parse().ok()?;
            let minutes: u32 = minutes.parse().ok()?;
            let minute = hours.checked_mul(60)?.checked_add(minutes)?;
            (minutes < 60 && minute <= DAY_MINUTES).then_some(minute)
        };
        let (days, times) = match text.trim().split_once(' ') {
            Some((days, times)) => (days, times.trim()),
            None => ("Mon-Sun", text.trim()),
        };
        let (first, last) = days.split_once('-').unwrap_or((days, days));
        let (begins, ends) = times.split_once('-')?;
        Some(Hours {
            days: (day(first)?, day(last)?),
            begins: minute(begins)?,
            ends: minute(ends)?,
        })
    }

    /// Returns whether this window includes `minute` of `day`.
    fn contains(self, day: u32, minute: u32) -> bool {
        let (first, last) = self.days;
        let is_day = |day: u32| {
            if first <= last { (first..=last).contains(&day) } else { day >= first || day <= last }
        };
        if self.begins < self.ends {
            is_day(day) && (self.begins..self.ends).contains(&minute)
        } else {
            // A window that crosses midnight belongs to the day on which it starts, so also check
            // the previous day's window.
            is_day(day) && minute >= self.begins || is_day((day + 6) % 7) && minute < self.ends
        }
    }
}

/// An order from the cluster's operator to stop all work at the site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopOrder {
    /// What happens to the tasks and files at the site.
    pub state: SiteState,
    /// The reason, for users.
    pub reason: String,
}

/// Returns the path of the rules file in a foreman's state directory.
pub fn rules_path(state_dir: &Path) -> PathBuf {
    state_dir.join("site.toml")
}

fn order_path(state_dir: &Path) -> PathBuf {
    state_dir.join("stopped")
}

impl StopOrder {
    /// Reads the order in a foreman's state directory, if there is one. The file's first line is
    /// the mode, and the rest is the reason. The modes are:
    ///
    /// - `now`: running tasks are returned to their masters.
    /// - `later`: running tasks finish, but no new tasks start.
    /// - `leaving`: like `later`, and masters download the outputs that they left at the site.
    pub fn read(state_dir: &Path) -> Option<StopOrder> {
        let text = fs::read_to_string(order_path(state_dir)).ok()?;
        let (mode, reason) = text.split_once('\n')?;
        Some(StopOrder {
            state: match mode {
                "now" => SiteState::Stopped,
                "leaving" => SiteState::Leaving,
                _ => SiteState::Closed,
            },
            reason: reason.trim().to_owned(),
        })
    }

    /// Writes the stop order, or removes it if `order` is `None`.
    pub fn write(order: Option<&StopOrder>, state_dir: &Path) -> io::Result<()> {
        let path = order_path(state_dir);
        let Some(order) = order else {
            return match fs::remove_file(path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                Ok(()) | Err(_) => Ok(()),
            };
        };
        let mode = match order.state {
            SiteState::Stopped => "now",
            SiteState::Leaving => "leaving",
            SiteState::Open | SiteState::Closed => "later",
        };
        write_bytes(&path, Durability::Synced, format!("{mode}\n{}\n", order.reason))
    }
}

impl RulesFile {
    /// Reads the rules in a foreman's state directory; without a file, everything is allowed.
    ///
    /// # Errors
    /// Returns a readable message if the file cannot be read or parsed.
    pub fn read(state_dir: &Path) -> Result<RulesFile, String> {
        let path = rules_path(state_dir);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(RulesFile::default());
            }
            Err(error) => return Err(format!("{}: {error}", path.display())),
        };
        let rules: RulesFile =
            toml::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))?;
        let hours_max = RESERVE_LIFETIME.as_secs_f64() / 3_600.0;
        if !(0.0..=hours_max).contains(&rules.reserve_hours) {
            return Err(format!(
                "{}: reserve_hours must be between 0 and {hours_max}, because a reserve expires after {hours_max} hours",
                path.display()
            ));
        }
        for pattern in [&rules.projects, &rules.banned_projects].into_iter().flatten() {
            let parsed = pattern.parse::<NamePattern>();
            parsed.map_err(|error| format!("{}: {pattern:?}: {error}", path.display()))?;
        }
        Ok(rules)
    }

    /// Returns the rules that apply right now, given the local time and the operator's stop order.
    pub fn current_rules(&self, order: Option<&StopOrder>) -> ForemanRules {
        let is_open = self.is_open_at(&local_now());
        let contact = self.contact.clone();
        let (state, note) = match order {
            Some(order) => {
                let reason = order.reason.clone();
                (order.state, Some(NoteKind::SiteStopped { reason, contact }))
            }
            None if !is_open => (SiteState::Closed, Some(NoteKind::SiteClosed { contact })),
            None => (SiteState::Open, None),
        };
        let pattern = |text: &Option<String>| text.as_ref().and_then(|text| text.parse().ok());
        ForemanRules {
            site: SiteRules {
                state,
                cores_milli_max: self.cores.map(|cores| u64::from(cores) * 1_000),
                links_max: self.connections,
                reserve: match order {
                    Some(_) => Span::ZERO,
                    // Convert hours to microseconds.
                    None => Span((self.reserve_hours * 3.6e9) as u64),
                },
                weights: { self.weights.iter() }
                    .map(|(project, weight)| (project.clone(), weight.0))
                    .collect(),
                projects: None,
                budgets: self.budget.iter().map(|rule| rule.0.clone()).collect(),
                contact: self.contact.clone(),
                drains: Vec::new(),
                is_outdated: false,
                writers: ServedPeople { served: self.writers.clone(), banned: Vec::new() },
                people: ServedPeople {
                    served: self.people.clone(),
                    banned: self.banned_people.clone(),
                },
                note,
            },
            projects: ProjectRules {
                served: pattern(&self.projects),
                banned: pattern(&self.banned_projects),
            },
        }
    }

    /// Returns whether tasks may begin at a local time.
    fn is_open_at(&self, time: &ZonedDateTime) -> bool {
        let number = |value: i8| u32::from(value.unsigned_abs());
        let day = number(time.weekday().to_monday_zero_offset());
        let minute = number(time.hour()) * 60 + number(time.minute());
        self.hours.is_empty() || self.hours.iter().any(|hours| hours.contains(day, minute))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hours_can_wrap_past_midnight_and_sunday() {
        let contain = |text: &str, day: u32, hour: u32| {
            let hours = Hours::parse(text).expect("the time window parses");
            hours.contains(day, hour * 60)
        };
        let monday = 0;
        let friday = 4;
        let saturday = 5;
        let nights = "Mon-Fri 18:00-08:00";
        assert!(contain(nights, monday, 18) && contain(nights, friday, 23));
        assert!(contain(nights, saturday, 7), "Friday's window extends into Saturday morning");
        assert!(!contain(nights, monday, 7) && !contain(nights, saturday, 18));
        assert!(contain("Sat-Sun 00:00-24:00", saturday, 23));
        assert!(contain("20:00-06:00", monday, 5) && !contain("20:00-06:00", monday, 6));
        assert!(contain("Sat-Mon 10:00-11:00", monday, 10));
        for text in ["", "Mon", "Mon 8-9", "Mon 25:00-26:00", "Someday 08:00-09:00", "08:61-09:00"]
        {
            assert_eq!(Hours::parse(text), None, "{text}");
        }
    }

    #[test]
    fn hours_follow_the_local_clock_through_daylight_saving() {
        let rules: RulesFile = toml::from_str("hours = ['Fri 18:00-24:00']").unwrap();
        let new_york = jiff::tz::TimeZone::posix("EST5EDT,M3.2.0,M11.1.0").unwrap();
        // Friday 18:00-24:00 in New York is 23:00-05:00 UTC in January, and 22:00-04:00 UTC in
        // July.
        for (utc, is_open) in [
            ("2027-01-15T22:59Z", false),
            ("2027-01-15T23:00Z", true),
            ("2027-01-16T04:59Z", true),
            ("2027-07-16T22:00Z", true),
            ("2027-07-17T04:00Z", false),
        ] {
            let time: jiff::Timestamp = utc.parse().unwrap();
            assert_eq!(
                rules.is_open_at(&time.to_zoned_datetime(new_york.clone())),
                is_open,
                "{utc}"
            );
        }
    }

    #[test]
    fn a_file_with_an_unknown_rule_is_refused() {
        let dir = tempfile::tempdir().expect("a temporary directory is created");
        let read = |text: &str| {
            fs::write(rules_path(dir.path()), text).expect("the file is written");
            RulesFile::read(dir.path())
        };
        let rules = read("cores = 40\nprojects = 'fold.*'\ncontact = 'root'").expect("rules");
        let effective = rules.current_rules(None);
        assert_eq!(
            (effective.site.cores_milli_max, effective.site.state),
            (Some(40_000), SiteState::Open)
        );
        let order = StopOrder { state: SiteState::Stopped, reason: "power cut".to_owned() };
        StopOrder::write(Some(&order), dir.path()).expect("the file is written");
        let effective = rules.current_rules(StopOrder::read(dir.path()).as_ref());
        assert_eq!(effective.site.state, SiteState::Stopped);
        assert_eq!(
            effective.site.note.map(|note| note.to_string()).as_deref(),
            Some("stopped by the site: power cut; ask root")
        );
        for text in ["core = 40", "cores = 'many'", "projects = '('", "hours = ['late']"] {
            assert!(read(text).is_err(), "{text}");
        }
    }
}
