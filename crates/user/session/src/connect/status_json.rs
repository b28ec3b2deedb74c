//! Formats the status of a master or foreman as JSON, in the `muster.status/1` schema.

use muster_proto::Role;
use muster_proto::reason::{Note, Sentence};
use muster_proto::wire::{
    CacheStatus, FileStatistics, ReserveStatus, SiteActivity, SiteStatus, StatusReply, WaitingQueue,
};
use serde_json::{Map, Value, json};

/// Returns the status as JSON. `project` is the name that the caller used.
pub fn status(project: Option<&str>, status: &StatusReply) -> Value {
    let tasks = &status.tasks;
    let losses: Map<String, Value> =
        status.losses.iter().map(|(cause, count)| (cause.clone(), json!(count))).collect();
    let links: Vec<Value> = status
        .links
        .iter()
        .map(|link| {
            json!({
                "peer": link.peer.name,
                "role": link.peer.role.as_str(),
                "site": link.peer.site,
                "below": link.is_below,
                "slots": link.slots,
                "leased": link.leased,
                "sent_bytes": link.sent_bytes,
                "received_bytes": link.received_bytes,
                "rtt_ms": link.rtt_us as f64 / 1e3,
            })
        })
        .collect();
    json!({
        "schema": "muster.status/1",
        // A master's epoch starts at 1 and rises with each restart. A foreman reports 0.
        "role": if status.epoch > 0 { "master" } else { "foreman" },
        "project": project,
        "epoch": status.epoch,
        "rss_bytes": status.rss_bytes,
        "tasks": {
            "submitted": tasks.submitted,
            "waiting": tasks.waiting,
            "leased": tasks.leased,
            "accounted": tasks.accounted,
            "delivered": tasks.delivered,
            "undelivered": tasks.undelivered,
            "attempts": tasks.attempts,
            "failed": status.failed,
        },
        "phases": status.phases(),
        "activity": status.activity.iter().flat_map(|activity| &activity.sites).map(activity_json).collect::<Vec<_>>(),
        "losses": losses,
        "links": links,
        "cache": cache_json(&status.cache, status),
        "sites": status.sites.iter().map(|site| site_json(site, status)).collect::<Vec<_>>(),
        "pools": status.pools,
        "reserves": status.reserves.iter().map(reserve_json).collect::<Vec<_>>(),
        "people": status.people.iter().map(|person| json!({
            "name": person.name,
            "queued": person.queued,
            "running": person.running,
            "core_hours": person.core_time.as_secs_f64() / 3_600.0,
        })).collect::<Vec<_>>(),
        "notes": note_texts(&status.notes),
        "typed_notes": typed_notes(&status.notes),
        "problems": Vec::from_iter(status.problems().map(problem_json)),
        "owner": status.owner,
        "standby": status.standby.as_ref().map(|standby| json!({
            "host": standby.host,
            "state": standby.state.as_str(),
            "lag_records": standby.lag_records,
            // Durations are stored in microseconds.
            "lag_ms": standby.lag.0 / 1_000,
        })),
        "certificate_seconds_left": status.certificates_left.map(|left| left.0 / 1_000_000),
        "protection": workers_by_protection(status),
    })
}

/// Returns what remains of a status if the master or the catalog runs another release: one
/// problem, which `text` describes.
pub fn refused_status(text: &str) -> Value {
    let problem = json!({"kind": "release_mismatch", "site": null, "text": text});
    json!({"schema": "muster.status/1", "problems": [problem]})
}

fn workers_by_protection(status: &StatusReply) -> std::collections::BTreeMap<&'static str, u64> {
    let mut sums = std::collections::BTreeMap::new();
    for (protection, workers) in &status.protection {
        *sums.entry(protection.json_key()).or_default() += u64::from(*workers);
    }
    sums
}

fn problem_json(problem: muster_proto::reason::Problem<'_>) -> Value {
    json!({"kind": problem.kind.name, "site": problem.note.site(), "text": problem.to_string()})
}

/// Returns the text of each note.
pub fn note_texts(notes: &[Sentence<Note>]) -> Value {
    notes.iter().map(ToString::to_string).collect()
}

/// Returns each note as an object. `kind` and `details` are null for plain-text notes.
pub fn typed_notes(notes: &[Sentence<Note>]) -> Value {
    let to_json = |note: &Sentence<Note>| {
        let (kind, details) = split_variant(json!(note.typed().map(|typed| &typed.kind)));
        json!({ "kind": kind, "details": details, "site": note.site(), "text": note.to_string() })
    };
    notes.iter().map(to_json).collect()
}

/// Returns a queue of waiting tasks as JSON, including why its first task is waiting.
pub fn waiting_queue(queue: &WaitingQueue) -> Value {
    let wait = queue.reason.wait();
    let (kind, details) = split_variant(json!(wait.map(|(_, wait)| &wait.cause)));
    json!({
        "tasks": queue.tasks,
        "first_task": wait.map(|(task, _)| task.0),
        "is_blocked": queue.is_blocked,
        "kind": kind,
        "details": details,
        "text": queue.reason.to_string(),
    })
}

