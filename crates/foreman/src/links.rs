//! The foreman's connections to its parents (masters or other foremen) and its children (workers or
//! other foremen).
//!
//! This module tracks the route to each master, the resources that children offer, and the site's
//! access rules. `parents` and `children` handle the frames from the two kinds of peer, and call
//! `attempts` to create and end leases.
//!
//! `offers` sums the resources of the children, limited by `site_rules`. The site accepts a task
//! from a parent if `projects` and `master_copies` allow it to serve the task's master. `masters`
//! stores the task's template. The result is sent over the link that `parent_links` has for that
//! master.

pub(crate) mod children;
pub(crate) mod master_copies;
pub(crate) mod masters;
pub(crate) mod offers;
pub(crate) mod parent_links;
pub(crate) mod parents;
pub(crate) mod projects;
pub(crate) mod site_links;
pub(crate) mod site_rules;
