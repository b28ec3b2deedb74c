//! Tests the `weight` methods, which estimate the encoded size of a value in bytes. Long lists are
//! cut into frames by weight, so an estimate must never be too low.

use muster_proto::batch::cut;
use muster_proto::limits::{BATCH_MAX, BODY_BYTES_MAX, FRAME_BYTES_MAX};
use muster_proto::outcome::{AttemptReport, Outcome};
use muster_proto::wire::{Frame, LinkStatus, Outcomes, Reports, StatusReply};
use muster_proto::{MasterId, Peer, Role};
use proptest::prelude::*;

use crate::draw::Draw;
use crate::golden::{decoded, encoded};

fn bytes_of(value: &impl serde::Serialize) -> usize {
    postcard::to_vec(value).expect("our own values serialize").len()
}

proptest! {
    #![proptest_config(crate::proptest_config_with(100))]

    #[test]
    fn weight_bounds_the_encoded_size(seed: u64) {
        let mut draw = Draw::new(seed);
        let template = draw.template();
        let body = draw.body();
        let ran = draw.run_result();
        let report = draw.report();
        let outcome = draw.outcome();
        prop_assert!(bytes_of(&template) <= template.weight(), "{template:?}");
        prop_assert!(bytes_of(&body) <= body.weight(), "{body:?}");
        prop_assert!(bytes_of(&ran) <= ran.weight(), "{ran:?}");
        prop_assert!(bytes_of(&report) <= report.weight(), "{report:?}");
        prop_assert!(bytes_of(&outcome) <= outcome.weight(), "{outcome:?}");
    }
}

proptest! {
    #![proptest_config(crate::proptest_config_with(2))]

    #[test]
    fn batches_cut_by_weight_fit_frames(seed: u64) {
        let mut draw = Draw::new(seed);
        let reports: Vec<AttemptReport> = (0..3_000).map(|_| draw.report()).collect();
        for reports in cut(reports, AttemptReport::weight) {
            let frame = Frame::from(Reports { master: MasterId(u64::MAX), reports });
            prop_assert_eq!(decoded(&encoded(&frame)), Some(frame));
        }
        let outcomes: Vec<Outcome> = (0..3_000).map(|_| draw.outcome()).collect();
        for outcomes in cut(outcomes, Outcome::weight) {
            let frame = Frame::from(Outcomes { outcomes, open: u64::MAX });
            prop_assert_eq!(decoded(&encoded(&frame)), Some(frame));
        }
    }
}

#[test]
fn status_with_maximum_children_is_truncated_to_fit_a_frame() {
    let link = |n: usize| LinkStatus {
        peer: Peer { role: Role::Worker, site: "s".repeat(64), name: format!("{n:064}") },
        is_below: true,
        slots: u32::MAX,
        leased: u32::MAX,
        sent_bytes: u64::MAX,
        received_bytes: u64::MAX,
        rtt_us: u64::MAX,
    };
    let children = muster_proto::limits::CHILDREN_MAX;
    let full_status =
        StatusReply { links: (0..children).map(link).collect(), ..StatusReply::default() };
    let cut = full_status.clone().cut();
    let omitted = children - cut.links.len();
    let notes = Vec::from_iter(cut.notes.iter().map(ToString::to_string));
    assert_eq!(notes, [format!("{omitted} more links are not listed")]);
    assert!(cut.links.len() > 4_000, "{} links are listed", cut.links.len());
    let bytes = encoded(&Frame::from(cut));
    assert!(bytes.len() <= FRAME_BYTES_MAX && decoded(&bytes).is_some());

    let small_status = StatusReply { links: full_status.links[..9].to_vec(), ..full_status };
    assert_eq!(small_status.clone().cut(), small_status);
}

#[test]
fn full_batch_of_fixed_size_elements_fits_a_frame() {
    // The largest fixed-size element is the entry in which a child reports an attempt that it
    // holds. Allow for four 64-bit varints of up to 10 bytes and four 32-bit varints of up to 5.
    let held_attempt_bytes = 4 * 10 + 4 * 5;
    assert!(BATCH_MAX * held_attempt_bytes <= BODY_BYTES_MAX);
}
