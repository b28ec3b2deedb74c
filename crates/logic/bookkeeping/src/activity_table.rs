//! Tracks what each child reports that it is running, for status output and worker lists.
//!
//! Leases do not show how many tasks are running, because a child holds more tasks than it runs.

use std::collections::BTreeMap;

use muster_proto::limits::{ACTIVE_TASKS_MAX, PAUSED_POOLS_MAX, SITES_LISTED_MAX};
use muster_proto::reason::NoteKind;
use muster_proto::wire::{
    ActiveTask, Activity, Offer, Pools, SiteActivity, WorkerActivity, WorkerInfo, WorkerKey,
    WorkerPage, WorkerTask,
};
use muster_proto::{LinkId, MasterId, Peer, Resources, Role, Span, Time};

use crate::{ChildRegistry, KnownWorkers};
use muster_sched::{ChildId, Scheduler};

/// The status mentions the workers' copies of input files only if they total at least this size.
const COPIES_NOTED_BYTES_MIN: u64 = 32 << 20;

/// The last report of each connected child.
#[derive(Debug, Default)]
pub struct ActivityTable {
    /// The foreman that owns the table, or `None` at a master. A foreman's workers are counted
    /// under its site.
    foreman: Option<Peer>,
    children: BTreeMap<LinkId, ChildActivity>,
    /// `(site name, names of the paused pools)`, by the link that reported them. A pool starts
    /// workers as batch jobs or over ssh.
    paused_pools: BTreeMap<LinkId, (String, Vec<String>)>,
    /// For each site whose foreman has disconnected, the other sites that it reported last.
    sites_behind: BTreeMap<String, Vec<String>>,
}

#[derive(Debug)]
struct ChildActivity {
    child: ChildId,
    peer: Peer,
    host: String,
    resources: Resources,
    is_draining: bool,
    exits_at: Option<Time>,
    /// The child's last report and its arrival time.
    report: Option<(Activity, Time)>,
}

impl ActivityTable {
    /// Creates the table for a foreman. A master uses `Default` instead.
    pub fn of_foreman(foreman: Peer) -> ActivityTable {
        ActivityTable { foreman: Some(foreman), ..ActivityTable::default() }
    }

    pub fn connect(&mut self, link: LinkId, child: ChildId, peer: Peer) {
        let activity = ChildActivity {
            child,
            peer,
            host: String::new(),
            resources: Resources::default(),
            is_draining: false,
            exits_at: None,
            report: None,
        };
        self.children.insert(link, activity);
    }

    /// Forgets the peer of a lost link.
    pub fn disconnect(&mut self, link: LinkId) {
        if let Some(child) = self.children.remove(&link)
            && let Some((Activity::Sites(reported), _)) = child.report
        {
            let others = reported.into_iter().filter(|other| other.site != *child.peer.site);
            self.sites_behind
                .insert(child.peer.site.to_string(), others.map(|other| other.site).collect());
        }
        self.paused_pools.remove(&link);
    }

    /// Records a child's host and resources from its offer, the message in which it says what it
    /// can run. A child that offers nothing is draining.
    pub fn set_offer(&mut self, link: LinkId, offer: &Offer) {
        if let Some(child) = self.children.get_mut(&link) {
            child.host.clone_from(&offer.host);
            child.is_draining = offer.shapes.is_empty();
            child.resources = offer.shapes.first().map_or(child.resources, |(shape, _)| *shape);
        }
    }

    /// Records the time at which a worker will exit.
    pub fn set_exit_time(&mut self, link: LinkId, exits_at: Time) {
        if let Some(child) = self.children.get_mut(&link) {
            child.exits_at = Some(exits_at);
        }
    }

    /// Replaces the report of a child. A report that does not match the child's role is ignored.
    pub fn set_report(&mut self, now: Time, link: LinkId, activity: Activity) {
        if let Some(child) = self.children.get_mut(&link)
            && (child.peer.role == Role::Worker) == matches!(activity, Activity::Worker(_))
        {
            child.report = Some((activity, now));
        }
    }

    /// Records which of the pools at `link` are paused.
    pub fn set_paused(&mut self, link: LinkId, frame: &Pools) {
        let site = frame.pools.first().map(|pool| pool.site.clone());
        match site.filter(|_| !frame.paused.is_empty()) {
            Some(site) => drop(self.paused_pools.insert(link, (site, frame.paused.clone()))),
            None => drop(self.paused_pools.remove(&link)),
        }
    }

