//! A user's declaration that a lost site will not return.

use serde::{Deserialize, Serialize};

/// Makes a master forget a site. It has no reply; the next status shows the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForgetSite {
    /// The name of the lost site.
    pub site: String,
}
