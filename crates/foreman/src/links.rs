//! The parents and children of the site, and what the site offers to whom.
//!
//! This module owns the routes to masters, the offers of children and the rules of the site. It
//! begins and ends leases through `attempts`. `parents` and `children` handle the inputs from the
//! two kinds of peer.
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
