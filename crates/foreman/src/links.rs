//! The foreman's connections to its parents (masters or other foremen) and its children (workers or
//! other foremen).
//!
//! This module tracks the route to each master, the resources that children offer, and the site's
//! access rules. `parents` and `children` handle the frames from the two kinds of peer, and call
//! `attempts` to create and end leases.
//!
//! `offers` sums the resources of the children, within the limits of `site_rules`. `projects` and
//! `master_copies` decide which masters the site serves. `masters` stores each master's templates,
//! the settings that many tasks share. `parent_links` knows the link that leads to each master.

pub(crate) mod children;
pub(crate) mod master_copies;
pub(crate) mod masters;
pub(crate) mod offers;
pub(crate) mod parent_links;
pub(crate) mod parents;
pub(crate) mod projects;
pub(crate) mod site_links;
pub(crate) mod site_rules;
