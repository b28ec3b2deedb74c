//! Tests when a standby master tries to take over from a silent primary.
//!
//! A standby takes over with a compare-and-swap of the catalog's record (`CatalogCall::Swap`). In
//! these tests the primary has process id 1 and state directory `CopyId(1)`, and the standby has id
//! 2 for both. The record names the standby by its replication stream, `MirrorId(9)`.

use muster_proto::catalog::{PrimaryRecord, VersionedRecord};
use muster_proto::machine::Machine;
use muster_proto::{CopyId, Epoch, MirrorId, Span, Time};
use muster_standby::{
    CatalogAnswer, CatalogCall, LocalCopy, PRIMARY_TIMEOUT, Standby, StandbyInput, StandbyOutput,
};

#[test]
fn installing_a_snapshot_restarts_the_take_over_timeout() {
    let mut standby = Standby::new(Time(0), "p".to_owned(), 2, None);
    let installed_at = Time(0) + Span::secs(60);
    let mirror = Some(MirrorId(9));
    let copy = LocalCopy { id: CopyId(2), epoch: Epoch(1), mirror };
    standby.handle(installed_at, StandbyInput::Installed(copy), &mut Vec::new());
    let record = PrimaryRecord {
        project: "p".to_owned(),
        epoch: Epoch(1),
        copy: CopyId(1),
        process: 1,
        standby: mirror,
    };

    // The timeout counts from the installation, not from the standby's start 60 s earlier.
    let tried_take_over = [Span::secs(1), PRIMARY_TIMEOUT].map(|delay| {
        let found = VersionedRecord { version: 3, record: record.clone() };
        let mut outputs = Vec::new();
        standby.handle(
            installed_at + delay,
            StandbyInput::Catalog(CatalogAnswer::Found(Some(found))),
            &mut outputs,
        );
        matches!(outputs[..], [StandbyOutput::Catalog(CatalogCall::Swap { expect: 3, .. })])
    });

    assert_eq!(tried_take_over, [false, true]);
}

#[test]
fn suspended_standby_waits_to_reconnect_before_taking_over() {
    let mirror = Some(MirrorId(9));
    let copy = LocalCopy { id: CopyId(2), epoch: Epoch(1), mirror };
    let record = PrimaryRecord {
        project: "p".to_owned(),
        epoch: Epoch(1),
        copy: CopyId(1),
        process: 1,
        standby: mirror,
    };
    let mut standby = Standby::new(Time(0), "p".to_owned(), 2, Some(copy));
    let woke_at = Time(0) + Span::secs(3_600);
    standby.handle(woke_at, StandbyInput::WokeUp, &mut Vec::new());

    // After waking up, a standby has 15 s to reconnect to the primary.
    let tried_take_over = [1, 15].map(|seconds| {
        let found =
            CatalogAnswer::Found(Some(VersionedRecord { version: 3, record: record.clone() }));
        let mut outputs = Vec::new();
        standby.handle(woke_at + Span::secs(seconds), StandbyInput::Catalog(found), &mut outputs);
        matches!(outputs[..], [StandbyOutput::Catalog(CatalogCall::Swap { .. })])
    });

    assert_eq!(tried_take_over, [false, true]);
}
