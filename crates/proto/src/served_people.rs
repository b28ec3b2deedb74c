//! The people whose tasks a worker or a site runs.

use crate::task::Template;

/// The name of anyone who holds the federation's own keys, and therefore needs no invitation.
pub const OWNER: &str = "owner";

/// The people whose tasks are run: by default all.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ServedPeople {
    /// An allowlist. If it is empty, everyone who is not banned is served.
    pub served: Vec<String>,
    /// A denylist, which takes precedence over `served`.
    pub banned: Vec<String>,
}

impl ServedPeople {
    /// Whether tasks of a template are run.
    pub fn allow(&self, template: &Template) -> bool {
        self.allow_person(template.submitter.as_deref())
    }

    /// Whether this submitter's tasks may run. `None` means the owner.
    pub fn allow_person(&self, submitter: Option<&str>) -> bool {
        let names = |name: &String| match submitter {
            Some(submitter) => submitter == name,
            None => name == OWNER,
        };
        (self.served.is_empty() || self.served.iter().any(names)) && !self.banned.iter().any(names)
    }
}
