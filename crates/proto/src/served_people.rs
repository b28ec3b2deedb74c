//! An allowlist and a denylist that decide whose tasks a worker or site runs.

use crate::task::Template;

/// The submitter name for anyone who holds the federation's own keys, as opposed to an invited
/// user.
pub const OWNER: &str = "owner";

/// The submitters whose tasks may run. The default allows everyone.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ServedPeople {
    /// An allowlist. If it is empty, everyone who is not banned is served.
    pub served: Vec<String>,
    /// A denylist, which takes precedence over `served`.
    pub banned: Vec<String>,
}

impl ServedPeople {
    /// Returns a list that serves no one.
    pub fn nobody() -> ServedPeople {
        ServedPeople { served: vec![OWNER.to_owned()], banned: vec![OWNER.to_owned()] }
    }

    /// Returns whether tasks with the settings in `template` may run, based on their submitter.
    pub fn allow(&self, template: &Template) -> bool {
        self.allow_person(template.submitter.as_deref())
    }

    /// Whether this submitter's tasks may run. `None` means the owner.
    pub fn allow_person(&self, submitter: Option<&str>) -> bool {
        let is_submitter = |name: &String| match submitter {
            Some(submitter) => submitter == name,
            None => name == OWNER,
        };
        (self.served.is_empty() || self.served.iter().any(is_submitter))
            && !self.banned.iter().any(is_submitter)
    }
}
