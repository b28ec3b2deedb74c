//! Sample frames for the golden-file tests: status replies, explanations, trust lists and site
//! storage lookups.

use muster_proto::certificates::{RevokedKey, Successor, Trust, TrustList};
use muster_proto::reason::Sentence;
use muster_proto::task::FileRef;
use muster_proto::wire::{
    CacheStatus, DataUnavailable, ExplainReply, FileStatistics, FindData, FoundData, Frame,
    FrameKind, LinkStatus, MasterProcess, SiteStatus, StatusReply, TaskCounts,
};
use muster_proto::{Digest, Epoch, MasterId, Peer, Role};

use crate::samples::{digest, path};

/// Returns a sample `Trust` or `MasterProcess` frame, depending on `kind`.
pub fn trust_or_process(kind: FrameKind) -> Frame {
    if kind == FrameKind::Trust { trust() } else { master_process() }
}

/// Returns sample `FindData` requests or `FoundData` replies, depending on `kind`.
pub fn data_lookups(kind: FrameKind) -> Vec<Frame> {
    if kind == FrameKind::FindData {
        let find = |master| FindData {
            ask: 300,
            master,
            site: "nd".to_owned(),
            path: path("genomes/hg38.fa"),
            person: None,
        };
        return vec![find(None).into(), find(Some(MasterId(7))).into()];
    }
    let file = FileRef { digest: digest(7), bytes: 1 << 33 };
    let unavailable = [
        DataUnavailable::NoSite,
        DataUnavailable::NotOffered,
        DataUnavailable::NoFile,
        DataUnavailable::NoRoom,
    ];
    let found = [Ok(file)].into_iter().chain(unavailable.map(Err));
    found.map(|found| FoundData { ask: 300, found }.into()).collect()
}

fn trust() -> Frame {
    let list = TrustList {
        number: 1_600_000_000_123,
        authorities: vec![vec![1, 2, 3]],
        revoked: vec![RevokedKey {
            key: digest(9),
            who: Peer {
                role: Role::Submitter,
                site: "people".to_owned(),
                name: "carol".to_owned(),
            },
            reason: "laptop stolen".to_owned(),
            revoked_ms: 1_600_000_000_100,
        }],
        standbys: Vec::new(),
    };
    assert_eq!(TrustList::decode(&list.encode()), Some(list.clone()));
    Frame::from(Trust {
        successors: vec![Successor { certificate: vec![4, 5], signature: vec![6, 7] }],
        list: list.encode(),
        signature: vec![8],
    })
}

fn master_process() -> Frame {
    Frame::from(MasterProcess { master: MasterId(7), epoch: Epoch(3), process: u64::MAX })
}

pub fn status_reply() -> Frame {
    let link = |role: Role| LinkStatus {
        peer: Peer { role, site: "campus-a".to_owned(), name: "head".to_owned() },
        is_below: role != Role::Master,
        slots: 640,
        leased: 600,
        sent_bytes: 1 << 30,
        received_bytes: 1 << 20,
        rtt_us: 12_000,
    };
    Frame::from(StatusReply {
        epoch: 2,
        rss_bytes: 1 << 28,
        tasks: Box::new(TaskCounts {
            submitted: 10,
            waiting: 3,
            leased: 2,
            accounted: 5,
            delivered: 4,
            undelivered: 1,
            attempts: 8,
        }),
        losses: vec![("evicted".to_owned(), 3)],
        links: Role::ALL.into_iter().take(5).map(link).collect(),
        notes: vec![Sentence::cut_text("waits for word")],
        cache: Box::new(CacheStatus {
            files: 3,
            bytes: 1 << 33,
            bytes_max: 50 << 30,
            wanted: 500,
            hits: 490,
            joined: 7,
            fetches: 4,
            fetched_bytes: 1 << 34,
            evicted: 1,
            evicted_bytes: 1 << 20,
            spoiled: 2,
            busiest: vec![FileStatistics {
                digest: Digest([7; 32]),
                bytes: 1 << 26,
                wanted: 500,
                fetches: 1,
            }],
        }),
        sites: vec![SiteStatus {
            peer: Peer {
                role: Role::Foreman,
                site: "campus-b".to_owned(),
                name: "head".to_owned(),
            },
            below: 40,
            slots: 320,
            leased: 300,
            results: 5,
            sent_bytes: 1 << 35,
            received_bytes: 1 << 30,
            rss_bytes: 1 << 27,
            cache: CacheStatus::default(),
        }],
        ..StatusReply::default()
    })
}

pub fn explain_reply() -> Frame {
    let lines = ["submitted", "t7 waits: größe"].map(Sentence::cut_text);
    let lines = lines.into();
    ExplainReply { lines }.into()
}
