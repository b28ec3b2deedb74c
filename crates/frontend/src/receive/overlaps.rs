//! Asks the master for successful in-place tasks whose files may be corrupt (W8).

use std::time::Duration;

use muster_proto::TaskId;
use muster_proto::diagnostic::ExitCode;
use muster_proto::reason::{Note, NoteKind, Sentence};
use tokio::time::timeout;

use crate::connect::client::Client;

/// Reports the selected tasks whose attempts overlapped, and then turns a success into a failure.
pub async fn report_overlaps(
    client: &Client,
    exit: ExitCode,
    is_selected: impl Fn(TaskId) -> bool,
    tell: fn(&str),
) -> ExitCode {
    let mut selected = find_overlapped(client).await;
    selected.retain(|task| is_selected(*task));
    if selected.is_empty() {
        return exit;
    }
    let numbers = Vec::from_iter(selected.iter().map(|task| task.0.to_string())).join(",");
    tell(&format!(
        "warning: {} with `muster retry {numbers}`, unless you already have. Also repeat the tasks that have read these files",
        Note {
            origin: None,
            kind: NoteKind::AttemptsOverlapped { tasks: selected }
        }
    ));
    if exit == ExitCode::Success {
        ExitCode::Failed
    } else {
        exit
    }
}

/// Returns the finished tasks whose attempts overlapped.
pub(crate) async fn find_overlapped(client: &Client) -> Vec<TaskId> {
    // A command that has all its results does not wait for a master that has just gone away.
    let Ok(Ok(Some(overview))) = timeout(Duration::from_secs(5), client.overview()).await else {
        return Vec::new();
    };
    let mut overlapped = Vec::new();
    for note in overview.status.notes.iter().filter_map(Sentence::typed) {
        if let NoteKind::AttemptsOverlapped { tasks } = &note.kind {
            overlapped.extend(tasks);
        }
    }
    overlapped
}
