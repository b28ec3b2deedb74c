//! Chooses the files to push to a distant peer together with a frame.

use muster_proto::outcome::AttemptEnd;
use muster_proto::wire::Frame;
use muster_transfer::push::Pushes;

/// Whether the receiver of a frame may request files because of it.
pub(super) fn may_name_files(frame: &Frame) -> bool {
    matches!(frame, Frame::Assign(_) | Frame::Reports(_))
}

/// Pushes the inputs of tasks that can start at once, and the files of results.
pub(super) fn push_files(frame: &Frame, pushes: &Pushes) {
    if let Frame::Assign(assign) = frame {
        let shared = assign
            .templates
            .iter()
            .flat_map(|(_, template)| template.files());
        let ready = assign
            .tasks
            .iter()
            .filter(|task| task.body.dependencies.is_empty());
        let own = ready.flat_map(|task| task.body.files());
        pushes.push(shared.chain(own).map(|input| input.file));
    } else if let Frame::Reports(frame) = frame {
        let results = frame.reports.iter().filter_map(|report| match &report.end {
            AttemptEnd::Ran(ran) => Some(ran),
            AttemptEnd::Lost(_) | AttemptEnd::TooLarge(_) => None,
        });
        pushes.push(results.flat_map(|ran| ran.travelling()));
    }
}
