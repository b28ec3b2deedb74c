//! The HTTP server for the pages and metrics of a running project.

mod access;
mod body;
mod server;

pub use access::{Access, Refusal, parse_token};
pub use server::Server;
