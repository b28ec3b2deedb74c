//! Validates a scenario as a whole: references, the hierarchy of foremen, and whether every task
//! can run.
//!
//! A `[[master]]` or `[[site]]` table describes a group of identical members. If its `count` is
//! above 1, the members are named with a numeric suffix, such as `campus1` and `campus2`.

use std::collections::BTreeMap;
use std::ops::Range;

use toml::Spanned;

use super::parse::Problem;
use super::{EventAction, JobKind, MasterSpec, PoolSpec, Scenario, SiteSpec, WorkSpec};

/// A name that must refer to another part of the scenario.
#[derive(Debug)]
pub(super) struct Reference {
    /// The key that contains the reference, for error messages.
    pub key: String,
    pub kind: ReferenceKind,
    pub name: Spanned<String>,
}

/// What a reference must refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReferenceKind {
    /// A `[[master]]` table.
    Masters,
    /// A `[[site]]` table whose count is at least 1.
    Sites,
    /// A `[[site]]` table, whose count may be 0.
    SitesOrNone,
    /// A `[[site]]` or `[[master]]` table, as the parent of a site.
    Above,
    /// A pool.
    Pool,
    /// One member of a group of sites, such as `campus2`.
    OneSite,
    /// One member of a group of sites or masters.
    OneProcess,
}

/// Validates a scenario. `spans` has the positions of the tables of each kind, such as `"site"`. An
/// error points to the offending table or reference.
pub(super) fn validate(
    scenario: &Scenario,
    spans: BTreeMap<&'static str, Vec<Range<usize>>>,
    references: &[Reference],
) -> Result<(), Problem> {
    let validator = Validator { scenario, spans };
    validator.check_names()?;
    for reference in references {
        validator.check_reference(reference)?;
    }
    validator.check_hierarchy()?;
    validator.check_pools()?;
    validator.check_work()
}

struct Validator<'s> {
    scenario: &'s Scenario,
    spans: BTreeMap<&'static str, Vec<Range<usize>>>,
}

