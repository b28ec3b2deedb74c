//! Tests of the driver, of transfers and of the client with a scripted state machine, over
//! loopback.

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
