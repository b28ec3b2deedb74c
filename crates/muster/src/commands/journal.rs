//! `muster journal`: checks and prints journals without changing them.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use muster_catalog as catalog;
use muster_foreman as foreman;
use muster_master as master;
use muster_migrate::journal::{StoredRecord, format_of};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::machine::Record;
use muster_proto::text::quantity::counted;
use muster_session::FileError;
use muster_store::journal;
use serde::Serialize;
use serde_json::{Value, json};

use crate::args::journal_dir;
use crate::error::JsonError;

/// Check or print a journal, in which a master, foreman or catalog replica saves its state
#[derive(Subcommand, Debug)]
pub enum JournalArgs {
    /// Check every record; exit with status 4 if the journal is damaged
    Verify {
        /// A state directory, or the journal in it
        path: PathBuf,
    },
    /// Print a line of JSON for each record
    Export {
        /// A state directory, or the journal in it
        path: PathBuf,
    },
}

pub fn run(command: &JournalArgs) -> Result<ExitCode, CommandError> {
    match command {
        JournalArgs::Verify { path } => verify(&journal_dir(path)),
        JournalArgs::Export { path } => export(&journal_dir(path)),
    }
}

fn verify(dir: &Path) -> Result<ExitCode, CommandError> {
    format_of(dir)?;
    let report = journal::verify(dir)?;
    let mut line = format!(
        "{} records in {}, {} bytes, the last is {}",
        report.records,
        counted(report.segments, "file"),
        report.bytes,
        report.last.0
    );
    if let Some(torn) = report.torn {
        line += &format!(
            "; {} bytes of an unacknowledged write follow at byte {} of {}",
            torn.bytes,
            torn.at,
            torn.file.display()
        );
    }
    crate::output::print(&format!("{line}\n"))
}

fn export(dir: &Path) -> Result<ExitCode, CommandError> {
    format_of(dir)?;
    let Some((_, first)) = journal::read(dir)?.next().transpose()? else {
        return Ok(ExitCode::Success);
    };
    match JournalRole::of(&first) {
        JournalRole::Master => print_records(dir, master_event_json),
        JournalRole::Foreman => print_records(dir, foreman_event_json),
        JournalRole::Catalog => print_records(dir, catalog_record_json),
    }
}

fn print_records<E: StoredRecord>(
    dir: &Path,
    to_json: fn(&E) -> serde_json::Result<Value>,
) -> Result<ExitCode, CommandError> {
    let mut out = BufWriter::new(io::stdout().lock());
    let mut written = Ok(());
    muster_migrate::journal::read(dir, |lsn, event| {
        if written.is_ok() {
            let event = to_json(event).map_err(JsonError)?;
            written = writeln!(out, "{}", json!({ "record": lsn.0, "event": event }));
        }
        Ok::<_, CommandError>(())
    })?;
    match written.and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(FileError::of_stdout(error).into())
        }
        Ok(()) | Err(_) => Ok(ExitCode::Success),
    }
}

/// The role that wrote a journal.
#[derive(Clone, Copy)]
enum JournalRole {
    Master,
    Foreman,
    Catalog,
}

impl JournalRole {
    /// Infers the role from the first record: `Opened` or `Restored` for a master, `Created` for a
    /// catalog replica, and anything else for a foreman.
    fn of(first: &[u8]) -> JournalRole {
        let mut events = Vec::new();
        let as_master = master::MasterEvent::convert(&mut Default::default(), first, &mut events);
        match (as_master.ok().and(events.first()), catalog::CatalogRecord::decode(first)) {
            // The bytes of a replica's `Created` record can also decode as `Opened` with epoch 0,
            // if the replica joined an existing catalog. A real master's epoch is at least 1.
            (Some(master::MasterEvent::Opened(opened)), _) if opened.epoch.0 > 0 => {
                JournalRole::Master
            }
            (Some(master::MasterEvent::Restored(_)), _) => JournalRole::Master,
            (_, Ok(catalog::CatalogRecord::Created(..))) => JournalRole::Catalog,
            (Some(_) | None, Ok(_) | Err(_)) => JournalRole::Foreman,
        }
    }
}

