//! Resolves the scenario keys `total_workers` and `tasks_per_worker`, which depend on other keys.
//! They let a parameter sweep vary, for example, the number of sites for a fixed number of workers.

use muster_proto::limits::CHILDREN_MAX;

use super::parse::{NOWHERE, Problem};
use super::values::TASKS_MAX;
use super::{EventAction, EventSpec, PoolSpec, Scenario};

impl Scenario {
    /// Returns the number of workers that the pools start when they open.
    pub fn initial_workers(&self) -> u64 {
        let pool_workers = |pool: &PoolSpec| {
            let requested = u64::from(pool.initial_workers) * u64::from(self.site_count(pool));
            pool.total_workers.map_or(requested, |total| requested.min(total.into()))
        };
        self.pools.iter().map(pool_workers).sum()
    }

    fn site_count(&self, pool: &PoolSpec) -> u32 {
        let site = self.sites.iter().find(|site| Some(&site.name) == pool.site.as_ref());
        site.map_or(1, |site| site.count)
    }
}

impl PoolSpec {
    /// Returns a copy of this pool with one site's share of the workers. For example, 10 workers
    /// over 3 sites give shares of 4, 3 and 3. `site_index` counts from 0.
    pub fn at_site(&self, site_index: u32, site_count: u32) -> PoolSpec {
        let share = self.total_workers.map_or(u32::MAX, |total| {
            total / site_count + u32::from(site_index < total % site_count)
        });
        PoolSpec { initial_workers: self.initial_workers.min(share), ..self.clone() }
    }
}

/// Returns the number of workers that the pool `name` starts with: `total` minus the workers that
/// events add later. For example, a total of 100 and an event that adds 30 leave 70. Shrinks or
/// drops events if necessary, so that at least one initial worker remains.
fn subtract_added(events: &mut Vec<EventSpec>, name: &str, mut total: u32) -> u32 {
    events.retain_mut(|event| {
        if let EventAction::Add { pool, workers } = &mut event.action
            && pool == name
        {
            *workers = (*workers).min(total - 1);
            total -= *workers;
            return *workers > 0;
        }
        true
    });
    total
}

fn apply_total_workers(scenario: &mut Scenario) {
    for pool in &mut scenario.pools {
        let Some(total) = pool.total_workers else {
            continue;
        };
        let site = scenario.sites.iter().find(|site| Some(&site.name) == pool.site.as_ref());
        // A site entry describes `count` identical sites. With a count of 0 there is no foreman,
        // and the workers connect directly to the masters, with that entry's network link.
        if let Some(site) = site.filter(|site| site.count == 0) {
            (pool.site, pool.link) = (None, Some(site.link.clone()));
        }
        if pool.initial_workers > 0 {
            scenario
                .notes
                .push(format!("`total_workers` replaces `at_once` of pool `{}`", pool.name));
        }
        let initial = subtract_added(&mut scenario.events, &pool.name, total);
        let sites = site.map_or(1, |site| site.count.max(1));
        (pool.total_workers, pool.initial_workers) = (Some(initial), initial.div_ceil(sites));
        // 0 means that `machines` was not set. Use one machine per worker.
        if pool.machines == 0 {
            pool.machines = total.div_ceil(sites);
        }
    }
    if scenario.pools.iter().filter(|pool| pool.total_workers.is_some()).count() > 1 {
        scenario.notes.push("each pool has its own `total_workers`".to_owned());
    }
}

/// Converts `total_workers` to workers per site, and `tasks_per_worker` to a number of tasks. Also
/// shrinks pools that have more permanent workers than their foreman or masters can accept.
pub(super) fn resolve_totals(scenario: &mut Scenario) -> Result<(), Problem> {
    apply_total_workers(scenario);
    let workers = scenario.initial_workers();
    let masters = scenario.masters.iter().map(|master| master.count).sum::<u32>();
    for work in &mut scenario.work {
        let Some(per_worker) = work.tasks_per_worker else {
            continue;
        };
        work.tasks = workers.saturating_mul(per_worker.into());
        if !(1..=TASKS_MAX.into()).contains(&work.tasks) {
            let message = format!(
                "`tasks_per_worker` gives {} tasks for the {workers} workers that start at once; it must give 1 to {TASKS_MAX}",
                work.tasks
            );
            return Err(Problem::new(NOWHERE, message));
        }
    }
    for pool in
        scenario.pools.iter_mut().filter(|pool| pool.eviction.is_none() && pool.walltime.is_none())
    {
        // Each foreman or master accepts `CHILDREN_MAX` workers. A pool at a site connects to one
        // foreman, whereas a pool without a site is spread over all masters.
        let max_workers =
            (CHILDREN_MAX as u32).saturating_mul(if pool.site.is_some() { 1 } else { masters });
        if pool.initial_workers > max_workers {
            pool.initial_workers = max_workers;
            scenario.notes.push(format!("a master or foreman takes at most {CHILDREN_MAX} workers, so the others of pool `{}` are left out", pool.name));
        }
    }
    Ok(())
}
