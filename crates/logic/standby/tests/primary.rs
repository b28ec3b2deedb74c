//! Scripted tests of a primary master, for cases that the simulator's `standby` profile does not
//! generate.
//!
//! Once the standby has caught up, the primary adds it to the primary's record in the catalog with
//! a swap. The standby may then take over, so the primary may acknowledge work only up to the LSN
//! that the standby has stored. This position is `ack_limit`.

use muster_proto::catalog::{PrimaryRecord, VersionedRecord};
use muster_proto::machine::Machine;
use muster_proto::wire::StandbyState;
use muster_proto::wire::copies::{CopyRefusal, MirrorPosition, Progress};
use muster_proto::{CopyId, Epoch, LinkId, Lsn, MirrorId, Span, Time};
use muster_standby::{
    CatalogAnswer, CatalogCall, Primary, PrimaryConfig, PrimaryInput, PrimaryOutput,
};

#[test]
fn only_a_take_over_replaces_a_record_with_a_standby() {
    let other_record = |epoch, copy, standby: Option<u64>| PrimaryRecord {
        epoch: Epoch(epoch),
        copy: CopyId(copy),
        process: 2,
        standby: standby.map(MirrorId),
        ..own_record()
    };
    // Our process has epoch 5 and state directory (`copy`) 1. It may replace only an older record:
    // one with a lower epoch, or with the same epoch and directory.
    for (other_record, may_start, may_take_over) in [
        (other_record(4, 2, None), true, true),
        (other_record(4, 2, Some(9)), false, true),
        (other_record(5, 1, None), true, true),
        (other_record(5, 2, None), false, false),
        (other_record(6, 1, None), false, false),
    ] {
        let allowed = [false, true].map(|takes_over| {
            PrimaryConfig { own: own_record(), takes_over }.may_replace(&other_record)
        });

        assert_eq!(allowed, [may_start, may_take_over], "{other_record:?}");
    }
}

#[test]
fn a_primary_waits_until_a_swap_that_named_its_standby_can_no_longer_succeed() {
    let (mut script, _) = Script::with_pending_swap();
    script.step(PrimaryInput::Catalog(CatalogAnswer::Failed));
    script.step(PrimaryInput::Disconnected(LINK));
    script.now = script.now + Span::secs(1);
    script.step(PrimaryInput::Tick);

    // The record is still at version 1, so the unanswered swap could yet succeed. The primary
    // rewrites the record, and acknowledges nothing beyond LSN 10 until it sees version 2.
    let outputs = script.answer_from_catalog(1, None);

    assert_eq!(
        outputs,
        [PrimaryOutput::Catalog(CatalogCall::Swap { expect: 1, record: own_record() })]
    );
    assert_eq!(script.primary.ack_limit(), Lsn(10));
    assert_eq!(
        script.answer_from_catalog(2, None),
        [PrimaryOutput::Alone, PrimaryOutput::EndMirror]
    );
    assert_eq!(script.primary.ack_limit(), Lsn(u64::MAX));
}

#[test]
fn a_standby_resumes_unless_its_disk_was_rolled_back_or_the_backlog_dropped() {
    let (mut script, mirror) = Script::with_pending_swap();
    let connect = |script: &mut Script, durable| {
        let position = Some(MirrorPosition { mirror, durable: Lsn(durable) });
        script.step(PrimaryInput::Disconnected(LINK));
        script.step(PrimaryInput::Connected { link: LINK, position }).remove(0)
    };
    let refused = PrimaryOutput::Refuse(LINK, CopyRefusal::HasStandby);

    // The standby has confirmed LSN 10, so returning with 9 means that its disk was rolled back.
    assert_eq!(connect(&mut script, 9), refused);
    assert!(matches!(connect(&mut script, 10), PrimaryOutput::Resume(..)));
    // The primary drops the unconfirmed changes that the standby would need to resume.
    script.step(PrimaryInput::BacklogDropped);
    assert_eq!(connect(&mut script, 10), refused);
}

#[test]
fn responsive_standby_without_progress_times_out() {
    let (mut script, mirror) = Script::with_pending_swap();
    script.answer_from_catalog(2, Some(mirror));
    script.step(PrimaryInput::Appended(Lsn(11)));

    // The standby keeps reporting but never stores LSN 11. The timeout for that is 10 s.
    let states = [5, 9, 11].map(|seconds| {
        script.now = Time(0) + Span::secs(seconds);
        script.step(PrimaryInput::Progress(LINK, PROGRESS_AT_LSN_10));
        script.primary.standby_state().unwrap()
    });

    assert_eq!(states, [StandbyState::InSync, StandbyState::InSync, StandbyState::Blocking]);
}

#[test]
fn a_primary_that_shuts_down_leaves_its_standby_in_the_record() {
    let (mut script, mirror) = Script::with_pending_swap();
    script.answer_from_catalog(2, Some(mirror));

    script.step(PrimaryInput::Leaving);

    assert_eq!(script.step(PrimaryInput::Disconnected(LINK)), []);
    assert_eq!(script.primary.ack_limit(), Lsn(10));
}

const LINK: LinkId = LinkId(1);
const PROGRESS_AT_LSN_10: Progress = Progress { durable: Some(Lsn(10)), items: 1 };

fn own_record() -> PrimaryRecord {
    PrimaryRecord {
        project: "p".to_owned(),
        epoch: Epoch(5),
        copy: CopyId(1),
        process: 1,
        standby: None,
    }
}

struct Script {
    primary: Primary,
    now: Time,
}

impl Script {
    /// Returns a primary with ten journal records and a standby that has caught up. The primary has
    /// sent a swap that adds the standby to version 1 of the record, and awaits the answer.
    fn with_pending_swap() -> (Script, MirrorId) {
        let primary = Primary::new(Time(0), PrimaryConfig { own: own_record(), takes_over: false });
        let mut script = Script { primary, now: Time(0) };
        script.step(PrimaryInput::Appended(Lsn(10)));
        script.step(PrimaryInput::Tick);
        script.answer_from_catalog(1, None);
        let [PrimaryOutput::BeginMirror(_, mirror)] =
            script.step(PrimaryInput::Connected { link: LINK, position: None })[..]
        else {
            panic!("expected the primary to begin a mirror");
        };
        let record = PrimaryRecord { standby: Some(mirror), ..own_record() };
        assert_eq!(
            script.step(PrimaryInput::Progress(LINK, PROGRESS_AT_LSN_10)),
            [PrimaryOutput::Catalog(CatalogCall::Swap { expect: 1, record })]
        );
        (script, mirror)
    }

    /// Tells the primary that the catalog has its record at `version`, and that it lists `standby`.
    fn answer_from_catalog(
        &mut self,
        version: u64,
        standby: Option<MirrorId>,
    ) -> Vec<PrimaryOutput> {
        let record = PrimaryRecord { standby, ..own_record() };
        self.step(PrimaryInput::Catalog(CatalogAnswer::Found(Some(VersionedRecord {
            version,
            record,
        }))))
    }

    fn step(&mut self, input: PrimaryInput) -> Vec<PrimaryOutput> {
        let mut outputs = Vec::new();
        self.primary.handle(self.now, input, &mut outputs);
        self.primary.check();
        outputs
    }
}
