//! Sample `Addresses` and `ForgetSite` frames for the golden-file tests.

use muster_proto::Span;
use muster_proto::wire::{Addresses, ForgetSite, Frame};

pub fn addresses() -> Vec<Frame> {
    let announcement = Addresses {
        seen_from: "192.0.2.7".to_owned(),
        catalog: vec!["[2001:db8::1]:9097".to_owned()],
        round_trip: Span::millis(180),
        wall_ms: 1_800_000_000_000,
    };
    vec![Addresses::default().into(), announcement.into()]
}

pub fn forget_site() -> Vec<Frame> {
    let site = "campus".to_owned();
    vec![ForgetSite { site }.into()]
}