fn master_event_json(event: &master::MasterEvent) -> serde_json::Result<Value> {
    match event {
        master::MasterEvent::Opened(opened) => event_json("opened", opened),
        master::MasterEvent::NewIncarnation(new) => event_json("new_incarnation", new),
        master::MasterEvent::TemplatesNumbered(count) => event_json("templates_numbered", count),
        master::MasterEvent::SessionsEnded(sessions) => event_json("sessions_ended", sessions),
        master::MasterEvent::EpochRaised(epoch) => event_json("epoch_raised", epoch),
        master::MasterEvent::Submitted(submitted) => event_json("submitted", submitted),
        master::MasterEvent::Accounted(outcomes) => event_json("accounted", outcomes),
        master::MasterEvent::Delivered(tasks) => event_json("delivered", tasks),
        master::MasterEvent::Leased(peer) => event_json("leased", peer),
        master::MasterEvent::Cleared(peer) => event_json("cleared", peer),
        master::MasterEvent::Kept(peer, files) => event_json("kept", &(peer, files)),
        master::MasterEvent::Freed(files) => event_json("freed", files),
        master::MasterEvent::Retried(tasks) => event_json("retried", tasks),
        master::MasterEvent::Dropped(tasks) => event_json("dropped", tasks),
        master::MasterEvent::Restored(part) => event_json("restored", part),
        master::MasterEvent::SiteLinked(site) => event_json("site_linked", site),
        master::MasterEvent::DataSite(digest, site) => event_json("data_site", &(digest, site)),
        master::MasterEvent::Updated(moved) => event_json("updated", moved),
        master::MasterEvent::Held(ranges) => event_json("held", ranges),
        master::MasterEvent::Released(ranges) => event_json("released", ranges),
        master::MasterEvent::LaterTasksUpdated(session, later) => {
            event_json("later_tasks_updated", &(session, later))
        }
        master::MasterEvent::Used(rows) => event_json("used", rows),
        master::MasterEvent::Overlapped(task) => event_json("overlapped", task),
        master::MasterEvent::OutputsLost(files) => event_json("outputs_lost", files),
        master::MasterEvent::SiteForgotten(site) => event_json("site_forgotten", site),
        master::MasterEvent::Drained(windows) => event_json("drained", windows),
        master::MasterEvent::Ready(tasks) => event_json("ready", tasks),
        master::MasterEvent::SubmittedBy(first, last, name) => {
            event_json("submitted_by", &(first, last, name))
        }
        master::MasterEvent::Received(task, inputs) => event_json("received", &(task, inputs)),
        master::MasterEvent::Checkpointed(task, saved) => {
            event_json("checkpointed", &(task, saved))
        }
        master::MasterEvent::AttemptFailed(task, number) => {
            event_json("attempt_failed", &(task, number))
        }
        master::MasterEvent::Amended(amended) => event_json("amended", amended),
        master::MasterEvent::OutputsDropped(tasks) => event_json("outputs_dropped", tasks),
        master::MasterEvent::KeysReclaimed(tasks) => event_json("keys_reclaimed", tasks),
        master::MasterEvent::KeysReleased(tasks) => event_json("keys_released", tasks),
        master::MasterEvent::StreamsPacked(pack, tasks) => {
            event_json("streams_packed", &(pack, tasks))
        }
        master::MasterEvent::DataRead(digest, path) => event_json("data_read", &(digest, path)),
        master::MasterEvent::Outdated(task, last) => event_json("outdated", &(task, last)),
        master::MasterEvent::Reserved(foreman, attempts) => {
            event_json("reserved", &(foreman, attempts))
        }
        master::MasterEvent::Unreserved(tasks) => event_json("unreserved", tasks),
        master::MasterEvent::LeasedAhead(leased) => event_json("leased_ahead", leased),
    }
}

