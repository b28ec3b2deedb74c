//! Decides which of a worker's tasks get restricted file access, so that other people's tasks
//! cannot read the worker's keys.

use std::sync::Arc;

use muster_executor::file_access::FileAccess;
use muster_proto::protection::Protection;
use muster_proto::task::Template;

/// File access restrictions for a worker's tasks.
#[derive(Clone, Debug)]
pub struct TaskProtection {
    pub access: Arc<FileAccess>,
    /// The person whose account runs the worker, if known. That person's tasks are exempt, except
    /// under `Protection::Confined`, which restricts all tasks.
    pub own_person: Option<String>,
}

impl TaskProtection {
    /// Returns the restrictions for a task, or `None` if it is unrestricted. `template` holds the
    /// task's settings, including who submitted it.
    pub(super) fn access_for(&self, template: &Template) -> Option<Arc<FileAccess>> {
        let is_limited = match self.access.protection {
            Protection::None => false,
            Protection::Landlock | Protection::Namespace => {
                // A task without a submitter belongs to the project's owner, and is exempt too.
                template.submitter.is_some()
                    && template.submitter.as_deref() != self.own_person.as_deref()
            }
            Protection::Confined => true,
        };
        is_limited.then(|| Arc::clone(&self.access))
    }
}
