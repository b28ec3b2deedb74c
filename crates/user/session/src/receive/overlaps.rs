//! Reports `--in-place` tasks of which two attempts ran at the same time.
//!
//! Both attempts wrote to the user's directory, so the files may be corrupt even if the task
//! succeeded. Such overlaps must be reported (guarantee W8).

use std::time::Duration;

use muster_proto::TaskId;
use muster_proto::diagnostic::ExitCode;
use muster_proto::reason::{Note, NoteKind, Sentence};
use tokio::time::timeout;

use crate::connect::client::Client;

/// Warns about the selected tasks whose attempts overlapped. If there are any, changes a successful
/// `exit` to a failure.
pub async fn report_overlaps(
    client: &Client,
    exit: ExitCode,
    is_selected: impl Fn(TaskId) -> bool,
    print: fn(&str),
) -> ExitCode {
    let mut selected = find_overlapped(client).await;
    selected.retain(|task| is_selected(*task));
    if selected.is_empty() {
        return exit;
    }
    let numbers = Vec::from_iter(selected.iter().map(|task| task.0.to_string())).join(",");
    print(&format!(
        "warning: {} with `muster retry {numbers}`, unless you already have. Also repeat the tasks that have read these files",
        Note { origin: None, kind: NoteKind::AttemptsOverlapped { tasks: selected } }
    ));
    if exit == ExitCode::Success { ExitCode::Failed } else { exit }
}

/// Returns the finished tasks whose attempts overlapped.
pub(crate) async fn find_overlapped(client: &Client) -> Vec<TaskId> {
    // Use a short timeout, so that a command that already has its results does not wait for an
    // unreachable master.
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
