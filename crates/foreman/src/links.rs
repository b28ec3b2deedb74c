//! The foreman's connections to its parents and its children.
//!
//! - `parents` and `children` handle the frames from these peers. They call the crate's `attempts`
//!   module to create and end leases.
//! - `parent_links` knows the link that leads to each master.
//! - `site_links` groups the peers with the outbox that batches messages to them.
//! - `site_rules` holds the site's access rules and limits.
//! - `offers` sums the children's resources, within those limits.
//! - `projects` tracks the projects whose tasks reach the site.
//! - `master_copies` chooses among master processes that run from copies of the same state.
//! - `masters` stores each master's templates.

pub(crate) mod children;
pub(crate) mod master_copies;
pub(crate) mod masters;
pub(crate) mod offers;
pub(crate) mod parent_links;
pub(crate) mod parents;
pub(crate) mod projects;
pub(crate) mod site_links;
pub(crate) mod site_rules;
