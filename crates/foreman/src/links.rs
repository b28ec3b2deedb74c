//! The parents and children of the site, and what the site offers to whom.
//!
//! It owns the routes to masters, the offers of children and the rules of the site. It begins and
//! ends leases through `attempts`. `parents` and `children` order the steps for the inputs of each.
//!
//! `offers` sums what the `children` have, within the `site_rules`. A task then comes from one of
//! the `parents`, if `projects` and `master_copies` let the site serve its master; `masters` has
//! its template. Its result leaves over the link that `parent_links` has for that master.

pub(crate) mod children;
pub(crate) mod master_copies;
pub(crate) mod masters;
pub(crate) mod offers;
pub(crate) mod parent_links;
pub(crate) mod parents;
pub(crate) mod projects;
pub(crate) mod site_links;
pub(crate) mod site_rules;
