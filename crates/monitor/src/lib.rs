//! Shows a running project: in a browser ([`web`]) or in a terminal ([`top`]).
//!
//! Both poll the master through `muster-client`. The pages, figures and metrics that they show are
//! computed by `muster_report::live`, without IO.

pub mod top;
pub mod web;
