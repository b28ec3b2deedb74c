//! Parses a `[[budget]]` table in a site's rules file. A budget limits the core-hours that were
//! paid for or used since a given date.

use jiff::civil::Date;
use jiff::tz::TimeZone;
use muster_proto::Span;
use muster_proto::peer::is_name;
use muster_proto::usage::Budget;
use serde::Deserialize;

/// A validated budget.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "BudgetTable")]
pub(super) struct BudgetRule(pub Budget);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BudgetTable {
    core_hours: Option<f64>,
    paid_core_hours: Option<f64>,
    /// A local date, with or without quotes.
    since: toml::Value,
    project: Option<String>,
    person: Option<String>,
}

impl TryFrom<BudgetTable> for BudgetRule {
    type Error = String;

    fn try_from(table: BudgetTable) -> Result<BudgetRule, String> {
        let BudgetTable { core_hours, paid_core_hours, since, project, person } = table;
        let (key, core_hours) = match (core_hours, paid_core_hours) {
            (Some(hours), None) => ("core_hours", hours),
            (None, Some(hours)) => ("paid_core_hours", hours),
            _ => return Err("a [[budget]] needs either paid_core_hours or core_hours".to_owned()),
        };
        if !(0.0..=1e9).contains(&core_hours) {
            return Err(format!("{key} must be between 0 and 1000000000"));
        }
        let is_paid = paid_core_hours.is_some();
        if is_paid && (person.is_some() || project.is_some()) {
            return Err("paid_core_hours cannot be combined with person or project, because all \
                        tasks share the batch jobs; use core_hours"
                .to_owned());
        }
        if let Some(name) = project.iter().chain(&person).find(|name| !is_name(name)) {
            return Err(format!(
                "{name:?} is not a name; write one [[budget]] for each project or person"
            ));
        }
        let since_ms = parse_date(&since).ok_or("since must be a date, such as 2027-01-31")?;
        Ok(BudgetRule(Budget {
            project,
            person,
            since_ms,
            // Convert hours to microseconds.
            core_time: Span((core_hours * 3.6e9) as u64),
            is_paid,
        }))
    }
}

/// Returns the beginning of a day in this host's time zone, in milliseconds since 1970.
fn parse_date(value: &toml::Value) -> Option<u64> {
    let text =
        value.as_str().map(str::to_owned).or_else(|| Some(value.as_datetime()?.to_string()))?;
    let date: Date = text.parse().ok()?;
    let midnight = date.to_zoned_datetime(TimeZone::system()).ok()?;
    // Accept only a plain `YYYY-MM-DD`, without a time of day.
    (date.to_string() == text)
        .then(|| midnight.timestamp().as_millisecond().try_into().unwrap_or(0))
}
