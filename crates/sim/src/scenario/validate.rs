//! Validates a scenario as a whole: references, the hierarchy of foremen, and whether every task
//! can run.

use std::collections::BTreeMap;

use super::parse::{InvalidScenario, SourceLocation};
use super::suggestions::suggest;
use super::{EventAction, JobKind, MasterSpec, PoolSpec, Scenario, SiteSpec, WorkSpec};

/// A name that must refer to another part of the scenario.
#[derive(Debug)]
pub(super) struct Reference<'d> {
    /// The position of the reference.
    pub location: SourceLocation<'d>,
    /// The key that contains the reference, for error messages.
    pub origin: String,
    pub kind: ReferenceKind,
    pub name: String,
}

/// What a reference must refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReferenceKind {
    /// A kind of masters.
    Masters,
    /// A kind of sites.
    Sites,
    /// A kind of sites whose count may be 0.
    SitesOrNone,
    /// A kind of sites or masters.
    Above,
    /// A pool.
    Pool,
    /// One site.
    OneSite,
    /// One site or one master.
    OneProcess,
}

/// Validates a scenario; an error contains the location.
pub(super) fn validate(
    scenario: &Scenario,
    entries: &[(&'static str, SourceLocation<'_>)],
    references: &[Reference<'_>],
) -> Result<(), InvalidScenario> {
    let mut locations: BTreeMap<&str, Vec<SourceLocation<'_>>> = BTreeMap::new();
    for (list, place) in entries {
        locations.entry(list).or_default().push(*place);
    }
    let checked = Validator {
        scenario,
        locations,
    };
    checked.check_names()?;
    for reference in references {
        checked.check_reference(reference)?;
    }
    checked.check_hierarchy()?;
    checked.check_pools()?;
    checked.check_work()
}

struct Validator<'s, 'd> {
    scenario: &'s Scenario,
    locations: BTreeMap<&'s str, Vec<SourceLocation<'d>>>,
}

impl Validator<'_, '_> {
    fn error_at(&self, list: &str, at: usize, what: String) -> InvalidScenario {
        let places = self.locations.get(list);
        let place = places.and_then(|places| places.get(at));
        place.copied().unwrap_or(SourceLocation::Whole).error(what)
    }

    /// Checks that names are unique, also with numbers appended.
    fn check_names(&self) -> Result<(), InvalidScenario> {
        let Scenario {
            masters,
            sites,
            pools,
            ..
        } = self.scenario;
        let masters = masters
            .iter()
            .map(|master| (master.name.as_str(), master.count));
        let sites = sites.iter().map(|site| (site.name.as_str(), site.count));
        let processes: Vec<_> = masters
            .map(|kind| ("master", kind))
            .chain(sites.map(|kind| ("site", kind)))
            .collect();
        let pools: Vec<_> = pools
            .iter()
            .map(|pool| ("pool", (pool.name.as_str(), 1)))
            .collect();
        for all in [processes, pools] {
            let mut seen: Vec<(&str, u32)> = Vec::new();
            let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
            for (list, kind) in all {
                let at = counts.entry(list).or_default();
                let collides =
                    |other: &&(&str, u32)| names_collide(other.0, other.1, kind.0, kind.1);
                if let Some(other) = seen.iter().find(collides) {
                    let what = if other.0 == kind.0 {
                        format!("the name `{}` is taken already", kind.0)
                    } else {
                        format!("one of `{}` may be called `{}` as well", other.0, kind.0)
                    };
                    return Err(self.error_at(list, *at, what));
                }
                *at += 1;
                seen.push(kind);
            }
        }
        Ok(())
    }

    fn check_reference(&self, reference: &Reference<'_>) -> Result<(), InvalidScenario> {
        let Scenario {
            masters,
            sites,
            pools,
            ..
        } = self.scenario;
        let name = reference.name.as_str();
        let kinds_of_sites = || sites.iter().map(|site| (site.name.as_str(), site.count));
        let kinds_of_masters = || {
            masters
                .iter()
                .map(|master| (master.name.as_str(), master.count))
        };
        let is_one = |(kind, count): (&str, u32)| is_one_of(name, kind, count);
        let is_kind = |(kind, count): (&str, u32)| kind == name && count > 0;
        let (exists, what) = match reference.kind {
            ReferenceKind::Masters => (kinds_of_masters().any(is_kind), "[[master]]"),
            ReferenceKind::Sites => (kinds_of_sites().any(is_kind), "[[site]]"),
            ReferenceKind::SitesOrNone => (kinds_of_sites().any(|kind| kind.0 == name), "[[site]]"),
            ReferenceKind::Above => (
                kinds_of_sites().chain(kinds_of_masters()).any(is_kind),
                "[[site]] or [[master]]",
            ),
            ReferenceKind::Pool => (pools.iter().any(|pool| pool.name == name), "[[pool]]"),
            ReferenceKind::OneSite => (kinds_of_sites().any(is_one), "site"),
            ReferenceKind::OneProcess => (
                kinds_of_sites().chain(kinds_of_masters()).any(is_one),
                "site or master",
            ),
        };
        if exists {
            return Ok(());
        }
        let text = &reference.origin;
        let hint = self.suggestion_for(name, reference.kind);
        let what = format!("{text} is `{name}`, and there is no {what} of that name{hint}");
        Err(reference.location.error(what))
    }

    /// Returns a suggestion for a name that refers to nothing.
    fn suggestion_for(&self, name: &str, wanted: ReferenceKind) -> String {
        let sites = self.scenario.sites.iter();
        let sites = sites.map(|site| (site.name.as_str(), site.count));
        let masters = self.scenario.masters.iter();
        let masters = masters.map(|master| (master.name.as_str(), master.count));
        let kinds: Vec<(&str, u32)> = match wanted {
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
        let is_one = matches!(wanted, ReferenceKind::OneSite | ReferenceKind::OneProcess);
        let many = kinds.iter().find(|(kind, count)| {
            let number = name.strip_prefix(kind);
            let is_numbered = number.is_some_and(|rest| rest.bytes().all(|b| b.is_ascii_digit()));
            is_one && *count > 1 && is_numbered
        });
        if let Some((kind, count)) = many {
            return format!(", but `{kind}1` to `{kind}{count}`");
        }
        if kinds
            .iter()
            .any(|(kind, count)| *kind == name && *count == 0)
        {
            ", for its count is 0".to_owned()
        } else {
            format!("; {}", suggest(name, kinds.iter().map(|(kind, _)| *kind)))
        }
    }

    /// Checks that each chain of foremen ends at a master.
    fn check_hierarchy(&self) -> Result<(), InvalidScenario> {
        for (at, site) in self.scenario.sites.iter().enumerate() {
            if self.root_masters(site).is_none() {
                let what = format!(
                    "site `{}` is its own ancestor: the `under` keys form a cycle",
                    site.name
                );
                return Err(self.error_at("site", at, what));
            }
        }
        Ok(())
    }

    /// Returns the masters above a site's foremen; none if the chain is a cycle.
    fn root_masters<'a>(&'a self, site: &'a SiteSpec) -> Option<RootMasters<'a>> {
        let sites = &self.scenario.sites;
        let mut site = site;
        for _ in 0..=sites.len() {
            let Some(under) = &site.parent else {
                return Some(RootMasters::All);
            };
            match sites.iter().find(|other| other.name == *under) {
                Some(above) => site = above,
                None => return Some(RootMasters::Kind(under)),
            }
        }
        None
    }

    /// Checks that each pool starts workers.
    fn check_pools(&self) -> Result<(), InvalidScenario> {
        for (at, pool) in self.scenario.pools.iter().enumerate() {
            if let (Some(site), Some(_)) = (&pool.site, &pool.link) {
                let what = format!(
                    "pool `{}` has no `link` of its own: its workers use the links of site `{site}`",
                    pool.name
                );
                return Err(self.error_at("pool", at, what));
            }
            let is_added = self.scenario.events.iter().any(|event| {
                let action = &event.action;
                matches!(action, EventAction::Add { pool: name, .. } if *name == pool.name)
            });
            if pool.initial_workers == 0
                && pool.request_interval.is_none()
                && pool.kept.is_none()
                && pool.hosts.is_none()
                && !is_added
            {
                let what = format!(
                    "pool `{}` never has a worker: it needs `at_once`, `every`, `max_workers`, `hosts` or an event that adds some",
                    pool.name
                );
                return Err(self.error_at("pool", at, what));
            }
        }
        Ok(())
    }

    /// Checks that each task fits some worker of its master.
    fn check_work(&self) -> Result<(), InvalidScenario> {
        for (at, work) in self.scenario.work.iter().enumerate() {
            let masters = self
                .scenario
                .masters
                .iter()
                .filter(|master| match &work.master {
                    Some(name) => *name == master.name,
                    None => true,
                });
            self.check_names_of_work(at)
                .map_err(|what| self.error_at("work", at, what))?;
            for master in masters {
                for (number, kind) in work.kinds().iter().enumerate() {
                    self.fits(work, kind, master).map_err(|what| {
                        let job = work.listed().iter().find(|job| job.kind == number);
                        let id = job.map(|job| format!(" (job {:?} of the list)", job.id));
                        self.error_at("work", at, what + &id.unwrap_or_default())
                    })?;
                }
            }
        }
        Ok(())
    }

    /// Checks the names in `after` and `prefer`.
    fn check_names_of_work(&self, at: usize) -> Result<(), String> {
        let Scenario {
            work: all,
            sites,
            pools,
            ..
        } = self.scenario;
        let (work, category) = (&all[at], &all[at].category);
        if let Some(name) = &work.after {
            let mut named = all[..at]
                .iter()
                .filter(|other| other.category == *name)
                .peekable();
            let suits = |other: &WorkSpec| {
                other.jobs.is_none()
                    && other.master == work.master
                    && other.submitter == work.submitter
            };
            if named.peek().is_none() || !named.chain([work]).all(suits) {
                return Err(format!(
                    "`after` of work `{category}` must name an earlier [[work]] of the same master and submitter, and neither may be a list"
                ));
            }
        }
        let is_known = |name: &&String| {
            let is_host = |pool: &PoolSpec| {
                is_one_of(name, &format!("{}-m", pool.name), pool.machines.max(2))
            };
            sites
                .iter()
                .any(|site| is_one_of(name, &site.name, site.count))
                || pools
                    .iter()
                    .any(|pool| pool.site.is_none() && pool.name == **name || is_host(pool))
        };
        work.preferred.iter().find(|name| !is_known(name)).map_or(Ok(()), |name| {
            Err(format!("`prefer` of work `{category}` has `{name}`, which is not a site, a pool without a site, or a machine such as `{}-m1`", pools[0].name))
        })
    }

    fn fits(&self, work: &WorkSpec, kind: &JobKind, master: &MasterSpec) -> Result<(), String> {
        let category = &kind.category;
        let pools: Vec<&PoolSpec> = self
            .scenario
            .pools
            .iter()
            .filter(|pool| self.reaches(master, pool))
            .collect();
        if pools.is_empty() {
            return Err(format!(
                "no pool serves master `{}`, which work `{category}` is for",
                master.name
            ));
        }
        let files = work.shared_inputs.iter().map(|file| file.0).sum::<u64>();
        let bytes = files
            .saturating_add(work.own_input_bytes.0)
            .saturating_add(work.output_bytes.0);
        let most = |of: fn(&PoolSpec) -> u64| pools.iter().map(|pool| of(pool)).max().unwrap_or(0);
        for (asked, most, of) in [
            (
                u64::from(kind.cores),
                most(|pool| u64::from(pool.cores)),
                "cores",
            ),
            (kind.gpus.into(), most(|pool| pool.gpus.into()), "GPUs"),
            (
                kind.memory_bytes,
                most(|pool| pool.memory.0),
                "bytes of memory",
            ),
            (
                bytes,
                most(|pool| pool.disk.0),
                "bytes of disk for its files",
            ),
        ] {
            if asked > most {
                return Err(format!(
                    "a task of work `{category}` needs {asked} {of}, and no worker that master `{}` can reach has more \
                     than {most}",
                    master.name
                ));
            }
        }
        let together = pools
            .iter()
            .any(|pool| super::work_keys::has_resources_for(pool, kind) && pool.disk.0 >= bytes);
        if together {
            Ok(())
        } else {
            Err(format!(
                "a task of work `{category}` needs a combination of cores, GPUs, memory and disk that no pool has"
            ))
        }
    }

    fn reaches(&self, master: &MasterSpec, pool: &PoolSpec) -> bool {
        let Some(name) = &pool.site else {
            return true;
        };
        let site = self.scenario.sites.iter().find(|site| site.name == *name);
        match site.and_then(|site| self.root_masters(site)) {
            Some(RootMasters::All) => true,
            Some(RootMasters::Kind(kind)) => kind == master.name,
            None => false,
        }
    }
}

#[derive(Debug)]
enum RootMasters<'a> {
    All,
    Kind(&'a str),
}

/// Returns whether `name` names a member of `kind`: the kind's own name if `count` is 1, or else
/// that name followed by a number.
fn is_one_of(name: &str, kind: &str, count: u32) -> bool {
    match count {
        0 => false,
        1 => name == kind,
        _ => name.strip_prefix(kind).is_some_and(|number| {
            let parsed = number.parse::<u32>();
            !number.starts_with(['0', '+']) && parsed.is_ok_and(|n| (1..=count).contains(&n))
        }),
    }
}

/// Returns whether two kinds have the same name, possibly with a number appended.
fn names_collide(one: &str, one_count: u32, other: &str, other_count: u32) -> bool {
    let numbered = |many: &str, count: u32, name: &str| {
        let number = name.strip_prefix(many).unwrap_or_default();
        count > 1 && !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
    };
    one == other || numbered(one, one_count, other) || numbered(other, other_count, one)
}
