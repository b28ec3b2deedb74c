//! Implements `rmsummary.h`, Work Queue's summary of resource amounts. The functions have the
//! prefix `muster_`, so that they do not clash if the application also links Work Queue's
//! `libdttools`.

use std::ffi::c_int;

use muster_embedded::work_queue::Amounts;
use serde_json::{Map, Value, json};

use crate::text::{OwnedText, Text};

/// An amount of each resource; -1 if it is not known. Memory, disk and bytes are in MB, times in seconds.
#[derive(Clone, Default)]
#[repr(C)]
pub struct rmsummary {
    pub category: OwnedText,
    pub command: OwnedText,
    pub taskid: OwnedText,
    pub cores: f64,
    pub gpus: f64,
    pub memory: f64,
    pub disk: f64,
    pub exit_type: OwnedText,
    pub signal: i64,
    pub exit_status: i64,
    pub last_error: i64,
    pub start: f64,
    pub end: f64,
    pub cores_avg: f64,
    pub wall_time: f64,
    pub cpu_time: f64,
    pub virtual_memory: f64,
    pub swap_memory: f64,
    pub bytes_read: f64,
    pub bytes_written: f64,
    pub bytes_received: f64,
    pub bytes_sent: f64,
    pub bandwidth: f64,
    pub machine_cpus: f64,
    pub machine_load: f64,
    pub context_switches: f64,
    pub max_concurrent_processes: f64,
    pub total_processes: f64,
    pub total_files: f64,
    pub fs_nodes: f64,
    pub workers: f64,
    pub limits_exceeded: Option<Box<rmsummary>>,
    pub peak_times: Option<Box<rmsummary>>,
    pub snapshot_name: OwnedText,
    pub snapshots_count: usize,
    pub snapshots: *mut *mut rmsummary,
}

/// Generates the methods that access the listed fields of `rmsummary` by name.
macro_rules! resources {
    ($($name:ident)*) => {
        impl rmsummary {
            /// Returns the amounts that are known.
            pub fn amounts(&self) -> Amounts {
                let all = [$((stringify!($name), self.$name)),*].into_iter();
                let known = all.filter(|(_, amount)| *amount >= 0.0);
                known.map(|(name, amount)| (name.to_owned(), amount)).collect()
            }

            fn fields(&mut self) -> impl Iterator<Item = (&'static str, &mut f64)> {
                [$((stringify!($name), &mut self.$name)),*].into_iter()
            }
        }
    };
}

resources! {
    cores gpus memory disk start end cores_avg wall_time cpu_time virtual_memory swap_memory
    bytes_read bytes_written bytes_received bytes_sent bandwidth machine_cpus machine_load
    context_switches max_concurrent_processes total_processes total_files fs_nodes workers
}

impl rmsummary {
    pub fn of(amounts: &Amounts) -> Box<rmsummary> {
        let mut summary = muster_rmsummary_create(-1.0);
        summary.merge(amounts, |_, new| new);
        summary
    }

    /// Sets each resource that is in `amounts` to `choose(old amount, new amount)`.
    fn merge(&mut self, amounts: &Amounts, choose: fn(f64, f64) -> f64) {
        for (name, field) in self.fields() {
            *field = amounts.get(name).map_or(*field, |amount| choose(*field, *amount));
        }
    }
}

/// Creates a summary in which every resource is set to `amount`.
#[unsafe(no_mangle)]
pub extern "C" fn muster_rmsummary_create(amount: f64) -> Box<rmsummary> {
    let mut summary = Box::<rmsummary>::default();
    summary.fields().for_each(|(_, field)| *field = amount);
    summary
}

/// Frees a summary and its strings.
#[unsafe(no_mangle)]
pub extern "C" fn muster_rmsummary_delete(summary: Option<Box<rmsummary>>) {
    drop(summary);
}

