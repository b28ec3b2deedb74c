//! The variables of in-place tasks, which stay in a file that only the submitter's account can read.
//! They therefore reach no journal, backup, standby or other person's site.

use serde::{Deserialize, Serialize};

use super::variables::BINDING;
use super::{ExportedVariables, InPlace, Template};
use crate::Digest;

/// The contents of the file.
#[derive(Serialize, Deserialize)]
struct PrivateVariables {
    environment: Vec<(String, String)>,
    exported: ExportedVariables,
}

impl Template {
    /// Removes the variables, and returns the contents of their file. The variables that bind
    /// threads stay too, because a worker needs them to choose a task's CPUs.
    pub fn take_variables(&mut self) -> Vec<u8> {
        let private = PrivateVariables {
            environment: std::mem::take(&mut self.environment),
            exported: std::mem::take(&mut self.exported),
        };
        let declared = private.environment.iter();
        self.environment =
            declared.filter(|(name, _)| BINDING.contains(&&**name)).cloned().collect();
        let exported = private.exported.entries();
        self.exported = exported.filter(|(name, _)| BINDING.contains(name)).collect();
        postcard::to_vec(&private).expect("variables can be encoded")
    }

    /// Returns a copy with the variables from `contents`, or `None` if these are malformed.
    pub fn with_variables(&self, contents: &[u8]) -> Option<Template> {
        let PrivateVariables { environment, exported } = postcard::from_bytes(contents).ok()?;
        Some(Template { environment, exported, ..self.clone() })
    }
}

impl InPlace {
    /// Returns the path of the file whose contents have `digest`, as [`crate::os_text`].
    pub fn variables_path(&self, digest: Digest) -> String {
        format!("{}/variables-{digest}", self.marker)
    }
}
