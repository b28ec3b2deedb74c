//! Shows a running project: in a browser ([`web`]) or in a terminal ([`top`]).
//!
//! Both ask the master through a [`ProjectFollower`], and only while someone is viewing them. The
//! pages, figures and metrics that they show are computed by `muster_report::live`, without IO.
//!
//! # Where to change what
//!
//! - The contents of web pages: `crates/user/report/src/live/`.
//! - The HTTP server: `web/server.rs`.
//! - The state and key bindings of `muster top`: `top/view.rs`.

mod catalog_follower;
mod poll;
mod project_follower;
mod task_search;
pub mod top;
pub mod web;

pub use catalog_follower::CatalogFollower;
pub use project_follower::ProjectFollower;