    /// Returns a note about the disk space that workers use for copies of inputs, if it is large.
    pub fn copies_note(&self) -> Option<NoteKind> {
        let copy_sizes = self.children.values().filter_map(|child| match &child.report {
            Some((Activity::Worker(worker), _)) => {
                Some(worker.copies_bytes).filter(|bytes| *bytes > 0)
            }
            Some((Activity::Sites(_), _)) | None => None,
        });
        let (workers, bytes) = copy_sizes
            .fold((0, 0_u64), |(workers, sum), bytes| (workers + 1, sum.saturating_add(bytes)));
        (bytes >= COPIES_NOTED_BYTES_MIN).then_some(NoteKind::SlotCopies { workers, bytes })
    }

    /// Returns notes about the stalled disks of the first few workers.
    pub fn stall_notes(&self, now: Time) -> impl Iterator<Item = NoteKind> {
        let reports = self.children.values().filter_map(|child| match &child.report {
            Some((Activity::Worker(worker), reported_at)) => {
                Some((&child.peer, worker, *reported_at))
            }
            Some((Activity::Sites(_), _)) | None => None,
        });
        let notes = reports.flat_map(move |(peer, worker, reported_at)| {
            worker.stalled_disks.iter().map(move |disk| NoteKind::DiskStalled {
                worker: Some(peer.clone()),
                disk: disk.after(now.since(reported_at)),
            })
        });
        notes.take(muster_proto::limits::STALLED_DISKS_MAX)
    }

    /// Returns a summary for each site, sorted by name. Costs O(children + running tasks).
    pub fn sites(&self, children: &ChildRegistry, sched: &Scheduler) -> Vec<SiteActivity> {
        let mut sites = BTreeMap::new();
        if let Some(foreman) = &self.foreman {
            self.site_summary(&mut sites, &foreman.site);
        }
        for child in self.children.values() {
            let site = self.site_summary(&mut sites, self.site_of(&child.peer));
            if child.peer.role == Role::Worker {
                site.workers = site.workers.saturating_add(1);
                site.cores_milli =
                    site.cores_milli.saturating_add(child.resources.cores_milli.into());
                if child.resources.gpus > 0 {
                    site.gpus_milli =
                        site.gpus_milli.saturating_add(u64::from(child.resources.gpus) * 1_000);
                    let used = sched
                        .running_at(child.child)
                        .into_iter()
                        .map(|key| sched.gpus_milli_of(key));
                    site.used_gpus_milli = used.fold(site.used_gpus_milli, u64::saturating_add);
                }
            }
            match &child.report {
                Some((Activity::Worker(worker), _)) => add_worker(site, worker),
                Some((Activity::Sites(reported_sites), _)) => {
                    for reported in reported_sites {
                        add_site(self.site_summary(&mut sites, &reported.site), reported);
                    }
                }
                None => {}
            }
        }
        for (child, _) in children.disconnected() {
            let Some(peer) = children.peer_of(child) else {
                continue;
            };
            let site = self.site_summary(&mut sites, self.site_of(peer));
            site.is_silent |= peer.role == Role::Foreman;
            for key in sched.leases_of(child) {
                let load = site.load_mut(key.master);
                load.unreachable = load.unreachable.saturating_add(1);
            }
            let behind = self.sites_behind.get(&*peer.site).filter(|_| peer.role == Role::Foreman);
            for name in behind.into_iter().flatten() {
                if !sites.contains_key(name.as_str()) {
                    let site = self.site_summary(&mut sites, name);
                    (site.is_silent, site.parent_site) = (true, peer.site.to_string());
                }
            }
        }
        for (site, pools) in self.paused_pools.values() {
            let site = self.foreman.as_ref().map_or(site, |foreman| &foreman.site);
            add_paused(self.site_summary(&mut sites, site), pools);
        }
        sites.into_values().take(SITES_LISTED_MAX).collect()
    }

    /// Returns a page of the directly connected workers, starting after the worker `after`. Each
    /// worker's task list includes only the tasks of `master`.
    ///
    /// Also returns the links of the foremen that can list further workers. On the first page, each
    /// link comes with the tasks that `master` has leased to that foreman. The caller reports them
    /// as unreachable if the foreman does not reply.
    pub fn workers(
        &self,
        now: Time,
        master: Option<MasterId>,
        after: Option<&WorkerKey>,
        sched: &Scheduler,
    ) -> KnownWorkers {
        let foreman = self.foreman.as_ref().map_or("", |foreman| &foreman.name);
        let after = after.map(|key| (&*key.site, &*key.name, &*key.foreman));
        let mut workers: Vec<_> = (self.children.values())
            .filter(|child| child.peer.role == Role::Worker)
            .map(|child| ((self.site_of(&child.peer), &*child.peer.name, foreman), child))
            .filter(|(key, _)| Some(*key) > after)
            .collect();
        workers.sort_unstable_by_key(|(key, _)| *key);
        let page = WorkerPage::of(workers.into_iter().map(|((site, name, foreman), child)| {
            let [site, name, foreman] = [site, name, foreman].map(str::to_owned);
            WorkerInfo { key: WorkerKey { site, name, foreman }, ..child.describe(now, master) }
        }));
        let foremen = self.children.iter().filter(|(_, child)| child.peer.role == Role::Foreman);
        let foremen = foremen.map(|(link, child)| {
            let leases = sched.leases_of(child.child);
            let master_leases = leases.filter(|key| after.is_none() && Some(key.master) == master);
            (*link, master_leases.map(|key| key.task).collect())
        });
        KnownWorkers { page, foremen: foremen.collect() }
    }