/// Splits the JSON of an enum into the name of its variant and its fields, if it has any.
fn split_variant(value: Value) -> (Value, Value) {
    let Value::Object(variant) = value else {
        return (value, Value::Null);
    };
    let variant = variant.into_iter().next();
    variant.map_or_else(Default::default, |(name, fields)| (name.into(), fields))
}

fn activity_json(site: &SiteActivity) -> Value {
    let load = site.load();
    json!({
        "site": site.site,
        "parent_site": Some(&site.parent_site).filter(|parent| !parent.is_empty()),
        "workers": site.workers,
        "cores": site.cores_milli as f64 / 1e3,
        "used_cores": site.used_cores_milli as f64 / 1e3,
        "gpus": site.gpus_milli as f64 / 1e3,
        "used_gpus": site.used_gpus_milli as f64 / 1e3,
        "running": load.running,
        "staging": load.staging,
        "unreachable": load.unreachable,
        "paused_pools": site.paused_pools,
        "is_silent": site.is_silent,
        "is_lost": site.is_lost(),
    })
}

fn reserve_json(reserve: &ReserveStatus) -> Value {
    json!({
        "site": reserve.site,
        "state": reserve.state,
        "tasks": reserve.tasks,
        "ready_tasks": reserve.ready_tasks,
        "seconds": reserve.span.map(|span| span.as_secs_f64().round()),
    })
}

fn site_json(site: &SiteStatus, status: &StatusReply) -> Value {
    json!({
        "site": site.peer.site,
        "foreman": site.peer.name,
        "subordinates": site.below,
        "slots": site.slots,
        "leased": site.leased,
        "results_held": site.results,
        "sent_bytes": site.sent_bytes,
        "received_bytes": site.received_bytes,
        "rss_bytes": site.rss_bytes,
        "cache": cache_json(&site.cache, status),
    })
}

fn cache_json(cache: &CacheStatus, status: &StatusReply) -> Value {
    json!({
        "files": cache.files,
        "bytes": cache.bytes,
        "limit_bytes": cache.bytes_max,
        "wanted": cache.wanted,
        "hits": cache.hits,
        "joined": cache.joined,
        "hit_rate": hit_rate(cache),
        "fetches": cache.fetches,
        "fetched_bytes": cache.fetched_bytes,
        "evicted": cache.evicted,
        "evicted_bytes": cache.evicted_bytes,
        "spoiled": cache.spoiled,
        "busiest": cache.busiest.iter().map(|file| file_json(file, status)).collect::<Vec<_>>(),
    })
}

fn file_json(file: &FileStatistics, status: &StatusReply) -> Value {
    json!({
        "name": status.name_of(file.digest),
        "digest": file.digest.to_string(),
        "bytes": file.bytes,
        "wanted": file.wanted,
        "wanted_bytes": file.wanted_bytes(),
        "fetches": file.fetches,
    })
}

/// Returns the fraction of requests for a file that was already cached (`hits`) or being
/// fetched (`joined`), or `None` if there were no requests.
pub fn hit_rate(cache: &CacheStatus) -> Option<f64> {
    let hits = cache.hits.saturating_add(cache.joined);
    (cache.wanted > 0).then(|| hits as f64 / cache.wanted as f64)
}

/// Returns the number of workers below a master or foreman, at any depth.
pub fn worker_count(status: &StatusReply) -> u64 {
    let links = || status.links.iter().filter(|link| link.is_below);
    // The status counts children, which are workers and foremen alike, so subtract the foremen. For
    // example, a master with one worker and a foreman of three workers has 2 + 3 - 1 workers.
    //
    // `status.sites` lists the foremen at any depth, but only those that answered in time, so there
    // may be more links to foremen than entries.
    let foremen =
        links().filter(|link| link.peer.role == Role::Foreman).count().max(status.sites.len());
    let children = status
        .sites
        .iter()
        .map(|site| site.below)
        .fold(links().count() as u64, u64::saturating_add);
    children.saturating_sub(foremen as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_notes_include_kind_and_text() {
        use muster_proto::reason::NoteKind;
        let name = "node7".to_owned();
        let notes = [
            NoteKind::Drained { name }.into(),
            NoteKind::MasterDiskFull.into(),
            Sentence::Text("plain text".to_owned()),
        ];

        let texts = note_texts(&notes);
        let typed = typed_notes(&notes);

        assert_eq!(texts[0], "node7 is drained: no task starts there");
        assert_eq!(typed[0]["kind"], "drained");
        assert_eq!(typed[0]["details"], json!({ "name": "node7" }));
        assert_eq!(typed[1]["kind"], "master_disk_full");
        assert_eq!((&typed[2]["kind"], &typed[2]["text"]), (&Value::Null, &texts[2]));
    }

    #[test]
    fn status_has_the_schema_fields() {
        let reply = StatusReply {
            epoch: 2,
            losses: vec![("evicted".to_owned(), 3)],
            ..StatusReply::default()
        };
        let json = super::status(Some("p"), &reply);
        assert_eq!(json["schema"], "muster.status/1");
        assert_eq!(json["project"], "p");
        assert_eq!(json["losses"]["evicted"], 3);
        for count in
            ["submitted", "waiting", "leased", "accounted", "delivered", "undelivered", "attempts"]
        {
            assert_eq!(json["tasks"][count], 0, "{count}");
        }
    }
}
