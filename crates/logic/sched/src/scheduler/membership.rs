//! Adds, pauses and removes children, and records their cached files and offers.

use muster_proto::counted::CountedWorker;
use muster_proto::task::FileRef;
use muster_proto::{Resources, TaskKey};

use super::{ChildId, ChildKind, Scheduler};

impl Scheduler {
    /// Sets a child's process name, which `muster drain` can refer to.
    pub fn set_name(&mut self, child: ChildId, name: &str) {
        if let Some(index) = self.children.find(child) {
            self.children.get_mut(index).name = name.to_owned();
        }
    }

    /// Sets the sites below a foreman. A task that prefers any of these sites prefers the foreman.
    pub fn set_sites_below(&mut self, child: ChildId, sites: &[String]) {
        if let Some(index) = self.children.find(child) {
            self.children.change(index, |child| child.sites_below = sites.to_vec());
        }
    }

    /// Adds a child, which gets tasks once it has offered shapes. For a known child, updates kind,
    /// site and host.
    pub fn add_child(&mut self, child: ChildId, kind: ChildKind, site: &str, host: &str) {
        let Some(index) = self.children.find(child) else {
            let index = self.children.insert(child, kind, site, host);
            self.children.get_mut(index).site_index = self.estimates.add_child(site);
            self.foreman_count += u32::from(kind == ChildKind::Foreman);
            self.backlogged_foremen.extend((kind == ChildKind::Foreman).then_some(child));
            return;
        };
        let entry = self.children.get_mut(index);
        self.foreman_count -= u32::from(entry.kind == ChildKind::Foreman);
        self.foreman_count += u32::from(kind == ChildKind::Foreman);
        entry.kind = kind;
        if entry.site != site || entry.host != host {
            entry.site = site.to_owned();
            entry.host = host.to_owned();
        }
    }

    /// Sets the hash of a worker's search paths, such as `PATH`. Different paths may find different
    /// programs, so workers count as one host only if their site, host name and hash match. Until
    /// this is called, each worker counts as a separate host.
    pub fn set_search_paths(&mut self, child: ChildId, search_paths: u64) {
        if let Some(index) = self.children.find(child) {
            self.children.get_mut(index).identify_host(search_paths);
        }
    }

    /// Sets which of a child's workers have counted resources. Takes effect with its next offer.
    pub fn set_counted_workers(&mut self, child: ChildId, workers: &[(CountedWorker, u32)]) {
        if let Some(index) = self.children.find(child) {
            self.children.get_mut(index).counted_workers = workers.to_vec();
        }
    }

    /// Replaces the shapes that a child offers, each with its number of workers. The child keeps
    /// its leases.
    pub fn set_offer(&mut self, child: ChildId, shapes: &[(Resources, u32)]) {
        if let Some(index) = self.children.find(child) {
            let site = self.children.get(index).site_index;
            self.estimates.cpus_of(site).note_workers(shapes);
            // After an attempt is lost on a child, the task avoids that child. If a site lost all
            // its workers and now has new ones, there is no reason to avoid it any more. Tasks
            // remember the child by its `offer_period_id`, so replacing that id ends the
            // avoidance. The join order counter merely supplies an unused value.
            let had_no_workers = self.children.get(index).shapes.is_empty();
            if had_no_workers && !shapes.is_empty() {
                let unused_id = self.children.next_join_order();
                self.children.get_mut(index).offer_period_id = unused_id;
            }
            let classes = &mut self.classes;
            // New shapes change which leases run and which wait, so subtract the child from the
            // totals and add it back afterwards.
            self.total_resources.subtract_sum(self.children.get(index).total());
            self.census.subtract(&self.children.get(index).shapes);
            self.prefetched_count -= self.children.get(index).prefetched_leases();
            self.children.change(index, |child| child.set_offer(shapes, classes));
            self.total_resources.add_sum(self.children.get(index).total());
            self.census.add(&self.children.get(index).shapes);
            self.prefetched_count += self.children.get(index).prefetched_leases();
            self.exclude_unsuited(index);
        }
    }

    /// Notes that a child has a file which tasks may need.
    pub fn add_file(&mut self, child: ChildId, file: FileRef) {
        if let Some(index) = self.children.find(child) {
            let holder = self.children.get_mut(index);
            holder.files.insert(file, holder.kind.files_max());
            self.estimates.add_file(holder.site_index, file);
        }
    }

    /// Notes that a child does not have a file that it was assumed to have.
    pub fn remove_file(&mut self, child: ChildId, file: FileRef) {
        if let Some(index) = self.children.find(child) {
            self.children.get_mut(index).files.remove(file);
            self.estimates.remove_file(self.children.get(index).site_index, file);
        }
    }

    /// Excludes a child from all tasks with the same requirements as `key`, until its next offer.
    /// Returns whether another child could run them.
    pub fn exclude(&mut self, child: ChildId, key: TaskKey) -> bool {
        let (Some(index), Some(task)) = (self.children.find(child), self.tasks.find(key)) else {
            return true;
        };
        let class = self.tasks.get(task).class;
        if self.children.get_mut(index).excluded.insert(class) {
            self.count_refusal(class, index);
        }
        let avoid = self.children.get(index).offer_period_id;
        self.can_avoid(class, avoid)
    }

    /// Stops placing tasks on a child until [`Scheduler::resume`]. The child keeps its leases.
    pub fn pause(&mut self, child: ChildId) {
        if let Some(index) = self.children.find(child) {
            self.children.change(index, |child| child.is_paused = true);
            self.limits.forget_starts_at(self.now, index);
            self.forget_report(index);
        }
    }

    /// Whether a child can be given work.
    pub fn is_open(&self, child: ChildId) -> bool {
        let index = self.children.find(child);
        index.is_some_and(|index| self.children.get(index).is_placeable())
    }

    /// Returns the number of children that can be given work.
    pub fn open_child_count(&self) -> u64 {
        self.children.placeable()
    }

    /// Resumes placing tasks on a paused child.
    pub fn resume(&mut self, child: ChildId) {
        if let Some(index) = self.children.find(child) {
            let entry = self.children.get(index);
            // An outage distorts the measured bandwidth of the site's link, so measure it afresh.
            if entry.is_paused && (entry.kind == ChildKind::Foreman || entry.leases.length > 0) {
                self.estimates.restart_link(self.now, entry.site_index);
            }
            self.children.change(index, |child| child.is_paused = false);
        }
    }

    /// Removes a child and its leased tasks. Returns the tasks in order.
    pub fn remove_child(&mut self, child: ChildId) -> Vec<TaskKey> {
        let Some(index) = self.children.find(child) else {
            return Vec::new();
        };
        self.end_speculative_copies_at(child);
        let leased_tasks: Vec<TaskKey> = self.leases_of(child).collect();
        for key in &leased_tasks {
            self.remove(*key);
        }
        self.forget_quarantine(index);
        self.reservations.forget_child(index);
        self.estimates.remove_child(self.children.get(index).site_index);
        self.backlogged_foremen.remove(&child);
        self.total_resources.subtract_sum(self.children.get(index).total());
        self.census.subtract(&self.children.get(index).shapes);
        self.foreman_count -= u32::from(self.children.get(index).kind == ChildKind::Foreman);
        self.children.remove(index);
        leased_tasks
    }
}
