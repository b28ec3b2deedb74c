//! The name and owner of the master's project, and how they are announced to foremen.

use muster_bookkeeping::send_after;
use muster_proto::LinkId;
use muster_proto::wire::ProjectInfo;

use crate::Effect;
use crate::journal::MasterJournal;

#[derive(Debug)]
pub(crate) struct ProjectIdentity {
    pub name: String,
    /// The person who created the project.
    pub owner: String,
}

impl ProjectIdentity {
    /// Sends the project's name and owner to a newly connected foreman.
    pub fn announce(&self, journal: &MasterJournal, link: LinkId, out: &mut Vec<Effect>) {
        let project = ProjectInfo {
            master: journal.state().master,
            name: self.name.clone(),
            owner: Some(self.owner.clone()),
            is_replaced: false,
        };
        out.push(send_after(journal.last(), link, project));
    }
}
