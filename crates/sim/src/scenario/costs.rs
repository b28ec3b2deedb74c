//! The simulated CPU and disk costs of masters and foremen, which a scenario sets with the `costs`
//! key.

use muster_proto::Span;
use serde::Serialize;

use super::tables::CostsTable;

/// The CPU and disk costs of a master or foreman, as measured by `muster bench scale`. Each `Span`
/// is in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Costs {
    /// CPU time for the handshakes of a new child.
    pub handshake: Span,
    /// CPU time per second for the keep-alives of one child.
    pub connection: Span,
    /// CPU time for waking an idle process. A busy process does not pay this, because it handles
    /// many messages per wake-up.
    pub wake_up: Span,
    /// CPU time per frame sent or received.
    pub message: Span,
    /// CPU time per task.
    pub task: Span,
    /// CPU time per file sent or received.
    pub file: Span,
    /// File bytes that the process sends or receives per second of CPU time.
    pub transfer_bytes_per_s: u64,
    /// The disk's write throughput.
    pub disk_bytes_per_s: u64,
}

impl Costs {
    /// The costs selected by `costs = "measured"`. `docs/reference/benchmarks.md` describes how and
    /// where they were measured.
    pub const MEASURED: Costs = Costs {
        handshake: Span(3_431),
        connection: Span(55),
        wake_up: Span(307),
        message: Span(63),
        task: Span(12),
        file: Span(218),
        transfer_bytes_per_s: 310_000_000,
        disk_bytes_per_s: 251_000_000,
    };

    /// The fraction of a link's bandwidth left for file data after headers and acknowledgements, as
    /// measured by `muster bench transfer --rate 20`.
    pub const PAYLOAD_SHARE: f64 = 0.95;

    /// Formats the costs as a line of a scenario file.
    pub fn to_toml(&self) -> String {
        if *self == Costs::MEASURED {
            return "costs = \"measured\"\n".to_owned();
        }
        format!(
            "costs = {{ handshake = \"{}us\", connection = \"{}us\", wake_up = \"{}us\", message = \"{}us\", \
             task = \"{}us\", file = \"{}us\", transfer_rate = \"{}B/s\", disk_rate = \"{}B/s\" }}\n",
            self.handshake.0,
            self.connection.0,
            self.wake_up.0,
            self.message.0,
            self.task.0,
            self.file.0,
            self.transfer_bytes_per_s,
            self.disk_bytes_per_s
        )
    }
}

impl From<CostsTable> for Costs {
    /// Uses the measured value for each key that the table omits.
    fn from(table: CostsTable) -> Self {
        let measured = Costs::MEASURED;
        Self {
            handshake: table.handshake.map_or(measured.handshake, |time| time.0),
            connection: table.connection.map_or(measured.connection, |time| time.0),
            wake_up: table.wake_up.map_or(measured.wake_up, |time| time.0),
            message: table.message.map_or(measured.message, |time| time.0),
            task: table.task.map_or(measured.task, |time| time.0),
            file: table.file.map_or(measured.file, |time| time.0),
            transfer_bytes_per_s: table
                .transfer_rate
                .map_or(measured.transfer_bytes_per_s, |rate| rate.0),
            disk_bytes_per_s: table.disk_rate.map_or(measured.disk_bytes_per_s, |rate| rate.0),
        }
    }
}
