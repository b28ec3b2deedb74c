//! Announces a master's project to the foremen at every level below it.

use serde::{Deserialize, Serialize};

use crate::ids::MasterId;
use crate::peer::is_name;

/// Describes a master's project. Sent to a foreman before any of that master's tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectInfo {
    /// The master that owns the project's queue.
    pub master: MasterId,
    /// The project's name.
    pub name: String,
    /// The person who created the project. `None` if a foreman knows only the name of the master.
    pub owner: Option<String>,
    /// Whether the owner has since created another project with the same name.
    pub is_replaced: bool,
}

impl ProjectInfo {
    /// Whether the names in a received frame are valid.
    pub(super) fn has_valid_names(&self) -> bool {
        is_name(&self.name) && self.owner.as_deref().is_none_or(is_name)
    }
}
