//! The tables of a scenario file, as serde reads them. `scenarios/README.md` explains each key.
//!
//! A key that decides whether other keys apply comes before them, because overrides are applied in
//! the order of the fields.

use std::collections::BTreeMap;

use serde::de::value::Error;
use serde::de::{Error as _, IgnoredAny, Visitor};
use serde::{Deserialize, Deserializer};
use toml::Spanned;
use toml::de::DeTable;

use super::values::*;
use super::{Bytes, DailyHours, Duration, PoolKind, Rate};

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ScenarioTable {
    pub about: String,
    pub span: Option<PositiveDuration>,
    pub costs: Option<CostsTable>,
    pub peer_transfers: Option<bool>,
    pub claims: BTreeMap<Spanned<String>, Claim>,
    pub disk: DiskTable,
    pub master: Vec<Spanned<MasterTable>>,
    pub site: Vec<Spanned<SiteTable>>,
    pub pool: Vec<Spanned<PoolTable>>,
    pub work: Vec<Spanned<WorkTable>>,
    pub event: Vec<Spanned<EventTable>>,
    /// Variants are read separately, because they are not part of a scenario.
    #[serde(rename = "variants")]
    _variants: IgnoredAny,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CostsTable {
    pub handshake: Option<Duration>,
    pub connection: Option<Duration>,
    pub wake_up: Option<Duration>,
    pub message: Option<Duration>,
    pub task: Option<Duration>,
    pub file: Option<Duration>,
    pub transfer_rate: Option<Rate>,
    pub disk_rate: Option<Rate>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DiskTable {
    pub fsync: Option<DistValue>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MasterTable {
    pub name: Name,
    pub count: Option<MasterCount>,
    pub link: LinkTable,
    pub processor_speed: Option<Speed>,
    pub weight: Option<Weight>,
    pub task_cost: Option<Duration>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SiteTable {
    pub name: Name,
    pub count: Option<SiteCount>,
    pub under: Option<Spanned<String>>,
    pub link: LinkTable,
    pub shares_link: Option<bool>,
    pub reserve_hours: Option<ReserveHours>,
    pub lan: LinkTable,
    pub processor_speed: Option<Speed>,
    pub cache: Option<Bytes>,
    pub task_cost: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LinkTable {
    pub latency: Option<Duration>,
    pub bandwidth: Option<Rate>,
    pub loss: Option<PacketLoss>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PoolTable {
    pub name: Name,
    pub kind: Option<PoolKind>,
    pub site: Option<Spanned<String>>,
    pub link: Option<LinkTable>,
    pub hosts: Option<Spanned<String>>,
    pub machines: Option<WorkerCount>,
    pub total_workers: Option<WorkerCount>,
    pub unused: Option<UnavailableShare>,
    pub speed: Option<SpeedTable>,
    pub cores: Option<Cores>,
    pub gpus: Option<Gpus>,
    pub memory: Option<Bytes>,
    pub disk: Option<Bytes>,
    pub at_once: Option<WorkerCountOrZero>,
    pub every: Option<DistValue>,
    pub from: Option<Duration>,
    pub queue: Option<DistValue>,
    pub eviction: Option<DistValue>,
    pub walltime: Option<PositiveDuration>,
    pub notice: Option<Duration>,
    pub hours: Option<DailyHours>,
    pub outages: Option<OutagesTable>,
    pub stays: Option<DistValue>,
    pub max_workers: Option<WorkerCount>,
    pub min_workers: Option<Spanned<WorkerCountOrZero>>,
    pub size_jobs: Option<bool>,
    pub backlog: Option<WorkerCount>,
    pub max_queue_time: Option<PositiveDuration>,
    pub idle_timeout: Option<PositiveDuration>,
    pub refuses: Option<Probability>,
    pub silent: Option<ReplyLoss>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SpeedTable {
    pub mean: Speed,
    pub sd: Option<SpeedDeviation>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OutagesTable {
    pub every: DistValue,
    pub lasts: DistValue,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct WorkTable {
    pub from: Option<Spanned<String>>,
    pub list: Option<Spanned<String>>,
    pub whole_jobs: bool,
    pub runs: BTreeMap<Spanned<String>, Duration>,
    pub category: Option<Name>,
    pub master: Option<Spanned<String>>,
    pub tasks: Option<TaskCount>,
    pub tasks_per_worker: Option<TaskCount>,
    pub run: Option<DistValue>,
    pub at: Duration,
    pub after: Option<Name>,
    pub cores: Option<Cores>,
    pub gpus: Option<Gpus>,
    pub nodes: Option<Nodes>,
    pub memory: Bytes,
    pub time_limit: Option<PositiveDuration>,
    pub submitter: Option<Name>,
    pub fails: Option<Probability>,
    pub hangs: Option<Probability>,
    pub retries: Option<Retries>,
    pub priority: Option<Priority>,
    pub fast_abort: Option<StragglerFactor>,
    pub speculate: Option<StragglerFactor>,
    pub algorithm: Option<NamedAlgorithm>,
    pub prefer: PreferredNames,
    pub jobs: Option<TaskCount>,
    pub checkpoint: Option<Bytes>,
    pub checkpoint_every: Option<PositiveDuration>,
    pub site_outputs: bool,
    pub shared_inputs: FileSizes,
    pub own_input: Bytes,
    pub output: Bytes,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EventTable {
    pub at: Duration,
    pub label: Option<String>,
    #[serde(rename = "do")]
    pub action: ActionKind,
    pub pool: Option<Spanned<String>>,
    pub workers: Option<WorkerCount>,
    pub site: Option<Spanned<String>>,
    pub name: Option<Spanned<String>>,
    pub lasts: Option<PositiveDuration>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ActionKind {
    Add,
    Remove,
    Cut,
    Crash,
    Suspend,
}

/// A distribution. A plain duration stands for a constant.
pub(super) type DistValue = Spanned<ShortOrLong<Duration, DistTable>>;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields, expecting = "parameters in braces")]
pub(super) enum DistTable {
    Uniform { low: Duration, high: PositiveDuration },
    Exponential { mean: PositiveDuration },
    Weibull { mean: PositiveDuration, shape: WeibullShape },
    Gamma { mean: PositiveDuration, sd: Duration },
    Lognormal { mean: PositiveDuration, sd: Duration },
    Trace(ShortOrLong<String, TraceTable>),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TraceTable {
    pub file: String,
    pub column: String,
}

/// What a key holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Value,
    /// A table that exists with its defaults even if the file omits it.
    Table,
    OptionalTable,
    /// Tables written as `[[key]]`, which overrides select by the value of the key `label`.
    Tables {
        label: &'static str,
    },
}

/// Returns the shape of `key` in a table of this kind. A table's kind is the key that holds it, and
/// is empty for the top level.
pub(super) fn shape_of(kind: &str, key: &str) -> Shape {
    match (kind, key) {
        ("", "master" | "site" | "pool") => Shape::Tables { label: "name" },
        ("", "work") => Shape::Tables { label: "category" },
        ("", "event") => Shape::Tables { label: "label" },
        ("", "claims" | "disk") | ("master" | "site", "link" | "lan") => Shape::Table,
        ("", "costs") | ("pool", "link" | "speed" | "outages") => Shape::OptionalTable,
        _ => Shape::Value,
    }
}

/// Returns the keys that a table of this kind can have.
pub(super) fn keys_of(kind: &str) -> &'static [&'static str] {
    match kind {
        "" => field_names::<ScenarioTable>(),
        "costs" => field_names::<CostsTable>(),
        "claims" => &CLAIM_NAMES,
        "disk" => field_names::<DiskTable>(),
        "master" => field_names::<MasterTable>(),
        "site" => field_names::<SiteTable>(),
        "link" | "lan" => field_names::<LinkTable>(),
        "pool" => field_names::<PoolTable>(),
        "speed" => field_names::<SpeedTable>(),
        "outages" => field_names::<OutagesTable>(),
        "work" => field_names::<WorkTable>(),
        "event" => field_names::<EventTable>(),
        _ => &[],
    }
}

/// Returns the reason why the other keys of `table` leave no use for `key`, if they do.
pub(super) fn find_conflict(kind: &str, key: &str, table: &DeTable<'_>) -> Option<&'static str> {
    let has = |key: &str| table.contains_key(key);
    let has_list = has("from") || has("list");
    let action = table.get("do").and_then(|action| action.get_ref().as_str());
    match (kind, key) {
        ("pool", "machines") if has("hosts") => Some("`hosts` replaces it"),
        (
            "pool",
            "min_workers" | "size_jobs" | "backlog" | "max_queue_time" | "idle_timeout" | "refuses"
            | "silent",
        ) if !has("max_workers") => Some("needs `max_workers`"),
        ("work", "list") if has("from") => Some("`from` replaces it"),
        ("work", "tasks" | "tasks_per_worker") if has_list => Some("the list of tasks replaces it"),
        ("work", "whole_jobs" | "runs") if !has_list => Some("needs `from` or `list`"),
        ("event", "pool" | "workers" | "site" | "name" | "lasts") => {
            let action_keys = match action? {
                "add" | "remove" => ["pool", "workers"],
                "cut" => ["site", "lasts"],
                "crash" | "suspend" => ["name", "lasts"],
                _ => return None,
            };
            (!action_keys.contains(&key)).then_some("does not apply to the action in `do`")
        }
        _ => None,
    }
}

/// Returns the names of a struct's fields, which its derived code passes to any deserialiser.
fn field_names<T: Deserialize<'static>>() -> &'static [&'static str] {
    let mut names: &[&str] = &[];
    // The result is always an error, because the recorder has no data.
    drop(T::deserialize(FieldRecorder(&mut names)));
    names
}

struct FieldRecorder<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for FieldRecorder<'_> {
    type Error = Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Error> {
        Err(Error::custom("no data"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

/// The report values for which a scenario's `[claims]` table may state a published value.
pub(super) const CLAIM_NAMES: [&str; 8] = [
    "assigned",
    "received",
    "mean_minutes",
    "sd_minutes",
    "workers",
    "machines",
    "busy_cpu_days",
    "makespan_s",
];
