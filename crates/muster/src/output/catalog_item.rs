//! Converts catalog items to JSON.

use muster_proto::catalog::Value;
use serde_json::{Map, Value as Json, json};

/// Returns the value of an item as JSON fields. The catalog stores cores and weights in
/// thousandths.
pub fn item_json(value: &Value) -> Map<String, Json> {
    let json = match value {
        Value::Project(project) => json!({
            "addresses": project.addresses,
            "epoch": project.epoch.0,
            "tasks_waiting": project.waiting,
            "tasks_running": project.running,
            "tasks_done": project.done,
            "slots": project.slots,
            "slots_wanted": project.wanted,
            "capacity": project.capacity,
            "release": project.version,
        }),
        Value::Site(registration) | Value::Foreman(registration) => json!({
            "addresses": registration.addresses,
            "workers": registration.workers,
            "cores": registration.cores / 1_000,
            "projects": registration.projects,
            "release": registration.version,
        }),
        Value::Token(grant) => json!({
            "role": grant.role.as_str(),
            "site": grant.site,
            "name": grant.name,
        }),
        Value::Claim(claim) => json!({ "master": claim.master.to_string(), "person": claim.owner }),
        Value::Primary(record) => json!({
            "project": record.project,
            "epoch": record.epoch,
            "standby_in_sync": record.standby.is_some(),
        }),
        Value::Revocation(reason) => json!({ "why": reason }),
        Value::Weight(weight) => json!({ "weight": f64::from(*weight) / 1_000.0 }),
        Value::Setting(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => json!({ "value": text }),
            Err(_) => json!({ "value_hex": data_encoding::HEXLOWER.encode(bytes) }),
        },
        Value::Member(member) => json!({
            "node": format!("{:016x}", member.node.0),
            "name": member.peer.name,
            "addresses": member.addresses,
        }),
    };
    if let Json::Object(fields) = json { fields } else { Map::new() }
}
