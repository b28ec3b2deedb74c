//! The HTTP server for the pages and metrics of a running project, and of its federation.

mod access;
mod body;
mod server;
mod views;

pub use access::{Access, AccessRefusal, parse_token};
pub use server::Server;
pub use views::ServedProjects;
