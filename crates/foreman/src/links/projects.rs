//! The projects whose tasks come here, directly or by a foreman. When its owner has created a project
//! again, the tasks of the earlier one run only while no others wait.

use muster_proto::outcome::Loss;
use muster_proto::wire::ProjectInfo;
use muster_proto::{LinkId, MasterId, Role, TaskKey, Time};
use muster_sched::send_now;

use crate::attempts::leases::LeaseStage;
use crate::{Effect, Foreman, SpoolEvent};

impl Foreman {
    /// Notes what a parent says of a project, and tells the foremen below.
    pub(crate) fn note_project(
        &mut self,
        link: LinkId,
        project: ProjectInfo,
        out: &mut Vec<Effect>,
    ) {
        let Some(parent) = self.parents.peer_at(link) else {
            return;
        };
        let is_replaced = |known: &&ProjectInfo| {
            parent.role == Role::Master
                && known.master != project.master
                && known.name == project.name
                && (known.owner.is_none() || known.owner == project.owner)
        };
        let known = self.known_projects();
        let replaced = known.iter().filter(is_replaced);
        let replaced: Vec<ProjectInfo> = replaced
            .map(|known| ProjectInfo {
                is_replaced: true,
                ..known.clone()
            })
            .collect();
        for project in replaced.into_iter().chain([project]) {
            if self.spool.projects.get(&project.master) != Some(&project) {
                let master = project.master;
                self.may_have_replaced |= project.is_replaced;
                if project.is_replaced {
                    self.free_outputs_of(master, out);
                }
                self.record(SpoolEvent::Project(project), out);
                self.set_weight(master);
                self.pass_on_project(master, out);
            }
        }
    }

    /// Tells the foremen below of a master's project.
    pub(crate) fn pass_on_project(&self, master: MasterId, out: &mut Vec<Effect>) {
        if let Some(project) = self.project_info(master) {
            let links = self.children.foreman_links().into_iter();
            out.extend(links.map(|link| send_now(link, project.clone())));
        }
    }

    /// Tells a foreman that has connected of all projects.
    pub(crate) fn tell_projects(&self, link: LinkId, out: &mut Vec<Effect>) {
        out.extend(
            self.known_projects()
                .into_iter()
                .map(|project| send_now(link, project)),
        );
    }

    /// The name of a master's project. It is unknown below a foreman of wire version 8.
    pub(crate) fn project_of(&self, master: MasterId) -> Option<&str> {
        let told = self
            .spool
            .projects
            .get(&master)
            .map(|project| &project.name);
        let parent = self
            .spool
            .masters
            .get(&master)
            .filter(|peer| peer.role == Role::Master);
        told.or(parent.map(|peer| &peer.name)).map(String::as_str)
    }

    fn project_info(&self, master: MasterId) -> Option<ProjectInfo> {
        self.spool.projects.get(&master).cloned().or_else(|| {
            let name = self.project_of(master)?.to_owned();
            Some(ProjectInfo {
                master,
                name,
                owner: None,
                is_replaced: false,
            })
        })
    }

    fn known_projects(&self) -> Vec<ProjectInfo> {
        let untold = self
            .spool
            .masters
            .keys()
            .filter(|master| !self.spool.projects.contains_key(master));
        let masters = self.spool.projects.keys().chain(untold);
        masters
            .filter_map(|master| self.project_info(*master))
            .collect()
    }

    /// Ends the leases of replaced projects: those that wait at once, those that run when their slots are needed.
    pub(crate) fn yield_replaced(&mut self, now: Time, out: &mut Vec<Effect>) {
        if !self.may_have_replaced || self.sched.counts().ready == 0 {
            return;
        }
        let is_replaced = |master| {
            self.spool
                .projects
                .get(&master)
                .is_some_and(|it| it.is_replaced)
        };
        let replaced = self
            .leases
            .iter()
            .filter(|(key, lease)| is_replaced(key.master) && lease.stage != LeaseStage::Arriving);
        let mut replaced: Vec<(bool, TaskKey)> = replaced
            .map(|(key, lease)| (!matches!(lease.stage, LeaseStage::Leased { .. }), *key))
            .collect();
        // Those that wait go first, then those that have started last.
        replaced.sort_unstable();
        self.may_have_replaced = !replaced.is_empty() || self.awaited.is_some();
        for (is_waiting, key) in replaced.into_iter().rev() {
            if !is_waiting {
                self.place_tasks(now, out);
                if self.sched.counts().ready == 0 {
                    return;
                }
            }
            if let Some(LeaseStage::Leased { child }) =
                self.leases.get(&key).map(|lease| &lease.stage)
            {
                self.cancel_at(*child, key);
            }
            self.lose_lease(key, Loss::Evicted);
        }
    }
}
