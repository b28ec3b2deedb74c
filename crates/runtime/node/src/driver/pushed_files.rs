//! Chooses files to send along with a frame, before the peer requests them. This saves a round trip
//! on high-latency links.

use muster_proto::outcome::AttemptEnd;
use muster_proto::wire::Frame;
use muster_transfer::push::Pushes;

/// Returns whether `frame` can refer to files that its receiver will need.
pub(super) fn may_name_files(frame: &Frame) -> bool {
    matches!(frame, Frame::Assign(_) | Frame::Reports(_))
}

/// Pushes the inputs of assigned tasks that have no dependencies, and the output files of reported
/// results.
pub(super) fn push_files(frame: &Frame, pushes: &Pushes) {
    if let Frame::Assign(assign) = frame {
        let template_inputs = assign.templates.iter().flat_map(|(_, template)| template.files());
        let ready_tasks = assign.tasks.iter().filter(|task| task.body.dependencies.is_empty());
        let task_inputs = ready_tasks.flat_map(|task| task.body.files());
        pushes.push(template_inputs.chain(task_inputs).map(|input| input.file));
    } else if let Frame::Reports(frame) = frame {
        let results = frame.reports.iter().filter_map(|report| match &report.end {
            AttemptEnd::Ran(result) => Some(result),
            AttemptEnd::Lost(_) | AttemptEnd::TooLarge(_) => None,
        });
        // `travelling` leaves out the outputs that stay stored at the site.
        pushes.push(results.flat_map(|result| result.travelling()));
    }
}
