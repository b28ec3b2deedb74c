//! Sends leased tasks to a child, split into frames.
//!
//! A template is sent once per link, before the first task that uses it.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_proto::batch::{cut, cut_small};
use muster_proto::machine::Output;
use muster_proto::task::Template;
use muster_proto::wire::{Assign, Assigned, Frame};
use muster_proto::{Epoch, Lsn, MasterId, Peer, Resources, TaskId, TaskKey};

use crate::{ChildRegistry, send_after};
use muster_sched::ChildId;

/// A batch of one master's tasks for one child.
#[derive(Debug)]
pub struct Assignment {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// The master's epoch, a number that grows with each restart of the master.
    pub epoch: Epoch,
    /// The attempts to send, in order.
    pub tasks: Vec<Assigned>,
    /// The tasks that need a kind of worker that is scarce across all sites. Set only for a
    /// foreman, because it sees only its own workers and cannot judge scarcity itself.
    pub scarce: BTreeSet<TaskId>,
    /// The resources that each person uses at other sites, if the child is a foreman.
    pub usage_elsewhere: Vec<(String, Resources)>,
}

impl ChildRegistry {
    /// Returns `child`'s identity if the caller must journal it before sending the child a task.
    ///
    /// The journal lists the children that may hold leases (the lessees), so that a restarted
    /// parent can wait for them to report their tasks. `is_recorded` looks a peer up in that list.
    pub fn unrecorded_lessee(
        &self,
        child: ChildId,
        is_recorded: impl Fn(&Peer) -> bool,
    ) -> Option<Peer> {
        // Templates are only sent with tasks. So a child that has templates has received a task
        // before, and was recorded then.
        if self.has_templates(child) {
            return None;
        }
        let peer = self.peer_of(child)?;
        (!is_recorded(peer)).then(|| peer.clone())
    }

    /// Sends tasks to `child` once the journal record `after` is durable. `template_of` looks up a
    /// task's template.
    pub fn assign<E, C>(
        &mut self,
        child: ChildId,
        assignment: Assignment,
        template_of: impl Fn(&Assigned) -> Option<Arc<Template>>,
        after: Lsn,
        out: &mut Vec<Output<E, C>>,
    ) {
        let Some(link) = self.link_of(child) else {
            return;
        };
        let Assignment { master, epoch, tasks, scarce, usage_elsewhere } = assignment;
        let mut templates = Vec::new();
        for task in &tasks {
            let key = TaskKey { master, task: task.task };
            self.mark_held(child, key);
            if self.add_template(child, master, task.template) {
                templates.extend(template_of(task).map(|template| (task.template, template)));
            }
        }
        let mut send = |templates, tasks: Vec<Assigned>| {
            let task_ids = tasks.iter().map(|task| task.task);
            let frame = Frame::from(Assign {
                usage_elsewhere: usage_elsewhere.clone(),
                scarce: task_ids.filter(|task| scarce.contains(task)).collect(),
                master,
                epoch,
                templates,
                tasks,
            });
            out.push(send_after(after, link, frame));
        };
        for templates in cut(templates, |(_, template)| template.weight()) {
            send(templates, Vec::new());
        }
        for tasks in cut_small(tasks, |task| task.body.weight() + ASSIGNED_BYTES) {
            send(Vec::new(), tasks);
        }
    }
}

/// The maximum encoded size of an assigned task, excluding its body.
const ASSIGNED_BYTES: usize = 50;
