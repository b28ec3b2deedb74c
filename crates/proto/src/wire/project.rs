//! Announces a master's project to the foremen at every level below it.

use serde::{Deserialize, Serialize};

use crate::ids::MasterId;
use crate::peer::is_name;

/// The project of a master. It precedes the master's tasks on a link to a foreman.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectInfo {
    /// The master that owns the project's queue.
    pub master: MasterId,
    /// The project's name.
    pub name: String,
    /// The person who has created the project; unknown if the master is of wire version 8.
    pub owner: Option<String>,
    /// Whether the owner has created another project of this name since.
    pub is_replaced: bool,
}

impl ProjectInfo {
    pub(super) fn is_within(&self) -> bool {
        is_name(&self.name) && self.owner.as_deref().is_none_or(is_name)
    }
}