/// Copies a summary. Unless `deep` is set, only the amounts are copied.
#[unsafe(no_mangle)]
pub extern "C" fn muster_rmsummary_copy(
    summary: Option<&rmsummary>,
    deep: c_int,
) -> Option<Box<rmsummary>> {
    summary.map(|summary| {
        if deep == 0 { rmsummary::of(&summary.amounts()) } else { Box::new(summary.clone()) }
    })
}

/// Returns the amount of a resource.
#[unsafe(no_mangle)]
pub extern "C" fn muster_rmsummary_get(summary: Option<&rmsummary>, name: Text) -> f64 {
    summary.and_then(|summary| summary.amounts().remove(&name.optional()?)).unwrap_or(-1.0)
}

/// Sets the amount of a resource. Returns 0 if the name is unknown.
#[unsafe(no_mangle)]
pub extern "C" fn muster_rmsummary_set(
    summary: Option<&mut rmsummary>,
    name: Text,
    amount: f64,
) -> c_int {
    let entry = summary.and_then(|summary| {
        summary.fields().find(|(field_name, _)| name.bytes() == Some(field_name.as_bytes()))
    });
    entry.map(|(_, field)| *field = amount).is_some().into()
}

/// Copies the amounts that are set in `from`.
#[unsafe(no_mangle)]
pub extern "C" fn muster_rmsummary_merge_override(
    into: Option<&mut rmsummary>,
    from: Option<&rmsummary>,
) {
    if let (Some(into), Some(from)) = (into, from) {
        into.merge(&from.amounts(), |_, new| new);
    }
}

/// Copies the amounts that are greater in `from`.
#[unsafe(no_mangle)]
pub extern "C" fn muster_rmsummary_merge_max(
    into: Option<&mut rmsummary>,
    from: Option<&rmsummary>,
) {
    if let (Some(into), Some(from)) = (into, from) {
        into.merge(&from.amounts(), f64::max);
    }
}

/// Parses JSON such as `{"category": "a", "cores": 2, "memory": [500, "MB"]}`. Returns NULL if the
/// JSON is invalid or an amount is not in its resource's standard unit.
#[unsafe(no_mangle)]
pub extern "C" fn muster_rmsummary_parse_string(json: Text) -> Option<Box<rmsummary>> {
    let object: Map<String, Value> = serde_json::from_slice(json.bytes()?).ok()?;
    let mut summary = muster_rmsummary_create(-1.0);
    for (name, field) in summary.fields() {
        match object.get(name) {
            // An amount is either `[number, unit]` or a bare number.
            Some(pair) if pair[1] == unit_of(name) => *field = pair[0].as_f64()?,
            Some(number) => *field = number.as_f64()?,
            None => {}
        }
    }
    summary.category =
        object.get("category").and_then(Value::as_str).map(OwnedText::new).unwrap_or_default();
    Some(summary)
}

/// Returns the summary as a JSON string, which the caller must free.
#[unsafe(no_mangle)]
pub extern "C" fn muster_rmsummary_print_string(
    summary: Option<&rmsummary>,
    only_resources: c_int,
) -> OwnedText {
    let Some(summary) = summary else {
        return OwnedText::default();
    };
    let pairs = summary
        .amounts()
        .into_iter()
        .map(|(name, amount)| (name.clone(), json!([amount, unit_of(&name)])));
    let category = summary.category.optional().filter(|_| only_resources == 0);
    let fields: Value =
        pairs.chain(category.map(|name| ("category".to_owned(), name.into()))).collect();
    OwnedText::new(fields.to_string())
}

fn unit_of(name: &str) -> &str {
    match name {
        "start" | "end" | "wall_time" | "cpu_time" => "s",
        "cores_avg" | "machine_cpus" => "cores",
        _ if name == "disk" || name.ends_with("memory") || name.starts_with("bytes") => "MB",
        _ if name.ends_with("processes") => "procs",
        // The last word of the name is the unit, for example "files" for `total_files`.
        _ => name.rsplit('_').next().unwrap_or(name),
    }
}
