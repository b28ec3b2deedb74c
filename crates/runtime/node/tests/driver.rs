//! Integration tests for the driver, file transfers and the client. They run a scripted state
//! machine (see `toy`) over loopback connections.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a test names what it expects; anything else fails it"
)]

mod driver {
    pub mod toy;

    mod bulk;
    mod carriers;
    mod client;
    mod closing;
    mod interruptions;
    mod lies;
    mod links;
    mod parts;
}
