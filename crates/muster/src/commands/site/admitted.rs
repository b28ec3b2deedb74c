//! Lists the projects and people that a site's rules admit and exclude, so that an operator notices
//! a rule that matches nobody.

use std::collections::BTreeSet;
use std::path::Path;

use muster_node::daemon::{ForemanRules, read_spool};
use muster_proto::certificates::PEOPLE;
use muster_proto::served_people::OWNER;
use muster_proto::text::escape::escape_control;
use muster_proto::usage::{Budget, UsageTable};
use muster_report::amounts::number;
use muster_study::dirs;
use muster_transport::identity::Authority;

/// Describes which known projects and people `rules` admit, and how much of each budget is used.
/// The names come from the foreman's state in `dir`, and from the masters and keys on this host.
pub(super) fn describe(dir: &Path, rules: &ForemanRules) -> String {
    let foreman_state = read_spool(dir).unwrap_or_default();
    let mut projects =
        BTreeSet::from_iter(foreman_state.projects.values().map(|project| project.name.clone()));
    projects.extend(muster_session::connect::find_master::projects_here().unwrap_or_default());
    let mut people = BTreeSet::from([OWNER.to_owned()]);
    people.extend(invited_people().unwrap_or_default());
    // Add everyone whose tasks have run here. Entries with a pool record batch jobs, not tasks.
    people.extend(
        foreman_state
            .usage
            .since(0)
            .filter(|(account, _)| account.pool.is_none())
            .map(|(account, _)| account.person.clone()),
    );

    let people_rules = &rules.site.people;
    let budgets = &rules.site.budgets;
    let mut lines = vec![
        describe_admission("projects", &projects, |project| rules.projects.allow_project(project)),
        describe_admission("people", &people, |person| people_rules.allow_person(Some(person))),
    ];
    let named_people = people_rules
        .served
        .iter()
        .chain(&people_rules.banned)
        .chain(budgets.iter().flat_map(|budget| &budget.person));
    let named_projects = budgets.iter().flat_map(|budget| &budget.project);
    let unknown = named_people
        .filter(|name| !people.contains(*name))
        .chain(named_projects.filter(|name| !projects.contains(*name)));
    lines.extend(
        BTreeSet::from_iter(unknown)
            .into_iter()
            .map(|name| format!("The rules name {name}, which this site has not seen yet.")),
    );
    lines.extend(budgets.iter().map(|budget| describe_budget(budget, &foreman_state.usage)));
    lines.iter().map(|line| escape_control(line) + "\n").collect()
}

fn describe_admission(
    label: &str,
    names: &BTreeSet<String>,
    admits: impl Fn(&str) -> bool,
) -> String {
    let [admitted, excluded] = [true, false].map(|is_admitted| {
        let names = Vec::from_iter(
            names.iter().map(String::as_str).filter(|name| admits(name) == is_admitted),
        );
        if names.is_empty() { "none".to_owned() } else { names.join(", ") }
    });
    format!("Known {label} admitted: {admitted}; excluded: {excluded}")
}

fn describe_budget(budget: &Budget, usage: &UsageTable) -> String {
    let [used, limit] = [budget.recorded_in(usage), budget.core_time]
        .map(|time| number(time.as_secs_f64() / 3_600.0));
    if budget.is_paid {
        return format!("Budget of the batch jobs: {used} of {limit} paid core-hours used");
    }
    format!(
        "Budget of {} in {}: {used} of {limit} core-hours used, without running tasks",
        budget.person.as_deref().unwrap_or("all people"),
        budget.project.as_deref().unwrap_or("all projects"),
    )
}

/// Returns the people who have joined by invitation, if this host holds the certificate authority.
/// Their certificates have the constant `PEOPLE` in place of a site name.
fn invited_people() -> Option<Vec<String>> {
    let members = Authority::open(&dirs::keys().ok()?).ok()??.members().ok()?;
    Some(
        members
            .into_iter()
            .filter(|member| member.peer.site == PEOPLE)
            .map(|member| member.peer.name)
            .collect(),
    )
}
