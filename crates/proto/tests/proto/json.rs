//! Checks the JSON field names of wire types against `tests/json/`, which has one line for each
//! sample. The names must stay stable, because they appear in journal exports and catalog
//! snapshots.

use std::fs;
use std::path::PathBuf;

use muster_proto::wire::{Frame, FrameKind};
use serde_json::Value;

use crate::samples::samples;

/// Converts a frame's payload to JSON. The match is exhaustive, so every new frame must be listed.
macro_rules! payload_json {
    ($frame:expr, $($name:ident)*) => {
        match $frame {
            $(Frame::$name(payload) => serde_json::to_value(payload),)*
        }
    };
}

fn json(frame: &Frame) -> Value {
    let value = payload_json!(
        frame,
        Hello Offer Assign Reports Ack Cancel Stop Vacate Speculate Recall Pools TimeLeft PoolCapacity Demand Trust MasterProcess FindData FoundData Inventory Started RetireTemplates RetainFiles Submit Submitted Watch Outcomes
        Delivered CancelTasks StopTasks RetryTasks Retried CancelWaiting Drains Cancelled Status StatusReply Explain ExplainReply ReadOutput ReadOutputReply CatalogRequest CatalogCancel CatalogResponse
        ReplicaHello RaftMessage CopyStarted RaiseEpoch DescribeQueue QueueInfo QueryStates TaskStates QuerySubmit SubmitInfo ProjectInfo Follow Activity Inspect InspectReply
        KeyedTasks ReleaseKeys KeysReleased RetryChanged Backlog JobEnded Addresses ForgetSite
        WriteData DataWritten DataPaths Reserve WithdrawReserves
        UpdateTasks Updated Revise UsageRows CallingTask
    );
    value.expect("plain data has a form in JSON")
}

#[test]
fn json_payloads_match_golden_files() {
    for &kind in FrameKind::ALL {
        let lines: String =
            samples(kind).into_iter().map(|frame| json(&frame).to_string() + "\n").collect();
        let name = format!("{:03}.jsonl", kind as u16);
        let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/json").join(&name);
        if !path.exists() && std::env::var("MUSTER_GOLDEN").is_ok_and(|mode| mode == "write") {
            fs::write(&path, &lines).expect("the golden file is written");
        }
        let expected = fs::read_to_string(&path).unwrap_or_else(|_| panic!("{name} is missing"));
        assert_eq!(
            lines, expected,
            "{name}: programs read these names; keep them by #[serde(rename)]"
        );
    }
}
