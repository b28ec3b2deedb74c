//! Decides which of a worker's tasks get restricted file access, so that tasks from invited
//! submitters cannot read the worker's keys (guarantee P8).

use std::sync::Arc;

use muster_executor::file_access::FileAccess;
use muster_proto::protection::Protection;
use muster_proto::task::Template;

/// File access restrictions for a worker's tasks.
#[derive(Clone, Debug)]
pub struct TaskProtection {
    pub access: Arc<FileAccess>,
    /// The person whose account runs the worker, if known. That person's tasks are restricted only
    /// under `Protection::Confined`.
    pub own_person: Option<String>,
}

impl TaskProtection {
    /// Returns the restrictions for tasks that use `template`, or `None` if they are unrestricted.
    pub(super) fn access_for(&self, template: &Template) -> Option<Arc<FileAccess>> {
        let is_limited = match self.access.protection {
            Protection::None => false,
            Protection::Landlock | Protection::Namespace => {
                template.submitter.is_some()
                    && template.submitter.as_deref() != self.own_person.as_deref()
            }
            Protection::Confined => true,
        };
        is_limited.then(|| Arc::clone(&self.access))
    }
}
