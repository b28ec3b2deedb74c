//! Samples and encoding tests for reserves.

use muster_proto::outcome::Loss;
use muster_proto::wire::{
    Frame, FrameKind, Inventory, Offer, PoolLimit, Reserve, ReserveBatch, ReserveOffer,
    ReserveState, ReserveStatus, StatusReply,
};
use muster_proto::{AttemptId, Epoch, MasterId, Span, TaskId, TemplateId};

use crate::golden::{NEW_WIRE_VERSION, decoded, encoded, golden};
use crate::samples::{attempt_no, samples};

#[test]
fn reserve_fields_match_golden_file() {
    let Frame::Offer(offer) = samples(FrameKind::Offer).remove(0) else {
        panic!("the sample is an offer")
    };
    let pools = vec![PoolLimit {
        workers: 10,
        cores_milli: Some(4_000),
        memory_bytes: None,
        gpus: Some(1),
    }];
    let reserve = ReserveOffer {
        span: Span::secs(3_600),
        input_bytes_max: 1 << 30,
        pools,
        ..ReserveOffer::default()
    };
    let attempt = AttemptId::new(MasterId(7), TaskId(300), attempt_no(2));
    let status = ReserveStatus {
        site: "campus".to_owned(),
        state: ReserveState::Nested,
        tasks: 9,
        ready_tasks: 8,
        span: Some(Span::secs(60)),
    };
    let frames: [Frame; 3] = [
        Offer { reserve: Some(Box::new(reserve)), ..offer }.into(),
        Inventory {
            reserved: vec![attempt],
            lost: vec![(attempt, Loss::Evicted)],
            ..Inventory::default()
        }
        .into(),
        StatusReply { reserves: [status].into(), ..StatusReply::default() }.into(),
    ];

    let bytes = frames.each_ref().map(encoded);

    golden("reserves.hex", &bytes, NEW_WIRE_VERSION);
    assert_eq!(bytes.map(|bytes| decoded(&bytes)), frames.map(Some));
}

pub fn reserve() -> Vec<Frame> {
    let task = muster_proto::wire::Assigned {
        task: TaskId(300),
        attempt_no: attempt_no(1),
        template: TemplateId(2),
        body: Default::default(),
    };
    let added = ReserveBatch::cut([(task, Default::default())]).remove(0);
    vec![
        Reserve {
            failures: Some(vec![(crate::update_samples::LIMIT, 2)]),
            master: MasterId(7),
            epoch: Epoch(3),
            is_enabled: true,
            withdrawn: vec![TaskId(5)],
            added,
        }
        .into(),
    ]
}