fn foreman_event_json(event: &foreman::SpoolEvent) -> serde_json::Result<Value> {
    match event {
        foreman::SpoolEvent::Met(master, parent) => event_json("met", &(master, parent)),
        foreman::SpoolEvent::Spooled(results) => event_json("spooled", results),
        foreman::SpoolEvent::Released(attempts) => event_json("released", attempts),
        foreman::SpoolEvent::Leased(peer) => event_json("leased", peer),
        foreman::SpoolEvent::Cleared(peer) => event_json("cleared", peer),
        foreman::SpoolEvent::Kept(master, files) => event_json("kept", &(master, files)),
        foreman::SpoolEvent::Freed(master, files) => event_json("freed", &(master, files)),
        foreman::SpoolEvent::Reserve(master, change) => event_json("reserve", &(master, change)),
        foreman::SpoolEvent::Used(rows) => event_json("used", rows),
        foreman::SpoolEvent::Project(project) => event_json("project", project),
        foreman::SpoolEvent::Process(master, epoch, process) => {
            event_json("process", &(master, epoch, process))
        }
    }
}

fn catalog_record_json(event: &catalog::CatalogRecord) -> serde_json::Result<Value> {
    match event {
        catalog::CatalogRecord::Created(node, founder) => event_json("born", &(node, founder)),
        catalog::CatalogRecord::LogUpdated(update) => event_json("kept", update),
    }
}

fn event_json<T: Serialize>(event_name: &str, payload: &T) -> serde_json::Result<Value> {
    let mut value = serde_json::to_value(payload)?;
    make_readable(&mut value);
    Ok(json!({ event_name: value }))
}

/// Rewrites binary fields for display: digests become hexadecimal, output streams become text, and
/// command lines become argument lists.
fn make_readable(value: &mut Value) {
    let mut pending = vec![value];
    while let Some(value) = pending.pop() {
        match value {
            Value::Array(values) => pending.extend(values),
            Value::Object(fields) => {
                for (name, value) in fields {
                    match (name.as_str(), as_byte_array(value)) {
                        ("digest" | "file", Some(bytes)) => {
                            *value = data_encoding::HEXLOWER.encode(&bytes).into();
                        }
                        ("tail", Some(bytes)) => *value = String::from_utf8_lossy(&bytes).into(),
                        ("words" | "Exec", _) => {
                            let args =
                                value.as_str().map(|text| text.split('\0').collect::<Vec<_>>());
                            *value = json!(args);
                        }
                        _ => pending.push(value),
                    }
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }
}

fn as_byte_array(value: &Value) -> Option<Vec<u8>> {
    let byte = |value: &Value| u8::try_from(value.as_u64()?).ok();
    value.as_array()?.iter().map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_proto::task::Argv;
    use muster_proto::{Digest, Epoch, MasterId};

    #[test]
    fn first_record_identifies_the_journal_role() {
        let mut bytes = Vec::new();
        let opened = master::Opened { master: MasterId(7), epoch: Epoch(1) };
        master::MasterEvent::Opened(opened).encode(&mut bytes);
        let role = JournalRole::of(&bytes);
        assert!(matches!(role, JournalRole::Master));
        let exported = master_event_json(&master::MasterEvent::Opened(opened)).expect("JSON");
        assert_eq!(exported, json!({"opened": {"master": 7, "epoch": 1}}));
        bytes.clear();
        catalog::CatalogRecord::Created(muster_proto::catalog::NodeId(7), None).encode(&mut bytes);
        assert!(matches!(JournalRole::of(&bytes), JournalRole::Catalog));
        bytes.clear();
        foreman::SpoolEvent::Released(Vec::new()).encode(&mut bytes);
        assert!(matches!(JournalRole::of(&bytes), JournalRole::Foreman));
    }

    #[test]
    fn digests_and_arguments_are_exported_as_text() {
        let mut value = json!({
            "file": {"digest": Digest([171; 32]), "bytes": 3},
            "tail": [104, 105],
            "words": Argv::new(&["sh", "-c"]).expect("the arguments are valid"),
        });
        make_readable(&mut value);
        assert_eq!(
            value,
            json!({"file": {"digest": "ab".repeat(32), "bytes": 3}, "tail": "hi", "words": ["sh", "-c"]})
        );
    }
}