impl Validator<'_> {
    fn error_at(&self, table_kind: &str, index: usize, message: String) -> Problem {
        Problem::new(self.spans[table_kind][index].clone(), message)
    }

    /// Checks that names are unique, including the numbered names of a group's members.
    fn check_names(&self) -> Result<(), Problem> {
        let Scenario { masters, sites, pools, .. } = self.scenario;
        let masters = masters.iter().map(|master| (master.name.as_str(), master.count));
        let sites = sites.iter().map(|site| (site.name.as_str(), site.count));
        let processes: Vec<_> = masters
            .map(|group| ("master", group))
            .chain(sites.map(|group| ("site", group)))
            .collect();
        let pools: Vec<_> = pools.iter().map(|pool| ("pool", (pool.name.as_str(), 1))).collect();
        // Masters and sites share a namespace; pools have their own. A group is `(name, count)`.
        for namespace in [processes, pools] {
            let mut seen: Vec<(&str, u32)> = Vec::new();
            let mut next_indexes: BTreeMap<&str, usize> = BTreeMap::new();
            for (table_kind, group) in namespace {
                let index = next_indexes.entry(table_kind).or_default();
                let (name, count) = group;
                let collides = |(other, other_count): &&(&str, u32)| {
                    names_collide(other, *other_count, name, count)
                };
                if let Some(&(other, _)) = seen.iter().find(collides) {
                    let message = if other == name {
                        format!("the name `{name}` is taken already")
                    } else {
                        format!("one of `{other}` may be called `{name}` as well")
                    };
                    return Err(self.error_at(table_kind, *index, message));
                }
                *index += 1;
                seen.push(group);
            }
        }
        Ok(())
    }

    fn check_reference(&self, reference: &Reference) -> Result<(), Problem> {
        let Scenario { masters, sites, pools, .. } = self.scenario;
        let name = reference.name.get_ref().as_str();
        let site_groups = || sites.iter().map(|site| (site.name.as_str(), site.count));
        let master_groups = || masters.iter().map(|master| (master.name.as_str(), master.count));
        let names_one_member = |(group, count): (&str, u32)| is_member_name(name, group, count);
        let is_group = |(group, count): (&str, u32)| group == name && count > 0;
        let (exists, expected) = match reference.kind {
            ReferenceKind::Masters => (master_groups().any(is_group), "[[master]]"),
            ReferenceKind::Sites => (site_groups().any(is_group), "[[site]]"),
            ReferenceKind::SitesOrNone => (site_groups().any(|group| group.0 == name), "[[site]]"),
            ReferenceKind::Above => {
                (site_groups().chain(master_groups()).any(is_group), "[[site]] or [[master]]")
            }
            ReferenceKind::Pool => (pools.iter().any(|pool| pool.name == name), "[[pool]]"),
            ReferenceKind::OneSite => (site_groups().any(names_one_member), "site"),
            ReferenceKind::OneProcess => {
                (site_groups().chain(master_groups()).any(names_one_member), "site or master")
            }
        };
        if exists {
            return Ok(());
        }
        let key = &reference.key;
        let hint = self.suggestion_for(name, reference.kind);
        let message = format!("`{key}`: there is no {expected} named `{name}`{hint}");
        Err(Problem::new(reference.name.span(), message))
    }

    /// Returns a suggestion for a name that refers to nothing.
    fn suggestion_for(&self, name: &str, reference_kind: ReferenceKind) -> String {
        let sites = self.scenario.sites.iter();
        let sites = sites.map(|site| (site.name.as_str(), site.count));
        let masters = self.scenario.masters.iter();
        let masters = masters.map(|master| (master.name.as_str(), master.count));
        let groups: Vec<(&str, u32)> = match reference_kind {
            ReferenceKind::Masters => masters.collect(),
            ReferenceKind::Sites | ReferenceKind::SitesOrNone | ReferenceKind::OneSite => {
                sites.collect()
            }
            ReferenceKind::Above | ReferenceKind::OneProcess => sites.chain(masters).collect(),
            ReferenceKind::Pool => {
                let pools = self.scenario.pools.iter();
                pools.map(|pool| (pool.name.as_str(), 1)).collect()
            }
        };
        let names_one_member =
            matches!(reference_kind, ReferenceKind::OneSite | ReferenceKind::OneProcess);
        let numbered_group = groups.iter().find(|(group, count)| {
            let number = name.strip_prefix(group);
            let is_numbered = number.is_some_and(|rest| rest.bytes().all(|b| b.is_ascii_digit()));
            names_one_member && *count > 1 && is_numbered
        });
        if let Some((group, count)) = numbered_group {
            return format!(", but `{group}1` to `{group}{count}`");
        }
        if groups.iter().any(|(group, count)| *group == name && *count == 0) {
            ", because its count is 0".to_owned()
        } else if groups.is_empty() {
            String::new()
        } else {
            let names = Vec::from_iter(groups.iter().map(|(group, _)| *group));
            format!(", only `{}`", names.join("`, `"))
        }
    }

    /// Checks that each chain of foremen ends at a master.
    fn check_hierarchy(&self) -> Result<(), Problem> {
        for (index, site) in self.scenario.sites.iter().enumerate() {
            if self.root_masters(site).is_none() {
                let message = format!(
                    "site `{}` is its own ancestor: the `under` keys form a cycle",
                    site.name
                );
                return Err(self.error_at("site", index, message));
            }
        }
        Ok(())
    }

    /// Returns the masters at the top of a site's hierarchy, or `None` if its parents form a cycle.
    fn root_masters<'a>(&'a self, site: &'a SiteSpec) -> Option<RootMasters<'a>> {
        let sites = &self.scenario.sites;
        let mut site = site;
        // A chain with more steps than there are sites must contain a cycle.
        for _ in 0..=sites.len() {
            let Some(parent_name) = &site.parent else {
                return Some(RootMasters::All);
            };
            match sites.iter().find(|other| other.name == *parent_name) {
                Some(parent) => site = parent,
                None => return Some(RootMasters::Group(parent_name)),
            }
        }
        None
    }

    /// Checks that each pool starts workers, and that a pool at a site has no `link` of its own.
    fn check_pools(&self) -> Result<(), Problem> {
        for (index, pool) in self.scenario.pools.iter().enumerate() {
            if let (Some(site), Some(_)) = (&pool.site, &pool.link) {
                let message = format!(
                    "pool `{}` has no `link` of its own: its workers use the links of site `{site}`",
                    pool.name
                );
                return Err(self.error_at("pool", index, message));
            }
            let has_add_event = self.scenario.events.iter().any(|event| {
                let action = &event.action;
                matches!(action, EventAction::Add { pool: name, .. } if *name == pool.name)
            });
            if pool.initial_workers == 0
                && pool.request_interval.is_none()
                && pool.on_demand.is_none()
                && pool.hosts.is_none()
                && !has_add_event
            {
                let message = format!(
                    "pool `{}` never has a worker: it needs `at_once`, `every`, `max_workers`, `hosts` or an event that adds some",
                    pool.name
                );
                return Err(self.error_at("pool", index, message));
            }
        }
        Ok(())
    }

    /// Checks that each task fits some worker of its master.
    fn check_work(&self) -> Result<(), Problem> {
        for (index, work) in self.scenario.work.iter().enumerate() {
            let masters = self.scenario.masters.iter().filter(|master| match &work.master {
                Some(name) => *name == master.name,
                None => true,
            });
            self.check_work_references(index)
                .map_err(|message| self.error_at("work", index, message))?;
            for master in masters {
                for (kind_index, kind) in work.kinds().iter().enumerate() {
                    self.check_task_fits(work, kind, master).map_err(|message| {
                        let job = work.listed().iter().find(|job| job.kind == kind_index);
                        let id = job.map(|job| format!(" (job {:?} of the list)", job.id));
                        self.error_at("work", index, message + &id.unwrap_or_default())
                    })?;
                }
            }
        }
        Ok(())
    }

    /// Checks the keys `after` and `prefer` of a `[[work]]` table. `after` names the category of
    /// earlier work to wait for. `prefer` names sites, pools or machines.
    fn check_work_references(&self, index: usize) -> Result<(), String> {
        let Scenario { work: all, sites, pools, .. } = self.scenario;
        let work = &all[index];
        let category = &all[index].category;
        if let Some(name) = &work.after {
            let mut predecessors =
                all[..index].iter().filter(|other| other.category == *name).peekable();
            let is_compatible = |other: &WorkSpec| {
                other.jobs.is_none()
                    && other.master == work.master
                    && other.submitter == work.submitter
            };
            if predecessors.peek().is_none() || !predecessors.chain([work]).all(is_compatible) {
                return Err(format!(
                    "`after` of work `{category}` must name an earlier [[work]] of the same master and submitter, and neither may be a list"
                ));
            }
        }
        let is_known = |name: &&String| {
            let is_machine = |pool: &PoolSpec| {
                // `is_member_name` expects no number if the count is 1. But even a pool's only
                // machine is numbered, as in `lab-m1`, so pass a count of at least 2.
                is_member_name(name, &format!("{}-m", pool.name), pool.machines.max(2))
            };
            sites.iter().any(|site| is_member_name(name, &site.name, site.count))
                || pools
                    .iter()
                    .any(|pool| pool.site.is_none() && pool.name == **name || is_machine(pool))
        };
        work.preferred.iter().find(|name| !is_known(name)).map_or(Ok(()), |name| {
            Err(format!("`prefer` of work `{category}` has `{name}`, which is not a site, a pool without a site, or a machine such as `{}-m1`", pools[0].name))
        })
    }

    fn check_task_fits(
        &self,
        work: &WorkSpec,
        kind: &JobKind,
        master: &MasterSpec,
    ) -> Result<(), String> {
        let category = &kind.category;
        let pools: Vec<&PoolSpec> =
            self.scenario.pools.iter().filter(|pool| self.can_use_pool(master, pool)).collect();
        if pools.is_empty() {
            return Err(format!(
                "no pool serves master `{}`, which work `{category}` is for",
                master.name
            ));
        }
        let shared_bytes = work.shared_inputs.iter().map(|file| file.0).sum::<u64>();
        let bytes =
            shared_bytes.saturating_add(work.own_input_bytes.0).saturating_add(work.output_bytes.0);
        let largest =
            |of: fn(&PoolSpec) -> u64| pools.iter().map(|pool| of(pool)).max().unwrap_or(0);
        let nodes_max =
            |pool: &PoolSpec| pool.on_demand.as_ref().map_or(0, |spec| spec.max_workers.into());
        for (requested, largest, unit) in [
            (u64::from(kind.cores), largest(|pool| u64::from(pool.cores)), "cores"),
            (kind.nodes.into(), largest(nodes_max), "nodes (`max_workers` of a pool)"),
            (kind.gpus.into(), largest(|pool| pool.gpus.into()), "GPUs"),
            (kind.memory_bytes, largest(|pool| pool.memory.0), "bytes of memory"),
            (bytes, largest(|pool| pool.disk.0), "bytes of disk for its files"),
        ] {
            if requested > largest {
                return Err(format!(
                    "a task of work `{category}` needs {requested} {unit}, and no worker that master `{}` can reach has more \
                     than {largest}",
                    master.name
                ));
            }
        }
        let fits_one_pool = pools
            .iter()
            .any(|pool| super::work_keys::has_resources_for(pool, kind) && pool.disk.0 >= bytes);
        if fits_one_pool {
            Ok(())
        } else {
            Err(format!(
                "a task of work `{category}` needs a combination of cores, GPUs, memory and disk that no pool has"
            ))
        }
    }

    fn can_use_pool(&self, master: &MasterSpec, pool: &PoolSpec) -> bool {
        let Some(name) = &pool.site else {
            return true;
        };
        let site = self.scenario.sites.iter().find(|site| site.name == *name);
        match site.and_then(|site| self.root_masters(site)) {
            Some(RootMasters::All) => true,
            Some(RootMasters::Group(group)) => group == master.name,
            None => false,
        }
    }
}

/// The masters that a site works for: all masters, or the members of one named group.
#[derive(Debug)]
enum RootMasters<'a> {
    All,
    Group(&'a str),
}

/// Returns whether `name` names a member of a group. For the group `campus`, the member is `campus`
/// if `count` is 1. Otherwise the members are `campus1`, `campus2` and so on.
fn is_member_name(name: &str, group_name: &str, count: u32) -> bool {
    match count {
        0 => false,
        1 => name == group_name,
        _ => name.strip_prefix(group_name).is_some_and(|number| {
            let parsed = number.parse::<u32>();
            !number.starts_with(['0', '+']) && parsed.is_ok_and(|n| (1..=count).contains(&n))
        }),
    }
}

/// Returns whether the names of two groups could be confused. For example, a group `campus` with
/// several members collides with a group `campus2`.
fn names_collide(one: &str, one_count: u32, other: &str, other_count: u32) -> bool {
    let numbered = |numbered_group: &str, count: u32, name: &str| {
        let number = name.strip_prefix(numbered_group).unwrap_or_default();
        count > 1 && !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
    };
    one == other || numbered(one, one_count, other) || numbered(other, other_count, one)
}
