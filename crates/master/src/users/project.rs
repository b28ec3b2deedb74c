//! The name and the owner of the master's project, which foremen and users are told.

use muster_proto::wire::ProjectInfo;
use muster_proto::{LinkId, Role};
use muster_sched::send_after;

use crate::{Effect, Master};

impl Master {
    /// Sets the name of its project, and the person who has created that.
    #[must_use]
    pub fn with_project(mut self, name: String, owner: String) -> Self {
        self.project = Some((name, owner));
        self
    }

    pub(crate) fn owner(&self) -> Option<String> {
        self.project.as_ref().map(|(_, owner)| owner.clone())
    }

    /// Tells a foreman that has connected of the project.
    pub(crate) fn announce_project(&self, link: LinkId, role: Role, out: &mut Vec<Effect>) {
        if let Some((name, _)) = self.project.as_ref().filter(|_| role == Role::Foreman) {
            let project = ProjectInfo {
                master: self.state.master,
                name: name.clone(),
                owner: self.owner(),
                is_replaced: false,
            };
            out.push(send_after(self.journal.last(), link, project));
        }
    }
}