    fn site_of<'a>(&'a self, peer: &'a Peer) -> &'a str {
        match &self.foreman {
            Some(foreman) if peer.role == Role::Worker => &foreman.site,
            Some(_) | None => &peer.site,
        }
    }

    /// Returns a site's summary, and creates the summary if necessary. At a foreman, the
    /// `parent_site` of every other site defaults to the foreman's own site.
    fn site_summary<'a, 'b>(
        &self,
        sites: &'b mut BTreeMap<&'a str, SiteActivity>,
        site: &'a str,
    ) -> &'b mut SiteActivity {
        sites.entry(site).or_insert_with(|| {
            let local_site = self.foreman.as_ref().map(|foreman| &foreman.site);
            SiteActivity {
                site: site.to_owned(),
                parent_site: local_site
                    .filter(|local_site| *local_site != site)
                    .cloned()
                    .unwrap_or_default(),
                ..SiteActivity::default()
            }
        })
    }
}

impl ChildActivity {
    /// Describes a worker. The caller fills in the key.
    fn describe(&self, now: Time, master: Option<MasterId>) -> WorkerInfo {
        let idle = WorkerActivity::default();
        let (worker, age) = if let Some((Activity::Worker(worker), reported_at)) = &self.report {
            (worker, now.since(*reported_at))
        } else {
            (&idle, Span::ZERO)
        };
        let (master_tasks, others): (Vec<&ActiveTask>, Vec<_>) =
            (worker.tasks.iter()).partition(|task| Some(task.key.master) == master);
        let tasks = master_tasks.into_iter().take(ACTIVE_TASKS_MAX).map(|task| WorkerTask {
            task: task.key.task,
            run_time: task.run_time.map(|time| Span(time.0.saturating_add(age.0))),
        });
        WorkerInfo {
            key: WorkerKey::default(),
            host: self.host.clone(),
            batch_job: worker.batch_job.clone(),
            shape: self.resources,
            used: worker.used,
            time_left: self.exits_at.map(|ends| ends.since(now)),
            tasks: tasks.collect(),
            other_tasks: others.iter().filter(|task| task.run_time.is_some()).count() as u32,
            is_draining: self.is_draining,
            release: worker.release.clone(),
        }
    }
}

fn add_worker(site: &mut SiteActivity, worker: &WorkerActivity) {
    site.cores_milli = site.cores_milli.saturating_add(u64::from(worker.unoffered_cores) * 1_000);
    for task in &worker.tasks {
        let load = site.load_mut(task.key.master);
        if task.run_time.is_some() {
            let cores_milli = u64::from(task.cores_milli);
            load.running = load.running.saturating_add(1);
            load.cores_milli = load.cores_milli.saturating_add(cores_milli);
            site.used_cores_milli = site.used_cores_milli.saturating_add(cores_milli);
        } else {
            load.staging = load.staging.saturating_add(1);
        }
    }
}

fn add_site(site: &mut SiteActivity, reported: &SiteActivity) {
    if !reported.parent_site.is_empty() {
        site.parent_site.clone_from(&reported.parent_site);
    }
    site.workers = site.workers.saturating_add(reported.workers);
    site.cores_milli = site.cores_milli.saturating_add(reported.cores_milli);
    site.used_cores_milli = site.used_cores_milli.saturating_add(reported.used_cores_milli);
    site.gpus_milli = site.gpus_milli.saturating_add(reported.gpus_milli);
    site.used_gpus_milli = site.used_gpus_milli.saturating_add(reported.used_gpus_milli);
    site.is_silent |= reported.is_silent;
    add_paused(site, &reported.paused_pools);
    for (master, load) in &reported.loads {
        site.load_mut(*master).add(load);
    }
}

fn add_paused(site: &mut SiteActivity, pools: &[String]) {
    let remaining = PAUSED_POOLS_MAX.saturating_sub(site.paused_pools.len());
    site.paused_pools.extend(pools.iter().take(remaining).cloned());
}
