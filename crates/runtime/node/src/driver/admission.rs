//! Applies what a peer's certificate says about its person: to which projects it has access, with
//! which rights, and on whose behalf a master sends tasks.

use std::sync::Arc;

use muster_proto::certificates::{DEPUTIES, as_project_owner};
use muster_proto::task::Template;
use muster_proto::wire::Frame;
use muster_proto::{Peer, Role};
use muster_transport::endpoint::{Link, LinkKind};

use super::link_task::LinkContext;

/// Returns an accepted link with the rights that its peer has here, or closes it if the peer's
/// invitation does not hold here. `owner` is [`super::Acceptor::owner`].
pub(super) fn admit(link: Link, context: &LinkContext, owner: Option<&str>) -> Option<Link> {
    let own = context.credentials.peer();
    let peer = link.peer();
    let as_owner = as_project_owner(peer, owner);
    let is_invited = if own.role == Role::Master {
        // Replication links check for deputies separately, because the owner's rights would let a
        // deputy appoint standbys and other deputies.
        let is_replication = link.kind() == LinkKind::Copies;
        let feed = context.copies.as_ref().map(|copies| &copies.feed);
        if feed.is_some_and(|feed| feed.is_deputy(&link)) && !is_replication {
            let deputy = Peer { role: Role::User, site: DEPUTIES.to_owned(), ..peer.clone() };
            return Some(link.with_peer(deputy));
        }
        if let Some(as_owner) = as_owner {
            return Some(link.with_peer(as_owner));
        }
        peer.role == Role::Master
            || link.is_invited_to(&own.name)
            || feed.is_some_and(|feed| feed.is_on_standby_host(&link))
    } else {
        // A foreman or worker shows the tasks of all projects to the people who connect to it.
        let is_operator =
            as_owner.is_some() || peer.role == Role::Observer && peer.site == own.site;
        !peer.role.is_person() || !link.is_limited_to_projects() || is_operator
    };
    if !is_invited {
        tracing::warn!(%peer, "refused a peer whose invitation names other projects");
        link.close_as_not_invited(&context.addresses.catalog_for(&link));
    }
    is_invited.then_some(link)
}

/// Writes the operator of the master at `link` into the tasks that `frame` describes, replacing
/// whatever the master has claimed.
pub(super) fn record_master_operator(frame: &mut Frame, link: &Link) {
    let operator = link.operator();
    let record = |template: &mut Arc<Template>| {
        if template.master_operator.as_deref() != operator {
            Arc::make_mut(template).master_operator = operator.map(Into::into);
        }
    };
    if let Frame::Assign(assign) = frame {
        assign.templates.iter_mut().map(|(_, template)| template).for_each(record);
    } else if let Frame::Reserve(change) = frame {
        change.added.templates.values_mut().for_each(record);
    } else if let Frame::Demand(demand) = frame {
        for tasks in &mut demand.tasks {
            tasks.trust.master_operator = operator.map(str::to_owned);
        }
    } else if let (Frame::ProjectInfo(project), Some(operator)) = (frame, operator) {
        // Only the owner's own masters may say that a project is the owner's.
        if project.owner.as_deref().is_none_or(|owner| owner == muster_proto::served_people::OWNER)
        {
            project.owner = Some(operator.to_owned());
        }
    }
}
